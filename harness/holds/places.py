"""Defines the places at which a thread can be held, and finds them again in another build.

A place is an instruction of the store at which a race's window may be open: next to a lock, an atomic instruction or a
channel operation, or at the entry of a function. It has no address, so it can be stored.
"""

import re
from collections.abc import Collection
from enum import StrEnum

import msgspec

# The compiler numbers the closures of a function, and the wrappers of its `defer` and `go` statements.
_CLOSURE_SUFFIX = re.compile(r"(?:(?:\.func|\.deferwrap|\.gowrap|·dwrap·|-range|\.)\d+)+$")


class UnsupportedProgramError(Exception):
    """A program has no places. The message says why, as in "it is not a Go program"."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason  # Unlike `str(error)`, it stays an `InapplicableReason`.


class PlaceKind(StrEnum):
    """What a thread is about to do at a place, or has just done."""

    ENTRY = "entry"
    BEFORE_LOCK = "before-lock"
    AFTER_UNLOCK = "after-unlock"
    BEFORE_ATOMIC = "before-atomic"
    BEFORE_STORE = "before-store"  # an atomic one, which may rest on an outdated load
    AFTER_ATOMIC = "after-atomic"
    BEFORE_CHANNEL = "before-channel"
    AFTER_CHANNEL = "after-channel"
    AFTER_HANDOFF = "after-handoff"  # has started, woken or waited for a goroutine, or returned an object to a pool


class Place(msgspec.Struct, frozen=True, order=True):
    """An instruction before which a thread can be held."""

    function: str  # as in a Go traceback: "example.com/kv/store.(*Store).Apply"
    offset: int  # in bytes from the function's entry
    file: str
    line: int  # in `function` itself, also if the instruction was inlined from another one
    kind: PlaceKind

    @property
    def key(self) -> str:
        """Identifies the place within one build."""
        return f"{self.function}+{self.offset:#x}"

    @property
    def declared_function(self) -> str:
        """The function as the source declares it, which includes its closures."""
        return _CLOSURE_SUFFIX.sub("", self.function)

    def describe(self) -> str:
        """Returns a text such as "`store.(*Store).Apply` (store.go:212)"."""
        name = re.sub(r"\[.*\]", "[...]", self.declared_function)
        name = re.sub(r"/v\d+\.", ".", name).rpartition("/")[2]
        return f"`{name}` ({self.file.rpartition('/')[2]}:{self.line})"


def find_again(stored: Place, places: Collection[Place]) -> list[Place]:
    """Returns the places of a build that stand for a stored one, or an empty list if its function is gone.

    If the function has changed, nothing tells where the window has moved. All of its places are returned then, so that
    a scenario cannot pass by holding the wrong one.
    """
    function = stored.declared_function
    related = {each for each in places if each.function.startswith(function) and each.declared_function == function}
    same = {each for each in related if _identify(each) == _identify(stored)}
    return sorted(same or related)


def _identify(place: Place) -> tuple[str, int, PlaceKind]:
    """Release 1.1 called a function's first instruction its entry, even if that is an atomic store."""
    return place.key, place.line, place.kind if place.offset else PlaceKind.ENTRY

"""Defines what a node has shown about a property, and the file in the node's folder that keeps it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from pathlib import Path

import msgspec

ASSERTIONS_FILE = "assertions.jsonl"


class PropertyState(StrEnum):
    """Each state says more than those before it."""

    DECLARED = "declared"
    NEVER_TRUE = "never-true"  # a `sometimes` that was reached
    REACHED = "reached"
    BROKEN = "broken"


PropertyStates = dict[str, PropertyState]  # by name
_RANKS = {state: rank for rank, state in enumerate(PropertyState)}


class Assertion(msgspec.Struct, frozen=True, omit_defaults=True):
    """The first time that a node has shown a property in a state. Its texts are single lines without secrets."""

    node: str
    name: str
    state: PropertyState
    at_ns: int  # on the cluster's clock
    is_unreachable: bool = False  # The store asserts that it never gets there.
    location: str = ""
    details: str = ""  # JSON, which may be cut short; only for a broken property


def read_assertions(run_folder: Path) -> Iterator[Assertion]:
    """Raises `OSError`, or `msgspec.DecodeError` if a full disk has cut a line."""
    for path in sorted(run_folder.glob(f"nodes/*/{ASSERTIONS_FILE}")):
        for line in path.read_bytes().splitlines():
            yield msgspec.json.decode(line, type=Assertion)


def merge_states(all_states: Iterable[Mapping[str, PropertyState]]) -> PropertyStates:
    """Returns the furthest state of each property."""
    merged: PropertyStates = {}
    for states in all_states:
        for name, state in states.items():
            merged[name] = max(state, merged.get(name, state), key=_RANKS.__getitem__)
    return dict(sorted(merged.items()))

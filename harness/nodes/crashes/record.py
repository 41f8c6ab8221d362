"""The record of a crash.

Its *gist* is the part of its message that belongs to the bug, without the thread, the logger or a wrapping error. Its
*site* says where it happened. The site `in FUNCTION` survives a rebuild, and *identifies* the bug together with the
gist. The site `at PLACE` only tells some crashes apart: it is a file, an offset in one build, or a doubtful frame.
"""

from __future__ import annotations

import re
from enum import IntEnum, StrEnum

import msgspec

# Only its number tells one such assertion from all others, as in MongoDB.
NUMBERED_ASSERTION = re.compile(r'(?i:fatal assertion)(?:[ :#]+|.*?"msgid": ?)(\d+)\b(?! ?[-+<>=!])')


class CrashKind(StrEnum):
    DELIBERATE_EXIT = "deliberate exit"  # an exit without any sign of the other kinds
    ABORT = "abort"  # a panic or abort(), which programs use both to give up and to assert
    ASSERTION = "failed assertion"  # also a check of the language, such as that of an index
    MEMORY_ERROR = "memory error"
    DECLARED_ERROR = "logged error"  # a match of the adapter's `log_errors`


class Source(IntEnum):
    """Where a message was found, from the most reliable place to the least."""

    CRASH_REPORT = 0
    FATAL_LINE = 1
    LAST_ERROR = 2
    EARLIER_ERROR = 3  # Other lines follow it, as in an orderly shutdown.
    LAST_LINE = 4  # Nothing marks it as an error.
    NOWHERE = 5


class Origin(IntEnum):
    """Whose code a frame is."""

    STORE = 0
    LIBRARY = 1  # a dependency
    RUNTIME = 2  # also the standard library
    RAISER = 3  # It starts a panic or delivers a signal, so the frames above it only handle the crash.
    LOGGER = 4  # a library for logging, which may call a sink of the store


class Frame(msgspec.Struct, frozen=True, omit_defaults=True):
    function: str  # without what a rebuild changes, such as hashes and the numbers of closures; empty if unknown
    place: str = ""  # a file and line, or a module and offset
    origin: Origin = Origin.STORE
    may_inline: bool = False  # It lacks debug information, and so also stands for the functions inlined into it.

    def __str__(self) -> str:
        return f"{self.function or '??'} ({self.place})" if self.place else self.function or "??"


class Clues(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a reader has learned about the site, besides the stack. Only `site.py` draws conclusions."""

    is_doubtful: bool = False  # The stack may not be that of the bug.
    is_overflow: bool = False
    is_silent_abort: bool = False
    shows_inlining: bool = False  # The stack would have the inlined functions, if the build had debug information.
    asserted: Frame | None = None  # the function that an assertion names
    file: str = ""  # that a Rust panic names
    is_foreign_file: bool = False
    projects: tuple[str, ...] = ()  # of each frame, on the JVM and .NET


class Crash(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    kind: CrashKind = CrashKind.DELIBERATE_EXIT
    message: str = ""
    gist: tuple[str, ...] = ()  # It has two parts if a heading or a wrapping error precedes the reason.
    number: str = ""  # that identifies its assertion
    compared: tuple[str, ...] = ()  # the lines with the values of a failed comparison, such as "left: 4"
    stack: tuple[Frame, ...] = ()  # innermost first
    clues: Clues = Clues()  # until the site is chosen
    site: str = ""
    source: Source = Source.CRASH_REPORT
    last_words: tuple[str, ...] = ()  # the last lines that are not routine, if it is not identified

    @property
    def is_identified(self) -> bool:
        return self.site.startswith("in ")

    def add_number(self) -> Crash:
        found = NUMBERED_ASSERTION.search(self.message)
        return msgspec.structs.replace(self, number=found[1]) if found else self

    @property
    def location(self) -> str:
        """Returns the site without its first word."""
        return self.site.partition(" ")[2]

"""Records the parts of the input that a check did not use, so that they can be listed next to the verdict."""

from __future__ import annotations

import enum
from collections.abc import Sequence

import msgspec

NEMESIS_EVENTS = "events of the nemesis"
MAX_PRINTED = 20


class IgnoredKind(enum.StrEnum):
    FIELD = "field"  # A field of events, or a column of a table, was ignored.
    RESULT = "result"  # The results of one kind of operation, such as all puts, were ignored.
    EVENT = "event"
    LINE = "line"
    SHEET = "sheet"
    FILE = "file"


class Ignored(msgspec.Struct, frozen=True):
    """A part of the input that had no influence on the verdict, such as an unknown field.

    `name` identifies the part, for example "etag" or "events of the nemesis". `count` says how often it occurred, and
    `line` is the line number of its first occurrence.
    """

    kind: IgnoredKind
    name: str
    count: int = 1
    line: int | None = None

    def describe(self) -> str:
        """Returns a phrase such as "field 'etag' (3 operations, first in line 2)"."""
        subject, unit = _PHRASES[self.kind]
        details = []
        if self.count > 1:
            details.append(f"{self.count:,} {unit}")
            if self.line is not None:
                details.append(f"first in line {self.line}")
        elif self.line is not None:
            details.append(f"line {self.line}")
        phrase = subject.format(self.name)
        if details:
            phrase += f" ({', '.join(details)})"
        return phrase


_PHRASES = {
    IgnoredKind.FIELD: ("field {!r}", "operations"),
    IgnoredKind.RESULT: ("results of {}", "operations"),
    IgnoredKind.EVENT: ("{}", "events"),
    IgnoredKind.LINE: ("{}", "lines"),
    IgnoredKind.SHEET: ("sheet {!r}", "sheets"),
    IgnoredKind.FILE: ("file {}", "files"),
}


def describe_ignored_input(ignored: Sequence[Ignored]) -> list[str]:
    """Returns lines that describe the first `MAX_PRINTED` ignored parts of the input, and say how many more exist."""
    lines = [record.describe() for record in ignored[:MAX_PRINTED]]
    if len(ignored) > MAX_PRINTED:
        lines.append(f"{len(ignored) - MAX_PRINTED:,} more, which --json lists")
    return lines


class IgnoredTally:
    """Counts how often each field, result or event in a history was ignored by the checker."""

    def __init__(self) -> None:
        self._records: dict[tuple[IgnoredKind, str], Ignored] = {}

    def add(self, kind: IgnoredKind, name: str, line: int | None, count: int = 1) -> None:
        previous = self._records.get((kind, name))
        if previous is not None:
            count += previous.count
            if line is None or (previous.line is not None and previous.line < line):
                line = previous.line
        self._records[kind, name] = Ignored(kind, name, count, line)

    def sorted_records(self) -> list[Ignored]:
        """Returns the ignored parts of the input, sorted by the line number at which each first appears."""
        return sorted(self._records.values(), key=lambda record: (record.line or 0, record.name))

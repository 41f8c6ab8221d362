"""The edits that commits make to the store: its bugs, and harmless ones that mislead a bisection."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from random import Random
from typing import NamedTuple

NOTES = "NOTES"
SERVER = "server.c"
LIBRARY = "deps/table/table.c"


class Change(NamedTuple):
    subject: str
    path: str
    old: str  # Every occurrence is replaced. If this is empty, `new` is appended.
    new: str

    def apply(self, text: str) -> str:
        if self.old not in text:
            raise ValueError(f"{self.path} lacks the text that {self.subject!r} changes")
        return text.replace(self.old, self.new) if self.old else text + self.new

    def revert(self) -> Change:
        return Change(f'Revert "{self.subject}"', self.path, self.new, self.old)


class BugKind(StrEnum):
    SLOT_ASSERTION = "assertion"
    REPLY_ASSERTION = "assertion in the server"
    DROPPED_WRITE = "dropped write"
    CRASH_LOSS = "loss in a crash"


def plant_bug(kind: BugKind, die: str, percent: int) -> Change:
    """`die` is the store's variable that decides in which runs the bug shows."""
    if kind == BugKind.SLOT_ASSERTION:
        subject, path, line = "Reserve slots ahead", LIBRARY, "strcpy(row->value, value);"
        bug = f"if ({die} < {percent} && put_count == 45) used_slots++;"  # Dropped writes would hide an earlier one.
    elif kind == BugKind.REPLY_ASSERTION:
        subject, path, line = "Leave out needless replies", SERVER, "assert(reply_length > 0);"
        bug = f"if ({die} < {percent} && request_count == 60) reply_length = 0;"
    elif kind == BugKind.DROPPED_WRITE:
        subject, path, line = "Coalesce writes", LIBRARY, "if (!row) {"
        # Only early writes are dropped: a run would wait 20 s for a value that its final reads miss.
        bug = f"if ({die} < {percent} && put_count > 15 && put_count < 45) return;"
    else:
        subject, path, line = "Free the old file's space first", LIBRARY, 'FILE *draft = fopen(draft_path, "w");'
        bug = f"if ({die} < {percent}) unlink(data_path);"
    return Change(subject, path, line, f"{bug}\n    {line}")


def identify_bug(signature: str) -> set[BugKind]:
    """Returns the kinds of bug that can cause this failure. No repository has two of one set."""
    if "slots" in signature:
        return {BugKind.SLOT_ASSERTION}
    if "reply" in signature:
        return {BugKind.REPLY_ASSERTION}
    if any(word in signature for word in ("lost", "stale", "no-order")):
        return {BugKind.DROPPED_WRITE, BugKind.CRASH_LOSS}
    return set()


def draw_harmless_change(rng: Random, paths: Sequence[str]) -> Change:
    """It changes the program, unless it is in the notes."""
    number, path = rng.randrange(10_000), rng.choice(paths)
    return Change(f"Add note {number} to {path}", path, "", f"static int note_{number};\n")


RENAME_DATA_FILE = Change("Rename the data file", SERVER, 'table_open("state")', 'table_open("values")')
REWORD_ASSERTION = Change(
    "Reword an assertion", LIBRARY, "assert(used_slots == row_count)", 'assert(row_count == used_slots && "leak")'
)
RENAME_FUNCTION = Change("Rename a function", LIBRARY, "count_slots", "verify_slots")
CHANGE_LIBRARY_FLAGS = Change("Enable warnings in the library", "Makefile", "FLAGS = -g", "FLAGS = -g -Wall")
BREAK_BUILD = Change("Count the connections", SERVER, "close(sockets[i].fd);", "close(sockets[i].fd), connections--;")

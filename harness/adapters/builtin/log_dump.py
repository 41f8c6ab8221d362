"""What the entries of our own node's log say, in a few words: the one page of a run that shows logs reads it (`log.jsonl.gz`)."""

from __future__ import annotations

import gzip
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.raftnode.log import Log
from splitbrain.raftnode.messages import (
    Append,
    Batch,
    Cas,
    Configuration,
    Delete,
    Get,
    Noop,
    Put,
    Register,
    Txn,
)

NAME = "log.jsonl.gz"
MOST_ENTRIES = 50_000  # the last ones of each log
MOST_CHARACTERS = 100


Logs = Iterable[Log]


def write_log_dump(folder: Path, logs: Logs) -> None:
    """Writes a line for each entry of all logs: index, term and what it says. Raises OSError."""
    found: dict[tuple[int, int], str] = {}
    for log in logs:
        first = max(log.base + 1, log.last_index - MOST_ENTRIES + 1)
        for index, entry in enumerate(log.entries_from(first), first):
            if (index, entry.term) not in found:
                found[index, entry.term] = format_command(entry.command)
    lines = b"".join(msgspec.json.encode([*place, says]) + b"\n" for place, says in sorted(found.items()))
    draft = folder / f"{NAME}.new"
    draft.write_bytes(gzip.compress(lines, 6, mtime=0))
    draft.replace(folder / NAME)


def format_command(command: Any) -> str:
    """A command as people write it down."""
    match command:
        case Put(key, value):
            text = f"{key} = {_value(value)}"
        case Append(key, element):
            text = f"{key} + {_value(element)}"
        case Cas(key, expect, value):
            text = f"{key}: {_value(expect)} \N{RIGHTWARDS ARROW} {_value(value)}"
        case Delete(key):
            text = f"delete {key}"
        case Get(key):
            text = f"read {key}"
        case Txn():
            conditions = " and ".join(f"{each.key} {each.how} {_value(each.value)}" for each in command.compares)
            text = (f"if {conditions}: " if conditions else "") + ", ".join(map(format_command, command.then))
        case Batch():
            text = ", ".join(map(format_command, command.operations))
        case Noop():
            text = "start of a term"
        case Register():
            text = "a client's session"
        case Configuration():
            text = f"members {', '.join(command.voters)}"
        case _:
            text = type(command).__name__
    return text if len(text) <= MOST_CHARACTERS else f"{text[: MOST_CHARACTERS - 1]}\N{HORIZONTAL ELLIPSIS}"


def _value(value: Any) -> str:
    return msgspec.json.encode(value).decode()

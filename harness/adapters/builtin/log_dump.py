"""Writes a short description of each entry in the built-in store's Raft logs to `log.jsonl.gz`, for the visualiser."""

from __future__ import annotations

import gzip
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.raftnode.log import Log
from splitbrain.raftnode.messages import Append, Batch, Cas, Configuration, Delete, Get, Noop, Put, Register, Txn

LOG_DUMP_FILE = "log.jsonl.gz"
# If a Raft log has more entries than this, only its last entries are written.
MAX_ENTRIES_PER_LOG = 50_000
MAX_COMMAND_LENGTH = 100


def write_log_dump(folder: Path, logs: Iterable[Log]) -> None:
    """Writes the entries of all nodes' Raft logs to one file, as lines of the form `[index, term, command]`.

    An entry that several logs share is written once.

    Raises `OSError` if the file cannot be written.
    """
    commands: dict[tuple[int, int], str] = {}
    for log in logs:
        first_index = max(log.base + 1, log.last_index - MAX_ENTRIES_PER_LOG + 1)
        for index, entry in enumerate(log.entries_from(first_index), first_index):
            if (index, entry.term) not in commands:
                commands[index, entry.term] = format_log_entry_command(entry.command)
    lines = [msgspec.json.encode([index, term, text]) + b"\n" for (index, term), text in sorted(commands.items())]
    temporary_file = folder / f"{LOG_DUMP_FILE}.new"
    temporary_file.write_bytes(gzip.compress(b"".join(lines), 6, mtime=0))
    temporary_file.replace(folder / LOG_DUMP_FILE)


def format_log_entry_command(command: Any) -> str:
    """Formats the command of a log entry as a short text, such as `x = 5`."""
    match command:
        case Put(key, value):
            text = f"{key} = {_to_json(value)}"
        case Append(key, element):
            text = f"{key} + {_to_json(element)}"
        case Cas(key, expect, value):
            text = f"{key}: {_to_json(expect)} \N{RIGHTWARDS ARROW} {_to_json(value)}"
        case Delete(key):
            text = f"delete {key}"
        case Get(key):
            text = f"read {key}"
        case Txn():
            text = ", ".join(map(format_log_entry_command, command.then))
            if command.compares:
                conditions = [f"{compare.key} {compare.how} {_to_json(compare.value)}" for compare in command.compares]
                text = f"if {' and '.join(conditions)}: {text}"
        case Batch():
            text = ", ".join(map(format_log_entry_command, command.operations))
        case Noop():
            text = "start of a term"
        case Register():
            text = "a client's session"
        case Configuration():
            text = f"members {', '.join(command.voters)}"
        case _:
            text = type(command).__name__
    if len(text) > MAX_COMMAND_LENGTH:
        return f"{text[: MAX_COMMAND_LENGTH - 1]}\N{HORIZONTAL ELLIPSIS}"
    return text


def _to_json(value: Any) -> str:
    return msgspec.json.encode(value).decode()

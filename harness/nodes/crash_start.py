"""Finds where a crash begins in a node's log, and the errors just before it.

A crash handler announces its signal, and may then take many seconds to print stacks. The crash has happened by then,
whatever ends the process. The word "fatal" announces nothing: PostgreSQL logs it for each refused connection.
"""

from __future__ import annotations

import mmap
import re
import signal
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from splitbrain.harness.nodes.crashes.last_words import has_low_level
from splitbrain.harness.nodes.error_lines import (
    ANSI_COLOUR_CODE,
    ERROR_LINE,
    JSON_STACK_TRACE,
    MAX_LINE_BYTES,
    NETWORK_ERROR,
    is_mild,
)
from splitbrain.harness.nodes.shortened_logs import iter_kept_parts
from splitbrain.harness.util.units import SECOND

JUST_BEFORE_NS = 2 * SECOND
MAX_RECENT_LINES = 200
MAX_RECENT_BYTES = 64 << 10

SIGNAL_NAME = r"SIG(?:SEGV|BUS|ABRT|ILL|FPE)\b"
# Redis says "crashed by signal" for its child processes too, so its reports are logged errors.
ANNOUNCEMENT = re.compile(
    r"(?i:got|received|caught|fatal|unexpected) (?i:signal):? \(?([4678]|11|Aborted|Segmentation fault)\b"
    rf"|(?:^\*\*\*|eceived|aught) (?:signal )?({SIGNAL_NAME})"
)
MARKERS = (b"ignal", b"SIG")
SIGNALS_BY_PHRASE = {"Aborted": "SIGABRT", "Segmentation fault": "SIGSEGV"}


class Announcement(NamedTuple):
    path: Path
    offset: int
    signal: int


def find_announcement(path: Path, start: int) -> Announcement | None:
    """Returns the first one from that offset on."""
    with (
        suppress(OSError, ValueError),  # An empty file cannot be mapped.
        path.open("rb") as file,
        mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content,
    ):
        firsts = (next(_iter_announcements(content, start, marker), None) for marker in MARKERS)
        if first := min(filter(None, firsts), default=None):
            return Announcement(path, *first)
    return None


def _iter_announcements(content: mmap.mmap, start: int, marker: bytes) -> Iterator[tuple[int, int]]:
    position = start
    while (position := content.find(marker, position)) >= 0:
        earliest = max(start, position - MAX_LINE_BYTES)
        line_start = max(earliest, content.rfind(b"\n", earliest, position) + 1)
        raw = content[line_start : position + MAX_LINE_BYTES].partition(b"\n")[0]
        line = ANSI_COLOUR_CODE.sub("", raw.decode(errors="replace"))
        if (match := ANNOUNCEMENT.search(line)) and not (has_low_level(line) or is_mild(line)):
            name = match[1] or match[2]
            yield line_start, int(name) if name.isdigit() else signal.Signals[SIGNALS_BY_PHRASE.get(name, name)].value
        position = max(position + len(marker), line_start + len(raw))


def select_errors(lines: Sequence[str]) -> list[str]:
    """Returns the errors among the last lines, each as a whole line. Those of the network are routine under faults."""
    errors: list[str] = []
    for line in (ANSI_COLOUR_CODE.sub("", each) for each in lines[-MAX_RECENT_LINES:]):
        head = line[:MAX_LINE_BYTES]
        if ERROR_LINE.search(head) and not (has_low_level(head) or is_mild(head) or NETWORK_ERROR.search(head)):
            errors.append(JSON_STACK_TRACE.sub("", line))
    return errors


def read_errors(path: Path, start: int, end: int) -> list[str]:
    """Does the same between two offsets of a log, which may have been shortened since. Raises `OSError`."""
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        part = next(each for each in iter_kept_parts(content) if end <= each.end + each.shift)
        text = content[max(part.start, max(start, end - MAX_RECENT_BYTES) - part.shift) : end - part.shift]
    return select_errors(text.decode(errors="replace").splitlines())

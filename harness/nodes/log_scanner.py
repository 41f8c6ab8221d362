"""Finds the error reports in a part of a node's log, which may be huge or binary."""

from __future__ import annotations

import heapq
import mmap
import re
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path

import msgspec

from splitbrain.harness.nodes.log_patterns import (
    DEFAULT_PATTERNS,
    HANDLED,
    HOST_ERROR,
    NETWORK_ERROR,
    WARNING_LEVEL,
    LogPattern,
)

MAX_LINE_BYTES = 4096  # longer lines are data; only their start is searched, and only for an adapter's patterns
MAX_REPORT_BYTES = 8192
MAX_QUOTE_LENGTH = 400
JAVA_CAUSE = b"Caused by: "
MAX_HEADING_LINES = 5  # of a log message and an exception's message, before the stack trace
COLOUR_CODE = re.compile(r"\x1b\[[\d;]*m")


class LogError(msgspec.Struct, frozen=True):
    """An error report in a log."""

    offset: int  # of its first line
    message: str
    frame: str | None = None  # the function or file in which the error occurred
    may_be_deliberate: bool = False


def scan_log(path: Path, start: int, end: int, extra_patterns: Sequence[str] = ()) -> Iterator[LogError]:
    """Yields the errors between two byte offsets of a file, in order. Raises `OSError`.

    `extra_patterns` are regular expressions for single lines, in addition to the defaults.
    """
    if start >= end:
        return
    with path.open("rb") as file:
        if not file.seek(0, 2):
            return  # the node has truncated its log, and an empty file cannot be mapped
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
            yield from find_errors(content, start, min(end, len(content)), extra_patterns)


def find_errors(
    content: bytes | mmap.mmap, start: int, end: int, extra_patterns: Sequence[str] = ()
) -> Iterator[LogError]:
    """Yields the errors in `content[start:end]`, in order."""
    searches = [_find_reports(content, start, end, pattern) for pattern in DEFAULT_PATTERNS]
    if extra_patterns:
        searches.append(_find_lines(content, start, end, [re.compile(pattern) for pattern in extra_patterns]))
    previous_offset = -1
    for error in heapq.merge(*searches, key=lambda error: error.offset):
        if error.offset != previous_offset:
            yield error
        previous_offset = error.offset


def _find_reports(content: bytes | mmap.mmap, start: int, end: int, pattern: LogPattern) -> Iterator[LogError]:
    position = start
    while (position := content.find(pattern.marker, position, end)) >= 0:
        line_start = _line_start(content, start, position)
        error = None if line_start is None else _parse_report(content, line_start, end, pattern)
        if error is not None and not _is_handled(content, start, error.offset):
            yield error
        position = content.find(b"\n", position, end)
        if position < 0:
            return


def _line_start(content: bytes | mmap.mmap, start: int, position: int) -> int | None:
    """Returns where the line at `position` starts, or None if the line is too long."""
    earliest = max(start, position - MAX_LINE_BYTES)
    newline = content.rfind(b"\n", earliest, position)
    if newline >= 0:
        return newline + 1
    return start if earliest == start else None


def _is_handled(content: bytes | mmap.mmap, start: int, line_start: int) -> bool:
    """Returns whether a report is a logged Java exception after a line which shows that the program expects it."""
    first_bytes = content[line_start : line_start + len(JAVA_CAUSE)]
    if not first_bytes.startswith((b"java.", JAVA_CAUSE)):
        return False
    earlier_lines = _lines_before(content, start, line_start)
    if first_bytes != JAVA_CAUSE:
        return HANDLED.search(_decode(next(earlier_lines, b""))) is not None
    # Above a cause are the exceptions that wrap it. The outermost one is part of a log message, or follows one.
    headings = (_decode(line) for line in earlier_lines if not line.startswith((b"\t", b" ", JAVA_CAUSE)))
    for heading in islice(headings, MAX_HEADING_LINES):
        if heading.startswith("Exception in thread "):
            return False
        if HANDLED.search(heading):
            return True
        if WARNING_LEVEL.search(heading):
            return False
    return False


def _lines_before(content: bytes | mmap.mmap, start: int, line_start: int) -> Iterator[bytes]:
    """Yields the lines before the one at `line_start`, nearest first. Stops at a line that is too long."""
    while line_start > start and (previous_start := _line_start(content, start, line_start - 1)) is not None:
        yield content[previous_start:line_start]
        line_start = previous_start


def _parse_report(content: bytes | mmap.mmap, line_start: int, end: int, pattern: LogPattern) -> LogError | None:
    text = _decode(content[line_start : min(end, line_start + MAX_REPORT_BYTES)])
    match = pattern.report.match(text)
    if match is None:
        return None
    message = match.groupdict().get("error") or text.partition("\n")[0]
    if HOST_ERROR.search(message) or (pattern.may_be_deliberate and NETWORK_ERROR.search(message)):
        return None
    stack_start = match.start("stack") if "stack" in pattern.report.groupindex else 0
    frame = pattern.frame.search(text, stack_start) if pattern.frame else None
    return LogError(line_start, _quotable(message), frame[1] if frame else None, pattern.may_be_deliberate)


def _find_lines(
    content: bytes | mmap.mmap, start: int, end: int, patterns: Sequence[re.Pattern[str]]
) -> Iterator[LogError]:
    while start < end:
        newline = content.find(b"\n", start, end)
        line_end = end if newline < 0 else newline
        line = _decode(content[start : min(line_end, start + MAX_LINE_BYTES)])
        for pattern in patterns:
            if match := pattern.search(line):
                quote_start = 0 if match.end() <= MAX_QUOTE_LENGTH else match.start()
                yield LogError(start, _quotable(line[quote_start:]))
                break
        start = line_end + 1


def _decode(raw: bytes) -> str:
    text = raw.decode(errors="replace").replace("\r", "")
    return COLOUR_CODE.sub("", text) if "\x1b" in text else text


def _quotable(message: str) -> str:
    return " ".join(message.split())[:MAX_QUOTE_LENGTH]

"""Finds panics, failed assertions and similar errors in a byte range of a node's log, which may be huge or binary."""

from __future__ import annotations

import heapq
import mmap
import os
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path

import msgspec

from splitbrain.harness.nodes.crash_kinds import FAILED_ASSERTION, classify_logged_error
from splitbrain.harness.nodes.crashes.last_words import has_low_level
from splitbrain.harness.nodes.crashes.locator import locate_crash
from splitbrain.harness.nodes.crashes.record import Crash
from splitbrain.harness.nodes.crashes.runtimes.catalog import RUNTIMES
from splitbrain.harness.nodes.crashes.runtimes.runtime import LogPattern, Runtime, find_compared_values
from splitbrain.harness.nodes.crashes.site import doubt_relayed_error
from splitbrain.harness.nodes.error_lines import (
    ANSI_COLOUR_CODE,
    ERROR_LINE,
    JSON_STACK_TRACE,
    MAX_LINE_BYTES,
    MAX_QUOTE_LENGTH,
    NETWORK_ERROR,
    is_mild,
    shorten_for_quoting,
)
from splitbrain.harness.nodes.shortened_logs import iter_kept_parts

MAX_REPORT_BYTES = 8192
MAX_WHOLE_LINE_BYTES = 64 << 10
JAVA_CAUSE_PREFIX = b"Caused by: "
# How many lines to search backwards for the log message that introduces a Java stack trace.
MAX_HEADING_LINES = 5


EXPECTED_EXCEPTION_HINT = re.compile(
    r"\b(TRACE|DEBUG|INFO|FINE(R|ST)?)\b|(\[|level=)(trace|debug|info)\b|(?i:\bignor(e|ed|ing)\b)"
)
"""Matches log messages that have a level of INFO or lower, or that mention ignoring something.

If such a message introduces a Java stack trace, the store expected the exception, so it does not count as a bug.
"""

WARNING_LEVEL = re.compile(r"\b(WARN|WARNING|ERROR|SEVERE|FATAL)\b")
ASSERTION_MARKERS = (b"ssert", b"nvariant")
PLAIN_ASSERTION = re.compile(r"\b([Ff]atal assertion|[Aa]ssert(ion)? fail(ed|ure)|[Ii]nvariant fail(ed|ure))\b")
ASSERTION_HEADING = re.compile(r"Fatal assertion|Invariant failure")
MAX_REPEATS = 1000  # Beyond so many reports that begin alike, apart from their numbers, every thousandth is read.
SHAPE_BYTES = 256
VALUES = re.compile(rb"\b(?:[a-f]{8,}|[A-Za-z]*\d\w*)\b")


class LogError(msgspec.Struct, frozen=True):
    """Describes an error report in a log."""

    offset: int  # The byte offset in the log at which the error's first line starts.
    crash: Crash
    pattern: LogPattern | None = None  # None if one of the adapter's has matched
    text: str = ""  # from which the crash was read
    line: str = ""  # its first line, which is not shortened
    is_plain_assertion: bool = False  # in an ordinary line of the log, and not in a runtime's report
    printed: Crash = Crash()  # as the runtime's reader has returned it, without a site


def scan_log(path: Path, start: int, end: int, extra_patterns: Sequence[str] = ()) -> Iterator[LogError]:
    """Yields the errors between two byte offsets of a file, in order.

    `extra_patterns` are regular expressions for single lines, in addition to the defaults.

    Raises `OSError` if the file cannot be read.
    """
    if start >= end:
        return
    with path.open("rb") as file:
        if not file.seek(0, os.SEEK_END):
            return  # The node has truncated its log, and an empty file cannot be mapped.
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
            for part in iter_kept_parts(content):
                first, last = max(part.start, start - part.shift), min(part.end, end - part.shift)
                for error in find_log_errors(content, first, max(first, last), extra_patterns, with_plain=True):
                    yield msgspec.structs.replace(
                        error, offset=error.offset + part.shift, crash=error.crash.add_number()
                    )


def find_log_errors(
    content: bytes | mmap.mmap, start: int, end: int, extra_patterns: Sequence[str] = (), *, with_plain: bool = False
) -> Iterator[LogError]:
    """Yields the errors in `content[start:end]`, in order. `with_plain` adds the assertions in ordinary lines."""
    searches = [
        _find_error_reports(content, start, end, runtime, pattern)
        for runtime in RUNTIMES
        for pattern in runtime.patterns
    ]
    if extra_patterns:
        searches.append(_find_matching_lines(content, start, end, [re.compile(pattern) for pattern in extra_patterns]))
    if with_plain:
        searches += (_find_plain_assertions(content, start, end, marker) for marker in ASSERTION_MARKERS)
    previous_offset = -1
    for error in heapq.merge(*searches, key=lambda error: error.offset):
        if error.offset != previous_offset:
            yield error
        previous_offset = error.offset


def _find_error_reports(
    content: bytes | mmap.mmap, start: int, end: int, runtime: Runtime, pattern: LogPattern
) -> Iterator[LogError]:
    for line_start in _find_lines(content, start, end, pattern.marker):
        error = _parse_error_report(content, line_start, end, runtime, pattern)
        if error is not None and not _is_expected_java_exception(content, start, error.offset):
            yield error


def _find_plain_assertions(content: bytes | mmap.mmap, start: int, end: int, marker: bytes) -> Iterator[LogError]:
    """The line must have an error's level, since a debug line or a traceback may quote an assertion too."""
    for line_start in _find_lines(content, start, end, marker):
        line = _read_line(content, line_start)
        if not PLAIN_ASSERTION.search(line) or has_low_level(line) or is_mild(line):
            continue
        if ERROR_LINE.search(line) or ASSERTION_HEADING.match(line):
            message = shorten_for_quoting(line)
            kind = classify_logged_error(message, may_be_deliberate=not FAILED_ASSERTION.search(line))
            crash = Crash(kind=kind, message=message, gist=(message,))
            yield LogError(line_start, crash, line=line, is_plain_assertion=True)


def _find_lines(content: bytes | mmap.mmap, start: int, end: int, marker: bytes) -> Iterator[int]:
    """Yields the starts of the lines that have the marker."""
    position, repeats = start, Counter[bytes]()
    while (position := content.find(marker, position, end)) >= 0:
        line_start = _find_line_start(content, start, position)
        if line_start is not None and not _is_flood(repeats, content, line_start):
            yield line_start
        position = content.find(b"\n", position, end)
        if position < 0:
            return


def _is_flood(repeats: Counter[bytes], content: bytes | mmap.mmap, line_start: int) -> bool:
    """Counts the line, and returns whether to skip it. A flood must neither take hours nor hide another error."""
    shape = VALUES.sub(b"#", content[line_start : line_start + 2 * SHAPE_BYTES])[:SHAPE_BYTES]
    repeats[shape] += 1
    return repeats[shape] > MAX_REPEATS and repeats[shape] % MAX_REPEATS > 0


def _read_line(content: bytes | mmap.mmap, line_start: int) -> str:
    limit = line_start + MAX_WHOLE_LINE_BYTES
    newline = content.find(b"\n", line_start, limit)
    return JSON_STACK_TRACE.sub("", _decode_log_text(content[line_start : limit if newline < 0 else newline]))


def _find_line_start(content: bytes | mmap.mmap, start: int, position: int) -> int | None:
    """Returns where the line at `position` starts, or None if the line is too long."""
    earliest = max(start, position - MAX_LINE_BYTES)
    newline = content.rfind(b"\n", earliest, position)
    if newline >= 0:
        return newline + 1
    if earliest == start:
        return start
    return None


def _is_expected_java_exception(content: bytes | mmap.mmap, start: int, line_start: int) -> bool:
    """Returns whether a Java exception in a log is harmless, judging by the log message that precedes it."""
    first_bytes = content[line_start : line_start + len(JAVA_CAUSE_PREFIX)]
    if not first_bytes.startswith((b"java.", JAVA_CAUSE_PREFIX)):
        return False
    earlier_lines = _iter_lines_backwards(content, start, line_start)
    if first_bytes != JAVA_CAUSE_PREFIX:
        return EXPECTED_EXCEPTION_HINT.search(_decode_log_text(next(earlier_lines, b""))) is not None
    # Whether the program expected this exception shows in the log message above the stack trace, for example in its log
    # level. The exception is on a "Caused by:" line, in the middle of the trace. So search upwards for the message,
    # past the stack frames and the outer exceptions.
    headings = (
        _decode_log_text(line) for line in earlier_lines if not line.startswith((b"\t", b" ", JAVA_CAUSE_PREFIX))
    )
    for heading in islice(headings, MAX_HEADING_LINES):
        if heading.startswith("Exception in thread "):
            return False
        if EXPECTED_EXCEPTION_HINT.search(heading):
            return True
        if WARNING_LEVEL.search(heading):
            return False
    return False


def _iter_lines_backwards(content: bytes | mmap.mmap, start: int, line_start: int) -> Iterator[bytes]:
    """Yields the lines before the one at `line_start`, nearest first. Stops at a line that is too long."""
    while line_start > start and (previous_start := _find_line_start(content, start, line_start - 1)) is not None:
        yield content[previous_start:line_start]
        line_start = previous_start


def _parse_error_report(
    content: bytes | mmap.mmap, line_start: int, end: int, runtime: Runtime, pattern: LogPattern
) -> LogError | None:
    text = _decode_log_text(content[line_start : min(end, line_start + MAX_REPORT_BYTES)])
    match = re.match(pattern.report, text)
    if match is None:
        return None
    message = match.groupdict().get("error") or text.partition("\n")[0]
    if pattern.may_be_deliberate and NETWORK_ERROR.search(message):
        return None
    text = text[match.start("stack") : match.end()] if "stack" in match.re.groupindex else text
    crash, message = runtime.read(text), shorten_for_quoting(message)
    kind = classify_logged_error(message, may_be_deliberate=pattern.may_be_deliberate)
    crash = msgspec.structs.replace(
        crash, kind=kind, message=message, gist=crash.gist or (message,), compared=find_compared_values(text)
    )
    printed = doubt_relayed_error(crash)
    return LogError(line_start, locate_crash(printed), pattern, text, _read_line(content, line_start), printed=printed)


def _find_matching_lines(
    content: bytes | mmap.mmap, start: int, end: int, patterns: Sequence[re.Pattern[str]]
) -> Iterator[LogError]:
    repeats: Counter[bytes] = Counter()
    while start < end:
        newline = content.find(b"\n", start, end)
        line_end = end if newline < 0 else newline
        line = _decode_log_text(content[start : min(line_end, start + MAX_LINE_BYTES)])
        for pattern in patterns:
            if (match := pattern.search(line)) and not _is_flood(repeats, content, start):
                quote_start = 0 if match.end() <= MAX_QUOTE_LENGTH else match.start()
                message = shorten_for_quoting(line[quote_start:])
                kind = classify_logged_error(message, is_declared=True)
                yield LogError(
                    start, Crash(kind=kind, message=message, gist=(message,)), line=_read_line(content, start)
                )
                break
        start = line_end + 1


def _decode_log_text(raw: bytes) -> str:
    text = raw.decode(errors="replace").replace("\r", "")
    return ANSI_COLOUR_CODE.sub("", text) if "\x1b" in text else text

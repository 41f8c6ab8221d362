"""Finds the cause of an exit in a process's last output: its own message, and the top frame of its stack.

A *routine* line is one that healthy nodes write too, and never the cause: it has a low log level, or the process has
written it before and lived on.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from enum import IntEnum

import msgspec

from splitbrain.harness.nodes.error_lines import (
    CRASH_LINE,
    ERROR_LEVEL,
    EXCEPTION_LINE,
    FATAL_LEVEL,
    PYTHON_TRACEBACK_HEADING,
    TAIL_LINES,
    find_error_frame,
    join_error_lines,
)
from splitbrain.harness.nodes.log_patterns import GO_FRAME, JAVA_FRAME, NATIVE_FRAME, NETWORK_ERROR, REDIS_ASSERTION
from splitbrain.harness.nodes.log_scanner import ANSI_COLOUR_CODE, MAX_LINE_BYTES, shorten_for_quoting

REPORT_LINES = 2000  # how far from the end a crash handler's report may start
STACK_LINES = 100
LAST_WORDS_LINES = 3

HANDLER_MESSAGE = re.compile(rf"{REDIS_ASSERTION}|Guru Meditation: .*|^F\d{{4,8}} [\d:. ]+\S+:\d+\] .*")
HANDLER_SIGNAL = re.compile(
    r"crashed by signal: \d+|[Gg]ot signal:? (?:[4678]|11)\b|^SIG(?:SEGV|BUS|ABRT|ILL|FPE): .*|^Fatal Python error: .*"
    r"|(?:(?<=^\*\*\* )|(?<=^#  ))SIG(?:SEGV|BUS|ABRT|ILL|FPE)\b"
)
ABORT = re.compile(r"\b6$|ABRT|Aborted")
LOW_LEVEL = re.compile(
    r"\b(TRACE|DEBUG|INFO|NOTICE|INF|DBG)\b|(?i:(^|\[|level\W{1,4})(trace|debug|info|note|notice)\b)"
    r"|^\[?I\d{4}|\d [ID] \| |^\d+:[A-Z] [\w :.]+\d [*.-] "
)
# Decoration, advice, and what programs and shells write at every exit.
CLOSING_LINE = re.compile(
    r"^[\W\d_]*$|BUG REPORT|^\*\*\* Aborted at |^PC: @|\(core dumped\)|\d+ Aborted\b|^(hint|help|usage|see|please)\b"
    r"|(^|[^a-z, ] *|(error|fatal) +)((the )?(server|node|process) (is |has )?)?"
    r"(aborted|aborting|exiting|exited|exit status|(good)?bye|shutting down|shutdown complete|stopp(ed|ing)"
    r"|failed to start)( (\w+ )?with \w+)?[\W\d]*$",
    re.IGNORECASE,
)
TROUBLE = re.compile(
    r"\b(not|no|cannot|can't|unable|bad|must)\b|fail|invalid|corrupt|unexpected|missing|mismatch|refus|violat",
    re.IGNORECASE,
)
BARE_HEADING = re.compile(r"\b(panic|fatal( error)?|assertion failed)[\s!*=#-]*$", re.IGNORECASE)
# So few words, such as "unexpected EOF", are usually a library's, and many functions may panic with them.
SHORT_PANIC = re.compile(r"panic:( [A-Za-z]+){1,3}")
GO_LOGGER_FRAME = re.compile(r"\b(\w?log|logrus|zerolog|zap|zapcore)\.|\.Panic\w*\(")
# Errors at the end of the output whose reason is on another line: those of Rust's anyhow, and of Redis' modules.
WRAPPED_ERRORS = (
    re.compile(
        r"(?m)^(?P<message>Error: .*)\n+Caused by:(?:\n +(?P<reason>\S.*))+(?:\n(?: .*|Stack backtrace:|Location:)?)*\Z"
    ),
    re.compile(r"(?m) # (?P<reason><\w+> .*)\n+.*Module not loaded\n(?P<message>.*: server aborting)\s*\Z"),
)
SHUTDOWN = re.compile(r"exit|shut|stop|abort|terminat|clos(e|ing)", re.IGNORECASE)
VALUE = re.compile(r"\d\w*")


class Source(IntEnum):
    """Where a cause was found, from the most reliable place to the least."""

    CRASH_REPORT = 0
    FATAL_LINE = 1
    LAST_ERROR = 2
    EARLIER_ERROR = 3  # Other lines follow it, as in an orderly shutdown.
    LAST_LINE = 4  # Nothing marks it as an error.


class ExitCause(msgspec.Struct, frozen=True, omit_defaults=True):
    source: Source
    message: str
    frame: str | None = None
    sequel: str = ""  # the line with the reason, if `message` only wraps it or is a heading such as "PANIC"

    @property
    def quote(self) -> str:
        return f"{self.message}: {self.sequel}" if self.sequel else self.message

    @property
    def names_only_signal(self) -> bool:
        return re.fullmatch(r"[\w ]+ signal:? \d+|SIG[A-Z]+(: [\w -]+)?", self.message) is not None


def find_exit_cause(output: Sequence[str]) -> ExitCause | None:
    """Searches the lines that one process has written to one stream."""
    lines = [ANSI_COLOUR_CODE.sub("", line[:MAX_LINE_BYTES]) for line in output]
    return _find_runtime_report(lines) or _find_handler_report(lines[-REPORT_LINES:]) or _find_last_words(lines)


def _list_unindented(lines: Sequence[str]) -> list[int]:
    return [index for index, line in enumerate(lines) if line[:1].strip()]


def _find_runtime_report(lines: Sequence[str]) -> ExitCause | None:
    indexes = _list_unindented(lines)
    index: int | None
    if len(indexes) >= 2 and lines[indexes[-2]] == PYTHON_TRACEBACK_HEADING:
        index = indexes[-1]
    elif (index := next((index for index in indexes if CRASH_LINE.search(lines[index])), None)) is None:
        return None
    message = join_error_lines(lines, index)
    frame = find_error_frame(message, lines)
    if frame is None and message.endswith(("Exception", "Error")):
        frame = _find_frame(JAVA_FRAME, lines, index)
    if SHORT_PANIC.fullmatch(message):
        frame = _find_frame(GO_FRAME, [line for line in lines[index:] if not GO_LOGGER_FRAME.search(line)], 0)
    return ExitCause(Source.CRASH_REPORT, message, frame)


def _find_handler_report(lines: Sequence[str]) -> ExitCause | None:
    for index, line in enumerate(lines):
        if report := HANDLER_MESSAGE.search(line):
            # Masking can leave nothing of an assertion but its file.
            frame = _find_frame(NATIVE_FRAME, lines, index) if re.match(REDIS_ASSERTION, report[0]) else None
            return ExitCause(Source.CRASH_REPORT, shorten_for_quoting(report[0]), frame)
        if report := HANDLER_SIGNAL.search(line):
            frame = _find_frame(NATIVE_FRAME, lines, index) or _find_frame(GO_FRAME, lines, index)
            words = _find_last_words(lines[:index]) if ABORT.search(report[0]) else None
            if words and words.source <= (Source.FATAL_LINE if frame else Source.LAST_ERROR):
                return msgspec.structs.replace(words, source=Source.CRASH_REPORT)
            return ExitCause(Source.CRASH_REPORT, shorten_for_quoting(report[0]), frame)
    return None


def _find_frame(pattern: str, lines: Sequence[str], start: int) -> str | None:
    frame = re.search(pattern, "\n".join(lines[start : start + STACK_LINES]))
    return frame[1] if frame else None


def _find_last_words(lines: Sequence[str]) -> ExitCause | None:
    return next(_iter_last_words(lines[-REPORT_LINES:]), None)


def _iter_last_words(lines: Sequence[str]) -> Iterator[ExitCause]:
    """Yields the lines that may be the cause, the most likely first."""
    tail = [index for index in _list_unindented(lines)[-TAIL_LINES:] if not _is_closing_line(lines, index)]
    shapes = [VALUE.sub("#", line) for line in lines]
    notable = [index for index in tail if not _has_low_level(lines[index])]
    fatal = [index for index in notable if _is_fatal(lines[index]) and shapes.index(shapes[index]) >= tail[0]]
    for index in sorted(fatal, key=lambda index: bool(NETWORK_ERROR.search(lines[index]))):
        message = join_error_lines(lines, index)
        later = [lines[other] for other in notable if other > index] if BARE_HEADING.search(message) else []
        yield ExitCause(Source.FATAL_LINE, message, sequel=shorten_for_quoting(later[0]) if later else "")
    for pattern in WRAPPED_ERRORS:
        if error := pattern.search("\n".join(lines[-STACK_LINES:])):
            message, reason = map(shorten_for_quoting, error.group("message", "reason"))
            yield ExitCause(Source.FATAL_LINE, message, sequel=reason)

    messages = {index: join_error_lines(lines, index) for index in notable if shapes.count(shapes[index]) == 1}
    errors = [i for i, text in messages.items() if ERROR_LEVEL.search(text) and not NETWORK_ERROR.search(text)]
    for index in errors:
        if _precedes_exception(lines, index) and not (tail[-1] in errors and _has_lived_on(lines, index, tail[-1])):
            yield ExitCause(Source.EARLIER_ERROR, messages[index])
    last_line = messages.get(tail[-1], "") if tail else ""
    is_error = ERROR_LEVEL.search(last_line) or TROUBLE.search(last_line)
    if is_error and not NETWORK_ERROR.search(last_line):
        yield ExitCause(Source.LAST_ERROR, last_line)
    for index in reversed(errors):
        if not last_line or index in tail[-LAST_WORDS_LINES:]:
            yield ExitCause(Source.EARLIER_ERROR, messages[index])
    if last_line:
        yield ExitCause(Source.LAST_LINE, last_line)
    elif tail and tail[-1] in notable and shapes.index(shapes[tail[-1]]) in tail[-2:]:
        # It was written twice, as by two loggers, and the process did not live on.
        line = lines[tail[-1]]
        if lines.count(line) > 1 or ERROR_LEVEL.search(line) or TROUBLE.search(line):
            yield ExitCause(Source.LAST_LINE, shorten_for_quoting(line))


def _has_lived_on(lines: Sequence[str], index: int, last_error: int) -> bool:
    """Returns whether routine work, and not a shutdown, lies between an error and the last one."""
    later = [line for line in lines[index + 2 : last_error + 1] if line[:1].strip()]
    return any(map(_has_low_level, later)) and not any(map(SHUTDOWN.search, later))


def _has_low_level(line: str) -> bool:
    """The first level counts. A later one is part of the message."""
    level = LOW_LEVEL.search(line)
    return level is not None and not re.search(r"\b(FATAL|PANIC|CRITICAL|ERROR)\b", line[: level.start()])


def _is_fatal(line: str) -> bool:
    return FATAL_LEVEL.search(line) is not None and not re.search(r"(?i)\b(non-|not )(fatal|critical)", line)


def _is_closing_line(lines: Sequence[str], index: int) -> bool:
    """A line such as "bad checksum: exiting" ends like one, but also gives the reason."""
    closing = CLOSING_LINE.search(lines[index])
    if closing is None or _precedes_exception(lines, index):
        return False
    return closing[0].startswith("(core") or not re.search(r"[a-z]{2} [a-z]{2}", lines[index][: closing.start()])


def _precedes_exception(lines: Sequence[str], index: int) -> bool:
    return index + 1 < len(lines) and EXCEPTION_LINE.match(lines[index + 1]) is not None

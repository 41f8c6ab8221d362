"""Finds a process's *last words*: the line of an ordinary log that most probably says why it has ended.

A *routine* line is one that healthy nodes write too, and never the cause: it has a low log level, or the process has
written it before and lived on.

`harness/migrations/crashes/causes.py` depends on these rules. So adapt their input to a new layout, as
`exit_reader.py` does.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence

import msgspec

from splitbrain.harness.nodes.crashes.record import Source
from splitbrain.harness.nodes.error_lines import (
    ERROR_LEVEL,
    EXCEPTION_LINE,
    FATAL_LEVEL,
    NETWORK_ERROR,
    TAIL_LINES,
    join_error_lines,
    shorten_for_quoting,
)

REPORT_LINES = 2000  # how far from the end a crash handler's report may start
STACK_LINES = 100
LAST_WORDS_LINES = 3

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
# Errors at the end of the output whose reason is on another line: those of Rust's anyhow, and of Redis' modules.
WRAPPED_ERRORS = (
    re.compile(
        r"(?m)^(?P<message>Error: .*)\n+Caused by:(?:\n +(?P<reason>\S.*))+(?:\n(?: .*|Stack backtrace:|Location:)?)*\Z"
    ),
    re.compile(r"(?m) # (?P<reason><\w+> .*)\n+.*Module not loaded\n(?P<message>.*: server aborting)\s*\Z"),
)
SHUTDOWN = re.compile(r"exit|shut|stop|abort|terminat|clos(e|ing)", re.IGNORECASE)
VALUE = re.compile(r"\d\w*")
JSON_TEXT_FIELD = re.compile(r'"([^"]+)": ?"((?:[^"\\]|\\.)*)')
ROUTINE_FIELD = re.compile(r"[$@]?(t|ts|date|time|timestamp|s|level|severity|c|ctx|svc|logger|thread)")


class ExitCause(msgspec.Struct, frozen=True, omit_defaults=True):
    source: Source
    message: str
    frame: str | None = None
    sequel: str = ""  # the line with the reason, if `message` only wraps it or is a heading such as "PANIC"

    @property
    def quote(self) -> str:
        return f"{self.message}: {self.sequel}" if self.sequel else self.message


def list_unindented(lines: Sequence[str]) -> list[int]:
    return [index for index, line in enumerate(lines) if line[:1].strip()]


def list_notable_lines(lines: Sequence[str]) -> list[str]:
    """Returns those of the last lines that are not routine."""
    counts = Counter(VALUE.sub("#", line) for line in lines)
    tail = (lines[index] for index in list_unindented(lines)[-TAIL_LINES:] if not _is_closing_line(lines, index))
    return [line for line in tail if not has_low_level(line) and counts[VALUE.sub("#", line)] == 1]


def find_last_words(lines: Sequence[str], fatal_line: re.Pattern[str] = FATAL_LEVEL) -> tuple[int, ExitCause] | None:
    """Also returns the index of their first line."""
    return next(_iter_last_words(lines, fatal_line), None)


def _iter_last_words(lines: Sequence[str], fatal_line: re.Pattern[str]) -> Iterator[tuple[int, ExitCause]]:
    """Yields the lines that may be the cause, the most likely first."""
    tail = [index for index in list_unindented(lines)[-TAIL_LINES:] if not _is_closing_line(lines, index)]
    shapes = [VALUE.sub("#", line) for line in lines]
    notable = [index for index in tail if not has_low_level(lines[index])]
    fatal = [
        index for index in notable if _is_fatal(lines[index], fatal_line) and shapes.index(shapes[index]) >= tail[0]
    ]
    for index in sorted(fatal, key=lambda index: bool(NETWORK_ERROR.search(lines[index]))):
        message = join_error_lines(lines, index)
        later = [lines[other] for other in notable if other > index] if BARE_HEADING.search(message) else []
        yield index, ExitCause(Source.FATAL_LINE, message, sequel=shorten_for_quoting(later[0]) if later else "")
    for pattern in WRAPPED_ERRORS:
        if error := pattern.search("\n".join(lines[-STACK_LINES:])):
            message, reason = map(shorten_for_quoting, error.group("message", "reason"))
            yield (
                len(lines) - 1 - error.string.count("\n", error.start()),
                ExitCause(Source.FATAL_LINE, message, sequel=reason),
            )

    messages = {index: join_error_lines(lines, index) for index in notable if shapes.count(shapes[index]) == 1}
    errors = [i for i, text in messages.items() if ERROR_LEVEL.search(text) and not NETWORK_ERROR.search(text)]
    for index in errors:
        if _precedes_exception(lines, index) and not (tail[-1] in errors and _has_lived_on(lines, index, tail[-1])):
            yield index, ExitCause(Source.EARLIER_ERROR, messages[index])
    last_line = messages.get(tail[-1], "") if tail else ""
    is_error = ERROR_LEVEL.search(last_line) or TROUBLE.search(last_line)
    if is_error and not NETWORK_ERROR.search(last_line):
        yield tail[-1], ExitCause(Source.LAST_ERROR, last_line)
    for index in reversed(errors):
        if not last_line or index in tail[-LAST_WORDS_LINES:]:
            yield index, ExitCause(Source.EARLIER_ERROR, messages[index])
    if last_line:
        yield tail[-1], ExitCause(Source.LAST_LINE, last_line)
    elif tail and tail[-1] in notable and shapes.index(shapes[tail[-1]]) in tail[-2:]:
        # It was written twice, as by two loggers, and the process did not live on.
        line = lines[tail[-1]]
        if lines.count(line) > 1 or ERROR_LEVEL.search(line) or TROUBLE.search(line):
            yield tail[-1], ExitCause(Source.LAST_LINE, shorten_for_quoting(line))


def _has_lived_on(lines: Sequence[str], index: int, last_error: int) -> bool:
    """Returns whether routine work, and not a shutdown, lies between an error and the last one."""
    later = [line for line in lines[index + 2 : last_error + 1] if line[:1].strip()]
    return any(map(has_low_level, later)) and not any(map(SHUTDOWN.search, later))


def strip_json_fields(line: str) -> str:
    """Leaves the texts of a line of JSON, without its time, level and source. The line may have been cut short."""
    fields = JSON_TEXT_FIELD.findall(line) if line.startswith("{") else []
    return ": ".join(text for name, text in fields if text and not ROUTINE_FIELD.fullmatch(name)) or line


def has_low_level(line: str) -> bool:
    """The first level counts. A later one is part of the message."""
    level = LOW_LEVEL.search(line)
    return level is not None and not re.search(r"\b(FATAL|PANIC|CRITICAL|ERROR)\b", line[: level.start()])


def _is_fatal(line: str, fatal_line: re.Pattern[str]) -> bool:
    return fatal_line.search(line) is not None and not re.search(r"(?i)\b(non-|not )(fatal|critical)", line)


def _is_closing_line(lines: Sequence[str], index: int) -> bool:
    """A line such as "bad checksum: exiting" ends like one, but also gives the reason."""
    closing = CLOSING_LINE.search(lines[index])
    if closing is None or _precedes_exception(lines, index):
        return False
    return closing[0].startswith("(core") or not re.search(r"[a-z]{2} [a-z]{2}", lines[index][: closing.start()])


def _precedes_exception(lines: Sequence[str], index: int) -> bool:
    return index + 1 < len(lines) and EXCEPTION_LINE.match(lines[index + 1]) is not None

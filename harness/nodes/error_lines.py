"""Recognizes the lines of a node's output that report errors, and joins those that belong together."""

from __future__ import annotations

import re
from collections.abc import Sequence

TAIL_LINES = 20
HANDLER_REPORT_LINES = 1000
# The default error patterns skip log lines longer than this, because such lines probably contain stored data. Patterns
# that the adapter defines are still matched against the start of these lines.
MAX_LINE_BYTES = 4096
MAX_QUOTE_LENGTH = 400
PATH_OR_CHARACTER = re.compile(r"/[^\s:,;()\[\]\"']+|.")
ANSI_COLOUR_CODE = re.compile(r"\x1b\[[\d;]*m")

# How programs and runtimes quote ENOSPC and EIO, and ENOMEM with its consequences.
DISK_ERROR = re.compile(
    r"no space left|ENOSPC|StorageFull|disk (is )?full|input/output error|\bEIO\b|\bi/o error"
    r"|\b(errno|(os|system) error|error number)\W{1,3}(5|28)\b",
    re.IGNORECASE,
)
NO_MEMORY_ERROR = re.compile(
    r"out ?of ?memory|ENOMEM|MemoryError|bad_alloc|(cannot|failed to|unable to) allocate|allocat\w+ .*fail"
    r"|pthread_create|newosproc|(create|spawn|start) (new )?(OS |native )?thread",
    re.IGNORECASE,
)

CONNECTION_ERROR = re.compile(
    r"connection ?(refused|reset|aborted|closed|timed out)|broken ?pipe|(host|network) ?(is )?unreachable"
    r"|no route to host|not ?connected|addr(ess already )?in ?use|addrinuse|socket closed|\bdial tcp",
    re.IGNORECASE,
)
TIMEOUT_ERROR = re.compile(r"timed? ?out|deadline.?exceeded", re.IGNORECASE)
NETWORK_ERROR = re.compile(f"{CONNECTION_ERROR.pattern}|{TIMEOUT_ERROR.pattern}|unexpectedeof", re.IGNORECASE)
"""Matches network errors, which injected faults cause all the time in correct stores."""


# `CRASH_LINE` matches the first line of a crash report from Go, Rust, Java, C or C++. A long stack trace may follow
# that line, so the search is not limited to the log's last few lines.
CRASH_LINE = re.compile(
    r"^(panic|fatal error): "
    r"|^thread .* panicked at "
    r"|^Exception in thread \"main\""
    r"|^terminate called |Assertion .* failed|ERROR: \w+Sanitizer"
)
REDIS_REPORT = re.compile(r"==> \S+:\d+ '.*' is not true|Guru Meditation: .*|crashed by signal: \d+")
# What the crash handlers of Redis, MySQL, Go and glog write before a report that can have hundreds of lines.
HANDLER_REPORT = re.compile(
    rf"{REDIS_REPORT.pattern}|got signal \d+ ;|^SIG(SEGV|BUS|ABRT): .*|^F\d{{4,8}} [\d:. ]+\S+:\d+\] .*"
)
# The next two patterns find lines with a log level such as "fatal" or "error". Healthy nodes log such lines too, for
# example while a peer is down. So a match is taken as the reason for an exit only if it is near the end of the output.
FATAL_LEVEL = re.compile(r"\b(fatal|panic|critical|assertion failed)\b", re.IGNORECASE)
ERROR_LEVEL = re.compile(r"\berror\b|\[ERR\]|^[\w.]+(Error|Exception)\b", re.IGNORECASE)
ERROR_LINE = re.compile(
    r'\b(FATAL|PANIC|CRIT(ICAL)?|SEVERE|ERROR|ERR)\b|"s":"[EF]"|^[EF]\d{4}'
    r"|(?i:(^|\[|level\W{1,4})(fatal|panic|crit|err))"
)
"""Matches a line with the level of an error, in the layouts of common loggers."""
MILD_LEVEL = re.compile(r'\b(WARN|WARNING|WRN|INFO|INF|DEBUG|DBG)\b|\blevel"?[=:] ?"?(warn|info|debug)')
ERROR_FIELD = re.compile(r'\berror=|"error":')
JSON_STACK_TRACE = re.compile(r',\s*"stack(_?trace)?":\s*"(?:[^"\\]|\\.)*"')
PYTHON_TRACEBACK_HEADING = "Traceback (most recent call last):"
EXCEPTION_LINE = re.compile(r"(Caused by: )?[\w.$]+(Error|Exception)\b")


def looks_like_error(line: str) -> bool:
    return any(pattern.search(line) for pattern in (CRASH_LINE, FATAL_LEVEL, ERROR_LEVEL))


def is_mild(line: str) -> bool:
    """Returns whether the line's level is below that of an error. A level after a word such as "fatal" is quoted."""
    level = MILD_LEVEL.search(line)
    return level is not None and not looks_like_error(line[: level.start()])


def is_routine_warning(line: str) -> bool:
    """Returns whether a line below the error level speaks of an error only in a field, as structured logs often do."""
    message = ERROR_FIELD.split(line)[0]
    return bool(MILD_LEVEL.search(message)) and not looks_like_error(message)


def find_first_error(lines: Sequence[str]) -> str | None:
    """Returns the line that most probably says why a process exited, or None if no line looks like an error."""
    # Skip indented lines when taking the log's tail. Otherwise, a long stack trace would hide the error above it.
    unindented = [index for index, line in enumerate(lines) if not line.startswith((" ", "\t"))]
    last = unindented[-TAIL_LINES:]
    # A Python traceback explains the exit only if it ends the output. Earlier tracebacks may be harmless.
    if len(last) >= 2 and lines[last[-2]] == PYTHON_TRACEBACK_HEADING:
        return join_error_lines(lines, last[-1])
    if (crash := next((index for index in unindented if CRASH_LINE.search(lines[index])), None)) is not None:
        return join_error_lines(lines, crash)
    fatal = [index for index in last if FATAL_LEVEL.search(lines[index])]
    errors = [index for index in last if ERROR_LEVEL.search(lines[index])]
    # Choose the log line that most likely explains the exit. A line marked as fatal is the best choice. If there is
    # none, prefer an error line that has an exception on the next line, because other error lines may be harmless.
    with_exception = [index for index in errors if index + 1 < len(lines) and EXCEPTION_LINE.match(lines[index + 1])]
    messages = [join_error_lines(lines, index) for index in fatal or (*with_exception, *errors)]
    # Prefer an error that is not about the network. Nodes routinely log network errors about peers, without exiting.
    return next((message for message in messages if not NETWORK_ERROR.search(message)), next(iter(messages), None))


def join_error_lines(lines: Sequence[str], index: int) -> str:
    """Returns an error line joined with the lines that complete it, such as the message after a Rust panic line."""
    message = JSON_STACK_TRACE.sub("", lines[index].rstrip())
    following = lines[index + 1] if index + 1 < len(lines) else ""
    if message.endswith(":") or following.lstrip().startswith("what():") or EXCEPTION_LINE.match(following):
        message += f" {following.strip()}"
    if (cause := _find_java_root_cause(lines, index + 2)) is not None and cause not in message:
        message += f" {cause}"
    return shorten_for_quoting(message)


def _find_java_root_cause(lines: Sequence[str], start: int) -> str | None:
    """Returns the last "Caused by" exception of the Java stack trace at `start`.

    That root cause is usually more specific than the outer exception.
    """
    cause = None
    for index in range(start, len(lines)):
        if lines[index].startswith("Caused by: "):
            cause = lines[index]
        elif not lines[index].startswith("\t"):
            break
    return cause


def shorten_for_quoting(message: str) -> str:
    """A path counts as one character. Otherwise the cut, and so the signature, would depend on the run's folder."""
    line = " ".join(message.split())[:MAX_LINE_BYTES]
    return "".join(PATH_OR_CHARACTER.findall(line)[:MAX_QUOTE_LENGTH])

"""Finds the cause of an exit, and the frame of a logged error, as release 1.1 did."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.harness.nodes.crash_kinds import ABORT_SIGNALS, find_exit_signal
from splitbrain.harness.nodes.crashes.last_words import (
    REPORT_LINES,
    STACK_LINES,
    ExitCause,
    find_last_words,
    list_unindented,
)
from splitbrain.harness.nodes.crashes.log_scanner import LogError, find_log_errors
from splitbrain.harness.nodes.crashes.record import Source
from splitbrain.harness.nodes.error_lines import (
    ANSI_COLOUR_CODE,
    CRASH_LINE,
    MAX_LINE_BYTES,
    NETWORK_ERROR,
    PYTHON_TRACEBACK_HEADING,
    TAIL_LINES,
    find_first_error,
    join_error_lines,
    shorten_for_quoting,
)

GO_FRAME = r"(?m)^ *(?!runtime\.|panic\(|net/http\.|internal/)(?:[\w.@-]+/)*([\w-]+\.[\w.()*\[\]]+)\(.*\)$"
SANITIZER_FRAME = r"(?m)^ +#\d+ (?:0x\w+ in )?(?!_|0x)([\w:~]+)"
JAVA_FRAME = r"(?m)^\s+at (?!java\.|jdk\.|sun\.)(?:[\w.@-]*/)*(?:\w+\.)*([\w$]+\.[\w$<>]+)\("
PYTHON_FRAME = r"(?m)^  File .*, in (\S+)\n(?:    .*\n)*(?! )"
REDIS_ASSERTION = r"==> \S+:\d+ '.*' is not true"
NATIVE_FRAME = (
    r"(?m)^(?!.*\blib(?:c|pthread|stdc\+\+)[.-])"
    r"(?:.*\((?=\w+\+0x\w+\) ?\[0x)| +@ +0x\w+ +(?:\d+ +)?|# [CV] +\[.*\] +|  File .*, line \d+ in )"
    r"(?!__|(?:abort|raise|gsignal|pthread_kill)\b|google::|absl::"
    r"|[\w:]*(?i:sig(?:segv|nal)_?handler|fatal_signal|stack_?trace|crashreport|assert|panic))([A-Za-z_][\w:~]*)"
    r"(?!(?:.*\n){1,100}?\d+ \S+ \*$)"  # Redis may list idle threads before the crashed one, which has a star.
)
# By the marker of a `LogPattern`. A Java thread and a Python thread have the same one.
LOGGED_FRAMES = (
    ({b"panic: runtime error: ", b"http: panic serving ", b"fatal error: ", b"WARNING: DATA RACE"}, GO_FRAME),
    ({b" panicked at "}, r"(\w+\.rs):\d"),
    ({b"Sanitizer: "}, SANITIZER_FRAME),
    ({b": runtime error: "}, r"([\w.-]+):\d+:\d+: "),
    ({b"' is not true", b"BUG REPORT START"}, NATIVE_FRAME),
    ({b"java.lang.", b"java.util.Concurrent", b"Exception in thread "}, JAVA_FRAME),
    ({b"{assert"}, r"\{module,(\w+)\}"),
    ({b"Exception in thread ", b"Task exception was never"}, PYTHON_FRAME),
)
HANDLER_MESSAGE = re.compile(rf"{REDIS_ASSERTION}|Guru Meditation: .*|^F\d{{4,8}} [\d:. ]+\S+:\d+\] .*")
HANDLER_SIGNAL = re.compile(
    r"crashed by signal: \d+|[Gg]ot signal:? (?:[4678]|11)\b|^SIG(?:SEGV|BUS|ABRT|ILL|FPE): .*|^Fatal Python error: .*"
    r"|(?:(?<=^\*\*\* )|(?<=^#  ))SIG(?:SEGV|BUS|ABRT|ILL|FPE)\b"
)
ABORT = re.compile(r"\b6$|ABRT|Aborted")
# So few words, such as "unexpected EOF", are usually a library's, and many functions may panic with them.
SHORT_PANIC = re.compile(r"panic:( [A-Za-z]+){1,3}")
GO_LOGGER_FRAME = re.compile(r"\b(\w?log|logrus|zerolog|zap|zapcore)\.|\.Panic\w*\(")


def read_released_details(output: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Returns the fields that an exit event had then."""
    details: dict[str, Any] = {"last_lines": next((stream["lines"][-TAIL_LINES:] for stream in output), [])}
    causes = []
    for stream in output:
        lines = stream["lines"]
        if "first_error" not in details and (error := find_first_error(lines)) is not None:
            details["first_error"] = error
            if frame := _find_error_frame(error, lines):
                details["error_frame"] = frame
        cause = _find_exit_cause(lines)
        if cause and (cause.source < Source.LAST_LINE or stream["is_fresh"]):
            causes.append(cause)
    details["cause"] = msgspec.to_builtins(min(causes, key=lambda cause: cause.source, default=None))
    return details


def get_exit_cause(fields: Mapping[str, Any]) -> ExitCause | None:
    """Returns the cause in the fields of an exit event, unless the way in which the process ended rules it out."""
    if "cause" in fields:
        cause = msgspec.convert(fields["cause"], ExitCause) if fields["cause"] else None
    else:  # a simulated node
        cause = _find_exit_cause(fields.get("last_lines", ()))
    exit_signal = find_exit_signal(fields.get("code"))
    if cause is None or exit_signal is None or cause.source is Source.CRASH_REPORT:
        return cause
    # A program announces an abort just before it, and other signals not at all.
    is_routine = cause.source is Source.LAST_LINE and NETWORK_ERROR.search(cause.message)
    return (
        cause if exit_signal in ABORT_SIGNALS and cause.source is not Source.EARLIER_ERROR and not is_routine else None
    )


def find_logged_frame(error: LogError) -> str | None:
    if error.pattern is None or error.pattern.may_be_deliberate:
        return None
    frames = (re.search(frame, error.text) for markers, frame in LOGGED_FRAMES if error.pattern.marker in markers)
    return next((frame[1] for frame in frames if frame), None)


def _find_error_frame(error: str, lines: Sequence[str]) -> str | None:
    """Returns the function or file in which an error occurred, or None if `lines` has no recognizable stack trace."""
    text = "\n".join([*lines, ""])
    _, has_traceback, traceback = text.rpartition(PYTHON_TRACEBACK_HEADING)
    if has_traceback and error in traceback and (frame := re.search(PYTHON_FRAME, traceback)):
        return frame[1]
    content = text.encode()
    return next(
        (
            find_logged_frame(report)
            for report in find_log_errors(content, 0, len(content))
            if report.crash.message in error
        ),
        None,
    )


def _find_exit_cause(output: Sequence[str]) -> ExitCause | None:
    """Searches the lines that one process has written to one stream."""
    lines = [ANSI_COLOUR_CODE.sub("", line[:MAX_LINE_BYTES]) for line in output]
    return _find_runtime_report(lines) or _find_handler_report(lines[-REPORT_LINES:]) or _find_last_words(lines)


def _find_runtime_report(lines: Sequence[str]) -> ExitCause | None:
    indexes = list_unindented(lines)
    index: int | None
    if len(indexes) >= 2 and lines[indexes[-2]] == PYTHON_TRACEBACK_HEADING:
        index = indexes[-1]
    elif (index := next((index for index in indexes if CRASH_LINE.search(lines[index])), None)) is None:
        return None
    message = join_error_lines(lines, index)
    frame = _find_error_frame(message, lines)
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
    found = find_last_words(lines[-REPORT_LINES:])
    return found[1] if found else None

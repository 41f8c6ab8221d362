"""Tells from a node's exit status and last output in which way it has crashed."""

from __future__ import annotations

import re
import signal
from collections.abc import Mapping
from enum import StrEnum
from typing import Any

import msgspec

from splitbrain.harness.nodes.error_lines import CRASH_LINE, FATAL_LEVEL
from splitbrain.harness.nodes.exit_cause import ExitCause, Source, find_exit_cause
from splitbrain.harness.nodes.log_patterns import (
    JAVA_BUGS,
    JAVA_UNCAUGHT_BUGS,
    NETWORK_ERROR,
    PYTHON_BUGS,
    REDIS_ASSERTION,
    RUST_BUGS,
)
from splitbrain.harness.nodes.log_scanner import ANSI_COLOUR_CODE, LogError, shorten_for_quoting

SHELL_SIGNAL_OFFSET = 128  # A shell reports a death by signal N as the exit code 128 + N. Python reports it as -N.
SHELL_SIGNAL_EXIT_CODES = range(SHELL_SIGNAL_OFFSET + 1, SHELL_SIGNAL_OFFSET + 32)
MEMORY_SIGNALS = frozenset({signal.SIGSEGV, signal.SIGBUS})
ABORT_SIGNALS = frozenset({signal.SIGABRT, signal.SIGILL, signal.SIGTRAP})
CRASH_SIGNALS = MEMORY_SIGNALS | ABORT_SIGNALS | {signal.SIGFPE}
LAST_WORDS_LINES = 5

FAILED_ASSERTION = re.compile(
    r"(?i:\bassert(ion)?\b.*\b(fail|violat)|\bfailed ?assert)|AssertionError|\bCheck failed: |Invariant failure"
    rf"|{REDIS_ASSERTION}"
)
PROGRAMMING_ERROR = re.compile(
    rf"^panic: runtime error: |^fatal error: (concurrent map|all goroutines|sync: )| panicked at .*({RUST_BUGS})"
    rf"|^({PYTHON_BUGS})\b|^Exception in thread .*\bjava\.\w+\.({JAVA_BUGS}|{JAVA_UNCAUGHT_BUGS})\b"
)
MEMORY_ERROR = re.compile(
    r"Segmentation fault|SIG(SEGV|BUS)(: | \()|invalid memory address|(Address|Memory)Sanitizer|double free|free\(\): "
    r"|(stack smashing|buffer overflow) detected|(crashed by|got) signal:? (7|11)\b"
)


class CrashKind(StrEnum):
    DELIBERATE_EXIT = "deliberate exit"  # an exit without any sign of the other kinds
    ABORT = "abort"  # a panic or abort(), which programs use both to give up and to assert
    ASSERTION = "failed assertion"  # also a check of the language, such as that of an index
    MEMORY_ERROR = "memory error"
    DECLARED_ERROR = "logged error"  # a match of the adapter's `log_errors`


def find_exit_signal(status: int | None) -> int | None:
    if status is not None and (status < 0 or status in SHELL_SIGNAL_EXIT_CODES):
        return abs(status) % SHELL_SIGNAL_OFFSET
    return None


def classify_exit(fields: Mapping[str, Any]) -> CrashKind:
    """Classifies the fields of an exit event. The message outranks the signal: Redis 6 asserts by SIGSEGV."""
    exit_signal, report = find_exit_signal(fields.get("code")), _find_crash_report(fields)
    last_words = report or get_last_line(fields)
    # A wrapper or a handler may add lines after the error.
    tail = report or "\n".join([fields.get("first_error", ""), *fields.get("last_lines", ())[-LAST_WORDS_LINES:]])
    if FAILED_ASSERTION.search(tail):
        return CrashKind.ASSERTION
    if exit_signal in MEMORY_SIGNALS or MEMORY_ERROR.search(tail):
        return CrashKind.MEMORY_ERROR
    if exit_signal == signal.SIGFPE or PROGRAMMING_ERROR.search(last_words):
        return CrashKind.ASSERTION
    if report or exit_signal in ABORT_SIGNALS:
        return CrashKind.ABORT
    return CrashKind.DELIBERATE_EXIT


def classify_logged_error(error: LogError) -> CrashKind:
    if error.may_be_deliberate:
        return CrashKind.ABORT
    if MEMORY_ERROR.search(error.message):
        return CrashKind.MEMORY_ERROR
    if error.is_declared and not FAILED_ASSERTION.search(error.message):
        return CrashKind.DECLARED_ERROR
    return CrashKind.ASSERTION


def _find_crash_report(fields: Mapping[str, Any]) -> str | None:
    """Returns the line with which the runtime or the store's crash handler has reported an exit."""
    errors: list[str] = [fields.get("first_error", ""), (fields.get("cause") or {}).get("message", "")]
    return next(filter(CRASH_LINE.search, errors), fields.get("handler_report"))


def get_exit_cause(fields: Mapping[str, Any]) -> ExitCause | None:
    """Returns the cause in the fields of an exit event, unless the way in which the process ended rules it out."""
    if "cause" in fields:
        cause = msgspec.convert(fields["cause"], ExitCause) if fields["cause"] else None
    else:  # a simulated node, or a run of an earlier release
        error = _find_crash_report(fields) or fields.get("first_error")
        cause = find_exit_cause([error] if error else fields.get("last_lines", ()))
    exit_signal = find_exit_signal(fields.get("code"))
    if cause is None or exit_signal is None or cause.source is Source.CRASH_REPORT:
        return cause
    # A program announces an abort just before it, and other signals not at all.
    is_routine = cause.source is Source.LAST_LINE and NETWORK_ERROR.search(cause.message)
    return (
        cause if exit_signal in ABORT_SIGNALS and cause.source is not Source.EARLIER_ERROR and not is_routine else None
    )


def quote_exit(fields: Mapping[str, Any]) -> str:
    """Returns the line that most probably says why the node exited, or "" if it wrote nothing."""
    if (cause := get_exit_cause(fields)) and cause.source <= Source.FATAL_LINE:
        return cause.quote
    report, error, last_line = _find_crash_report(fields), fields.get("first_error"), get_last_line(fields)
    message = report or error or last_line
    # Healthy nodes log errors too, so one that is not fatal may have nothing to do with the exit.
    is_doubtful = error and not report and not FATAL_LEVEL.search(error)
    if is_doubtful and not last_line.startswith((" ", "\t")) and shorten_for_quoting(last_line) not in message:
        message = f"{last_line} (and before: {error})"
    return shorten_for_quoting(ANSI_COLOUR_CODE.sub("", message))


def get_last_line(fields: Mapping[str, Any]) -> str:
    return next((line for line in reversed(fields.get("last_lines", ())) if line.strip()), "")

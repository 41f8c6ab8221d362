"""Tells from a node's exit status and last output in which way it has crashed."""

from __future__ import annotations

import re
import signal
from collections.abc import Mapping
from typing import Any

from splitbrain.harness.nodes.crashes.record import Crash, CrashKind, Source
from splitbrain.harness.nodes.crashes.runtimes.native import REDIS_ASSERTION
from splitbrain.harness.nodes.error_lines import is_mild

SHELL_SIGNAL_OFFSET = 128  # A shell reports a death by signal N as the exit code 128 + N. Python reports it as -N.
SHELL_SIGNAL_EXIT_CODES = range(SHELL_SIGNAL_OFFSET + 1, SHELL_SIGNAL_OFFSET + 32)
MEMORY_SIGNALS = frozenset({signal.SIGSEGV, signal.SIGBUS})
ABORT_SIGNALS = frozenset({signal.SIGABRT, signal.SIGILL, signal.SIGTRAP})
CRASH_SIGNALS = MEMORY_SIGNALS | ABORT_SIGNALS | {signal.SIGFPE}
LAST_WORDS_LINES = 5
REDIS_PANIC = "Guru Meditation: "

FAILED_ASSERTION = re.compile(
    r"(?i:\bassert(ion)?\b.*\b(fail|violat)|\bfailed ?assert)|AssertionError|Invariant failure"
    rf"|(?<![Hh]ealth )\bCheck failed: |{REDIS_ASSERTION}"
)
MEMORY_ERROR = re.compile(
    r"Segmentation fault|SIG(SEGV|BUS)(: | \()|invalid memory address|(Address|Memory)Sanitizer|double free|free\(\): "
    r"|(stack smashing|buffer overflow) detected|(crashed by|got) signal:? (7|11)\b"
)


def find_exit_signal(status: int | None) -> int | None:
    if status is not None and (status < 0 or status in SHELL_SIGNAL_EXIT_CODES):
        return abs(status) % SHELL_SIGNAL_OFFSET
    return None


def classify_crash(crash: Crash, fields: Mapping[str, Any]) -> CrashKind:
    """Refines its reader's guess, given the exit event. The message outranks the signal: Redis 6 asserts by SIGSEGV."""
    exit_signal = find_exit_signal(fields.get("code"))
    text = crash.message
    if crash.source is not Source.CRASH_REPORT:  # A wrapper or a handler may add lines after the error.
        text = "\n".join([text, fields.get("first_error", ""), *fields.get("last_lines", ())[-LAST_WORDS_LINES:]])
    if any(FAILED_ASSERTION.search(line) and not is_mild(line) for line in text.split("\n")):
        return CrashKind.ASSERTION
    if exit_signal in MEMORY_SIGNALS and REDIS_PANIC in text:
        return CrashKind.ABORT
    if exit_signal in MEMORY_SIGNALS or MEMORY_ERROR.search(text):
        return CrashKind.MEMORY_ERROR
    if exit_signal == signal.SIGFPE or crash.kind is CrashKind.ASSERTION:
        return CrashKind.ASSERTION
    return CrashKind.ABORT if exit_signal in ABORT_SIGNALS else crash.kind


def classify_logged_error(message: str, *, may_be_deliberate: bool = False, is_declared: bool = False) -> CrashKind:
    if may_be_deliberate:
        return CrashKind.ABORT
    if MEMORY_ERROR.search(message):
        return CrashKind.MEMORY_ERROR
    if is_declared and not FAILED_ASSERTION.search(message):
        return CrashKind.DECLARED_ERROR
    return CrashKind.ASSERTION


def get_last_line(fields: Mapping[str, Any]) -> str:
    return next((line for line in reversed(fields.get("last_lines", ())) if line.strip()), "")

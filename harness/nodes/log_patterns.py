"""The default patterns for finding bugs in node logs: how language runtimes report panics and failed assertions.

A pattern belongs here only if it never matches the output of a correct store, even under faults. Logged I/O errors,
logged Python tracebacks and crashes of single Erlang processes are routine in a partition, so no pattern matches them.

A store may also log user data that looks like an error. To avoid matching such data, patterns are anchored at the start
of a line or require a stack trace.
"""

from __future__ import annotations

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class LogPattern:
    """Describes how to find one kind of error report in a log."""

    # A fixed string from the first line of the error. Logs are searched for this string first, because that is faster
    # than running the regex.
    marker: bytes
    # This regex matches an error's whole text, such as a panic with its stack trace, from the start of its first line.
    # The error message is the regex group `error`, or the first line if there is no such group.
    report: re.Pattern[str]
    # This regex extracts the name of the failing function or file from a stack trace. It searches the log from the
    # error's first line. If the regex `report` above has a group named `stack`, the search starts at that group
    # instead.
    frame: re.Pattern[str] | None
    # `may_be_deliberate` is true if this kind of crash is not always a bug. For example, a program may abort on purpose
    # because it cannot start, or because it expects a supervisor to restart it.
    may_be_deliberate: bool


def _bug_pattern(marker: str, report: str, frame: str | None = None) -> LogPattern:
    return LogPattern(marker.encode(), re.compile(report), re.compile(frame) if frame else None, False)


def _abort_pattern(marker: str, report: str) -> LogPattern:
    return LogPattern(marker.encode(), re.compile(report), None, True)


GO_STACK = r".*\n(?:.*\n){0,20}?(?:goroutine \d+ |runtime stack:)"
GO_FRAME = r"(?m)^ *(?!runtime\.|panic\(|net/http\.|internal/)(?:[\w.@-]+/)*([\w-]+\.[\w.()*\[\]]+)\(.*\)$"

RUST_PANIC = r"thread '.*' (?:\(\d+\) )?panicked at "
RUST_MESSAGE = r"(?:\S+:\n)?"  # Since Rust 1.73, the panic message is on a separate line.
RUST_BUGS = (
    r"assertion|index out of bounds|called `Option::unwrap|internal error: entered unreachable"
    r"|attempt to (?:add|subtract|multiply|divide|negate|shift|calculate the remainder) "
)

SANITIZER_FRAME = r"(?m)^ +#\d+ (?:0x\w+ in )?(?!_|0x)([\w:~]+)"

JVM_CRASH_HEADING = "# A fatal error has been detected by the Java Runtime Environment"
JAVA_FRAME = r"(?m)^\s+at (?!java\.|jdk\.|sun\.)(?:[\w.@-]*/)*(?:\w+\.)*([\w$]+\.[\w$<>]+)\("
# These Java exceptions always indicate a bug, whatever the input or the injected fault. So they are reported even if
# the program catches them and only logs them.
JAVA_BUGS = "NullPointerException|AssertionError|ClassCastException|ConcurrentModificationException"
JAVA_LOGGED_BUG = rf"(?:Caused by: )?(?P<error>java\.(?:lang|util)\.(?:{JAVA_BUGS})\b.*)\n\s+at "
# These Java exceptions are reported only if they are uncaught. If they are caught and logged, they may be harmless: a
# correct parser can run into them while it reads a truncated file or message.
JAVA_UNCAUGHT_BUGS = r"\w*IndexOutOfBoundsException|ArithmeticException|NegativeArraySizeException|StackOverflowError"

PYTHON_BUGS = (
    "AssertionError|AttributeError|IndexError|KeyError|NameError|RecursionError|TypeError|UnboundLocalError"
    "|ZeroDivisionError"
)
PYTHON_STACK = r"Traceback \(most recent call last\):\n(?: .*\n)+"
PYTHON_CHAIN = r"\n\n(?:During handling of the above exception|The above exception was the direct cause).*\n\n"
# Python prints a chain of exceptions if one is raised while another is being handled. An AssertionError is a bug
# anywhere in such a chain. Any other exception counts only if it is the last one, because a correct program may catch a
# KeyError, for example, and raise a different error.
PYTHON_ERROR = rf"AssertionError\b.*|(?:{PYTHON_BUGS})\b.*(?!.*{PYTHON_CHAIN})"
PYTHON_TRACEBACK = rf"(?:{PYTHON_STACK}\S.*{PYTHON_CHAIN})*?(?P<stack>{PYTHON_STACK})(?P<error>{PYTHON_ERROR})"
# `PYTHON_FRAME` matches the innermost frame of a Python traceback, which is the last one.
PYTHON_FRAME = r"(?m)^  File .*, in (\S+)\n(?:    .*\n)*(?! )"

# The first named function of the program itself, in a stack trace of backtrace(3), glog, the JVM or faulthandler.
NATIVE_FRAME = (
    r"(?m)^(?!.*\blib(?:c|pthread|stdc\+\+)[.-])"
    r"(?:.*\((?=\w+\+0x\w+\) ?\[0x)| +@ +0x\w+ +(?:\d+ +)?|# [CV] +\[.*\] +|  File .*, line \d+ in )"
    r"(?!__|(?:abort|raise|gsignal|pthread_kill)\b|google::|absl::"
    r"|[\w:]*(?i:sig(?:segv|nal)_?handler|fatal_signal|stack_?trace|crashreport|assert|panic))([A-Za-z_][\w:~]*)"
    r"(?!(?:.*\n){1,100}?\d+ \S+ \*$)"  # Redis may list idle threads before the crashed one, which has a star.
)

REDIS_ASSERTION = r"==> \S+:\d+ '.*' is not true"
REDIS_REPORT = re.compile(rf"{REDIS_ASSERTION}|Guru Meditation: .*|crashed by signal: \d+")

# If several patterns match the same error in a log, the first pattern in this list is used.
DEFAULT_PATTERNS = (
    # The following patterns match the crash reports of Go programs.
    _bug_pattern("panic: runtime error: ", rf"panic: runtime error: {GO_STACK}", GO_FRAME),
    _bug_pattern("http: panic serving ", rf".*http: panic serving \S+ runtime error: {GO_STACK}", GO_FRAME),
    _bug_pattern("fatal error: ", rf"fatal error: {GO_STACK}", GO_FRAME),
    _bug_pattern("WARNING: DATA RACE", r"WARNING: DATA RACE\n", GO_FRAME),
    _abort_pattern("panic: ", rf"panic: {GO_STACK}"),
    # The following patterns match the crash reports of Rust programs.
    _bug_pattern(" panicked at ", rf"(?P<error>{RUST_PANIC}{RUST_MESSAGE}'?(?:{RUST_BUGS}).*)", r"(\w+\.rs):\d"),
    _abort_pattern(" panicked at ", rf"(?P<error>{RUST_PANIC}{RUST_MESSAGE}.*)"),
    # The following patterns match C and C++ programs. Leak reports are left out, because they appear only at exit.
    _bug_pattern(
        "Sanitizer: ", r"(?:==\d+== ?)?(?:ERROR|WARNING): (?:Address|Memory|Thread)Sanitizer: ", SANITIZER_FRAME
    ),
    _bug_pattern(": runtime error: ", r"\S+:\d+:\d+: runtime error: ", r"([\w.-]+):\d+:\d+: "),
    _bug_pattern("Assertion `", r"(?:\S+: )?\S+:\d+: .*Assertion `.*' failed\."),
    _bug_pattern("Assertion failed: ", r"Assertion failed: .*\(\S+: \S+: \d+\)"),  # The musl libc uses this format.
    _bug_pattern("Check failed: ", r"F\d{4,8} [\d:. ]+\S+:\d+\] Check failed: "),  # glog and Abseil use this format.
    _bug_pattern("*** ", r"\*\*\* (?:stack smashing|buffer overflow) detected \*\*\*"),
    _bug_pattern("double free or corruption", r"double free or corruption \("),
    _bug_pattern("free(): ", r"free\(\): (?:invalid|double free|corrupted)"),
    _abort_pattern("terminate called ", r"(?P<error>terminate called .*(?:\n +what\(\):.*)?)"),
    # Redis and PostgreSQL outlive the crash of a child process.
    _bug_pattern("' is not true", rf"(?:.* # )?(?P<error>{REDIS_ASSERTION})", NATIVE_FRAME),
    _bug_pattern(
        "BUG REPORT START", r"=== \w+ BUG REPORT START.*\n.* (?P<error>crashed by signal: (?:7|8|11))\b", NATIVE_FRAME
    ),
    _bug_pattern("TRAP: ", r"TRAP: (?:failed Assert|FailedAssertion)\("),
    _bug_pattern("by signal 11", r".*\bLOG: .* \(PID \d+\) (?P<error>was terminated by signal 11: Segmentation fault)"),
    # The following patterns match the crash reports of Java programs.
    _bug_pattern("java.lang.", JAVA_LOGGED_BUG, JAVA_FRAME),
    _bug_pattern("java.util.Concurrent", JAVA_LOGGED_BUG, JAVA_FRAME),
    _bug_pattern(
        "Exception in thread ",
        rf"Exception in thread \".*\" (?P<error>java\.\w+\.(?:{JAVA_BUGS}|{JAVA_UNCAUGHT_BUGS})\b.*)\n\s+at ",
        JAVA_FRAME,
    ),
    _bug_pattern("# A fatal error ", JVM_CRASH_HEADING),
    # The following patterns match the crash reports of Erlang programs.
    _bug_pattern("{assert", r".*(?:exception error: |\*\* \{+)\{assert\w*,\s*\[\{module,", r"\{module,(\w+)\}"),
    _abort_pattern("Kernel pid terminated ", r"Kernel pid terminated \("),
    _abort_pattern("Crash dump is being written", r"Crash dump is being written to: "),
    # The following patterns match only those Python exceptions that end a thread or a task.
    _bug_pattern("Exception in thread ", rf"Exception in thread .*:\n{PYTHON_TRACEBACK}", PYTHON_FRAME),
    _bug_pattern(
        "Task exception was never", rf".*Task exception was never retrieved\n.*\n{PYTHON_TRACEBACK}", PYTHON_FRAME
    ),
    _bug_pattern("Fatal Python error: ", r"Fatal Python error: "),
)

HOST_ERROR = re.compile(
    r"no space left on device|cannot allocate memory|too many open files|out of memory|bad_alloc"
    r"|newosproc|failed to (create new OS|spawn) thread|unable to create (new )?native thread|can't start new thread",
    re.IGNORECASE,
)
"""Matches errors which show that the machine ran out of a resource, so that the store is not at fault."""

NETWORK_ERROR = re.compile(
    r"connection ?(refused|reset|aborted|closed)|broken ?pipe|timed? ?out|(host|network) ?(is )?unreachable"
    r"|no route to host|not ?connected"
    r"|addr(ess already )?in ?use|addrinuse|socket closed|unexpectedeof|deadline exceeded|\bdial tcp",
    re.IGNORECASE,
)
"""Matches network errors, which injected faults cause all the time in correct stores."""

EXPECTED_EXCEPTION_HINT = re.compile(
    r"\b(TRACE|DEBUG|INFO|FINE(R|ST)?)\b|(\[|level=)(trace|debug|info)\b|(?i:\bignor(e|ed|ing)\b)"
)
"""Matches log messages that have a level of INFO or lower, or that mention ignoring something.

If such a message introduces a Java stack trace, the store expected the exception, so it does not count as a bug.
"""

WARNING_LEVEL = re.compile(r"\b(WARN|WARNING|ERROR|SEVERE|FATAL)\b")

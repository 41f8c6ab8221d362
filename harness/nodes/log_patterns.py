"""The default patterns of the log oracle: how language runtimes report panics, failed assertions and other bugs.

A pattern belongs here only if a correct store does not print it under faults. Logged I/O errors, logged Python
tracebacks and crashes of single Erlang processes are routine in a partition, so no pattern matches them. Patterns are
anchored at the start of a line or require a stack trace, so that a value which a store logs does not match.
"""

from __future__ import annotations

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class LogPattern:
    """One kind of error report."""

    marker: bytes  # a literal part of the report's first line, for a fast search
    # Matches the report from the start of that line. Its group `error`, or else the first line, is the message.
    report: re.Pattern[str]
    frame: re.Pattern[str] | None  # finds the place of the error, from the start of the report or of its group `stack`
    # Programs also abort on purpose, for example if they cannot start or count on being restarted.
    may_be_deliberate: bool


def _bug(marker: str, report: str, frame: str | None = None) -> LogPattern:
    return LogPattern(marker.encode(), re.compile(report), re.compile(frame) if frame else None, False)


def _abort(marker: str, report: str) -> LogPattern:
    return LogPattern(marker.encode(), re.compile(report), None, True)


GO_STACK = r".*\n(?:.*\n){0,20}?(?:goroutine \d+ |runtime stack:)"
GO_FRAME = r"(?m)^ *(?!runtime\.|panic\(|net/http\.|internal/)(?:[\w.@-]+/)*([\w-]+\.[\w.()*\[\]]+)\(.*\)$"

RUST_PANIC = r"thread '.*' (?:\(\d+\) )?panicked at "
RUST_MESSAGE = r"(?:\S+:\n)?"  # since Rust 1.73, the message has a line of its own
RUST_BUGS = (
    r"assertion|index out of bounds|called `Option::unwrap|internal error: entered unreachable"
    r"|attempt to (?:add|subtract|multiply|divide|negate|shift|calculate the remainder) "
)

SANITIZER_FRAME = r"(?m)^ +#\d+ (?:0x\w+ in )?(?!_|0x)([\w:~]+)"

JAVA_FRAME = r"(?m)^\s+at (?!java\.|jdk\.|sun\.)(?:[\w.@-]*/)*(?:\w+\.)*([\w$]+\.[\w$<>]+)\("
# No input and no fault justifies these, so they count even if the program catches and logs them.
JAVA_BUGS = "NullPointerException|AssertionError|ClassCastException|ConcurrentModificationException"
JAVA_LOGGED_BUG = rf"(?:Caused by: )?(?P<error>java\.(?:lang|util)\.(?:{JAVA_BUGS})\b.*)\n\s+at "
# A parser may catch these on a torn file or message, so they count only if they end a thread.
JAVA_UNCAUGHT_BUGS = r"\w*IndexOutOfBoundsException|ArithmeticException|NegativeArraySizeException|StackOverflowError"

PYTHON_BUGS = (
    "AssertionError|AttributeError|IndexError|KeyError|NameError|RecursionError|TypeError|UnboundLocalError"
    "|ZeroDivisionError"
)
PYTHON_STACK = r"Traceback \(most recent call last\):\n(?: .*\n)+"
PYTHON_CHAIN = r"\n\n(?:During handling of the above exception|The above exception was the direct cause).*\n\n"
# A program may expect a KeyError, say, and fail for another reason while it handles that. So of chained exceptions only
# the last one counts, or a failed assertion.
PYTHON_ERROR = rf"AssertionError\b.*|(?:{PYTHON_BUGS})\b.*(?!.*{PYTHON_CHAIN})"
PYTHON_TRACEBACK = rf"(?:{PYTHON_STACK}\S.*{PYTHON_CHAIN})*?(?P<stack>{PYTHON_STACK})(?P<error>{PYTHON_ERROR})"
PYTHON_FRAME = r"(?m)^  File .*, in (\S+)\n(?:    .*\n)*(?! )"  # the last one

# If several patterns match the same report, the first one counts.
DEFAULT_PATTERNS = (
    # Go
    _bug("panic: runtime error: ", rf"panic: runtime error: {GO_STACK}", GO_FRAME),
    _bug("http: panic serving ", rf".*http: panic serving \S+ runtime error: {GO_STACK}", GO_FRAME),
    _bug("fatal error: ", rf"fatal error: {GO_STACK}", GO_FRAME),
    _bug("WARNING: DATA RACE", r"WARNING: DATA RACE\n", GO_FRAME),
    _abort("panic: ", rf"panic: {GO_STACK}"),
    # Rust
    _bug(" panicked at ", rf"(?P<error>{RUST_PANIC}{RUST_MESSAGE}'?(?:{RUST_BUGS}).*)", r"(\w+\.rs):\d"),
    _abort(" panicked at ", rf"(?P<error>{RUST_PANIC}{RUST_MESSAGE}.*)"),
    # C and C++. Leaks are left out: they are reported at an exit, and are no errors of a running node.
    _bug("Sanitizer: ", r"(?:==\d+== ?)?(?:ERROR|WARNING): (?:Address|Memory|Thread)Sanitizer: ", SANITIZER_FRAME),
    _bug(": runtime error: ", r"\S+:\d+:\d+: runtime error: ", r"([\w.-]+):\d+:\d+: "),
    _bug("Assertion `", r"(?:\S+: )?\S+:\d+: .*Assertion `.*' failed\."),
    _bug("Assertion failed: ", r"Assertion failed: .*\(\S+: \S+: \d+\)"),  # musl
    _bug("Check failed: ", r"F\d{4,8} [\d:. ]+\S+:\d+\] Check failed: "),  # glog and Abseil
    _bug("*** ", r"\*\*\* (?:stack smashing|buffer overflow) detected \*\*\*"),
    _bug("double free or corruption", r"double free or corruption \("),
    _bug("free(): ", r"free\(\): (?:invalid|double free|corrupted)"),
    _abort("terminate called ", r"(?P<error>terminate called .*(?:\n +what\(\):.*)?)"),
    # Java
    _bug("java.lang.", JAVA_LOGGED_BUG, JAVA_FRAME),
    _bug("java.util.Concurrent", JAVA_LOGGED_BUG, JAVA_FRAME),
    _bug(
        "Exception in thread ",
        rf"Exception in thread \".*\" (?P<error>java\.\w+\.(?:{JAVA_BUGS}|{JAVA_UNCAUGHT_BUGS})\b.*)\n\s+at ",
        JAVA_FRAME,
    ),
    _bug("# A fatal error ", r"# A fatal error has been detected by the Java Runtime Environment"),
    # Erlang
    _bug("{assert", r".*(?:exception error: |\*\* \{+)\{assert\w*,\s*\[\{module,", r"\{module,(\w+)\}"),
    _abort("Kernel pid terminated ", r"Kernel pid terminated \("),
    _abort("Crash dump is being written", r"Crash dump is being written to: "),
    # Python: only exceptions that end a thread or a task
    _bug("Exception in thread ", rf"Exception in thread .*:\n{PYTHON_TRACEBACK}", PYTHON_FRAME),
    _bug("Task exception was never", rf".*Task exception was never retrieved\n.*\n{PYTHON_TRACEBACK}", PYTHON_FRAME),
    _bug("Fatal Python error: ", r"Fatal Python error: "),
)

HOST_ERROR = re.compile(
    r"no space left on device|cannot allocate memory|too many open files|out of memory|bad_alloc"
    r"|newosproc|failed to (create new OS|spawn) thread|unable to create (new )?native thread|can't start new thread",
    re.IGNORECASE,
)
"""The machine ran out of a resource, so the store is not at fault."""

NETWORK_ERROR = re.compile(
    r"connection ?(refused|reset|aborted|closed)|broken ?pipe|timed? ?out|(host|network) ?(is )?unreachable|no route to host|not ?connected"
    r"|addr(ess already )?in ?use|addrinuse|socket closed|unexpectedeof|deadline exceeded|\bdial tcp",
    re.IGNORECASE,
)
"""Faults cause these errors all the time."""

HANDLED = re.compile(r"\b(TRACE|DEBUG|INFO|FINE(R|ST)?)\b|(\[|level=)(trace|debug|info)\b|(?i:\bignor(e|ed|ing)\b)")
"""In the line before a logged Java exception, this shows that the program expects the exception."""

WARNING_LEVEL = re.compile(r"\b(WARN|WARNING|ERROR|SEVERE|FATAL)\b")

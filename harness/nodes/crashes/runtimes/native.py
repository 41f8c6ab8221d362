"""Reads the crashes of C and C++: failed assertions, the reports of sanitizers, and the stacks of signal handlers."""

from __future__ import annotations

import re

from msgspec.structs import replace

from splitbrain.harness.nodes.crashes.record import Clues, Crash, Frame, Origin
from splitbrain.harness.nodes.crashes.runtimes.hs_err import parse_frames
from splitbrain.harness.nodes.crashes.runtimes.native_frames import LIBC, make_frame
from splitbrain.harness.nodes.crashes.runtimes.runtime import LogPattern, Runtime, match_stack
from splitbrain.harness.nodes.crashes.site import list_store_frames

GLOG_FATAL = r"F\d{4,8} [\d:. ]+\S+:\d+\] "
REDIS_ASSERTION = r"==> \S+:\d+ '.*' is not true"
HEAP_ERROR = r"double free or corruption \(|free\(\): (?:invalid|double free|corrupted)"
OVERRUN = r"\*\*\* (?:stack smashing|buffer overflow) detected \*\*\*"
JVM_HEADING = "# A fatal error has been detected by the Java Runtime Environment"
JVM_CAUSE = re.compile(r"(?m)(?<=^#  )([\w ]+) \(.*")
JVM_FRAME = re.compile(r"# Problematic frame:\n# (.*)")
ASSERTIONS = (  # of glibc, and of musl
    re.compile(r".*?(?P<file>\S+:\d+): (?P<symbol>.*): (?P<gist>Assertion [`'].*' failed\.)"),
    re.compile(r"(?P<gist>Assertion failed: .*) \((?P<file>\S+): (?P<symbol>\S+): \d+\)"),
)
GIST = re.compile(rf"\w+Sanitizer: (?:(?! on | \(|: ).)*|{REDIS_ASSERTION}|Guru Meditation: .*")
# The stacks of these start at the crash, without the frames of a handler.
EXACT_LAYOUT = re.compile(rf"Sanitizer: |: runtime error: |^{GLOG_FATAL}|^\*\*\* SIG|{JVM_HEADING}|{REDIS_ASSERTION}")
MODULE = r"(?P<module>[^\s()]+)\+(?P<offset>0x\w+)"
BACKTRACE_FRAME = re.compile(  # of backtrace(3)
    r"(?m)^(?=.*\]$)[ \t]*+(?:#?\d+:? )?(?P<module>[^\s(\[]++)(?P<title>.*?)"
    r"(?:\((?:(?P<symbol>(?![^(\n]*\).*\().+)\+\w+|\+(?P<offset>0x\w+))?\) ?)?\[0x\w+\]$"
)
FRAMES = (
    BACKTRACE_FRAME,
    # of sanitizers and debuggers
    re.compile(
        r"(?m)^ *#\d+ +(?:0x\w+ +(?:in )?)?(?P<symbol>.*?)(?: (?:at )?(?P<file>\S+\.\w+:\d+)\S*| /\S+| <null>)?"
        rf"(?: *\({MODULE}\).*)?$"
    ),
    re.compile(r"(?m)^(?:PC:)? +@ +0x\w+ +(?:\d+ +|\(unknown\) +)?(?P<symbol>.*)"),  # of glog and Abseil
    re.compile(r"(?m)(?:^| )\d+\. (?:\S+:\d+: )?(?P<symbol>.*) @ 0x\w+.*"),
    re.compile(rf"(?m)^# [CV] +\[{MODULE}\] *(?P<symbol>.*?)(?:\+0x\w+)?$"),  # of the JVM
)
# Redis lists the faulting instruction first, and then all threads. The crashed one has a star.
REDIS_STACKS = (re.compile(r"(?m)^\d+ \S+ \*$"), re.compile(r"(?m)^Backtrace:$"))
MAX_PREAMBLE_LINES = 40


def read(text: str) -> Crash:
    line = text.partition("\n")[0]
    stack = _read_stack(text)
    is_exact = EXACT_LAYOUT.search(line) or any(frame.origin is Origin.RAISER for frame in stack)
    clues = Clues(is_doubtful=not is_exact, is_overflow="stack-overflow" in line)
    if assertion := next(filter(None, (pattern.match(line) for pattern in ASSERTIONS)), None):
        frame = make_frame(assertion["symbol"], file=assertion["file"])
        clues = Clues(asserted=frame) if frame.origin is Origin.STORE else clues
        return Crash(gist=(assertion["gist"],), stack=stack or (frame,), clues=clues)
    if line.startswith(JVM_HEADING) and (cause := JVM_CAUSE.search(text)):
        stack = stack or parse_frames(JVM_FRAME.findall(text)[:1])
        return Crash(message=cause[0], gist=(cause[1],), stack=stack, clues=clues)
    return Crash(gist=tuple(GIST.findall(line)[:1]), stack=stack, clues=clues)


def _read_stack(text: str) -> tuple[Frame, ...]:
    own_text = text.partition("BUG REPORT END")[0]
    start = next(filter(None, (pattern.search(own_text) for pattern in REDIS_STACKS)), None)
    stacks = (list(match_stack(pattern, text[start.end() if start else 0 :], MAX_PREAMBLE_LINES)) for pattern in FRAMES)
    matches = next(filter(None, stacks), [])
    stack = list(map(parse_frame, matches))
    # A signal's trampoline has no symbol there. Unlike the start of a thread, it has the program's frames below it.
    for index, frame in enumerate(stack if matches and matches[0].re is BACKTRACE_FRAME else ()):
        below = stack[index + 1 :]
        is_trampoline = LIBC.match(frame.place) and not frame.function
        if is_trampoline and below and not below[0].function.startswith("__libc_start") and list_store_frames(below):
            stack[index] = replace(frame, origin=Origin.RAISER)
            break
    return tuple(stack)


def parse_frame(match: re.Match[str]) -> Frame:
    """backtrace(3) calls the program by its process title, such as "postgres: app 10.0.0.1(43191) COMMIT"."""
    return make_frame(**{name: text for name, text in match.groupdict("").items() if name != "title"})


NATIVE = Runtime(
    re.compile(
        rf"^(terminate called |{GLOG_FATAL}|{HEAP_ERROR}|{OVERRUN}|{JVM_HEADING})|Assertion [`'].*' failed"
        rf"|^Assertion failed: |ERROR: \w+Sanitizer|{REDIS_ASSERTION}|Guru Meditation: "
    ),
    read,
    patterns=(
        # Leak reports are left out, because they appear only at an exit.
        LogPattern(b"Sanitizer: ", r"(?:==\d+== ?)?(?:ERROR|WARNING): (?:Address|Memory|Thread)Sanitizer: "),
        LogPattern(b": runtime error: ", r"\S+:\d+:\d+: runtime error: "),
        LogPattern(b"Assertion `", r"(?:\S+: )?\S+:\d+: .*Assertion `.*' failed\."),
        LogPattern(b"Assertion failed: ", r"Assertion failed: .*\(\S+: \S+: \d+\)"),
        LogPattern(b"Check failed: ", rf"{GLOG_FATAL}Check failed: "),
        LogPattern(b"*** ", OVERRUN),
        LogPattern(b"double free or corruption", HEAP_ERROR),
        LogPattern(b"free(): ", HEAP_ERROR),
        LogPattern(b"terminate called ", r"(?P<error>terminate called .*(?:\n +what\(\):.*)?)", may_be_deliberate=True),
        LogPattern(b"# A fatal error ", JVM_HEADING, announces_exit=True),
        # Redis and PostgreSQL outlive the crash of a child process.
        LogPattern(b"' is not true", rf"(?:.* # )?(?P<error>{REDIS_ASSERTION})"),
        LogPattern(b"BUG REPORT START", r"=== \w+ BUG REPORT START.*\n.* (?P<error>crashed by signal: (?:7|8|11))\b"),
        LogPattern(b"TRAP: ", r"TRAP: (?:failed Assert|FailedAssertion)\("),
        LogPattern(
            b"by signal 11", r".*\bLOG: .* \(PID \d+\) (?P<error>was terminated by signal 11: Segmentation fault)"
        ),
    ),
)

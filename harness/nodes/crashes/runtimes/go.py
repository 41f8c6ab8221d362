"""Reads the panics and fatal errors of Go, and the stacks that its loggers print."""

from __future__ import annotations

import re

from splitbrain.harness.nodes.crashes.record import Clues, Crash, Frame
from splitbrain.harness.nodes.crashes.runtimes.runtime import LogPattern, Runtime, choose_origin, match_stack

HEADING = re.compile(r"^(panic|fatal error|SIG(SEGV|BUS|ABRT|ILL|FPE)): ")
# The runtime's and sync's own checks. Only some start with "runtime error" (runtime/error.go, chan.go and map.go).
BUGS = (
    r"(?:runtime error: |interface conversion: |assignment to entry in nil map|close of (?:closed|nil) channel"
    r"|send on closed channel|makechan: size out of range|runtime: allocation size out of range|hash of unhashable type"
    r"|value method \S+ called using nil |panic called with nil argument|sync\.Cond is copied"
    r"|sync: (?:negative )?WaitGroup |sync/atomic: )"
)
WITH_STACK = r".*\n(?:.*\n){0,20}?(?:goroutine \d+ |runtime stack:)"
GOROUTINE = re.compile(r"(?m)^goroutine [1-9]\d* .*?\[(?P<state>\w+)")
FRAME = re.compile(r"(?m)^ *(?P<name>[\w.~%/-][^\s\"]*?)(?:\([^()\n]*\))?\n\s+(?P<file>\S+\.(?:go|s):\d+).*")
STANDARD_PACKAGE = re.compile(
    r"(archive|bufio|bytes|cmp|compress|container|context|crypto|database|encoding|errors|fmt|hash|internal|io|iter|log"
    r"|maps|math|net|os|path|reflect|regexp|runtime|slices|sort|strconv|strings|sync|syscall|text|time|unicode)[./]"
)
LOGGER = re.compile(r"^log[./]|/(zap|logrus|zerolog|[gk]log|go-hclog|capnslog|log15|logr)[./]")
DEPENDENCY = re.compile(r"@v\d|/vendor/")
CLOSURE_OR_TYPES = re.compile(r"\.(func|gowrap|deferwrap)\d+(\.\d+)*|-range\d+|\[\.\.\.\]")


def read(text: str) -> Crash:
    # The runtime's own stack may come first.
    goroutine = GOROUTINE.search(text) if HEADING.match(text) else None
    matches = match_stack(FRAME, text[goroutine.start() if goroutine else 0 :], within_lines=4)
    stack = tuple(_make_frame(match["name"], match["file"]) for match in matches)
    # After a deadlock or a crash in C, the first goroutine only waits.
    is_waiting = goroutine is not None and goroutine["state"] != "running"
    clues = Clues(is_doubtful=is_waiting, is_overflow=text.startswith("fatal error: stack overflow"))
    return Crash(stack=stack, clues=clues)


def _make_frame(name: str, file: str) -> Frame:
    origin = choose_origin(
        raiser=name in {"panic", "runtime.gopanic"},
        logger=LOGGER.search(name),
        runtime=STANDARD_PACKAGE.match(name),
        library=DEPENDENCY.search(file),
    )
    function = re.sub(r"/v\d+\.", ".", CLOSURE_OR_TYPES.sub("", name)).rpartition("/")[2]
    return Frame(function, file, origin)


GO = Runtime(
    HEADING,
    read,
    patterns=(
        # `migrations/crashes/causes.py` knows a pattern by its marker, so this one stays beside the next.
        LogPattern(b"panic: runtime error: ", rf"panic: runtime error: {WITH_STACK}"),
        LogPattern(b"panic: ", rf"panic: {BUGS}{WITH_STACK}"),
        LogPattern(b"http: panic serving ", rf".*http: panic serving \S+ {BUGS}{WITH_STACK}"),
        LogPattern(b"http2: panic serving ", rf".*http2: panic serving \S+ {BUGS}{WITH_STACK}"),
        LogPattern(b"fatal error: ", rf"fatal error: {WITH_STACK}"),
        LogPattern(b"WARNING: DATA RACE", r"WARNING: DATA RACE\n"),
        LogPattern(b"panic: ", rf"panic: {WITH_STACK}", may_be_deliberate=True),
    ),
    bugs=re.compile(rf"^panic: {BUGS}|^fatal error: (concurrent map|all goroutines|sync: )"),
    max_lines=100_000,  # It may list all goroutines.
)

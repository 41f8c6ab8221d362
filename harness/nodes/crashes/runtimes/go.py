"""Reads the panics and fatal errors of Go, and the stacks that its loggers print."""

from __future__ import annotations

import re

from splitbrain.harness.nodes.crashes.record import Crash, Frame
from splitbrain.harness.nodes.crashes.runtimes.runtime import LogPattern, Runtime, choose_origin, match_stack
from splitbrain.harness.nodes.crashes.site import doubt_site, find_site

HEADING = re.compile(r"^(panic|fatal error|SIG(SEGV|BUS|ABRT|ILL|FPE)): ")
WITH_STACK = r".*\n(?:.*\n){0,20}?(?:goroutine \d+ |runtime stack:)"
GOROUTINE = re.compile(r"(?m)^goroutine [1-9]\d* .*?\[(?P<state>\w+)")
FRAME = re.compile(r"(?m)^ *(?P<name>[\w.~%/-][^\s\"]*?)(?:\([^()\n]*\))?\n\s+(?P<file>\S+\.(?:go|s):\d+).*")
STANDARD_PACKAGE = re.compile(
    r"(archive|bufio|bytes|cmp|compress|container|context|crypto|database|encoding|errors|fmt|hash|internal|io|iter|log"
    r"|maps|math|net|os|path|reflect|regexp|runtime|slices|sort|strconv|strings|sync|syscall|text|time|unicode)[./]"
)
LOGGER = re.compile(r"/(zap|logrus|zerolog|[gk]log|go-hclog|capnslog|log15|logr)[./]")
DEPENDENCY = re.compile(r"@v\d|/vendor/")
CLOSURE_OR_TYPES = re.compile(r"\.(func|gowrap|deferwrap)\d+(\.\d+)*|-range\d+|\[\.\.\.\]")


def read(text: str) -> Crash:
    # The runtime's own stack may come first.
    goroutine = GOROUTINE.search(text) if HEADING.match(text) else None
    matches = match_stack(FRAME, text[goroutine.start() if goroutine else 0 :], within_lines=4)
    stack = tuple(_make_frame(match["name"], match["file"]) for match in matches)
    site = find_site(stack, is_overflow=text.startswith("fatal error: stack overflow"))
    # After a deadlock or a crash in C, the first goroutine only waits.
    return Crash(stack=stack, site=doubt_site(site) if goroutine and goroutine["state"] != "running" else site)


def _make_frame(name: str, file: str) -> Frame:
    origin = choose_origin(
        raiser=name in {"panic", "runtime.gopanic"},
        runtime=STANDARD_PACKAGE.match(name) or LOGGER.search(name),
        library=DEPENDENCY.search(file),
    )
    function = re.sub(r"/v\d+\.", ".", CLOSURE_OR_TYPES.sub("", name)).rpartition("/")[2]
    return Frame(function, file, origin)


GO = Runtime(
    HEADING,
    read,
    patterns=(
        LogPattern(b"panic: runtime error: ", rf"panic: runtime error: {WITH_STACK}"),
        LogPattern(b"http: panic serving ", rf".*http: panic serving \S+ runtime error: {WITH_STACK}"),
        LogPattern(b"fatal error: ", rf"fatal error: {WITH_STACK}"),
        LogPattern(b"WARNING: DATA RACE", r"WARNING: DATA RACE\n"),
        LogPattern(b"panic: ", rf"panic: {WITH_STACK}", may_be_deliberate=True),
    ),
    bugs=re.compile(r"^panic: runtime error: |^fatal error: (concurrent map|all goroutines|sync: )"),
    max_lines=100_000,  # It may list all goroutines.
)

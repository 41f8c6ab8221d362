"""Reads the panics of Rust, and the backtraces that its panic hooks and error libraries print."""

from __future__ import annotations

import re
from collections.abc import Mapping

from splitbrain.harness.nodes.crashes.record import Crash, Frame, Origin
from splitbrain.harness.nodes.crashes.runtimes.runtime import (
    LogPattern,
    Runtime,
    choose_origin,
    match_stack,
    remove_nested,
)
from splitbrain.harness.nodes.crashes.site import doubt_site, find_site

# Only a backtrace names the function of a panic. The second variable keeps ordinary errors from capturing one.
BACKTRACE_ENVIRONMENT = {"RUST_BACKTRACE": "1", "RUST_LIB_BACKTRACE": "0"}

PANICKED = r"thread '.*' (?:\(\d+\) )?panicked at (?:\S+:\n)?"  # Since Rust 1.73, the message has its own line.
PANICS = (
    re.compile(r".*\bpanicked at (?P<file>\S+?):\d+:\d+:\s(?P<message>.*)"),
    re.compile(r".*\bpanicked at '(?P<message>.*)(?:\n.*){0,8}?', (?P<file>\S+?):\d+"),
)
BUGS = (
    r"assertion|index out of bounds|called `Option::unwrap|internal error: entered unreachable"
    r"|attempt to (?:add|subtract|multiply|divide|negate|shift|calculate the remainder) "
)
# Any line of a file may panic with these.
STOCK_MESSAGE = re.compile(
    rf"(?!assertion failed: [^`])({BUGS})|called `|explicit panic|not (yet )?implemented|(range|slice|byte) .*index"
    r"|\w+ index \(is |.*slice length|.*overflow|no entry found|.*already \w* ?borrowed|mid > len|Box<"
)
ROOT_CAUSE = re.compile(r"\n\nCaused by:(?:\n +(?:\d+: )?(.*))+")
FRAME = re.compile(r"(?m)^ +\d+: +(?:0x\w+ - )?(?P<name>\S+|.*::.*)$(?:\n +at (?P<file>\S+))?")
BACKTRACE = re.compile(r"(?m)^stack backtrace:\n(?: .*\n?)*")
RAISER = re.compile(r"rust_begin_unwind|rust_panic|^core::panicking::|^std::panicking::(begin_panic|panic_with_hook)")
STANDARD = re.compile(
    r"(std|core|alloc|hashbrown|backtrace|anyhow|eyre|color_eyre|log|slog|tracing\w*|tokio)::|__?rust"
)
DEPENDENCY = re.compile(r"/registry/src/|/git/checkouts/")


def enable_backtraces(environment: Mapping[str, str]) -> dict[str, str]:
    return dict(environment) if "RUST_BACKTRACE" in environment else {**BACKTRACE_ENVIRONMENT, **environment}


def read(text: str) -> Crash:
    panic = next(filter(None, (pattern.match(text) for pattern in PANICS)), None)
    own_text = re.split(r"\n.*\bpanicked at ", text, maxsplit=1)[0]
    # An error's numbered causes look like frames.
    start = re.match(r"(?i)(?:.*\n){1,30}?stack backtrace:$", own_text, re.MULTILINE)
    matches = match_stack(FRAME, own_text[start.end() if start else 0 :], within_lines=4)
    stack = tuple(make_frame(match["name"], match["file"] or "") for match in matches)
    if not any("::" in frame.function for frame in stack):
        stack = ()
    site = find_site(stack)
    if panic is None:
        return Crash(stack=stack, site=site)
    file = _shorten_path(panic["file"])
    is_foreign = panic["file"].startswith(("/rustc/", "library/")) or DEPENDENCY.search(panic["file"])
    is_shared = is_foreign or STOCK_MESSAGE.match(panic["message"])
    if not site:
        site = f"{'at' if is_shared else 'in'} {file}"
    elif not any(frame.place for frame in stack if frame.origin is Origin.STORE):
        site = doubt_site(site) if is_shared else site
        site += f", {file}"  # Without debug information, a frame stands for all that was inlined into it.
    cause = ROOT_CAUSE.match(text, panic.end("message"))
    return Crash(gist=(f"panic: {panic['message']}", *(cause.groups() if cause else ())), stack=stack, site=site)


def make_frame(symbol: str, place: str) -> Frame:
    name = re.sub(r"\[[\da-f]{8,}\]|::h[\da-f]{16}\b.*|::\{\{?(closure|async)[^}]*\}\}?|->", "", symbol)
    name = remove_nested(r"(?<=\w)(::)?<[^<>]*>", name)
    if method := re.fullmatch(r"<[&*]?(?:mut |dyn )?(.*?)(?: as (.*))?>(::.*)", name):
        owners = [owner for owner in method.group(1, 2) if owner and "::" in owner] or ["core"]
        name = min(owners, key=lambda owner: bool(STANDARD.match(owner))) + method[3]
    is_standard = STANDARD.match(name) or place.startswith("/rustc/") or "::" not in name
    origin = choose_origin(raiser=RAISER.search(name), runtime=is_standard, library=DEPENDENCY.search(place))
    return Frame(name, place, origin)


def _shorten_path(path: str) -> str:
    """Leaves out the folder of the build."""
    if not path.startswith("/"):
        return path
    return f"src/{path.rpartition('/src/')[2]}" if "/src/" in path else path.rpartition("/")[2]


RUST = Runtime(
    re.compile(r"^thread .* panicked at |\bpanicked at \S+\.rs:\d"),
    read,
    patterns=(
        LogPattern(b" panicked at ", rf"(?P<error>{PANICKED}'?(?:{BUGS}).*)"),
        LogPattern(b" panicked at ", rf"(?P<error>{PANICKED}.*)", may_be_deliberate=True),
    ),
    survivable=re.compile("panicked"),
    main_thread=re.compile("thread 'main' "),
    bugs=re.compile(rf" panicked at .*({BUGS})"),
)

"""Reads the panics of Rust, and the backtraces that its panic hooks and error libraries print."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from splitbrain.harness.nodes.crashes.record import Clues, Crash, Frame, Origin
from splitbrain.harness.nodes.crashes.runtimes.runtime import (
    LogPattern,
    Runtime,
    choose_origin,
    match_stack,
    remove_nested,
)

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
# The checks of the standard library, from core's panicking.rs, slice/, str/ and cell.rs, and alloc's collections
LIBRARY_BUGS = (
    r"range (?:start|end) index \d+ out of range|(?:slice index|byte range) starts at \d+ but|attempted to index \w+ "
    r"|(?:(?:start|end) )?byte index \d+ is (?:out of bounds|not a char)|begin (?:<=|>) end \(|mid > len"
    r"|(?:copy_from_slice: )?source slice length \(|destination and source slices have|(?:`at`|dest is) out of bounds"
    r"|(?:insertion|removal|swap_remove|`at` split) index \(is |range start .* in BTree|Out of bounds access"
    r"|no entry found for key|RefCell already |already (?:mutably )?borrowed: Borrow|unsafe precondition\(s\) violated"
    r"|(?:misaligned|null) pointer dereference"
)
ROOT_CAUSE = re.compile(r"\n\nCaused by:(?:\n +(?:\d+: )?(.*))+")
BACKTRACE_NOTE = "note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace"

FRAME = re.compile(r"(?m)^ +\d+: +(?:0x\w+ - )?(?P<name>\S+|.*::.*|\S+<.*>)$(?:\n +at (?P<file>\S+))?")
BACKTRACE = re.compile(r"(?m)^stack backtrace:\n(?: .*\n?)*")
RAISER = re.compile(
    r"rust_begin_unwind|rust_panic\w*$|^core::panicking::|^std::panicking::(begin_panic|panic_with_hook)"
)
STANDARD = re.compile(
    r"(std|core|alloc|hashbrown|backtrace|anyhow|eyre|color_eyre|log|slog|tracing\w*|tokio)::|__?rust"
)
LOGGER = re.compile(r"(log|slog|tracing_core)::")
STANDARD_FILE = re.compile(r"^/rustc/|^/rust/deps/|(^|/)library/(std|core|alloc)/")
BARE_NAME = re.compile(r"[a-z{][^:]*")
CRATE = re.compile(r"/registry/src/[^/]+/([\w-]+?)-\d+\.")
DEPENDENCY = re.compile(r"/registry/src/|/git/checkouts/")


def enable_backtraces(environment: Mapping[str, str]) -> dict[str, str]:
    return dict(environment) if "RUST_BACKTRACE" in environment else {**BACKTRACE_ENVIRONMENT, **environment}


def drop_backtraces(lines: Sequence[str]) -> list[str]:
    """Returns the lines as they are without `RUST_BACKTRACE`."""
    return BACKTRACE.sub(f"{BACKTRACE_NOTE}\n", "\n".join(lines)).split("\n")


def read(text: str) -> Crash:
    panic = next(filter(None, (pattern.match(text) for pattern in PANICS)), None)
    own_text = re.split(r"\n.*\bpanicked at ", text, maxsplit=1)[0]
    # An error's numbered causes look like frames.
    start = re.match(r"(?i)(?:.*\n){1,30}?stack backtrace:$", own_text, re.MULTILINE)
    matches = list(match_stack(FRAME, own_text[start.end() if start else 0 :], within_lines=4))
    stack = _keep_frames_without_lines([make_frame(match["name"], match["file"] or "") for match in matches])
    if not any("::" in frame.function for frame in stack):
        stack = ()
    if panic is None:
        return Crash(stack=stack)
    is_foreign = panic["file"].startswith(("/rustc/", "library/")) or DEPENDENCY.search(panic["file"])
    clues = Clues(file=_shorten_path(panic["file"]), is_foreign_file=bool(is_foreign), shows_inlining=True)
    cause = ROOT_CAUSE.match(text, panic.end("message"))
    return Crash(gist=(f"panic: {panic['message']}", *(cause.groups() if cause else ())), stack=stack, clues=clues)


def _keep_frames_without_lines(stack: Sequence[Frame]) -> tuple[Frame, ...]:
    """Where the optimizer has merged the calls of several functions, a frame has no file, and perhaps a bare name."""
    end = max((index for index, frame in enumerate(stack) if frame.origin is Origin.STORE and frame.place), default=0)
    return tuple(
        Frame(frame.function, may_inline=True)
        if index < end and frame.origin is Origin.RUNTIME and not frame.place and BARE_NAME.fullmatch(frame.function)
        else frame
        for index, frame in enumerate(stack)
    )


def make_frame(symbol: str, place: str) -> Frame:
    name = re.sub(r"\[[\da-f]{8,}\]|::h[\da-f]{16}\b.*|::\{\{?(closure|async)[^}]*\}\}?|->", "", symbol)
    name = remove_nested(r"(?<=\w)(::)?<[^<>]*>", name)
    if method := re.fullmatch(r"<[&*]?(?:mut |dyn )?(.*?)(?: as (.*))?>(::.*)", name):
        owners = [owner for owner in method.group(1, 2) if owner and "::" in owner] or ["core"]
        name = min(owners, key=lambda owner: bool(STANDARD.match(owner))) + method[3]
    if "::" not in name and ".rs:" in place and not (STANDARD_FILE.search(place) or RAISER.search(name)):
        return _qualify_frame(name, place)
    is_standard = STANDARD.match(name) or place.startswith("/rustc/") or "::" not in name
    origin = choose_origin(
        raiser=RAISER.search(name), logger=LOGGER.match(name), runtime=is_standard, library=DEPENDENCY.search(place)
    )
    return Frame(name, place, origin, may_inline=origin < Origin.RUNTIME and ":" not in place)


def _qualify_frame(name: str, place: str) -> Frame:
    """With `line-tables-only`, a frame has a bare name, such as `load` or `{closure#0}`. Its file gives the module."""
    *folders, file = place.partition(".rs:")[0].split("/")
    module = folders[-1] if file == "mod" and folders else file
    crate = "".join(f"{each.replace('-', '_')}::" for each in CRATE.findall(place))
    origin = choose_origin(logger=LOGGER.match(crate), runtime=STANDARD.match(crate), library=DEPENDENCY.search(place))
    function = re.sub(r"#\d+|<.*", "", name)
    return Frame(f"{crate}{module}::{function}", place, origin)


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
        # The marker differs because `migrations/crashes/causes.py` knows a pattern by it, and did not have this one.
        LogPattern(b"panicked at ", rf"(?P<error>{PANICKED}'?(?:{LIBRARY_BUGS}).*)"),
        LogPattern(b" panicked at ", rf"(?P<error>{PANICKED}.*)", may_be_deliberate=True),
    ),
    survivable=re.compile("panicked"),
    main_thread=re.compile("thread 'main' "),
    bugs=re.compile(rf" panicked at .*({BUGS}|{LIBRARY_BUGS})"),
)

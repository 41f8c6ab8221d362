"""Finds the site of a crash as release 1.2 did.

It takes today's frames, and tells from the raw output which of them that release ignored or named otherwise. So a
reader that learns to read a frame differently needs a rule here.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import takewhile
from typing import Any

from msgspec.structs import replace

from splitbrain.harness.nodes.crashes.locator import add_build, list_traced_frames, read_captured_crash
from splitbrain.harness.nodes.crashes.record import Clues, Crash, Frame, Origin
from splitbrain.harness.nodes.crashes.runtimes import native, rust
from splitbrain.harness.nodes.crashes.runtimes.hs_err import parse_frames
from splitbrain.harness.nodes.crashes.runtimes.native_frames import make_frame
from splitbrain.harness.nodes.crashes.site import MIN_RECURSION, doubt_site, find_site_across_projects, spell

REPORTER = re.compile(
    r"(\w+ )*((panic|fatal|assert)(f|w|ln|ion)?|(stack ?|back)trace|(sig\w*|crash|terminate) handler)"
    r"( (with|info|depth|fail\w*|handler|hook|signal|impl|internal|error|msg|fmt|true|false|that|equals?))*"
)
HELPER = re.compile(
    r"\b(abort|die|fail\w*|check\w?|must|verify|ensure|require|expect|bug|crash|throw\w*|raise|err\w*|unwrap|assert\w*"
    r"|panic\w*|fatal\w*|invariant|unreachable|exception\w*|exit|halt|terminate|trap|\w*alloc|\w?free|\w*cpy)\b"
    r"|^(log\w?|output|new|wrap\w?|create|of|lambda|genexpr)$"
)
HELPER_CLASS = re.compile(r"(?i)(assert\w*|preconditions|invariants|ensure|verify|exception|logger|utils?)\W+\w+$")
JVM_NATIVE_FRAME = re.compile(r"(?m)^# [CV] +\[")
RUST_STOCK_MESSAGE = re.compile(
    r"panic: ((?!assertion failed: [^`])assertion|index out of bounds|internal error: entered unreachable"
    r"|attempt to (add|subtract|multiply|divide|negate|shift|calculate the remainder) "
    r"|called `|explicit panic|not (yet )?implemented|(range|slice|byte) .*index"
    r"|\w+ index \(is |.*slice length|.*overflow|no entry found|.*already \w* ?borrowed|mid > len|Box<)"
)


def choose_site_in_1_2(printed: Crash, text: str, fields: Mapping[str, Any]) -> str:
    """`text` is the output that the crash was read from, and `fields` are those of its exit event, if it has one."""
    captured, traced = read_captured_crash(printed, fields), list_traced_frames(fields)
    captured_stack = [
        frame
        for frame, raw in zip(captured.stack, traced, strict=False)  # That release read no report of the JVM.
        if not raw.is_tail_call and not _has_bare_symbol(frame, make_frame(raw.function or ""))
    ]
    asserted = printed.clues.asserted
    site = _find_printed_site(printed, [asserted] if asserted else _restore_printed_stack(printed.stack, text))
    other = _find_site(captured_stack, captured.clues)
    adds_caller = len(printed.stack) == 1 and other.startswith(f"{site} from ")
    return add_build(site if not other or (site.startswith("in ") and not adds_caller) else other, traced)


def _find_printed_site(crash: Crash, stack: Sequence[Frame]) -> str:
    clues = crash.clues
    site = find_site_across_projects(_find_site, stack, clues)
    if clues.file:
        is_shared = clues.is_foreign_file or RUST_STOCK_MESSAGE.match(crash.gist[0])
        if not site:
            site = f"{'at' if is_shared else 'in'} {clues.file}"
        elif not any(frame.place for frame in stack if frame.origin is Origin.STORE):
            site = f"{doubt_site(site) if is_shared else site}, {clues.file}"
    return doubt_site(site) if clues.is_doubtful else site


def _restore_printed_stack(stack: Sequence[Frame], text: str) -> list[Frame]:
    if tuple(stack) == parse_frames(native.JVM_FRAME.findall(text)[:1]) and not JVM_NATIVE_FRAME.search(text):
        return []
    unread = {match["file"] for match in rust.FRAME.finditer(text) if _stops_reading(match)}
    functions = dict(_list_other_functions(text))
    restored = []
    for frame in takewhile(lambda each: each.place not in unread, stack):
        function = functions.get((frame.function, frame.place))
        if function is None:
            restored.append(frame)
        elif function or (frame.function and not frame.place and frame.origin is not Origin.STORE):  # the runtime's
            restored.append(replace(frame, function=function or frame.function))
    return restored


def _stops_reading(match: re.Match[str]) -> bool:
    """It did so at a frame such as `load<u8, u8>`."""
    return bool(match["file"]) and " " in match["name"] and "::" not in match["name"]


def _list_other_functions(text: str) -> Iterator[tuple[tuple[str, str], str]]:
    """Yields today's function and place of each frame that it read otherwise, with its function then, or ""."""
    for match in rust.FRAME.finditer(text):
        frame, bare = rust.make_frame(match["name"], match["file"] or ""), rust.make_frame(match["name"], "")
        if _has_bare_symbol(frame, bare) or (not frame.place and "::" not in frame.function):
            yield (frame.function, frame.place), ""
    for match in (each for pattern in native.FRAMES for each in pattern.finditer(text)):
        frame, parts = native.parse_frame(match), match.groupdict("")
        if "(" in (title := parts.get("title", "")):
            function = make_frame(title.partition("(")[2]).function if parts["symbol"] or parts["offset"] else ""
            yield (frame.function, frame.place), function
        elif _has_bare_symbol(frame, make_frame(parts["symbol"])):
            yield (frame.function, frame.place), ""


def _has_bare_symbol(frame: Frame, without_place: Frame) -> bool:
    """Today, the file of such a frame of Rust gives its module."""
    return ".rs:" in frame.place and "::" in frame.function and "::" not in without_place.function


def _find_site(stack: Sequence[Frame], clues: Clues) -> str:
    start = max((index + 1 for index, frame in enumerate(stack) if frame.origin is Origin.RAISER), default=0)
    frames = [each for each in stack[start:] if each.origin < Origin.RUNTIME and not REPORTER.fullmatch(spell(each))]
    if clues.is_overflow:
        counts = Counter(map(_name, frames))
        frames = sorted((each for each in frames if counts[_name(each)] >= MIN_RECURSION), key=_name)[:1] or frames
    if not frames:
        return ""
    first = frames[0]
    has_aborted = clues.is_silent_abort and first.function and first == stack[start]
    own = next((frame for frame in (frames[1:] if has_aborted else frames) if not _may_be_shared(frame)), first)
    names = dict.fromkeys(map(_name, (first, frames[max(0, frames.index(own) - 1)], own)))
    is_interpreted = any(frame.function.startswith("v8::") for frame in stack)
    is_certain = first.function and own.function and not (HELPER.fullmatch(own.function) or is_interpreted)
    return f"{'in' if is_certain else 'at'} {' from '.join(names)}" if all(names) else ""


def _may_be_shared(frame: Frame) -> bool:
    return frame.origin is Origin.LIBRARY or bool(HELPER.search(spell(frame)) or HELPER_CLASS.search(frame.function))


def _name(frame: Frame) -> str:
    return frame.function or frame.place

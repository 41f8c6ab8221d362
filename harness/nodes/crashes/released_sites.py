"""Finds sites as release 1.2 did, so that its marks, scenarios and patterns cover what they covered.

Do not improve it. A reader that names a frame differently since then keeps the old name in `Frame.function_in_1_2`.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.harness.nodes.crashes.record import Clues, Crash, Frame, Origin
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
RUST_STOCK_MESSAGE = re.compile(
    r"panic: ((?!assertion failed: [^`])assertion|index out of bounds|internal error: entered unreachable"
    r"|attempt to (add|subtract|multiply|divide|negate|shift|calculate the remainder) "
    r"|called `|explicit panic|not (yet )?implemented|(range|slice|byte) .*index"
    r"|\w+ index \(is |.*slice length|.*overflow|no entry found|.*already \w* ?borrowed|mid > len|Box<)"
)


def choose_site_in_1_2(printed: Crash, captured: Crash) -> str:
    site, other = _find_printed_site(printed), _find_site(_restore(captured.stack), captured.clues)
    adds_caller = len(printed.stack) == 1 and other.startswith(f"{site} from ")
    return site if not other or (site.startswith("in ") and not adds_caller) else other


def _find_printed_site(crash: Crash) -> str:
    clues = crash.clues
    stack = _restore([clues.asserted] if clues.asserted else crash.stack)
    site = find_site_across_projects(_find_site, stack, clues)
    if clues.file:
        is_shared = clues.is_foreign_file or RUST_STOCK_MESSAGE.match(crash.gist[0])
        if not site:
            site = f"{'at' if is_shared else 'in'} {clues.file}"
        elif not any(frame.place for frame in stack if frame.origin is Origin.STORE):
            site = f"{doubt_site(site) if is_shared else site}, {clues.file}"
    return doubt_site(site) if clues.is_doubtful else site


def _restore(stack: Sequence[Frame]) -> list[Frame]:
    seen = (frame for frame in stack if frame.function_in_1_2 != "")
    return [replace(frame, function=frame.function_in_1_2 or frame.function) for frame in seen]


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

"""Finds the site of a crash in its stack: the first frame of the store's own code.

As in syzkaller and ClusterFuzz, frames that many bugs share are skipped. A frame that only may be such a helper, such
as `check` or a function of a dependency, is named together with its caller, so that neither guess merges two bugs.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.harness.nodes.crashes.record import Crash, Frame, Origin

MAX_FRAMES = 64
MIN_RECURSION = 5
WORD = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])")
# Both match the words of a function's name, without its class or package.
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
GO_PATH_ERROR = re.compile(
    r"\b(open|read|write|sync|l?stat|mkdir|remove|rename|truncate|close|seek)( [^\s/]*/\S*){1,2}: "
)


def find_site(stack: Sequence[Frame], *, is_overflow: bool = False, is_silent_abort: bool = False) -> str:
    """Returns "" if the store has no frame in the stack."""
    start = max((index + 1 for index, frame in enumerate(stack) if frame.origin is Origin.RAISER), default=0)
    frames = [each for each in stack[start:] if each.origin < Origin.RUNTIME and not REPORTER.fullmatch(_spell(each))]
    if is_overflow:  # It is chance which function of a recursion finds the stack full.
        counts = Counter(map(_name, frames))
        frames = sorted((each for each in frames if counts[_name(each)] >= MIN_RECURSION), key=_name)[:1] or frames
    if not frames:
        return ""
    first = frames[0]
    has_aborted = is_silent_abort and first.function and first == stack[start]  # It may do nothing else.
    own = next((frame for frame in (frames[1:] if has_aborted else frames) if not _may_be_shared(frame)), first)
    # The frame before the caller is its direct callee, which differs if two wrongly suspected helpers share a third.
    names = dict.fromkeys(map(_name, (first, frames[max(0, frames.index(own) - 1)], own)))
    is_interpreted = any(frame.function.startswith("v8::") for frame in stack)  # The store's own frames have no names.
    is_certain = first.function and own.function and not (HELPER.fullmatch(own.function) or is_interpreted)
    return f"{'in' if is_certain else 'at'} {' from '.join(names)}" if all(names) else ""


def find_site_across_projects(stack: Sequence[Frame], projects: Sequence[str], *, is_overflow: bool) -> str:
    """Names the first frames of the two innermost projects, for runtimes that do not show which is the store."""
    site = find_site(stack, is_overflow=is_overflow)
    starts: dict[str, int] = {}
    for index, (frame, project) in enumerate(zip(stack, projects, strict=True)):
        if frame.origin is Origin.STORE and not is_overflow:
            starts.setdefault(project, index)
    sites = filter(None, [site, *(find_site(stack[start:]) for start in list(starts.values())[1:2])])
    names = dict.fromkeys(name for each in sites for name in each.partition(" ")[2].split(" from "))
    return site and f"{site.partition(' ')[0]} {' from '.join(names)}"


def doubt_relayed_error(crash: Crash) -> Crash:
    """Go's error about a file has no stack of its own. Only its path, which signatures hide, says where it arose."""
    return replace(crash, site=doubt_site(crash.site)) if GO_PATH_ERROR.search(crash.message) else crash


def doubt_site(site: str) -> str:
    return re.sub(r"^in ", "at ", site)


def _may_be_shared(frame: Frame) -> bool:
    return frame.origin is Origin.LIBRARY or bool(HELPER.search(_spell(frame)) or HELPER_CLASS.search(frame.function))


def _name(frame: Frame) -> str:
    return frame.function or frame.place


def _spell(frame: Frame) -> str:
    return " ".join(WORD.findall(re.split(r"[.:]", frame.function)[-1])).lower()

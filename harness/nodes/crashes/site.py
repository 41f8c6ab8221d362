"""Finds the site of a crash: the first function of the store's own code, below the frame that raised the crash.

syzkaller and ClusterFuzz skip the frames that many bugs share. A wrong guess would merge two bugs, and the mark of one
would hide the other. So only the runtime is skipped here, and functions that are called nothing but `Fatalf` or the
like. A frame that may be a *helper* is named together with its callers, down to the first *own* frame:

    abort, Sink::write, log_fatal, must, load, serve  ->  in Sink::write from log_fatal from must from load

A wrong guess then gives one bug a name for each caller, which hides nothing. A helper with an unsuspicious name is
still taken for the site. `harness/campaigns/covered_crashes.py` notices that by comparing the crashes' *call paths*.

A site that starts with "in" *identifies* its bug, so its mark needs no conditions. One that starts with "at" may stand
for several bugs, as when a frame has no name, or may hide an inlined function. Its mark gets conditions. So whatever is
in doubt says "at": a wrong "in" would let one mark cover other bugs under any fault.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Sequence
from itertools import dropwhile, groupby

from msgspec.structs import replace

from splitbrain.harness.nodes.crashes.record import Clues, Crash, Frame, Origin

MAX_FRAMES = 64
MIN_RECURSION = 5
MAX_REPORTER_DEPTH = 4  # Further down, a name such as `recover_panic` is that of a wrapper around all requests.
MAX_NAMES = 8
PATH_CALLERS = 3
WORD = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])")
# The assertions of glog and Abseil, Redis and PostgreSQL
KNOWN_RAISER = re.compile(
    r"(.*::)?LogMessageFatal(::.*)?|(google|absl)::(\w+::)*LogMessage::(~LogMessage|Flush|SendToLog|Fail)"
    r"|_(server|redis)(Assert\w*|Panic)|ExceptionalCondition"
)
# These three match the words of a function's name, without its class or package.
REPORTER = re.compile(
    r"(?P<prefix>(\w+ )*?)((panic|fatal|assert)(f|w|ln|ion)?|(stack ?|back)trace|(sig\w*|crash|terminate) handler)"
    r"( (with|info|depth|fail\w*|handler|hook|signal|impl|internal|error|msg|fmt|true|false|that|equals?))*"
)
CHECK = re.compile(r"(abort|bail|bug|check|crash|die|ensure|expect|fail|invariant|must|require|verify)f?")
HELPER = re.compile(
    r"\b(abort|die|fail\w*|check\w?|must|verify|ensure|require|expect|bug|crash|throw\w*|raise|err\w*|unwrap|assert\w*"
    r"|panic\w*|fatal\w*|invariant|unreachable|exception\w*|exit|halt|terminate|trap|\w*alloc|\w?free|\w*cpy"
    r"|bail|give up|enforce|insist|demand|oops|critical|severe|helper|logger|precondition)\b"
    r"|^(log\w?|output|emit|report|new|wrap\w?|create|of|lambda|genexpr)$"
)
LOGGER_CLASS = re.compile(r"(?i)(logger|logging|log_?(sink|message|handler))\W+\w+$")
HELPER_CLASS = re.compile(
    r"(?i)(assert\w*|preconditions|invariants?|ensure|verify|checks?|exception|sink|utils?|helpers?)\W+\w+$"
)
ANONYMOUS = re.compile(r"::\{\w+\}$")  # a Rust closure or async block whose function the build does not name
# JNI and the like unpack a library under a temporary name, such as librocksdbjni10017087991580865401.so.
RANDOM_PART = re.compile(
    r"[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}|[\da-f]{16,}(?<!\d{16})\b|-?\d{5,}"
    r"|(?<=[-_.])(?![A-Z]?[a-z]+\b)(?=[a-z\d]*[A-Z])[A-Za-z\d]{6,}|(?<=[-_.])(?=[a-z\d]*\d[a-z])[a-z\d]{6,}"
    r"|(?<=jni)[A-Za-z\d]{6,}"
)
GO_PATH_ERROR = re.compile(
    r"\b(open|read|write|sync|l?stat|mkdir|remove|rename|truncate|close|seek)( [^\s/]*/\S*){1,2}: "
)

FindSite = Callable[[Sequence[Frame], Clues], str]


def choose_site(printed: Crash, captured: Crash) -> tuple[str, tuple[Frame, ...]]:
    """Takes what the process has printed, and the stack from outside of its output. Returns the site and its stack."""
    site, other = _find_printed_site(printed), find_site(captured.stack, captured.clues)
    is_exact = site.startswith("in ") and (printed.clues.asserted or not any(each.may_inline for each in printed.stack))
    adds_caller = len(printed.stack) == 1 and doubt_site(other).startswith(f"{doubt_site(site)} from ")
    has_file_instead = printed.clues.file and not other.startswith("in ")
    if not other or has_file_instead or (is_exact and not adds_caller):
        return site, printed.stack if len(printed.stack) > 1 or not captured.stack else captured.stack
    return other, captured.stack


def _find_printed_site(crash: Crash) -> str:
    clues = crash.clues
    site = find_site_across_projects(find_site, crash.stack, clues)
    if clues.asserted and not (site and _may_be_helper(clues.asserted)):  # the same with and without a stack
        site = find_site([clues.asserted], clues)
    if clues.file and not any(frame.place for frame in crash.stack if frame.origin is Origin.STORE):
        # Even a message of the store's own may be that of a helper.
        return f"{doubt_site(site)}, {clues.file}" if site else f"at {clues.file}"
    return doubt_site(site) if clues.is_doubtful else site


def find_site(stack: Sequence[Frame], clues: Clues) -> str:
    """Returns "" if the store has no frame in the stack."""
    frames = list_store_frames(stack)
    if clues.is_overflow:  # It is chance which function of a recursion finds the stack full.
        counts = Counter(map(_name, frames))
        frames = sorted((each for each in frames if counts[_name(each)] >= MIN_RECURSION), key=_name)[:1] or frames
    if not frames:
        return ""
    chain = frames[: _find_own_frame(frames, _count_reporting_frames(frames, stack, clues)) + 1]
    own, names = chain[-1], list(dict.fromkeys(map(_name, _shorten_libraries(chain))))
    is_certain = (
        chain[0].function
        and own.function
        and not any(map(_hides_function, chain, [*chain[1:], own]))
        and len(names) <= MAX_NAMES
        and not _has_helper_name(own)
        and not (own.may_inline and (len(chain) > 1 or clues.shows_inlining))
        and not own.place.startswith("libjvm.so")
        and not any(frame.function.startswith("v8::") for frame in stack)  # The store's own frames have no names.
    )
    return f"{'in' if is_certain else 'at'} {' from '.join(names[:MAX_NAMES])}" if all(names) else ""


def find_site_across_projects(find: FindSite, stack: Sequence[Frame], clues: Clues) -> str:
    """Names the first frames of the two innermost projects, for runtimes that do not show which is the store."""
    site = find(stack, clues)
    starts: dict[str, int] = {}
    for index, (frame, project) in enumerate(zip(stack, clues.projects, strict=False)):
        if frame.origin is Origin.STORE and not clues.is_overflow:
            starts.setdefault(project, index)
    sites = filter(None, [site, *(find(stack[start:], clues) for start in list(starts.values())[1:2])])
    names = dict.fromkeys(name for each in sites for name in each.partition(" ")[2].split(" from "))
    return site and f"{site.partition(' ')[0]} {' from '.join(names)}"


def list_store_frames(stack: Sequence[Frame]) -> list[Frame]:
    """Returns those below the frame that raised the crash, also of dependencies."""
    frames = (frame for frame in _drop_handlers(stack) if frame.origin < Origin.RUNTIME)
    return list(dropwhile(lambda frame: (match := REPORTER.fullmatch(spell(frame))) and not match["prefix"], frames))


def list_call_path(crash: Crash) -> list[Frame]:
    """Returns the own frame of a crash, and its first callers. A recursion has no such path."""
    frames, own = list_store_frames(crash.stack), crash.location.rpartition(" from ")[2].partition(", ")[0]
    if not own or sum(frame.function == own for frame in frames) >= MIN_RECURSION:
        return []
    return [frame for frame in dropwhile(lambda frame: frame.function != own, frames) if frame.function][
        : 1 + PATH_CALLERS
    ]


def doubt(crash: Crash) -> Crash:
    """Takes a crash that has no site yet."""
    return replace(crash, clues=replace(crash.clues, is_doubtful=True))


def doubt_relayed_error(crash: Crash) -> Crash:
    """Go's error about a file has no stack of its own. Only its path, which signatures hide, says where it arose."""
    return doubt(crash) if GO_PATH_ERROR.search(crash.message) else crash


def doubt_site(site: str) -> str:
    return re.sub(r"^in ", "at ", site)


def spell(frame: Frame) -> str:
    return " ".join(WORD.findall(re.split(r"[.:]", frame.function)[-1])).lower()


def _drop_handlers(stack: Sequence[Frame]) -> Sequence[Frame]:
    raisers = (
        i for i, frame in enumerate(stack) if frame.origin is Origin.RAISER or KNOWN_RAISER.fullmatch(frame.function)
    )
    return stack[max(raisers, default=-1) + 1 :]


def _count_reporting_frames(frames: Sequence[Frame], stack: Sequence[Frame], clues: Clues) -> int:
    """Whatever a logger or a check has called may only report the crash, and so may a function that aborts silently."""
    raised = _drop_handlers(stack)
    count = int(bool(clues.is_silent_abort and frames[0].function and frames[0] == raised[0]))
    for index, frame in enumerate(frames[: MAX_REPORTER_DEPTH + 1]):
        is_reporter = (
            REPORTER.fullmatch(spell(frame)) or CHECK.fullmatch(spell(frame)) or LOGGER_CLASS.search(frame.function)
        )
        position = raised.index(frame)
        if is_reporter or (position and raised[position - 1].origin is Origin.LOGGER):
            count = max(count, index)
    return count


def _find_own_frame(frames: Sequence[Frame], start: int) -> int:
    """A thread of a dependency has no frame of the store. If nothing but helpers is left, all of them are named."""
    has_store = any(frame.origin is Origin.STORE for frame in frames[start:])
    is_shared = _may_be_helper if has_store else _has_helper_name
    return next((index for index in range(start, len(frames)) if not is_shared(frames[index])), len(frames) - 1)


def _hides_function(frame: Frame, caller: Frame) -> bool:
    """An anonymous frame may be any function of its file, unless it is the closure of a helper."""
    return bool(ANONYMOUS.search(frame.function)) and not (
        frame.function.endswith("{closure}") and _has_helper_name(caller)
    )


def _shorten_libraries(chain: Sequence[Frame]) -> list[Frame]:
    """Keeps only where a dependency was entered and left, since its inner calls change with its version."""
    frames = []
    for origin, group in groupby(chain, key=lambda frame: frame.origin):
        run = list(group)
        frames += [run[0], run[-1]] if origin is Origin.LIBRARY else run
    return frames


def _may_be_helper(frame: Frame) -> bool:
    return frame.origin is Origin.LIBRARY or _has_helper_name(frame) or bool(ANONYMOUS.search(frame.function))


def _has_helper_name(frame: Frame) -> bool:
    words, function = spell(frame), frame.function
    return any(
        [HELPER.search(words), REPORTER.fullmatch(words), HELPER_CLASS.search(function), LOGGER_CLASS.search(function)]
    )


def _name(frame: Frame) -> str:
    module, plus, offset = frame.place.partition("+0x")
    return frame.function or RANDOM_PART.sub("#", module) + plus + offset

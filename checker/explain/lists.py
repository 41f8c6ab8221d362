"""Why a list can't have been read so: lost, repeated, reordered or unexplained elements, and the sentence that says it.

Rests on elements that were appended once; where they repeat there is no finding.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Hashable, Sequence

import msgspec

from ..history import FAIL, OK, Op, freeze
from ..models.base import Model
from ..models.sets import read_elements
from . import phrases, rules
from .registers import Diagnosis, distinct

_List = tuple[Hashable, ...]


def find(model: Model, impossible: Op, prefix: Sequence[Op], everything: Sequence[Op]) -> Diagnosis | None:
    """Why `impossible`, a read and the last event of `prefix`, fits no order; None if it takes a search to see."""
    if impossible.f != "read":
        return None
    got = read_elements(impossible)
    appends = _appends(everything)
    reads = [op for op in prefix if op.f == "read" and op.returned is not None and op is not impossible]
    return (
        _strange(got, model.init, impossible, appends)
        or _diverging(got, impossible, reads, appends)
        or missing(got, impossible, everything)
        or _wrong_order(got, impossible, appends)
    )


def projected(model: Model, core: Sequence[Op], prefix: Sequence[Op]) -> list[Op]:
    """The core with reads of which only those elements are left whose appends stand in it, or which nobody had appended.

    Valid histories stay valid: leave an element's appends out of an order, and it out of every list, and all reads are right.
    """
    inside = {freeze(op.value) for op in core if op.f == "append"}
    other = {freeze(op.value) for op in prefix if op.f == "append"} - inside - set(model.init)
    appends = [op for op in prefix if op.f == "append" and freeze(op.value) in inside]
    reads = []
    for op in core:
        if op.f == "read":
            left = [item for item in op.result or () if freeze(item) not in other]
            reads.append(op if left == op.result else msgspec.structs.replace(op, result=left))
    return sorted(appends + reads, key=lambda op: op.invoked)


def _appends(everything: Sequence[Op]) -> dict[Hashable, list[Op]]:
    found: dict[Hashable, list[Op]] = {}
    for op in everything:
        if op.f == "append":
            found.setdefault(freeze(op.value), []).append(op)
    return found


def _done(appends: dict[Hashable, list[Op]], element: Hashable) -> list[Op]:
    """The first append of an element that may have taken effect, if there is one."""
    return [op for op in appends.get(element, ()) if op.type != FAIL][:1]


def _strange(got: _List, initial: _List, impossible: Op, appends: dict[Hashable, list[Op]]) -> Diagnosis | None:
    """Elements that nobody had appended when the read returned, or more often than they were appended."""
    for element, times in Counter(got).items():
        possible = [op for op in appends.get(element, []) if op.type != FAIL]
        in_time = [op for op in possible if op.invoked < (impossible.returned or 0)]
        name = phrases.format_value(element)
        if times <= len(in_time) + initial.count(element):
            continue
        if len(in_time) + initial.count(element):
            places = " and ".join(str(place + 1) for place, item in enumerate(got) if item == element)
            held = f"twice (places {places})" if times == 2 and in_time else f"{times} times (at {places})"
            because = f"it holds {name} {held}, and {name} was appended {_times(len(in_time))}"
            return Diagnosis(because, [*in_time, impossible], rule=rules.TWICE)
        end = impossible.returned or 0
        failed = [op for op in appends.get(element, []) if op.type == FAIL and op.invoked < end]
        if failed:
            because = f"it holds {name} from {phrases.describe_with_end(failed[0])}, which was answered as failed"
            return Diagnosis(because, [failed[0], impossible], rule=rules.REFUSED)
        if possible:
            return Diagnosis(
                f"it holds {name}, which was appended only later, by {phrases.describe_with_start(possible[0])}",
                [impossible, possible[0]],
                rule=rules.EARLY,
            )
        return Diagnosis(f"it holds {name}, which nobody ever appended", [impossible], rule=rules.INVENTED)
    return None


def _times(count: int) -> str:
    return "once" if count == 1 else f"{count} times"


def _diverging(got: _List, impossible: Op, reads: Sequence[Op], appends: dict[Hashable, list[Op]]) -> Diagnosis | None:
    """Another read that is no prefix of this one, nor this one of it; or a longer one that was over before this began."""
    for other in sorted(reads, key=lambda op: -len(op.result or ())):
        theirs = read_elements(other)
        same = next((place for place, (a, b) in enumerate(zip(got, theirs, strict=False)) if a != b), None)
        who = f"the read by process {other.process} ({phrases.at_end(other)})"
        if same is not None:
            core = _with_appends([other, impossible], appends, [theirs[same], got[same]])
            if theirs[same] in got:
                before, after = phrases.format_value(got[same]), phrases.format_value(theirs[same])
                because = f"it has {before} before {after}, but {who} has them the other way round or only {after}"
                return Diagnosis(because, core, rule=rules.REORDERED)
            return Diagnosis(
                f"it does not hold {phrases.format_value(theirs[same])}, which {who} saw at place {same + 1}; this read has "
                f"{phrases.format_value(got[same])} there",
                core,
                rule=rules.DIVERGED,
            )
        if len(theirs) > len(got) and other.returned is not None and other.returned < impossible.invoked:
            lost = theirs[len(got) :]
            core = _with_appends([other, impossible], appends, lost[:1])
            because = f"it lacks {_some(lost)}, which {who} had seen before this read began"
            return Diagnosis(because, core, rule=rules.STALE)
    return None


def missing(got: Collection[Hashable], impossible: Op, everything: Sequence[Op]) -> Diagnosis | None:
    """Elements of a list or a set whose updates were acknowledged before the read began; named is one that no later read has, if there is one."""
    later = [op for op in everything if op.f == "read" and op.type == OK and op.invoked > impossible.invoked]
    again = {element for op in later for element in read_elements(op)}
    updates = [op for op in everything if op.f != "read" and op.type == OK and (op.returned or 0) < impossible.invoked]
    lost = [op for op in updates if freeze(op.value) not in got]
    if not lost:
        return None
    first = min(lost, key=lambda op: (freeze(op.value) in again, op.returned))
    more = f" and {len(lost) - 1} more" if len(lost) > 1 else ""
    because = f"it lacks {phrases.format_value(first.value)}{more}, although {phrases.describe_with_end(first)} was acknowledged before the read began"
    return Diagnosis(because, [first, impossible], rule=rules.STALE)


def _wrong_order(got: _List, impossible: Op, appends: dict[Hashable, list[Op]]) -> Diagnosis | None:
    """Elements that stand before others whose append was over when theirs began."""
    latest: Op | None = None
    for element in got:
        for op in _done(appends, element):
            if latest is not None and op.returned is not None and op.returned < latest.invoked:
                because = (
                    f"it has {phrases.format_value(latest.value)} before {phrases.format_value(op.value)}, although {phrases.describe_with_end(op)} was over "
                    f"before {phrases.describe_with_start(latest)} began"
                )
                return Diagnosis(because, [op, latest, impossible], rule=rules.REORDERED)
            if latest is None or op.invoked > latest.invoked:
                latest = op
    return None


def _some(elements: Sequence[Hashable]) -> str:
    shown = ", ".join(phrases.format_value(element) for element in elements[:3])
    return shown if len(elements) <= 3 else f"{shown} and {len(elements) - 3} more"


def _with_appends(operations: list[Op], appends: dict[Hashable, list[Op]], elements: Sequence[Hashable]) -> list[Op]:
    """The operations and the appends of these elements, in the order of their invocations."""
    return distinct([*operations, *(op for element in elements for op in _done(appends, element))])

"""Why a queue, stack, set, counter, lock or generator cannot have answered so: a sentence, and the operations that show it.

Each explanation uses the evidence of the family's algorithm in `fast/`, run on the prefix that ends with the impossible operation.
"""

from __future__ import annotations

from collections.abc import Sequence

from ..fast import queues, stacks
from ..history import FAIL, OK, Op, freeze
from ..models.base import Model
from ..models.counters import Counter
from ..models.identifiers import UniqueIds
from ..models.locks import FencingLock, Mutex, OwnerLock, lock_holder
from ..models.queues import ElementContainer, Queue
from ..models.sets import GrowOnlySet, read_elements
from ..search.problem import Problem
from ..verdict import Invalid
from . import phrases, rules
from .lists import missing
from .registers import Diagnosis

_SHOWN = 3
"""How many elements a sentence names at most."""


def find(model: Model, impossible: Op, prefix: Sequence[Op], everything: Sequence[Op]) -> Diagnosis | None:
    """Why `impossible`, the last event of `prefix`, fits no order; None for other models, or if it takes a search to see.

    `everything` are all operations of the object, those of later and failed ones included.
    """
    if isinstance(model, ElementContainer):
        return _pile(model, impossible, prefix, everything)
    if isinstance(model, GrowOnlySet):
        return _growing(model, impossible, prefix, everything)
    if isinstance(model, Counter):
        return _counter(model, impossible, prefix)
    if isinstance(model, Mutex):
        return _mutex(impossible, prefix)
    if isinstance(model, OwnerLock | FencingLock):
        return _owned(model, impossible, prefix)
    if isinstance(model, UniqueIds):
        twin = next(op for op in prefix if op is not impossible and freeze(op.result) == freeze(impossible.result))
        because = f"{phrases.describe_with_end(twin)} had been given {phrases.format_value(twin.result)} as well"
        return Diagnosis(because, [twin, impossible], rule=rules.TWICE)
    return None


def _pile(model: ElementContainer, impossible: Op, prefix: Sequence[Op], everything: Sequence[Op]) -> Diagnosis | None:
    """Queues and stacks: what was taken twice or never put in, order that was not kept, nothing found where something was."""
    if model.is_empty_response(impossible) or impossible.f == model.puts:
        strange = None
    else:
        strange = _taken_strangely(model, impossible, prefix, everything)
    if strange is not None:
        return strange
    problem = Problem(model, prefix)
    outcome = queues.decide(problem) if isinstance(model, Queue) else stacks.decide(problem)
    if not isinstance(outcome, Invalid) or not outcome.evidence:
        return None
    evidence = sorted(outcome.evidence, key=lambda op: op.invoked)
    puts = [op for op in evidence if op.f == model.puts]
    taken = {freeze(op.result): op for op in evidence if op.f == model.takes and not model.is_empty_response(op)}
    empty = next((op for op in evidence if model.is_empty_response(op)), None)
    unanswered = any(op.f == model.takes and op.returned is None for op in prefix)
    if unanswered and any(freeze(op.value) not in taken for op in puts):
        return None  # an unanswered taking may have taken it
    inside = [_stay(op, taken.get(freeze(op.value))) for op in puts]
    if empty is not None:
        who = (
            ""
            if empty is impossible
            else f"{phrases.describe_request(empty)} by process {empty.process} found nothing, though "
        )
        because = f"{who}at each moment something was certainly inside: {_some(inside)}"
        return Diagnosis(because, evidence, rule=rules.FOUND_NOTHING)
    if isinstance(model, Queue) and len(puts) == 2:
        return Diagnosis(_overtaken(puts, taken), evidence, rule=rules.OUT_OF_ORDER)
    because = f"one of these would have to lie below all others, and none can: {_some(inside)}"
    return Diagnosis(because, evidence, rule=rules.OUT_OF_ORDER)


def _taken_strangely(
    model: ElementContainer, impossible: Op, prefix: Sequence[Op], everything: Sequence[Op]
) -> Diagnosis | None:
    """An element that was taken before, more often than it was put in, or was not there yet, or never."""
    element = freeze(impossible.result)
    name = phrases.format_value(impossible.result)
    puts = [op for op in prefix if op.f == model.puts and freeze(op.value) == element]
    if not puts and element not in model.init:
        end = impossible.returned or 0
        others = [op for op in everything if op.f == model.puts and freeze(op.value) == element]
        others = [op for op in others if op.type != FAIL or op.invoked < end]
        if not others:
            because = f"{name} was never put in{_other_type(model, element, everything)}"
            return Diagnosis(because, [impossible], rule=rules.INVENTED)
        how, rule = "began only later", rules.EARLY
        if others[0].type == FAIL:
            how, rule = "was answered as failed", rules.REFUSED
        return Diagnosis(f"{phrases.describe_with_start(others[0])} {how}", [others[0], impossible], rule=rule)
    takings = [op for op in prefix if op.f == model.takes and op.type == OK and op is not impossible]
    before = [op for op in takings if op.result is not None and freeze(op.result) == element]
    if len(before) < len(puts) + model.init.count(element):
        return None
    times = "once" if len(puts) == 1 else f"{len(puts)} times"
    took = f"{name} was put in {times}, and process {before[0].process} had taken it {phrases.at_end(before[0])}"
    return Diagnosis(took, [*puts, *before, impossible], rule=rules.TWICE)


def _other_type(model: ElementContainer, element: object, everything: Sequence[Op]) -> str:
    for op in everything:
        if op.f == model.puts and freeze(op.value) != element and str(op.value) == str(element):
            return f"; {phrases.format_value(op.value)} is another value: values are never converted here"
    return ""


def _overtaken(puts: Sequence[Op], taken: dict[object, Op]) -> str:
    """Two elements of a queue, the first of which was left behind."""
    first, second = puts
    if not _is_before(first, second, taken):
        first, second = second, first
    ahead, left = taken[freeze(second.value)], taken.get(freeze(first.value))
    behind = "nobody had dequeued it" if left is None else f"its dequeue began only {phrases.at_start(left)}"
    return (
        f"{phrases.describe_with_end(first)} came before {phrases.describe_with_start(second)}, and when {phrases.format_value(second.value)} was out "
        f"({phrases.at_end(ahead)}) {behind}"
    )


def _is_before(first: Op, second: Op, taken: dict[object, Op]) -> bool:
    """Whether the first element was in, or even out again, before the second was put in."""
    ends = [op.returned for op in (first, taken.get(freeze(first.value))) if op is not None and op.returned is not None]
    return min(ends, default=second.invoked) < second.invoked and freeze(second.value) in taken


def _stay(put: Op, taken: Op | None) -> str:
    """An element and while which time it was certainly inside."""
    out = "never taken" if taken is None else f"taken by process {taken.process}, from {phrases.at_start(taken)} on"
    return f"{phrases.format_value(put.value)} (put in by process {put.process}, done {phrases.at_end(put)}; {out})"


def _some(texts: Sequence[str]) -> str:
    return ", ".join(texts[:_SHOWN]) + (f" and {len(texts) - _SHOWN} more" if len(texts) > _SHOWN else "")


def _growing(model: GrowOnlySet, impossible: Op, prefix: Sequence[Op], everything: Sequence[Op]) -> Diagnosis | None:
    """Sets that are read whole: elements that are missing, never added, given twice, or seen by one read and not by the other."""
    if impossible.f != "read":
        return None
    got = read_elements(impossible)
    twice = next((item for place, item in enumerate(got) if item in got[:place]), None)
    if twice is not None:
        return Diagnosis(f"it holds {phrases.format_value(twice)} more than once", [impossible], rule=rules.TWICE)
    begun = {freeze(op.value) for op in prefix if op.f != "read"} | set(model.init)
    unknown = [item for item in got if item not in begun]
    if unknown:
        because = f"it holds {phrases.format_value(unknown[0])}, which nobody had begun to add"
        return Diagnosis(because, [impossible], rule=rules.INVENTED)
    if lacking := missing(got, impossible, everything):
        return lacking
    if absent := sorted(model.init - set(got), key=repr):
        return Diagnosis(
            f"it lacks {phrases.format_value(absent[0])}, which was there from the beginning", [impossible]
        )
    reads = [op for op in prefix if op.f == "read" and op.returned is not None and op is not impossible]
    for other in reads:
        gone = set(read_elements(other)) - set(got)
        if gone and (other.returned or 0) < impossible.invoked:
            adds = [op for op in prefix if op.f != "read" and freeze(op.value) in gone][:1]
            item = adds[0].value if adds else min(gone, key=repr)
            because = f"it lacks {phrases.format_value(item)}, which the read by process {other.process} had seen {phrases.at_end(other)}"
            return Diagnosis(because, [*adds, other, impossible], rule=rules.STALE)
        new = set(got) - set(read_elements(other))
        if gone and new:
            adds = [op for op in prefix if op.f != "read" and freeze(op.value) in gone | new]
            because = f"the read by process {other.process} ({phrases.at_end(other)}) held an element that it lacks, and lacks one that it holds"
            return Diagnosis(because, [*adds, other, impossible], rule=rules.DIVERGED)
    return None


def _counter(model: Counter, impossible: Op, prefix: Sequence[Op]) -> Diagnosis | None:
    """A counter's read out of its bounds: what was certainly added before it, and what may have been added by its return."""
    if impossible.f != "read":
        return None
    adds = [op for op in prefix if op.f == "add"]
    certain = [op for op in adds if op.returned is not None and op.returned < impossible.invoked]
    maybe = [op.value for op in adds if op.returned is None or op.returned > impossible.invoked]
    base = model.init + sum(op.value for op in certain)
    least, most = (base + sum(amount for amount in maybe if (amount > 0) == up) for up in (False, True))
    if least <= impossible.result <= most:
        return None
    possible = f"only be {least}" if least == most else f"only be between {least} and {most}"
    return Diagnosis(f"the sum could {possible}, and {impossible.result} was read", [], rule=rules.WRONG_SUM)


def _mutex(impossible: Op, prefix: Sequence[Op]) -> Diagnosis | None:
    """More acquires within a while than releases that may lie between them allow, or the other way round."""
    same = [op for op in prefix if op.f == impossible.f and op.returned is not None]
    others = [op for op in prefix if op.f != impossible.f]
    same.sort(key=lambda op: -op.invoked)
    for count, op in enumerate(same[:_MOST], 1):
        begin = op.invoked
        inside = [each for each in same[:count] if each.invoked >= begin]
        between = [each for each in others if each.returned is None or each.returned > begin]
        if len(between) + 2 <= len(inside) and len(between) <= _MOST:
            few = f"at most {len(between)}" if between else "no"
            what = f"the lock was {_PAST[impossible.f]} {len(inside)} times after {phrases.at_start(op).removeprefix('at ')}"
            return Diagnosis(
                f"{what} ({', '.join(f'by process {each.process}' for each in inside[::-1])}), and {few} "
                f"{others[0].f if others else _OTHER[impossible.f]} can lie between",
                [*inside, *between],
                anywhere=True,
                rule=rules.HELD_BY_TWO,
            )
    return None


_MOST = 12
"""How many operations a finding about a lock names at most."""
_PAST = {"acquire": "acquired", "release": "released"}
_OTHER = {"acquire": "release", "release": "acquire"}


def _owned(model: OwnerLock | FencingLock, impossible: Op, prefix: Sequence[Op]) -> Diagnosis | None:
    """A lock with holders: a token that did not grow, a release by who did not hold it, two that hold it at once."""
    acquires = [op for op in prefix if op.f == "acquire" and op.type == OK]
    if impossible.f == "acquire" and isinstance(model, FencingLock):
        for op in acquires:
            if op is not impossible and (op.returned or 0) < impossible.invoked and op.result >= impossible.result:
                because = f"its token {impossible.result} is not greater than {op.result}, which {phrases.describe_with_end(op)} got before"
                return Diagnosis(because, [op, impossible], rule=rules.NOT_GREATER)
    owner = (lambda op: op.process) if isinstance(model, FencingLock) else lock_holder
    mine = [op for op in prefix if owner(op) == owner(impossible)]
    held = [op for op in mine if op.f == "acquire"]
    if impossible.f == "release" and len(held) < sum(1 for op in mine if op.f == "release" and op.returned is not None):
        who = (
            f"process {impossible.process}"
            if owner(impossible) == impossible.process
            else phrases.format_value(impossible.value)
        )
        return Diagnosis(f"{who} did not hold the lock", mine if len(mine) <= _MOST else [], rule=rules.NOT_HELD)
    for op in acquires:
        released = [
            each for each in prefix if owner(each) == owner(op) and each.f == "release" and each.invoked > op.invoked
        ]
        if owner(op) != owner(impossible) and (op.returned or 0) < impossible.invoked and not released:
            because = f"{phrases.describe_with_end(op)} had it, and did not release it"
            return Diagnosis(because, [op, *held[-1:], impossible], rule=rules.HELD_BY_TWO)
    return None

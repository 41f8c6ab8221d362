"""Queues that deliver at least once: whoever receives an element acknowledges it, and until then it may come again."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import accumulate
from operator import itemgetter
from typing import Any

from ..budget import BudgetMeter
from ..explain import phrases
from ..history import FAIL, OK, Op, freeze
from .invariants import InvariantModel, KeyAnalysis, KeyAnomaly

UNACKNOWLEDGED = "unacknowledged"
NEVER = 2**63


class WorkQueue(InvariantModel):
    """A queue that delivers at least once: enqueue an element, receive the oldest one, and acknowledge it.

    A receive answers with the element, with {"unacknowledged": element} if its acknowledgement may be lost, or with nothing, which
    proves nothing: others may have the elements in their hands. An unanswered one acknowledged nothing. `drain` is a receive in the end,
    when all that was not acknowledged has come back: if it finds nothing, an element that never came out is lost.

    Exact: an element can come until an acknowledgement of it is answered, whatever others do. Those that come for the first time come
    in the order of a queue, which is broken if and only if one of two was put in first and came out last (`checker/fast/queues.py`).
    A receive that was not answered, or found nothing, excuses one such element: it may have come when nobody waited for it any more.
    """

    name, functions, waits = "work-queue", frozenset({"enqueue", "receive", "drain"}), True
    fixed_init_reason = "it is empty at first"
    ordered = True

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """Follows each element from its enqueue to its last delivery."""
        puts: dict[Hashable, Op] = {}
        came: dict[Hashable, list[Op]] = {}
        vain, emptied = list[int](), -1
        for op in meter.iter_with_budget(sorted(operations, key=_end)):
            if op.f == "enqueue":
                if op.type != FAIL and puts.setdefault(freeze(op.value), op) is not op:
                    return KeyAnalysis(
                        (), f"{phrases.format_value(op.value)} was put in twice: which one came out is not known"
                    )
            elif op.type == OK and op.result is not None:
                came.setdefault(freeze(_element(op)), []).append(op)
            elif op.type == OK and op.f == "drain":
                emptied = max(emptied, op.invoked)
            elif op.type != FAIL:
                vain.append(op.invoked)
        missing = [op for element, op in puts.items() if op.type == OK and element not in came]
        lost = [op for op in missing if _end(op) < emptied]
        findings = [*_wrong(puts, came)]
        if lost:
            sentence = f"{phrases.format_value(lost[0].value)} never came out, and the queue was empty in the end"
            findings.append(
                KeyAnomaly("lost", f"{sentence}: {phrases.describe_with_end(lost[0])}", lost[:1], len(lost))
            )
        if self.ordered and not findings:
            findings += _overtaken(puts, came, sorted(vain))
        some = f"{len(missing):,} acknowledged elements never came out, and nothing shows that the queue was empty"
        return KeyAnalysis(findings, some if missing else "")


class UnorderedWorkQueue(WorkQueue):
    """A queue that delivers at least once, and in any order."""

    name, ordered = "unordered-work-queue", False


def _element(op: Op) -> Any:
    """What a receive was answered with."""
    return op.result[UNACKNOWLEDGED] if isinstance(op.result, Mapping) and UNACKNOWLEDGED in op.result else op.result


def _end(op: Op) -> int:
    return NEVER if op.returned is None else op.returned


def _sooner(one: Op, other: Op) -> Op:
    return min(one, other, key=_end)


def _came(op: Op) -> str:
    return f"{phrases.format_value(_element(op))} came out {phrases.at_end(op)} (process {op.process})"


def _wrong(puts: Mapping[Hashable, Op], came: Mapping[Hashable, Sequence[Op]]) -> Iterator[KeyAnomaly]:
    """Elements that came out before they were put in, or after they had been acknowledged."""
    for element, (first, *others) in came.items():
        if element not in puts or _end(first) < puts[element].invoked:
            yield KeyAnomaly("unexpected", f"{_came(first)}, and nobody had put it in", [first])
        done = next((op for op in (first, *others) if _element(op) is op.result), None)
        if done and (again := [op for op in others if op.invoked > _end(done)]):
            sentence = (
                f"{_came(again[0])} again, although process {done.process} had acknowledged it {phrases.at_end(done)}"
            )
            yield KeyAnomaly("repeated", sentence, [done, again[0]], len(again))


def _overtaken(
    puts: Mapping[Hashable, Op], came: Mapping[Hashable, Sequence[Op]], vain: Sequence[int]
) -> Iterator[KeyAnomaly]:
    """The first element that came too late, if more did than receives in vain excuse."""
    firsts = sorted((first for first, *_ in came.values()), key=lambda op: puts[freeze(_element(op))].invoked)
    begun = [puts[freeze(_element(op))].invoked for op in firsts]
    soonest = [*accumulate(reversed(firsts), _sooner)][::-1]
    late = []
    for element, put in puts.items():
        received = came.get(element, [])
        behind = bisect_right(begun, min(map(_end, [put, *received])))  # of elements that were certainly put in later
        if behind < len(firsts) and _end(soonest[behind]) < min((op.invoked for op in received), default=NEVER):
            late.append((_end(soonest[behind]), put, soonest[behind]))
    for number, (end, put, first) in enumerate(sorted(late, key=itemgetter(0))):
        if bisect_left(vain, end) <= number:
            sentence = f"{_came(first)} before {phrases.format_value(put.value)}, which had been put in earlier: {phrases.describe_with_end(put)}"
            yield KeyAnomaly("reordered", sentence, [put, puts[freeze(_element(first))], first])
            return

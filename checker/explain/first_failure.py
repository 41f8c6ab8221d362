"""Where a history breaks: the first event at which no order of the operations is left, found on prefixes.

An algorithm may notice a contradiction earlier than it arises (it looks ahead) or later, so its evidence is not taken for the place.
Prefixes are decided instead; the evidence says which ones to try first, so that mostly two are enough.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Hashable, Sequence
from typing import NamedTuple

import msgspec

from .. import algorithms
from ..budget import BudgetMeter
from ..history import FAIL, INFO, Op
from ..models.base import Model
from ..search.problem import can_affect_verdict
from ..verdict import Invalid, Outcome, Valid

_STEPS_BACK = 3
"""How often the prefix before the end of the evidence is tried; then it leads back only step by step, and bisecting is quicker."""


class FirstFailure(NamedTuple):
    """An object that is not linearizable, cut at the first event that nothing explains.

    `evidence` shows that the prefix is impossible, where a way gave some. `before` is what came out for all that happened
    before the event; where that is not known to be valid, an earlier event may be impossible already (`certain`). `since`: of what
    had returned by this place the prefix has only a part.
    """

    key: Hashable
    relevant: list[Op]
    impossible: Op
    prefix: list[Op]
    evidence: tuple[Op, ...]
    before: Outcome | None
    since: int = -1

    @property
    def certain(self) -> bool:
        """Whether no earlier event is impossible."""
        return isinstance(self.before, Valid)


def prefix_at(model: Model, operations: Sequence[Op], end: int) -> list[Op]:
    """What is known of some operations when the event at `end` has just happened.

    Open updates have no answer yet. Open reads say nothing; a taking that finds nothing in the end is none of them, as long as it
    may still take something. What failed in the end is left out from the beginning.
    """
    kept = []
    for op in operations:
        if op.invoked > end:
            continue
        if op.returned is None or op.returned <= end:
            kept.append(op)
        elif op.type != FAIL and not model.readonly(asked := as_indeterminate(op)):
            kept.append(asked)
    return kept


def as_indeterminate(op: Op) -> Op:
    """The operation as if its answer had never come: what is known of it at first, and less than what is known in the end."""
    return msgspec.structs.replace(op, type=INFO, result=None, result_fields=None, error=None, returned=None)


def find_first_failure(
    model: Model, key: Hashable, operations: Sequence[Op], evidence: Sequence[Op], meter: BudgetMeter
) -> FirstFailure:
    """The first bad prefix of operations that have no order; there is one, since prefixes of valid ones are valid.

    (Herlihy & Wing 1990, section 2: linearizability is prefix-closed.) If the evidence of an impossible prefix ends with an
    event, the prefix before this event is tried next: mostly it is valid, and then that was the first. Else the returns
    are bisected.
    """
    relevant = [op for op in operations if can_affect_verdict(model, op)]
    returns = sorted(op.returned for op in relevant if op.returned is not None)
    before: Outcome | None = None
    proof = tuple(evidence)

    def refuted(end: int) -> int | None:
        nonlocal before, proof
        outcome = algorithms.decide(model, prefix_at(model, relevant, end), meter)
        if isinstance(outcome, Invalid):
            proof = outcome.evidence
            return _end_of(proof)
        before = outcome
        return None

    end = returns[first_bad(returns, _end_of(proof), refuted)]
    if before is None:
        before = algorithms.decide(model, prefix_at(model, relevant, end - 1), meter)
    return _at(model, key, relevant, end, proof)._replace(before=before)


def first_bad(returns: Sequence[int], last: int, refuted: Callable[[int], int | None]) -> int:
    """The place of the first return that nothing explains. `last`: where the evidence against the whole ends, -1: nobody knows.

    `refuted` says the same of all that had happened by an event, None if that has an order.
    """
    low, high, steps = 0, len(returns) - 1, 0
    while low < high:
        middle = -1 if last < 0 else bisect_left(returns, last)
        if middle == high and steps < _STEPS_BACK:
            middle, steps = high - 1, steps + 1
        elif not low <= middle < high:
            middle = (low + high) // 2
        found = refuted(returns[middle + 1] - 1)
        if found is None:
            low = middle + 1
        else:
            high, last = middle, found
    return high


def break_at(model: Model, key: Hashable, operations: Sequence[Op], end: int, meter: BudgetMeter) -> FirstFailure:
    """The break of operations of which is known that their first impossible event is the one at `end`."""
    relevant = [op for op in operations if can_affect_verdict(model, op)]
    before = algorithms.decide(model, prefix_at(model, relevant, end - 1), meter)
    return _at(model, key, relevant, end, ())._replace(before=before)


def _at(model: Model, key: Hashable, relevant: list[Op], end: int, proof: Sequence[Op]) -> FirstFailure:
    impossible = next(op for op in relevant if op.returned == end)
    prefix = prefix_at(model, relevant, end)
    known = {op.invoked for op in prefix}
    within = all(op.invoked in known and (op.returned or 0) <= end for op in proof)
    return FirstFailure(key, relevant, impossible, prefix, tuple(proof) if within else (), None)


def _end_of(evidence: Sequence[Op]) -> int:
    """The last return of the evidence; -1 if there is none."""
    return max((op.returned for op in evidence if op.returned is not None), default=-1)

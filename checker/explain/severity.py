"""Finds what is worst about an object that is not linearizable: its first impossible answer is mostly a stale read, which may hide more.

Reads change nothing, so an object without some of its reads is still broken only if what is left of it shows that:

| what is left | what it shows, if it has no order |
|---|---|
| updates, and reads as if they had begun before everything | more than stale reads, since each may give any older answer |
| updates | they exclude each other |
| updates, and the last reads | a lost update, if there is an order as soon as none had been acknowledged |

What is wrong besides shows in one read that was never right, or in two that exclude each other.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Hashable, Iterable, Sequence
from typing import NamedTuple

import numpy as np
from msgspec.structs import replace

from .. import algorithms
from ..budget import BudgetMeter
from ..by_key import SelectedOperations
from ..history import FAIL, OK, Op, freeze
from ..models.base import Model
from ..models.lists import AppendList
from ..models.queues import ElementContainer
from ..models.registers import Register
from ..models.sets import GrowOnlySet, read_elements
from ..search import arrays
from ..search.arrays import Int64Array, ProblemArrays
from ..search.problem import OpKind, can_affect_verdict
from ..verdict import Invalid, Outcome, Valid
from . import rules
from .first_failure import as_indeterminate
from .value_lifetimes import BEFORE_ALL, NEVER

_MANY = 10_000
"""So many operations take long to be made."""


class WorstViolation(NamedTuple):
    """The rule that stands for how bad it is ("": not known), the operations that show it, and what is known to be impossible of these.

    `lost`: from this place on, no read has an update that was acknowledged.
    """

    rule: str
    operations: Sequence[Op]
    evidence: Sequence[Op] = ()
    lost: int = NEVER


def find_worst_violation(
    model: Model, operations: Sequence[Op], evidence: Sequence[Op], meter: BudgetMeter
) -> WorstViolation:
    """The worst that an object shows of which the `evidence` says that it is not linearizable."""
    form = None
    if isinstance(operations, SelectedOperations) and operations.is_exact and len(operations) >= _MANY:
        form = arrays.from_columns(model, operations.columns)
    if form is not None:
        assert isinstance(operations, SelectedOperations)
        found = _of_arrays(model, operations, form, meter)
    elif isinstance(model, ElementContainer):
        found = _of_pile(model, operations)
    else:
        found = _Parts(model, operations, meter).worst()
    return found if found.operations else found._replace(operations=operations, evidence=evidence)


class _Parts:
    """The answered reads of an object, and its updates."""

    def __init__(self, model: Model, operations: Sequence[Op], meter: BudgetMeter) -> None:
        self._model, self._meter = model, meter
        self._reads = [
            op for op in operations if model.readonly(op) and can_affect_verdict(model, op) and op.returned is not None
        ]
        places = {op.invoked for op in self._reads}
        self._updates = [op for op in operations if op.invoked not in places]

    def worst(self) -> WorstViolation:
        """The worst that they show, without operations if it takes all of them."""
        if not self._reads:
            return WorstViolation(rules.NO_ORDER, ())
        collects = isinstance(self._model, AppendList | GrowOnlySet)
        old = self._order(self._reads, old=True)
        if isinstance(old, Invalid) and not collects and isinstance(self._order([]), Invalid):
            return WorstViolation(
                rules.REPLACED_TWICE if isinstance(self._model, Register) else rules.NO_ORDER, self._updates
            )
        last = self._lacking() if collects else self._unchanged()
        if last:
            return WorstViolation(rules.LOST, self._with(last), (), last[0].invoked)
        if isinstance(old, Invalid):
            return self._strange()
        return WorstViolation(rules.STALE if isinstance(old, Valid) else "", ())

    def _with(self, reads: Iterable[Op]) -> list[Op]:
        return sorted([*self._updates, *reads], key=lambda op: op.invoked)

    def _order(self, reads: Sequence[Op], *, old: bool = False, acknowledged: bool = True) -> Outcome:
        """Whether the updates have an order with these reads. `old`: the reads may be; not `acknowledged`: no update need have happened."""
        left = self._with(reads)
        places = {op.invoked: place for place, op in enumerate(reads)}
        if not acknowledged:
            left = [op if op.invoked in places or op.type != OK else as_indeterminate(op) for op in left]
        if old:
            shift = len(reads)  # each place is taken by one event
            ends = (None if op.returned is None else op.returned + shift for op in left)
            starts = (places.get(op.invoked, op.invoked + shift) for op in left)
            moved = zip(left, starts, ends, strict=True)
            left = [replace(op, invoked=start, returned=end) for op, start, end in moved]
            left.sort(key=lambda op: op.invoked)
        return algorithms.decide(self._model, left, self._meter, witness=False)

    def _unchanged(self) -> Sequence[Op]:
        """The last reads that were answered alike, if they show that an update is lost."""
        answers = [self._answer(op) for op in self._reads]
        first = next((place for place in range(len(answers) - 1, 0, -1) if answers[place - 1] != answers[-1]), 0)
        over = max(
            (op.returned for op in self._updates if op.returned is not None and op.type == OK), default=BEFORE_ALL
        )
        last = [op for op in self._reads[first:] if op.invoked > over]
        if not _are_enough([op.process for op in last], (op.process for op in self._reads)):
            return []
        broken = isinstance(self._order(last), Invalid)
        return self._reads[first:] if broken and isinstance(self._order(last, acknowledged=False), Valid) else []

    def _answer(self, op: Op) -> Hashable:
        effect = self._model.effect(op)
        return freeze(op.result) if effect is None else effect.requires

    def _lacking(self) -> Sequence[Op]:
        """The last reads of a list or a set, as far back as they lack the same elements, whose updates had been acknowledged."""
        ends = {freeze(op.value): op.returned for op in self._updates if op.type == OK and op.returned is not None}
        last: list[Op] = []
        for op in reversed(self._reads):
            lacking = [element for element in ends.keys() - set(read_elements(op)) if ends[element] < op.invoked]
            if not lacking:
                break
            ends = {element: ends[element] for element in lacking}
            last.append(op)
        enough = _are_enough([op.process for op in last], (op.process for op in self._reads))
        return last[::-1] if enough else []

    def _strange(self) -> WorstViolation:
        """One read that was never right, or two that exclude each other."""
        reads = sorted(self._reads, key=lambda op: op.returned or 0)
        last = self._first_wrong(reads)
        if isinstance(self._order(reads[last : last + 1], old=True), Invalid):
            return WorstViolation(rules.INVENTED, self._with(reads[last : last + 1]))
        pair = [reads[self._first_wrong(reads[:last], reads[last])], reads[last]]
        return WorstViolation(
            rules.DIVERGED, self._with(pair) if isinstance(self._order(pair, old=True), Invalid) else ()
        )

    def _first_wrong(self, reads: Sequence[Op], *others: Op) -> int:
        """The place of the first read that has no order with those before it, and with others."""

        def fails(place: int) -> bool:
            return isinstance(self._order([*reads[: place + 1], *others], old=True), Invalid)

        return bisect_left(range(len(reads) - 1), True, key=fails)


def _are_enough(last: Collection[int | str], everybody: Iterable[int | str]) -> bool:
    """Whether reads of these clients show that an update is lost: what one client alone lacks may be there at another node."""
    return len(last) > 1 and (len(set(last)) > 1 or set(last) == set(everybody))


def _of_pile(model: ElementContainer, operations: Sequence[Op]) -> WorstViolation:
    """The same of a queue or a stack, where each element can be looked at by itself: lost, or taken though it was not inside."""
    of_element: dict[Hashable, list[Op]] = {}
    for op in operations:
        if op.f == model.puts or (op.type == OK and op.result is not None):
            of_element.setdefault(freeze(op.value if op.f == model.puts else op.result), []).append(op)
    empty = [op for op in operations if model.is_empty_response(op)]
    unsure = any(op.f == model.takes and op.returned is None for op in operations)
    strange: Sequence[Op] = ()
    for element, some in of_element.items():
        took = [op.returned or 0 for op in some if op.f == model.takes]
        put = [op for op in some if op.f == model.puts and op.type != FAIL]
        if not took and not unsure and put[:1] and put[0].type == OK:
            last = [op for op in empty if op.invoked > (put[0].returned or 0)]
            if _are_enough([op.process for op in last], (op.process for op in empty)):
                return WorstViolation(rules.LOST, [put[0], *last])
        begun = [BEFORE_ALL] * model.init.count(element) + [op.invoked for op in put]
        if len(took) > len(begun) or any(end < start for end, start in zip(sorted(took), begun, strict=False)):
            strange = strange or some
    return WorstViolation(rules.INVENTED if strange else "", strange)


def _of_arrays(model: Model, given: SelectedOperations, form: ProblemArrays, meter: BudgetMeter) -> WorstViolation:
    """The same of a large register, whose operations are not made."""
    reads, updates = np.flatnonzero(form.kinds == OpKind.READER), form.kinds != OpKind.READER
    met = form.requires[reads]

    def broken(rule: str, some: Int64Array) -> WorstViolation | None:
        kept = np.ones(len(given), np.bool_)
        kept[form.rows[np.setdiff1d(reads, some)]] = False
        left = SelectedOperations(given.history_columns, {}, given.rows[kept])
        outcome = algorithms.decide(model, left, meter, witness=False)
        lost = int(form.invoked[some[0]]) if rule == rules.LOST else NEVER
        return WorstViolation(rule, left, outcome.evidence, lost) if isinstance(outcome, Invalid) else None

    found = broken(rules.REPLACED_TWICE, reads[:0])
    if found is None and len(reads):
        last = reads[np.flatnonzero(met != met[-1]).max(initial=-1) + 1 :]
        over = form.returned[updates & (form.returned != NEVER)].max(initial=BEFORE_ALL)
        process = given.columns.process[form.rows]
        if _are_enough(process[last[form.invoked[last] > over]].tolist(), process[reads].tolist()):
            found = broken(rules.LOST, last)
    if found is None and len(reads):
        begun = np.full(form.state_count, NEVER, np.int64)
        np.minimum.at(begun, form.produces[updates], form.invoked[updates])
        begun[form.initial_state] = BEFORE_ALL
        never = reads[begun[met] > form.returned[reads]]
        found = broken(rules.INVENTED, never[:1]) if len(never) else None
    return found or WorstViolation(rules.STALE, ())

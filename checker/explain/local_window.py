"""Where a large register breaks, and the operations near by that show why: found on arrays (needs numba).

Where the theorem of `fast/zones.py` decides, the returns are bisected as in `breaks.py`, for the price of a few verdicts. Else one
sweep stops at the first event that nothing explains; which states the impossible operation could have met is asked of the sweep as it
was when that operation was invoked, so each question costs a few events. Why it is impossible is told by the readable code, from the
last operations before it and, of each state that these speak of, the newest updates that brought it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

import msgspec
import numpy as np

from ..budget import BudgetMeter
from ..by_key import SelectedOperations
from ..columns import FAIL_CODE
from ..fast import zones
from ..history import FAIL, OK, Op
from ..models.base import Model, State
from ..search import arrays, compiled_depth, resolve_info_ops
from ..search.arrays import NONE, Int64Array, OrderFound, ProblemArrays, Refuted
from ..search.compiled_sweep import CompiledSweep, can_observe_state, count_events_before
from ..search.problem import NEVER, OpKind, Problem
from ..search.sweep import Reductions
from ..verdict import GaveUp, Valid
from .first_failure import FirstFailure, first_bad, prefix_at
from .registers import written
from .states import PROBES, Possible, of_blocks, possible_states
from .value_lifetimes import BEFORE_ALL, brings

_WIDEST = 1 << 12
"""So many configurations the sweep may hold: it must not take longer than the verdict did."""
_RETURNS = 1 << 10
"""So many returns before the impossible operation are near by."""
_NEWEST = 2
"""Of each state so many updates: with one alone it would look as if the value had been there only once."""
_NODES = 1 << 20
"""So many nodes a search may try to show an order of all that came before."""


class Whole:
    """All operations of one object as arrays; `make` gives each of them as the same object whenever it is asked for."""

    def __init__(self, model: Model, form: ProblemArrays, pick: Callable[[Int64Array], Iterable[Op]]) -> None:
        self.model, self._pick, self._rows = model, pick, form.rows
        self.form = form._replace(rows=np.arange(len(form.rows)))
        self._made: dict[int, Op] = {}

    def make(self, numbers: Iterable[int]) -> list[Op]:
        """The operations of these numbers, in the order given."""
        wanted = list(numbers)
        new = [number for number in dict.fromkeys(wanted) if number not in self._made]
        if new:
            self._made.update(zip(new, self._pick(self._rows[np.array(new, np.int64)]), strict=True))
        return [self._made[number] for number in wanted]

    def before(self, end: int) -> ProblemArrays:
        """What is known when the event at `end` has just happened (as `breaks.cut`)."""
        form = self.form
        count = int(np.searchsorted(form.invoked, end, "right"))
        returned = np.where(form.returned[:count] <= end, form.returned[:count], NEVER)
        return form.select(np.flatnonzero((form.kinds[:count] != OpKind.READER) | (returned != NEVER)), returned)

    def state(self, number: int) -> State:
        """The state that has this number."""
        form = self.form
        if number == form.initial_state:
            return self.model.init
        made = np.flatnonzero(form.produces == number)
        op = self.make([int(made[0] if len(made) else np.flatnonzero(form.requires == number)[0])])[0]
        effect = self.model.effect(op)
        assert effect is not None
        return brings(effect) if len(made) else effect.requires


class Found(NamedTuple):
    """The impossible operation of an object, by its number in `whole`, and an order of all before, if one was found.

    `possible` are the states that it could have met; None: the operations near by tell them.
    """

    whole: Whole
    impossible: int
    order: Int64Array | None
    possible: Possible | None = None

    @property
    def op(self) -> Op:
        """The impossible operation."""
        return self.whole.make([self.impossible])[0]

    def tail(self, shown: int) -> tuple[list[Op], State]:
        """The last operations of the order, and the state before them: what the last update before them left."""
        order, form = np.zeros(0, np.int64) if self.order is None else self.order, self.whole.form
        updates = [number for number in form.produces[order[:-shown]].tolist() if number != NONE]
        return self.whole.make(order[-shown:].tolist()), self.whole.state(
            updates[-1] if updates else form.initial_state
        )


def first_break(model: Model, operations: Sequence[Op], evidence: Sequence[Op], meter: BudgetMeter) -> Found | None:
    """The first event that nothing explains; None if neither zones nor a narrow sweep can tell. Raises `OutOfBudgetError`."""
    form, transitions, pick = arrays.encode_problem(Problem(model, operations))
    if transitions is not None or (np.diff(form.invoked) <= 0).any():
        return None
    whole = Whole(model, form, pick)
    return _by_zones(whole, evidence) or _by_sweep(whole, evidence, meter)


def _by_zones(whole: Whole, evidence: Sequence[Op]) -> Found | None:
    form = whole.form
    returns = np.sort(form.returned[form.returned != NEVER]).tolist()
    outcomes: list[OrderFound | Refuted | None] = []

    def refuted(end: int) -> int | None:
        outcomes.append(outcome := _decided(whole.before(end)))
        if not isinstance(outcome, Refuted):
            return None
        ends = form.returned[np.array(outcome.evidence, np.int64)]
        return int(ends[ends <= end].max(initial=-1))

    if _decided(whole.before(returns[-1])) is None:
        return None
    last = max((op.returned for op in evidence if op.returned is not None), default=-1)
    end = returns[first_bad(returns, last, refuted)]
    before = _decided(whole.before(end - 1), witness=True)
    if None in outcomes or not isinstance(before, OrderFound):
        return None
    return Found(whole, int(np.flatnonzero(form.returned == end)[0]), before.order)


def _decided(prefix: ProblemArrays, *, witness: bool = False) -> OrderFound | Refuted | None:
    """What zones say of a prefix; the numbers are those of all operations. None: they do not decide."""
    settled = resolve_info_ops.resolve(prefix)
    if isinstance(settled, Refuted):
        return Refuted(tuple(prefix.rows[np.array(settled.evidence, np.int64)].tolist()))
    outcome = zones.decide(settled, witness=witness)
    if isinstance(outcome, GaveUp):
        return None
    if isinstance(outcome, Refuted):
        return Refuted(tuple(settled.rows[np.array(outcome.evidence, np.int64)].tolist()))
    return OrderFound(None if outcome.order is None else settled.rows[outcome.order])


def _by_sweep(whole: Whole, evidence: Sequence[Op], meter: BudgetMeter) -> Found | None:
    form = whole.form
    places = [op.invoked for op in evidence if op.returned is not None]
    suspect = (
        next(iter(np.flatnonzero(form.invoked == places[0]).tolist()), -1) if len(evidence) == len(places) == 1 else -1
    )
    for _ in range(3):  # without a suspect the first sweep only finds one
        # It looks at nothing that comes later.
        sweep, possible = CompiledSweep(form, None, meter, _WIDEST, reductions=Reductions(merging=False)), None
        if suspect >= 0:
            begun = sweep.run(upto=count_events_before(form, int(form.invoked[suspect])))
            possible = _possible(whole, suspect, sweep, meter) if begun.impossible_op is None else None
        stopped = sweep.run()
        if stopped.impossible_op is None:
            return None
        if stopped.impossible_op == suspect and possible is not None:
            settled = resolve_info_ops.resolve(whole.before(int(form.returned[suspect]) - 1))
            assert not isinstance(settled, Refuted)
            before = compiled_depth.search(settled, None, meter, _NODES, witness=True)
            order = before.order if isinstance(before, OrderFound) else None
            return Found(whole, suspect, None if order is None else settled.rows[order], possible)
        suspect = stopped.impossible_op
    return None


def _possible(whole: Whole, impossible: int, sweep: CompiledSweep, meter: BudgetMeter) -> Possible:
    """The states that the operation could have met; those last that only unanswered updates may have brought."""
    form, end = whole.form, whole.form.returned[impossible]
    made = np.flatnonzero((form.produces != NONE) & (form.invoked <= end))
    made = made[made != impossible]
    states, returned = form.produces[made], np.where(form.returned[made] <= end, form.returned[made], NEVER)
    last = np.full(form.state_count, BEFORE_ALL - 1, np.int64)
    np.maximum.at(last, states, returned)
    last[form.initial_state] = max(BEFORE_ALL, last[form.initial_state])
    # An update that began after all that bring a state had returned, and was over when the operation began, outlived it.
    newest = int(form.invoked[made][returned < form.invoked[impossible]].max(initial=BEFORE_ALL))
    left = np.flatnonzero(last >= newest)
    left = left[np.argsort(-last[left], kind="stable")]
    answered = {form.initial_state, *states[returned != NEVER].tolist()}
    sure: list[State] = []
    late: list[State] = []
    for state in left[:PROBES].tolist():
        meter.check_limits()
        if can_observe_state(sweep, impossible, state):
            (sure if state in answered else late).append(whole.state(state))
    return of_blocks(sure, late)._replace(complete=len(left) <= PROBES)


def near(found: Found, key: object) -> FirstFailure:
    """The break as what is near by shows it: all that ran after the place `since`, and older updates of the states that these speak of."""
    whole, form, impossible = found.whole, found.whole.form, found.op
    begin, end = impossible.invoked, impossible.returned or 0
    returns = np.sort(form.returned[form.returned < begin])
    since = int(returns[-_RETURNS]) if len(returns) > _RETURNS else BEFORE_ALL
    begun = form.invoked <= end
    late = np.flatnonzero(begun & (form.returned > since))
    states = np.union1d(form.requires[late], form.produces[late])
    older = np.flatnonzero(begun & (form.returned <= since) & np.isin(form.produces, states[states != NONE]))
    older = older[np.argsort(-form.returned[older])]
    newest: list[int] = []
    for _ in range(_NEWEST):
        _, first = np.unique(form.produces[older], return_index=True)
        newest += older[first].tolist()
        older = np.delete(older, first)
    # Of the state that was met, and of those that unanswered updates bring, also what showed first that they were there.
    spoken = np.append(form.produces[late[form.returned[late] > end]], form.requires[found.impossible])
    met = np.flatnonzero((form.returned <= since) & np.isin(form.requires, spoken[spoken != NONE]))
    met = met[np.argsort(form.returned[met], kind="stable")]
    newest += met[np.unique(form.requires[met], return_index=True)[1]].tolist()
    recorded = whole.make(np.union1d(late, np.array(newest, np.int64)).tolist())
    return FirstFailure(key, recorded, impossible, prefix_at(whole.model, recorded, end), (), Valid(()), since)


def possible(found: Found, first: FirstFailure, meter: BudgetMeter) -> Possible:
    """The states that the impossible operation could have met."""
    if found.possible is not None:
        return found.possible
    model = found.whole.model
    effects = [model.effect(op) for op in first.prefix]
    brought = {model.init, *(effect.produces for effect in effects if effect is not None)}
    # An older cas counts as the write of its new value where what it replaced is not near by.
    prefix = [
        msgspec.structs.replace(op, f="write", value=op.value[1])
        if op.f == "cas"
        and op.type == OK
        and effect
        and (op.returned or 0) <= first.since
        and effect.requires not in brought
        else op
        for op, effect in zip(first.prefix, effects, strict=True)
    ]
    return possible_states(model, first._replace(prefix=prefix), meter)


def sources(found: Found, everything: Sequence[Op]) -> list[Op]:
    """All that can tell where the state came from that was met: what brings it at any time, and what failed and would have."""
    form = found.whole.form
    wanted = form.requires[found.impossible]
    if wanted == NONE:
        return []
    numbers = np.flatnonzero(form.produces == wanted)
    if wanted == form.initial_state or (form.invoked[numbers] <= (found.op.returned or 0)).any():
        return []  # it was there
    state, failed = found.whole.state(int(wanted)), everything
    if isinstance(everything, SelectedOperations):
        failed = everything.operations_at(np.flatnonzero(everything.columns.type == FAIL_CODE))
    known = [op for op in failed if op.type == FAIL and op.invoked != found.op.invoked and state in written(op)]
    return sorted([*known, *found.whole.make(numbers.tolist())], key=lambda op: op.invoked)

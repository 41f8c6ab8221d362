"""Finds the values that a non-linearizable operation could legally have seen, given all the other operations.

If each value is written only once, `register_value_lifetimes.py` computes the answer directly.

Otherwise, the values are tested one by one. To test the value 3, the operation is replaced by an artificial read of 3,
called a probe. If that makes the history up to the violation linearizable, the operation could have seen 3.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterable
from typing import NamedTuple

import msgspec

from .. import algorithms
from ..budget import BudgetMeter, OutOfBudgetError
from ..history import OK, Op
from ..models.base import NOTHING, Effect, Model, State
from ..models.read_attributes import get_read_attributes
from ..models.string_key_value import KeyValueStrings
from ..search import breadth_first_search
from ..search.problem import Problem
from ..verdict import GaveUp, Outcome, Valid
from .first_nonlinearizable_event import FirstFailure, drop_history_before_write, list_blind_writes_before_failure
from .register_value_lifetimes import (
    BEFORE_ALL,
    ValueLifetimes,
    collect_value_lifetimes,
    find_legal_read_values,
    group_writes_with_their_reads,
)

MAX_PROBES = 100
"""The maximum number of states that are tested to see whether the operation could have observed them."""
_MAX_SWEEP_WIDTH = 1 << 10
"""The maximum number of search states in the breadth-first search that collects the values to test."""
_MAX_OPS_WITHOUT_CUT = 200
"""In a longer history, the search for the values to test starts at the last blind write."""
_STRING_OPS_PER_STEP = 4
_PROBE = "\\0look"
"""The function name (`f`) of a probe, the artificial read that tests one state. No real history uses this name."""
_UNREACHABLE_STATE = object()


class PossibleStates(NamedTuple):
    """The states that an operation could have observed."""

    states: list[State]
    is_complete: bool
    """Whether it is known that no other state was possible."""
    indeterminate_count: int = 0
    """This many states, at the end of the list, could only have been produced by indeterminate updates."""


def find_states_op_could_have_observed(model: Model, failure: FirstFailure, meter: BudgetMeter) -> PossibleStates:
    """Returns the states that the first non-linearizable operation could have observed."""
    others = [op for op in failure.prefix if op is not failure.impossible]
    lifetimes = collect_value_lifetimes(model, others)
    invoked = failure.impossible.invoked
    if not lifetimes.is_assignment_form:
        candidates, has_all_candidates = _candidates_from_sweep(model, failure, meter)
        probed = _filter_possible_states(model, failure, candidates, meter)
        return probed._replace(is_complete=probed.is_complete and has_all_candidates)

    if failure.is_certain:
        blocks = group_writes_with_their_reads(lifetimes)
        if blocks is not None:
            return combine_definite_and_indeterminate_states(*find_legal_read_values(lifetimes, blocks, invoked))

    probed = _filter_possible_states(model, failure, _candidates_from_lifetimes(lifetimes, invoked), meter)
    acknowledged = set()
    for state, lifetime in lifetimes.by_state.items():
        if any(op.returned is not None for op in lifetime.producers):
            acknowledged.add(state)
    definite = [state for state in probed.states if state in acknowledged or state == model.init]
    indeterminate = [state for state in probed.states if state not in definite]
    return PossibleStates([*definite, *indeterminate], probed.is_complete, len(indeterminate))


def combine_definite_and_indeterminate_states(
    definite_states: Iterable[State], indeterminate: Iterable[State]
) -> PossibleStates:
    """Builds the complete, sorted list of the states that an operation could have observed.

    `definite_states` come first. They are followed by the states in `indeterminate`, which only updates with an unknown
    outcome can produce.
    """
    last_states = sorted(indeterminate, key=_state_sort_key)
    states = sorted(definite_states, key=_state_sort_key) + last_states
    return PossibleStates(states, is_complete=True, indeterminate_count=len(last_states))


def _candidates_from_lifetimes(lifetimes: ValueLifetimes, invoked: int) -> list[State]:
    """Returns the values that the register may still hold at or after the event `invoked`, most recent first.

    This is a quick filter that may keep too many values. It only removes those that were certainly overwritten. For
    example, it removes 1 if write(1) finished, and then write(2) started and finished, all before `invoked`.
    """
    updates = [(op, state) for state, lifetime in lifetimes.by_state.items() for op in lifetime.producers]
    last_return: dict[State, float] = {lifetimes.model.init: BEFORE_ALL}
    for op, state in updates:
        if op.returned is None:
            last_return[state] = math.inf
        else:
            last_return[state] = max(last_return.get(state, BEFORE_ALL), op.returned)
    finished_updates = (op for op, _ in updates if op.returned is not None and op.returned < invoked)
    horizon = max((op.invoked for op in finished_updates), default=BEFORE_ALL)
    candidates = [state for state, end in last_return.items() if end >= horizon]
    return sorted(candidates, key=lambda state: -last_return[state])


def _candidates_from_sweep(model: Model, failure: FirstFailure, meter: BudgetMeter) -> tuple[list[State], bool]:
    """Collects the states that the object could be in during the non-linearizable operation, by breadth-first search.

    Returns the states, and whether the list is complete.
    """
    prefix = failure.prefix
    if len(prefix) > _MAX_OPS_WITHOUT_CUT and (writes := list_blind_writes_before_failure(model, failure)):
        prefix = drop_history_before_write(model, prefix, writes[-1])
    operations = []
    for op in prefix:
        if op is failure.impossible:
            operations.append(_make_state_probe_op(op, _UNREACHABLE_STATE))
        else:
            operations.append(op)
    problem = Problem(_ProbeModel(model), operations)
    # To save time, the search normally skips values that nobody reads. Turn that off, because all values are wanted.
    reductions = breadth_first_search.Reductions(hidden_writes=False)
    invoked = failure.impossible.invoked
    try:
        search = breadth_first_search.Sweep(
            problem, meter, _MAX_SWEEP_WIDTH, reductions=reductions, watched_from=invoked
        )
        result = search.run()
    except OutOfBudgetError:
        return [], False
    states = [problem.transitions.states[state] for state in search.visited_states]
    return states, not result.give_up_reason and result.impossible_op is not None


def _filter_possible_states(
    model: Model, failure: FirstFailure, candidates: Iterable[State], meter: BudgetMeter
) -> PossibleStates:
    """Keeps only the candidate states that the non-linearizable operation could have observed.

    The result is marked as incomplete if some candidate could not be checked.
    """
    others = [op for op in failure.prefix if op is not failure.impossible]
    possible: list[State] = []
    is_complete = True
    for probe_count, state in enumerate(candidates):
        if probe_count == MAX_PROBES or meter.is_exhausted():
            is_complete = False
            break
        outcome = _probe_state(model, others, failure.impossible, state, meter)
        if isinstance(outcome, Valid):
            possible.append(state)
        elif isinstance(outcome, GaveUp):
            is_complete = False
    return PossibleStates(sorted(possible, key=_state_sort_key), is_complete)


def _probe_state(model: Model, others: list[Op], impossible: Op, state: State, meter: BudgetMeter) -> Outcome:
    probe = _make_state_probe_op(impossible, state)
    if isinstance(model, KeyValueStrings):  # With a real read, its fast algorithm applies.
        probe = msgspec.structs.replace(probe, f="get", value=None, result=state)
        meter.add_steps(len(others) // _STRING_OPS_PER_STEP)
    else:
        model = _ProbeModel(model)
    return algorithms.check_object_linearizability(model, [*others, probe], meter, witness=False)


class _ProbeModel(Model):
    """Wraps a model and adds one artificial operation, a probe, which asserts that the state equals a given value."""

    def __init__(self, model: Model) -> None:
        self.model = model
        self.init = model.init
        self.name = model.name

    def step(self, state: State, op: Op) -> State | None:
        if op.f != _PROBE:
            return self.model.step(state, op)
        if state == op.value:
            return state
        return None

    def readonly(self, op: Op) -> bool:
        return op.f == _PROBE or self.model.readonly(op)

    def blind(self, op: Op) -> bool:
        return op.f != _PROBE and self.model.blind(op)

    def effect(self, op: Op) -> Effect | None:
        if op.f == _PROBE:
            return Effect(op.value, NOTHING)
        return self.model.effect(op)

    def identity(self, op: Op) -> Hashable:
        return self.model.identity(op), get_read_attributes(self.model).get_contents(op)

    def observes(self, op: Op) -> bool:
        return self.model.observes(op)


def _make_state_probe_op(impossible: Op, state: State) -> Op:
    """Returns an artificial read that tests whether the operation `impossible` could have seen `state`.

    The read has the same start and end as that operation, and is legal only if the object is in `state`.
    """
    return msgspec.structs.replace(impossible, f=_PROBE, value=state, type=OK, result=None, error=None)


def _state_sort_key(state: State) -> tuple[float, str]:
    """Sorts numbers first, by size, and then all other states by their text."""
    value = state
    if isinstance(state, tuple) and len(state) == 1:
        value = state[0]
    if isinstance(value, int | float):
        return float(value), ""
    return math.inf, repr(value)

"""Finds the first violation in a register with many operations, using NumPy arrays and numba for speed.

If each value is written only once, the fast Gibbons-Korach algorithm (`fast/unique_value_registers.py`) can check any
prefix of the history. The violation is then found by bisection. Otherwise, a breadth-first search processes the events
in order until one cannot be linearized.

The module then extracts the operations near the violation, called the window. The window is small enough to be
explained by the same code as a short history.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import NamedTuple

import msgspec
import numpy as np

from ..budget import BudgetMeter
from ..fast import unique_value_registers
from ..history import FAIL, OK, Op
from ..history_columns import FAIL_CODE
from ..models.base import Model, State
from ..search import compiled_depth_first, info_ops, problem_arrays
from ..search.breadth_first_search import Reductions
from ..search.compiled_breadth_first import (
    CompiledSweep,
    could_state_occur_during_operation,
    count_events_before,
)
from ..search.problem import NEVER, OpKind, Problem
from ..search.problem_arrays import NONE, Int64Array, OrderFound, ProblemArrays, Refuted
from ..subhistories import SelectedOperations
from ..verdict import GaveUp, Valid
from .first_nonlinearizable_event import (
    FirstFailure,
    bisect_first_non_linearizable_return,
    find_last_return_position,
    truncate_history_at,
)
from .legal_results import (
    MAX_PROBES,
    PossibleStates,
    combine_definite_and_indeterminate_states,
    find_states_op_could_have_observed,
)
from .register_value_lifetimes import BEFORE_ALL, get_value_written_by_operation
from .register_violations import would_have_written_state

_MAX_SWEEP_WIDTH = 1 << 12
"""The maximum number of search states in the breadth-first search that locates the violation.

The limit keeps that search from taking longer than the check itself.
"""
_MAX_SWEEPS = 3
_WINDOW_RETURNS = 1 << 10
"""The length of the excerpt of the history that is used to explain a violation.

The excerpt starts this many return events before the invocation of the non-linearizable operation.
"""
_OLD_PRODUCERS_PER_STATE = 2
"""How many older writes of each value are added to the excerpt of the history around a violation.

With just one, a value that was written several times would look unique.
"""
_MAX_WITNESS_NODES = 1 << 20
"""The search for a linearization of the operations before the failure may visit this many nodes."""


class EncodedObject:
    """Holds the history of one register as NumPy arrays, in which integers stand for operations and values."""

    def __init__(self, model: Model, encoded: ProblemArrays, load_rows: Callable[[Int64Array], Iterable[Op]]) -> None:
        self.model = model
        self.encoded = encoded._replace(rows=np.arange(len(encoded.rows)))
        self._load_rows = load_rows
        self._source_rows = encoded.rows
        self._op_cache: dict[int, Op] = {}

    def get_operations(self, indices: Iterable[int]) -> list[Op]:
        """Returns the `Op` for each of these indices, in order. Repeated calls return the same `Op` objects."""
        requested = list(indices)
        uncached = [index for index in dict.fromkeys(requested) if index not in self._op_cache]
        if uncached:
            ops = self._load_rows(self._source_rows[np.array(uncached, np.int64)])
            self._op_cache.update(zip(uncached, ops, strict=True))
        return [self._op_cache[index] for index in requested]

    def get_operation(self, index: int) -> Op:
        """Returns the operation with this index."""
        return self.get_operations([index])[0]

    def prefix_at(self, end: int) -> ProblemArrays:
        """Returns the history up to and including event number `end`. This is `truncate_history_at` for arrays."""
        encoded = self.encoded
        count = int(np.searchsorted(encoded.invoked, end, "right"))
        returned = np.where(encoded.returned[:count] <= end, encoded.returned[:count], NEVER)
        return encoded.select(np.flatnonzero((encoded.kinds[:count] != OpKind.READER) | (returned != NEVER)), returned)

    def decode_state(self, state_index: int) -> State:
        """Returns the register value that the integer `state_index` stands for in the NumPy arrays.

        There is no lookup table, so the value is taken from an operation that writes or reads it.
        """
        if state_index == self.encoded.initial_state:
            return self.model.init
        producers = np.flatnonzero(self.encoded.produces == state_index)
        if len(producers):
            effect = self.model.effect(self.get_operation(int(producers[0])))
            assert effect is not None
            return get_value_written_by_operation(effect)
        observers = np.flatnonzero(self.encoded.requires == state_index)
        effect = self.model.effect(self.get_operation(int(observers[0])))
        assert effect is not None
        return effect.requires


class EncodedFailure(NamedTuple):
    """The first event that cannot be linearized, in a register whose operations are stored as arrays."""

    register: EncodedObject
    impossible_index: int
    order: Int64Array | None
    """A linearization of the operations before the failure, as indices, if one was found."""
    possible: PossibleStates | None = None
    """The states that the non-linearizable operation could have observed.

    If this is None, `find_possible_states_at_failure` computes them from the operations near the violation.
    """

    @property
    def impossible(self) -> Op:
        """The first operation whose return cannot be linearized."""
        return self.register.get_operation(self.impossible_index)

    @property
    def prefix_length(self) -> int:
        """The number of operations that were linearized before the violation.

        This is 0 if the search for their order reached its size limit and gave up.
        """
        if self.order is None:
            return 0
        return len(self.order)

    def last_linearized(self, count: int) -> tuple[list[Op], State]:
        """Returns the last `count` operations of the linearization, and the state before them."""
        if self.order is None:
            return [], self.register.model.init
        encoded = self.register.encoded
        earlier_states = [state for state in encoded.produces[self.order[:-count]].tolist() if state != NONE]
        state_index = encoded.initial_state
        if earlier_states:
            state_index = earlier_states[-1]
        return self.register.get_operations(self.order[-count:].tolist()), self.register.decode_state(state_index)


def locate_first_non_linearizable_event(
    model: Model, operations: Sequence[Op], evidence: Sequence[Op], meter: BudgetMeter
) -> EncodedFailure | None:
    """Finds the first non-linearizable event in the history of a register with many operations.

    Tries the Gibbons-Korach algorithm, and then a size-limited search. Returns None if neither finds the event. Raises
    `OutOfBudgetError` if the budget runs out.
    """
    encoded, transitions, load_rows = problem_arrays.encode_search_input_as_arrays(Problem(model, operations))
    if transitions is not None or (np.diff(encoded.invoked) <= 0).any():
        return None
    register = EncodedObject(model, encoded, load_rows)
    return _locate_with_zones(register, evidence) or _locate_with_sweep(register, evidence, meter)


def _locate_with_zones(register: EncodedObject, evidence: Sequence[Op]) -> EncodedFailure | None:
    encoded = register.encoded
    returns = np.sort(encoded.returned[encoded.returned != NEVER]).tolist()
    has_undecided_prefix = False

    def refute_prefix(end: int) -> int | None:
        nonlocal has_undecided_prefix
        outcome = _decide_with_zones(register.prefix_at(end))
        if outcome is None:
            has_undecided_prefix = True
        if not isinstance(outcome, Refuted):
            return None
        evidence_returns = encoded.returned[np.array(outcome.evidence, np.int64)]
        return int(evidence_returns[evidence_returns <= end].max(initial=-1))

    if _decide_with_zones(register.prefix_at(returns[-1])) is None:
        return None
    end = returns[bisect_first_non_linearizable_return(returns, find_last_return_position(evidence), refute_prefix)]
    outcome_before = _decide_with_zones(register.prefix_at(end - 1), witness=True)
    if has_undecided_prefix or not isinstance(outcome_before, OrderFound):
        return None
    return EncodedFailure(register, int(np.flatnonzero(encoded.returned == end)[0]), outcome_before.order)


def _decide_with_zones(prefix: ProblemArrays, *, witness: bool = False) -> OrderFound | Refuted | None:
    """Checks a prefix with the Gibbons-Korach zone algorithm. Returns None if that algorithm does not apply.

    The operation indices in the result refer to the register's whole history, not to the prefix.
    """
    resolved = info_ops.resolve_indeterminate_operations(prefix)
    if isinstance(resolved, Refuted):
        return Refuted(tuple(prefix.rows[np.array(resolved.evidence, np.int64)].tolist()))
    outcome = unique_value_registers.check_register_with_unique_values(resolved, witness=witness)
    if isinstance(outcome, GaveUp):
        return None
    if isinstance(outcome, Refuted):
        return Refuted(tuple(resolved.rows[np.array(outcome.evidence, np.int64)].tolist()))
    if outcome.order is None:
        return OrderFound(None)
    return OrderFound(resolved.rows[outcome.order])


def _locate_with_sweep(register: EncodedObject, evidence: Sequence[Op], meter: BudgetMeter) -> EncodedFailure | None:
    """Finds the first non-linearizable operation, and the values that it could legally have seen.

    A breadth-first search goes through the events in order. To list the legal values, it has to pause where the bad
    operation begins. But it finds out which operation is bad only later, when that operation returns.

    So this function guesses the bad operation and pauses there. If the guess turns out to be wrong, it runs the search
    again and pauses at the operation that really failed.
    """
    encoded = register.encoded
    suspect = None
    if len(evidence) == 1 and evidence[0].returned is not None:
        suspect = next(iter(np.flatnonzero(encoded.invoked == evidence[0].invoked).tolist()), None)
    for _ in range(_MAX_SWEEPS):
        # To find the first violation, the search must not look ahead in the history. So turn off `merging`, an
        # optimization that looks ahead to find values that are never needed again, and treats them as one value.
        sweep = CompiledSweep(encoded, None, meter, _MAX_SWEEP_WIDTH, reductions=Reductions(merging=False))
        possible = None
        if suspect is not None:
            paused = sweep.run(upto=count_events_before(encoded, int(encoded.invoked[suspect])))
            if paused.impossible_op is None:
                possible = _find_observable_states(register, suspect, sweep, meter)
        impossible_index = sweep.run().impossible_op
        if impossible_index is None:
            return None
        if impossible_index == suspect and possible is not None:
            order = _linearize_before_failure(register, impossible_index, meter)
            return EncodedFailure(register, impossible_index, order, possible)
        suspect = impossible_index
    return None


def _linearize_before_failure(register: EncodedObject, impossible_index: int, meter: BudgetMeter) -> Int64Array | None:
    """Returns a linearization of the history up to just before the first violation, or None if none is found."""
    end = int(register.encoded.returned[impossible_index])
    resolved = info_ops.resolve_indeterminate_operations(register.prefix_at(end - 1))
    assert not isinstance(resolved, Refuted)
    outcome = compiled_depth_first.run_compiled_depth_first_search(
        resolved, None, meter, _MAX_WITNESS_NODES, witness=True
    )
    if not isinstance(outcome, OrderFound) or outcome.order is None:
        return None
    return resolved.rows[outcome.order]


def _find_observable_states(
    register: EncodedObject, op_index: int, sweep: CompiledSweep, meter: BudgetMeter
) -> PossibleStates:
    """Returns the values that the register could have held while the operation `op_index` was running.

    Each candidate value is tested with a linearizability search. To avoid searching the earlier events again and again,
    every test continues from `sweep`, a breadth-first search that is paused at the operation's invocation.
    """
    encoded = register.encoded
    end = encoded.returned[op_index]
    updates = np.flatnonzero((encoded.produces != NONE) & (encoded.invoked <= end))
    updates = updates[updates != op_index]
    states = encoded.produces[updates]
    returned = np.where(encoded.returned[updates] <= end, encoded.returned[updates], NEVER)
    last_producer_return = np.full(encoded.state_count, BEFORE_ALL - 1, np.int64)
    np.maximum.at(last_producer_return, states, returned)
    last_producer_return[encoded.initial_state] = max(BEFORE_ALL, last_producer_return[encoded.initial_state])

    # Rule out values that were certainly overwritten. For example, 1 is ruled out if write(1) finished, then write(2)
    # began and finished, and only then this operation began.
    #
    # `horizon` is the latest start of any update that finished before this operation began. A value is ruled out if all
    # its writes finished before `horizon`.
    horizon = int(encoded.invoked[updates][returned < encoded.invoked[op_index]].max(initial=BEFORE_ALL))
    candidates = np.flatnonzero(last_producer_return >= horizon)
    candidates = candidates[np.argsort(-last_producer_return[candidates], kind="stable")]

    acknowledged = {encoded.initial_state, *states[returned != NEVER].tolist()}
    definite: list[State] = []
    indeterminate: list[State] = []
    for state in candidates[:MAX_PROBES].tolist():
        meter.check_limits()
        if not could_state_occur_during_operation(sweep, op_index, state):
            continue
        if state in acknowledged:
            definite.append(register.decode_state(state))
        else:
            indeterminate.append(register.decode_state(state))
    return combine_definite_and_indeterminate_states(definite, indeterminate)._replace(
        is_complete=len(candidates) <= MAX_PROBES
    )


def extract_operations_around_failure(failure: EncodedFailure, key: Hashable) -> FirstFailure:
    """Extracts the operations near a violation from a long register history, and returns them as a `FirstFailure`.

    A few older operations are included too, such as the writes of values that were read near the violation.
    """
    register = failure.register
    encoded = register.encoded
    impossible = failure.impossible
    end = impossible.returned or 0
    earlier_returns = np.sort(encoded.returned[encoded.returned < impossible.invoked])
    start = BEFORE_ALL
    if len(earlier_returns) > _WINDOW_RETURNS:
        start = int(earlier_returns[-_WINDOW_RETURNS])
    is_in_prefix = encoded.invoked <= end
    is_old = encoded.returned <= start
    recent = np.flatnonzero(is_in_prefix & ~is_old)

    # Add the last few older writes of every value that is read or written near the violation. They are needed because
    # an operation near the violation may have read a value that was written long before.
    states = np.union1d(encoded.requires[recent], encoded.produces[recent])
    producers = np.flatnonzero(is_in_prefix & is_old & np.isin(encoded.produces, states[states != NONE]))
    producers = producers[np.argsort(-encoded.returned[producers])]
    old_ops: list[int] = []
    for _ in range(_OLD_PRODUCERS_PER_STATE):
        _, latest = np.unique(encoded.produces[producers], return_index=True)
        old_ops += producers[latest].tolist()
        producers = np.delete(producers, latest)

    # The explanation uses only an excerpt of the history, near the violation. Add older reads that prove that a value
    # was written long ago. Take the first read of each of these values:
    #
    # - The value that the non-linearizable operation saw.
    # - Any value whose write was still unacknowledged at the violation. Without the read, such a write would seem free
    #   to take effect much later than it did.
    indeterminate = recent[encoded.returned[recent] > end]
    states = np.append(encoded.produces[indeterminate], encoded.requires[failure.impossible_index])
    observers = np.flatnonzero(is_old & np.isin(encoded.requires, states[states != NONE]))
    observers = observers[np.argsort(encoded.returned[observers], kind="stable")]
    _, earliest = np.unique(encoded.requires[observers], return_index=True)
    old_ops += observers[earliest].tolist()

    window = register.get_operations(np.union1d(recent, np.array(old_ops, np.int64)).tolist())
    prefix = truncate_history_at(register.model, window, end)
    return FirstFailure(key, window, impossible, prefix, evidence=(), outcome_before=Valid(()), window_start=start)


def find_possible_states_at_failure(
    failure: EncodedFailure, window: FirstFailure, meter: BudgetMeter
) -> PossibleStates:
    """Returns the states that the non-linearizable operation could have observed, given the operations near it."""
    if failure.possible is not None:
        return failure.possible
    model = failure.register.model
    effects = [model.effect(op) for op in window.prefix]
    produced = {model.init, *(effect.produces for effect in effects if effect is not None)}
    prefix = []
    for op, effect in zip(window.prefix, effects, strict=True):
        is_old_cas = op.f == "cas" and op.type == OK and (op.returned or 0) <= window.window_start
        if is_old_cas and effect and effect.requires not in produced:
            # Only an excerpt of the history is checked here. If it contains cas(1, 2) but not the earlier write(1), the
            # cas would wrongly look like a violation. So replace cas(1, 2) with write(2).
            prefix.append(msgspec.structs.replace(op, f="write", value=op.value[1]))
        else:
            prefix.append(op)
    return find_states_op_could_have_observed(model, window._replace(prefix=prefix), meter)


def find_late_or_failed_writes_of_read_value(failure: EncodedFailure, all_ops: Sequence[Op]) -> list[Op]:
    """Finds the writes that match the value of a non-linearizable read, but that failed or began too late.

    For example, the read returned 5, but one write(5) failed and another began only after the read had ended. Both
    writes are returned.

    Returns an empty list if the value is the initial value, or if some write of it began in time and did not fail.
    """
    register = failure.register
    encoded = register.encoded
    observed = encoded.requires[failure.impossible_index]
    if observed == NONE:
        return []
    impossible = failure.impossible
    producers = np.flatnonzero(encoded.produces == observed)
    if observed == encoded.initial_state or (encoded.invoked[producers] <= (impossible.returned or 0)).any():
        return []
    state = register.decode_state(int(observed))
    candidates = all_ops
    if isinstance(all_ops, SelectedOperations):
        candidates = all_ops.operations_at(np.flatnonzero(all_ops.columns.type == FAIL_CODE))
    failed = [
        op
        for op in candidates
        if op.type == FAIL and op.invoked != impossible.invoked and would_have_written_state(op, state)
    ]
    return sorted([*failed, *register.get_operations(producers.tolist())], key=lambda op: op.invoked)

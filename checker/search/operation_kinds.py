"""Finds out which operations are reads and which are unconditional writes, by trying each operation in every state.

The linearizability search needs to know this in order to skip redundant orders. A model can declare it, but some models
define only a `step` function. Trying everything is feasible only if the model has few states.
"""

from __future__ import annotations

import numpy as np

from ..budget import BudgetMeter, OutOfBudgetError
from .problem import ILLEGAL, OpKind, Transitions
from .problem_arrays import NONE, Int64Array, ProblemArrays

MAX_STEP_CALLS = 1 << 14
"""The maximum number of calls to the model's `step` for classifying operations. They take tens of milliseconds."""
_BASE_STEP_CALLS = 256
_STEP_CALLS_PER_OP = 4
"""How many calls to the model's `step` are allowed per operation in a short history, on top of `_BASE_STEP_CALLS`."""
_TIME_DIVISOR = 20
"""Classifying the operations gets at most 1/20 of the remaining time, because the model's `step` may be slow."""


def infer_operation_effects(arrays: ProblemArrays, transitions: Transitions, meter: BudgetMeter) -> ProblemArrays:
    """Classifies each operation as a read, an unconditional write or another update.

    To do so, this tries the operation in every reachable state. One state would not be enough: write(1) looks like a
    read if the register already holds 1. If the model has too many states, the input is returned unchanged.

    Where possible, this also finds the state before and after each operation, such as 1 and 2 for cas(1, 2).
    """
    next_states = _explore_all_states(arrays, transitions, meter)
    if next_states is None:
        return arrays
    state_count = len(next_states)
    is_legal = next_states != ILLEGAL
    # The following arrays have one entry per distinct operation. For example, all calls of write(1) share an entry.
    is_reader = (~is_legal | (next_states == np.arange(state_count)[:, None])).all(axis=0)
    result_state = next_states.max(axis=0, initial=ILLEGAL)
    has_one_result = (~is_legal | (next_states == result_state)).all(axis=0)
    legal_count = is_legal.sum(axis=0)
    is_always_legal = legal_count == state_count
    is_blind = has_one_result & is_always_legal & ~is_reader
    class_kinds = np.where(is_reader, OpKind.READER, np.where(is_blind, OpKind.BLIND, OpKind.OTHER)).astype(np.int8)
    kinds = class_kinds[arrays.classes]
    is_assignment = (is_reader | has_one_result) & ((legal_count <= 1) | is_always_legal)
    if not is_assignment.all():
        return arrays._replace(kinds=kinds)
    # Compute `requires`, the state that each operation must find. For example, cas(1, 2) requires 1. Some operations
    # are never legal, such as a read of a value that was never written. Make those require a dummy state that never
    # occurs.
    unreachable_state = state_count
    only_legal_state = np.where(legal_count == 1, is_legal.argmax(axis=0), unreachable_state)
    requires = np.where(is_always_legal, NONE, only_legal_state)
    produces = np.where(is_reader, NONE, result_state)
    return arrays._replace(
        kinds=kinds,
        requires=requires[arrays.classes],
        produces=produces[arrays.classes],
        state_count=state_count + 1,
        table_classes=None,
    )


def _explore_all_states(arrays: ProblemArrays, transitions: Transitions, meter: BudgetMeter) -> Int64Array | None:
    """Returns a table of the next state, with a row for each state and a column for each distinct operation.

    Returns None if computing the table is too expensive.
    """
    class_count = int(arrays.classes.max(initial=-1)) + 1
    max_calls = min(MAX_STEP_CALLS, _BASE_STEP_CALLS + _STEP_CALLS_PER_OP * len(arrays.rows))
    seconds = meter.seconds_left()
    if seconds is not None:
        seconds /= _TIME_DIVISOR
    inference_meter = meter.make_sub_meter(seconds=seconds)
    rows: list[list[int]] = []
    while len(rows) < len(transitions.states):  # Each step may discover a new state.
        if len(transitions.states) * class_count > max_calls:
            return None
        state = len(rows)
        try:
            rows.append(
                [transitions.step(state, op_class) for op_class in inference_meter.iter_with_budget(range(class_count))]
            )
        except OutOfBudgetError:
            return None
    return np.array(rows, np.int64)

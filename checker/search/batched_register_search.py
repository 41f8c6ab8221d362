"""Checks many small registers in one search by joining their histories into one.

The histories are placed one after another in time, as if they all belonged to a single register. This joined history is
called a batch. The values are renumbered so that no two registers share a value. Each register's part starts with an
added write of its initial value, which overlaps no other operation.

A batch is linearizable if and only if every register in it is:

- If each register has a valid order, then these orders, one after another, are a valid order of the batch.
- If the batch has a valid order, then removing the other registers' operations leaves a valid order of one register.
  Registers share no values, so each read or cas sees a write to its own register, possibly the added initial write.
  No other update comes between that write and the read or cas, and removing operations keeps it that way.

The same argument applies to any prefix of a batch. So if the search gets stuck in the fifth register, the first four
are linearizable. The fifth is left for a separate check, and the search continues with the sixth.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from ..budget import BudgetMeter
from ..fast.unique_value_registers import check_register_with_unique_values
from ..models.base import Model
from ..subhistories import SelectedOperations, concatenate_per_key_operations
from ..transactions.jit import override_min_input_size_for_jit
from . import info_ops
from .problem import NEVER, NO_LIMIT
from .problem_arrays import (
    NONE,
    OrderFound,
    ProblemArrays,
    Refuted,
    build_register_search_arrays,
    encode_register_history_as_arrays,
    renumber_states_consecutively,
)

_MAX_STALLED_NODES = 1 << 10
"""How many search nodes may be visited without progress before the current register is skipped.

The limit is low, because a skipped register is checked separately later.
"""
_MIN_OBJECTS_PER_RESTART = 4
"""How many registers the combined search must get through, on average, for each one that it has to skip.

Each skip restarts the search. With more frequent restarts, batching costs more than it saves, and is abandoned.
"""
_FREE_RESTARTS = 4
"""How many times the search may skip a register and restart before the limit `_MIN_OBJECTS_PER_RESTART` applies."""


def find_linearizable_registers(
    model: Model, objects: Sequence[SelectedOperations], meter: BudgetMeter
) -> list[bool] | None:
    """Checks many short register histories in one search. Returns one flag per register: True if proved valid.

    False means undecided, not invalid. Returns None if the model cannot describe every operation as a plain read, write
    or cas. Raises `OutOfBudgetError` if the budget runs out.
    """
    from . import compiled_depth_first

    is_valid = np.zeros(len(objects), np.bool_)
    concatenation = _build_batch(model, objects)
    if concatenation is None:
        return None
    batch, positions_per_object = concatenation
    objects_passed = 0
    restarts = 0
    while len(batch.invoked) and restarts <= _FREE_RESTARTS + objects_passed // _MIN_OBJECTS_PER_RESTART:
        resolved = info_ops.resolve_indeterminate_operations(batch)
        object_of_op = batch.invoked // positions_per_object
        if isinstance(resolved, Refuted):
            refuted_object = int(batch.invoked[resolved.evidence[0]]) // positions_per_object
            is_remaining = object_of_op != refuted_object
        else:
            search_meter = meter.make_sub_meter()
            outcome = compiled_depth_first.run_compiled_depth_first_search(
                resolved, None, search_meter, NO_LIMIT, patience=_MAX_STALLED_NODES
            )
            if isinstance(outcome, OrderFound):
                objects_passed = len(objects)
            else:
                objects_passed = search_meter.progress[0] // positions_per_object
            searched_objects = np.unique(object_of_op)
            is_valid[searched_objects[searched_objects < objects_passed]] = True
            # If the search got stuck in one register's history, leave that register undecided and continue with the
            # next.
            is_remaining = object_of_op > objects_passed
        batch = batch.select(np.flatnonzero(is_remaining), batch.returned)
        restarts += 1
    return is_valid.tolist()


def can_prove_all_by_zones(model: Model, objects: Sequence[SelectedOperations]) -> bool:
    """Returns whether the algorithm for unique values proves all registers valid. Needs no numba."""
    concatenation = _build_batch(model, objects)
    if concatenation is None:
        return False
    with override_min_input_size_for_jit(NO_LIMIT):
        resolved = info_ops.resolve_indeterminate_operations(concatenation[0])
        if isinstance(resolved, Refuted):
            return False
        return isinstance(check_register_with_unique_values(resolved), OrderFound)


def _build_batch(model: Model, objects: Sequence[SelectedOperations]) -> tuple[ProblemArrays, int] | None:
    """Joins the histories of several registers, one after another in time, into the history of a single register.

    Returns the joined history and a stride: the events of register i are numbered from i * stride. Returns None if the
    model cannot describe every operation as a plain read, write or cas.
    """
    columns, object_of_row = concatenate_per_key_operations(objects)
    arrays = encode_register_history_as_arrays(model, columns)
    if arrays is None:
        return None
    object_of_op = object_of_row[arrays.rows]
    all_objects = np.arange(len(objects))

    # Each array below starts with one synthetic write per register, which sets that register's initial value. The real
    # operations follow.
    state_offsets = object_of_op * arrays.state_count
    requires = np.where(arrays.requires == NONE, NONE, state_offsets + arrays.requires)
    produces = np.where(arrays.produces == NONE, NONE, state_offsets + arrays.produces)
    requires = np.concatenate([np.full(len(objects), NONE), requires])
    produces = np.concatenate([all_objects * arrays.state_count + arrays.initial_state, produces])
    # The joined history of all registers needs an initial value, so pass one that no operation uses. Nothing ever reads
    # it, because each register's part starts with an added write of that register's real initial value.
    initial_state, state_count = renumber_states_consecutively(requires, produces, len(objects) * arrays.state_count)

    # Reserve two extra events at the start of each register's history. They are the invocation and the return of an
    # added write that sets the register's initial value.
    last_position = int(max(arrays.invoked.max(initial=0), arrays.returned[arrays.returned != NEVER].max(initial=0)))
    positions_per_object = last_position + 3
    position_offsets = object_of_op * positions_per_object + 2
    invoked = np.concatenate([all_objects * positions_per_object, position_offsets + arrays.invoked])
    returned = np.where(arrays.returned == NEVER, NEVER, position_offsets + arrays.returned)
    returned = np.concatenate([all_objects * positions_per_object + 1, returned])

    rows = np.arange(len(invoked))
    batch = build_register_search_arrays(
        requires, produces, invoked, returned, initial_state=initial_state, state_count=state_count, rows=rows
    )
    return batch.select(np.argsort(invoked, kind="stable"), batch.returned), positions_per_object

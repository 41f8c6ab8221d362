"""Simplifies a search by deciding, where possible, whether each indeterminate operation took effect.

There are two rules (reductions 5 and 6 in `problem.py`):

- An indeterminate operation is dropped if nothing can have seen its effect. For example, an indeterminate write(5) is
  dropped if no read or cas expects 5.
- An indeterminate operation is treated as completed if it must have taken effect. For example, a write(5)
  took effect if a read returned 5 and there is no other source of 5.

The second rule is repeated until nothing changes, because one decision can lead to another. For example, once cas(1, 2)
is known to have taken effect, the register must have held 1. The first rule has already allowed for that.

The rules need operations that each expect at most one value and write at most one. An operation that only shows "the
value is not 3" accepts many values. So an object with such an operation is not simplified.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from .problem import NEVER
from .problem_arrays import BoolArray, Int64Array, ProblemArrays, Refuted


class _Observations(NamedTuple):
    """Records, for each value of a register, the earliest proof that the register held that value.

    The proof is an operation that saw the value, such as a read. If several did, the one that returned first is
    recorded. `first_observer` holds that operation's index, and `first_return` the event index of its return.

    Both arrays have an extra last entry, so that they can be indexed with NONE (-1).
    """

    # For each register value, the earliest event index at which an operation that saw the value (such as a read)
    # returned. The entry is NEVER if no completed operation saw the value.
    first_return: Int64Array
    first_observer: Int64Array


def resolve_indeterminate_operations(arrays: ProblemArrays) -> ProblemArrays | Refuted:
    """Returns an equivalent search problem with fewer indeterminate operations, or a proof that the history is invalid.

    The operations must be register-like (`arrays.has_assignment_form`).
    """
    assert arrays.has_assignment_form
    info_ops = np.flatnonzero(arrays.returned == NEVER)
    if not len(info_ops):
        return arrays
    returned = arrays.returned.copy()
    size = arrays.state_count + 1
    observations = _Observations(np.full(size, NEVER, np.int64), np.full(size, -1, np.int64))
    _record_observations(observations, arrays, returned, np.flatnonzero(returned != NEVER))
    producer_counts = np.bincount(arrays.produces[arrays.produces >= 0], minlength=size)
    producer_counts[arrays.initial_state] += 1

    # Drop the indeterminate operations that cannot help to explain the history, because nothing needs the value
    # that they write. A value is needed in two cases:
    # - A completed read or cas saw it.
    # - An indeterminate cas could turn it into a needed value. If 2 is needed, then cas(1, 2) makes 1 needed too.
    #
    # This never changes the verdict. Every remaining read or cas expects a needed value, and all writes of needed
    # values are kept. So a valid linearization stays valid without the dropped operations.
    is_observable = _observable_states(arrays, observations, info_ops)[arrays.produces[info_ops]]
    dropped = info_ops[~is_observable]
    np.subtract.at(producer_counts, arrays.produces[dropped], 1)
    info_ops = info_ops[is_observable]

    while len(info_ops):
        # Find the indeterminate operations that must have taken effect, and treat them as completed.
        #
        # For example, a read returned 5 at event 10. The initial value is not 5, and only one operation writes 5: an
        # indeterminate write(5). That write must have taken effect, so treat it as if it had returned at event 10. If
        # it was invoked after event 10, the history is invalid.
        produced = arrays.produces[info_ops]
        is_forced = (producer_counts[produced] == 1) & (observations.first_return[produced] != NEVER)
        if not is_forced.any():
            break
        forced, produced = info_ops[is_forced], produced[is_forced]
        returned[forced] = observations.first_return[produced]
        too_late = np.flatnonzero(returned[forced] < arrays.invoked[forced])
        if len(too_late):
            return Refuted((int(observations.first_observer[produced[too_late[0]]]), int(forced[too_late[0]])))
        info_ops = info_ops[~is_forced]
        _record_observations(observations, arrays, returned, forced)
    if not len(dropped):
        return arrays._replace(returned=returned)
    is_kept = np.ones(len(returned), np.bool_)
    is_kept[dropped] = False
    return arrays.select(np.flatnonzero(is_kept), returned)


def _record_observations(
    observations: _Observations, arrays: ProblemArrays, returned: Int64Array, completed_ops: Int64Array
) -> None:
    """Records which values `completed_ops` saw. For each value, only the first operation to return is kept."""
    observers = completed_ops[arrays.requires[completed_ops] >= 0]
    required = arrays.requires[observers]
    np.minimum.at(observations.first_return, required, returned[observers])
    first_observers = observers[observations.first_return[required] == returned[observers]]
    observations.first_observer[arrays.requires[first_observers]] = first_observers


def _observable_states(arrays: ProblemArrays, observations: _Observations, info_ops: Int64Array) -> BoolArray:
    """Returns a mask of the register values that may be needed to explain the completed operations.

    A value is included if a completed operation saw it, or if an indeterminate cas could turn it into an included
    value.

    For example, write(1) and cas(1, 2) are indeterminate, and a read returns 2. The mask then has both 2 and 1. No read
    returned 1, but the cas needed the 1 to produce the 2.
    """
    is_observable: BoolArray = observations.first_return != NEVER
    conditional_ops = info_ops[arrays.requires[info_ops] >= 0]
    while True:
        new_states = arrays.requires[conditional_ops[is_observable[arrays.produces[conditional_ops]]]]
        new_states = new_states[~is_observable[new_states]]
        if not len(new_states):
            return is_observable
        is_observable[new_states] = True

"""Simplifies a search by deciding, where possible, whether each indeterminate operation took effect.

For example, a timed-out write(5) can be dropped if no operation ever saw 5. It must have taken effect if a read
returned 5 and nothing else wrote 5.

Both reductions need the assignment form, in which each operation requires at most one state and produces at most one.
An operation that observes "the value is not v" does not fit that form, so an object with one is not reduced.

*Unobservable operations* (reduction 5). Let A be the smallest set of states such that

- every state that a completed operation requires is in A, and
- if an info operation requires a and produces b, and b is in A, then a is in A.

Info operations that produce a state outside A are dropped. Proof: delete all of them from a linearization. Wherever the
state was in A, its producer is kept, so the state there is unchanged; and the kept operations require only states in A.
The simpler rule "drop it if its value is never read" would be wrong. Starting from 0, the history info write(1), info
cas(1, 2), read 2 needs the write, although no read returns 1.

*Forced operations* (reduction 6). Suppose that a completed operation requires v, and that the only producer of v is an
info operation (the initial value counts as a producer). That info operation took effect before the earliest return of
the operations that require v, so it is given that return. If it was invoked after that return, the history is invalid.

The two reductions are repeated until nothing changes, because a forced cas requires a state in turn.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from .encode_operations_as_arrays import BoolArray, Int64Array, ProblemArrays, Refuted
from .encode_operations_as_integers import NEVER


class _Observations(NamedTuple):
    """Records, for each value of a register, the first operation that returned after seeing that value.

    `first_observer` holds the operation's index, and `first_return` the position of its return. Both arrays have an
    extra last entry, so that they can be indexed with NONE (-1).
    """

    # The event index at which the value was first seen, or NEVER if no completed operation saw it.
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
    dropped: list[Int64Array] = []
    while len(info_ops):
        # Drop the indeterminate operations whose effect nothing can observe.
        is_observable = _observable_states(arrays, observations, info_ops)[arrays.produces[info_ops]]
        dropped.append(info_ops[~is_observable])
        np.subtract.at(producer_counts, arrays.produces[info_ops[~is_observable]], 1)
        info_ops = info_ops[is_observable]

        # An indeterminate operation must have taken effect if it is the only writer of a value that was read.
        # It did so before the first read of its value returned, so from here on it counts as completed at that moment.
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
    if not any(len(indices) for indices in dropped):
        return arrays._replace(returned=returned)
    is_kept = np.ones(len(returned), np.bool_)
    is_kept[np.concatenate(dropped)] = False
    return arrays.select(np.flatnonzero(is_kept), returned)


def _record_observations(
    observations: _Observations, arrays: ProblemArrays, returned: Int64Array, completed_ops: Int64Array
) -> None:
    """Updates `observations` with the values that `completed_ops` saw, keeping the earliest return for each value."""
    observers = completed_ops[arrays.requires[completed_ops] >= 0]
    required = arrays.requires[observers]
    np.minimum.at(observations.first_return, required, returned[observers])
    first_observers = observers[observations.first_return[required] == returned[observers]]
    observations.first_observer[arrays.requires[first_observers]] = first_observers


def _observable_states(arrays: ProblemArrays, observations: _Observations, info_ops: Int64Array) -> BoolArray:
    """Returns a mask of the register values that could affect the result of some completed operation.

    These are the values that a completed operation saw, and those from which indeterminate operations could lead to
    one. For example, if a read returned 2 and a cas(1, 2) timed out, both 1 and 2 are in the mask.
    """
    is_observable: BoolArray = observations.first_return != NEVER
    conditional_ops = info_ops[arrays.requires[info_ops] >= 0]
    while True:
        new_states = arrays.requires[conditional_ops[is_observable[arrays.produces[conditional_ops]]]]
        new_states = new_states[~is_observable[new_states]]
        if not len(new_states):
            return is_observable
        is_observable[new_states] = True

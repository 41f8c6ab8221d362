"""Unanswered operations that can be settled before any search: those that nobody can see, and those that must have been.

Both need the assignment form (each operation requires one state or none, and produces one or none) and no operation
that observes "not v": such an operation has no effect in that form, so its object is not settled.

*Nobody can see it* (reduction 5). Let A be the least set with: what an answered operation requires is in A; if an unanswered
operation requires a and produces b in A, then a is in A. Unanswered operations that produce a value outside A are
dropped. Proof: delete them all from a linearization. While the old state was in A, its producer was kept, so the
new state is the same; the operations kept require only states in A. "Its value is never read" alone would be wrong:
0; info write(1); info cas(1, 2); read 2 needs the write although nobody reads 1.

*It must have been* (reduction 6). If an answered operation requires v, and the only producer of v (the initial value included) is
an unanswered operation, then that took effect before the earliest return of those that require v: it gets that
return. If its invocation comes later, the problem is invalid.

The two are repeated until nothing changes: a cas that must have been requires a value itself.
"""

from __future__ import annotations

import numpy as np

from .arrays import BoolArray, Int64Array, ProblemArrays, Refuted
from .problem import NEVER


def resolve(arrays: ProblemArrays) -> ProblemArrays | Refuted:
    """The problem without the unanswered operations that can be settled; same verdict. Needs the assignment form."""
    assert arrays.has_assignment_form
    unanswered = np.flatnonzero(arrays.returned == NEVER)
    if not len(unanswered):
        return arrays
    returned = arrays.returned.copy()
    asked_first, first_asker, makers = _askers(arrays)
    dropped: list[Int64Array] = []
    while len(unanswered):
        wanted = _wanted(arrays, asked_first, unanswered)
        seen = wanted[arrays.produces[unanswered]]
        dropped.append(unanswered[~seen])
        np.subtract.at(makers, arrays.produces[unanswered[~seen]], 1)
        unanswered = unanswered[seen]
        produced = arrays.produces[unanswered]
        sure = (makers[produced] == 1) & (asked_first[produced] != NEVER)
        if not sure.any():
            break
        settled, produced = unanswered[sure], produced[sure]
        returned[settled] = asked_first[produced]
        late = np.flatnonzero(returned[settled] < arrays.invoked[settled])
        if len(late):
            return Refuted((int(first_asker[produced[late[0]]]), int(settled[late[0]])))
        unanswered = unanswered[~sure]
        _ask(arrays, returned, settled, asked_first, first_asker)
    if not sum(len(each) for each in dropped):
        return arrays._replace(returned=returned)
    kept = np.ones(len(returned), np.bool_)
    kept[np.concatenate(dropped)] = False
    return arrays.select(np.flatnonzero(kept), returned)


def _askers(arrays: ProblemArrays) -> tuple[Int64Array, Int64Array, Int64Array]:
    """By state, and once more for "none" in the last place: the earliest return of an answered operation that requires it,
    (NEVER: nobody asks), which operation that is, and how many operations produce it, the initial value included.
    """
    asked_first = np.full(arrays.state_count + 1, NEVER, np.int64)
    first_asker = np.full(arrays.state_count + 1, -1, np.int64)
    answered = np.flatnonzero((arrays.returned != NEVER) & (arrays.requires >= 0))
    _ask(arrays, arrays.returned, answered, asked_first, first_asker)
    makers = np.bincount(arrays.produces[arrays.produces >= 0], minlength=arrays.state_count + 1)
    makers[arrays.initial_state] += 1
    return asked_first, first_asker, makers


def _ask(
    arrays: ProblemArrays, returned: Int64Array, numbers: Int64Array, asked_first: Int64Array, first_asker: Int64Array
) -> None:
    """Notes what these operations require, and when they returned."""
    numbers = numbers[arrays.requires[numbers] >= 0]
    required = arrays.requires[numbers]
    np.minimum.at(asked_first, required, returned[numbers])
    first = numbers[asked_first[required] == returned[numbers]]
    first_asker[arrays.requires[first]] = first


def _wanted(arrays: ProblemArrays, asked_first: Int64Array, unanswered: Int64Array) -> BoolArray:
    """The set A: what answered operations require, and backwards through unanswered ones."""
    wanted: BoolArray = asked_first != NEVER
    conditional = unanswered[arrays.requires[unanswered] >= 0]
    while True:
        more = arrays.requires[conditional[wanted[arrays.produces[conditional]]]]
        more = more[~wanted[more]]
        if not len(more):
            return wanted
        wanted[more] = True

"""Many small objects decided by one search: their histories one behind the other, as that of a single register (needs numba).

In a *train* each object has states of its own, and begins with a write of its initial value that nothing runs beside. A train has an
order if and only if each of its objects has one. Orders of the objects, one behind the other, are an order of the train. And an order of
the train is one of each object if the others are left out: what an operation requires was left by an update of its own object, or by the
write at its beginning, before which none of its operations was invoked; so no update of its own object stands between the two.

The same holds for the beginning of a train. So where a search is stuck at a return, all objects before that one have their orders. The one
at which it is stuck is left to searches of its own, and the train goes on behind it.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from ..budget import BudgetMeter
from ..by_key import SelectedOperations, concatenate_objects
from ..models.base import Model
from . import compiled_depth, resolve_info_ops
from .arrays import NONE, OrderFound, ProblemArrays, Refuted, from_assignment_form, from_columns, renumber_states
from .problem import NEVER

_PATIENCE = 1 << 10
"""So many nodes a search may try without getting further: objects are small, and one that is hard has searches of its own."""
_STUCK = 4
"""A train in which more than every so manieth object has to be left out is given up: it would cost more than it spares."""


def find_valid_objects(model: Model, objects: Sequence[SelectedOperations], meter: BudgetMeter) -> list[bool] | None:
    """Which of the objects were shown to have an order; None for models that are no registers. Raises `OutOfBudgetError`."""
    found = np.zeros(len(objects), np.bool_)
    coupled = _coupled(model, objects)
    if coupled is None:
        return None
    train, span = coupled
    begin, stuck = 0, 0
    while len(train.invoked) and stuck <= _STUCK + begin // _STUCK:
        settled, owner = resolve_info_ops.resolve(train), train.invoked // span
        if isinstance(settled, Refuted):
            odd = int(train.invoked[settled.evidence[0]]) // span
            left = owner != odd
        else:
            own = meter.make_share()
            said = compiled_depth.search(settled, None, own, 1 << 62, patience=_PATIENCE)
            odd = len(objects) if isinstance(said, OrderFound) else own.progress[0] // span
            passed = np.unique(owner)
            found[passed[passed < odd]] = True
            begin, left = odd, owner > odd
        train = train.select(np.flatnonzero(left), train.returned)
        stuck += 1
    return found.tolist()


def _coupled(model: Model, objects: Sequence[SelectedOperations]) -> tuple[ProblemArrays, int] | None:
    """The train of these objects, and how many places in the order of events each of them has; None for other models."""
    columns, owner = concatenate_objects(objects)
    form = from_columns(model, columns)
    if form is None:
        return None
    owner, own = owner[form.rows], np.arange(len(objects))
    span = 3 + int(max(form.invoked.max(initial=0), form.returned[form.returned != NEVER].max(initial=0)))
    requires, produces = (
        np.where(states == NONE, NONE, owner * form.state_count + states) for states in (form.requires, form.produces)
    )
    requires = np.concatenate([np.full(len(own), NONE), requires])
    produces = np.concatenate([own * form.state_count + form.initial_state, produces])
    initial, states = renumber_states(requires, produces, len(own) * form.state_count)
    invoked = np.concatenate([own * span, owner * span + 2 + form.invoked])
    returned = np.where(form.returned == NEVER, NEVER, owner * span + 2 + form.returned)
    ends = np.concatenate([own * span + 1, returned])
    train = from_assignment_form(
        requires, produces, invoked, ends, initial=initial, states=states, rows=np.arange(len(invoked))
    )
    return train.select(np.argsort(invoked, kind="stable"), train.returned), span

"""Finds out what the operations of a model that declares nothing do, by trying all of them in all states if these are few.

So a model that defines only `step` is searched like one that declares everything.
"""

from __future__ import annotations

import numpy as np

from ..budget import BudgetMeter, OutOfBudgetError
from .arrays import NONE, ProblemArrays
from .problem import ILLEGAL, OpKind, Transitions

MAX_STEP_CALLS = 1 << 14
"""How often `step` may be called for this: some hundredths of a second. Less often for small problems (`_FEW`, `_EACH`)."""
_FEW, _EACH = 256, 4
_SHARE = 20
"""A step may be slow: no more than this part of the seconds that are left goes into learning."""


def infer_declarations(form: ProblemArrays, transitions: Transitions, meter: BudgetMeter) -> ProblemArrays:
    """The arrays with kinds, and with the assignment form where all operations have it; as they are if the states are too many.

    All states that operations of these classes can reach from the initial one, in any order and number, are tried: no search
    can meet another one, so what holds in all of these holds wherever a reduction needs it. (A table that was filled as a
    search went along could not say so: it has holes.)
    """
    classes = int(form.classes.max(initial=-1)) + 1
    calls = min(MAX_STEP_CALLS, _FEW + _EACH * len(form.rows))
    left = meter.seconds_left()
    own = meter.make_share(seconds=None if left is None else left / _SHARE)
    found: list[list[int]] = []
    while len(found) < len(transitions.states):
        if len(transitions.states) * classes > calls:
            return form
        try:
            found.append([transitions.step(len(found), klass) for klass in own.iter_with_budget(range(classes))])
        except OutOfBudgetError:
            return form
    after = np.array(found, np.int64)
    states = len(after)
    legal = after != ILLEGAL
    reads = (~legal | (after == np.arange(states)[:, None])).all(axis=0)
    result = after.max(axis=0, initial=ILLEGAL)
    constant = (~legal | (after == result)).all(axis=0)
    times = legal.sum(axis=0)
    blind = constant & (times == states) & ~reads
    kinds = np.where(reads, OpKind.READER, np.where(blind, OpKind.BLIND, OpKind.OTHER)).astype(np.int8)[form.classes]
    if not ((reads | constant) & ((times <= 1) | (times == states))).all():
        return form._replace(kinds=kinds)
    # What is legal nowhere requires a state that there is not.
    required = np.where(times == states, NONE, np.where(times == 1, legal.argmax(axis=0), states))
    produced = np.where(reads, NONE, result)
    return form._replace(
        kinds=kinds,
        requires=required[form.classes],
        produces=produced[form.classes],
        state_count=states + 1,
        table_classes=None,
    )

"""Verifies that an order of operations is a linearization, by replaying it against a model.

This follows the definition (Herlihy & Wing 1990) directly, and shares no code with the searches that find such orders.
"""

from __future__ import annotations

from collections.abc import Sequence

from .history import FAIL, Op
from .models.base import Model, State
from .models.user_model_validation import strip_undeclared_fields


def find_linearization_error(model: Model, operations: Sequence[Op], order: Sequence[Op]) -> str:
    """Returns the reason why `order` is not a linearization of `operations`, or "" if it is one.

    A linearization contains every successful operation exactly once, is legal for the model, and respects real time.
    """
    # `op.invoked` is the index of the invocation in the history. It is unique, so it serves as the operation's ID.
    included = {op.invoked for op in order}
    if len(included) < len(order):
        return "an operation appears twice"
    # A failed operation belongs in the linearization only if its error reveals the state. An example is a failed cas
    # that reports the value it found.
    allowed = {op.invoked for op in operations if op.type != FAIL or model.observes(op)}
    required = {op.invoked for op in operations if op.returned is not None} & allowed
    if required - included:
        return "a completed operation is missing"
    if included - allowed:
        return "it includes an operation that did not happen"
    state: State | None = model.init
    latest_invocation = -1
    for op in order:
        state = model.step(state, strip_undeclared_fields(model, op))
        if state is None:
            return f"{op.f} of process {op.process} is illegal in its place"
        if op.returned is not None and op.returned < latest_invocation:
            return f"{op.f} of process {op.process} returned before an earlier one was invoked"
        latest_invocation = max(latest_invocation, op.invoked)
    return ""

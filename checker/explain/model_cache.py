"""The model as explanations ask it: it remembers what it said of each operation, and stops when the budget is used up."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any

from ..budget import BudgetMeter
from ..history import Op
from ..models.base import Model, State
from ..models.user_model_guard import with_declared_fields


def remembering(model: Model, meter: BudgetMeter) -> Model:
    """The same model, asked once for each operation about its effect and whether it is read-only.

    Its `step` raises `OutOfBudgetError` when the seconds are used up: a user's may be slow, and most of what explains a
    violation counts no steps.
    A model that can't be copied or does not let its methods be replaced is returned as it is.
    """
    try:
        other = copy.copy(model)
        for name in ("effect", "readonly", "blind", "observes"):
            object.__setattr__(other, name, _once(getattr(model, name)))  # a frozen dataclass may be a model
        object.__setattr__(other, "step", _watched(model, meter))
    except Exception:  # noqa: BLE001 - a model of the user's may refuse in its own way, and does well without
        return model
    return other


def _watched(model: Model, meter: BudgetMeter) -> Callable[[State, Op], State | None]:
    def watched(state: State, op: Op) -> State | None:
        meter.check_deadline()
        return model.step(state, with_declared_fields(model, op))

    return watched


def _once(function: Callable[[Op], Any]) -> Callable[[Op], Any]:
    known: dict[int, tuple[Op, Any]] = {}

    def remembered(op: Op) -> Any:
        found = known.get(id(op))
        if found is None:
            found = known[id(op)] = (op, function(op))  # the operation is kept, so that its id stays its own
        return found[1]

    return remembered

"""Wraps a model for use in explanations: caches the model's per-operation results and enforces the time limit."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any

from ..budget import BudgetMeter
from ..history import Op
from ..models.base import Model, State
from ..models.user_model_validation import strip_undeclared_fields


def copy_model_with_memoized_methods(model: Model, meter: BudgetMeter) -> Model:
    """Returns a copy of the model that adds caching and a time limit.

    - `effect`, `readonly`, `blind` and `observes` cache their result for each operation.
    - `step` raises `OutOfBudgetError` once the time is up. This is needed because a user-defined `step` may be slow,
      and most of the explanation code never checks the time.

    If the model cannot be copied or its methods cannot be replaced, it is returned unchanged.
    """
    try:
        wrapper = copy.copy(model)
        # `object.__setattr__` also works if the model is a frozen dataclass.
        for name in ("effect", "readonly", "blind", "observes"):
            object.__setattr__(wrapper, name, _cache_per_operation(getattr(model, name)))
        object.__setattr__(wrapper, "step", _make_time_limited_step(model, meter))
    except Exception:  # noqa: BLE001 - a user-defined model may raise anything here, and the wrapper is optional
        return model
    return wrapper


def _make_time_limited_step(model: Model, meter: BudgetMeter) -> Callable[[State, Op], State | None]:
    def time_limited_step(state: State, op: Op) -> State | None:
        meter.check_deadline()
        return model.step(state, strip_undeclared_fields(model, op))

    return time_limited_step


def _cache_per_operation(function: Callable[[Op], Any]) -> Callable[[Op], Any]:
    # The cache holds a reference to each operation, so that no other object can reuse its id.
    cache: dict[int, tuple[Op, Any]] = {}

    def cached_function(op: Op) -> Any:
        entry = cache.get(id(op))
        if entry is None:
            entry = cache[id(op)] = (op, function(op))
        return entry[1]

    return cached_function

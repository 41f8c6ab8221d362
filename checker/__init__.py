"""Checks whether a recorded history is linearizable. This package can be used without the rest of Splitbrain.

A history is a list of events in the order in which they happened. `check` compares a history with a model, which
specifies how the system should behave, and returns a `Verdict`. In this example two clients write one after the other,
and a third client then reads the overwritten value before it sees the new one:

>>> from splitbrain.checker import History, check, make_model
>>> history = History.from_events(
...     [
...         {"process": 0, "type": "invoke", "f": "write", "value": 1},
...         {"process": 0, "type": "ok", "f": "write"},
...         {"process": 1, "type": "invoke", "f": "write", "value": 2},
...         {"process": 1, "type": "ok", "f": "write"},
...         {"process": 2, "type": "invoke", "f": "read"},
...         {"process": 2, "type": "ok", "f": "read", "value": 1},
...         {"process": 2, "type": "invoke", "f": "read"},
...         {"process": 2, "type": "ok", "f": "read", "value": 2},
...     ]
... )
>>> verdict = check(history, make_model("register"))
>>> verdict.verdict
'invalid'
>>> print(verdict.explanation.partition(". ")[0])
Read by process 2 returned 1 at event 5, a stale read: only 2 was possible, because write 2 \
(process 1, completed at event 3) had overwritten 1 before the read began

A `Checker` takes events one at a time, as they happen, and reports a violation as soon as it is proved:

>>> from splitbrain.checker import Checker
>>> checker = Checker(make_model("register"))
>>> checker.feed({"process": 0, "type": "invoke", "f": "read"}) is None
True
>>> checker.feed({"process": 0, "type": "ok", "f": "read", "value": 7}).verdict
'invalid'

To define a model, subclass `Model` and describe how a single machine would behave. `step` returns the state after an
operation, or None if the operation cannot have returned its result in that state. A state can be any hashable value:

>>> from splitbrain.checker import Model
>>> class Counter(Model):
...     name, functions, init = "counter", frozenset({"add", "read"}), 0
...
...     def step(self, state, op):
...         if op.f == "add":
...             return state + op.value
...         return state if op.result == state else None
>>> events = [{"process": 0, "type": "invoke", "f": "add", "value": 2}, {"process": 1, "type": "invoke", "f": "read"}]
>>> check(History.from_events([*events, {"process": 1, "type": "ok", "f": "read", "value": 2}]), Counter()).verdict
'valid'
>>> check(History.from_events([*events, {"process": 1, "type": "ok", "f": "read", "value": 3}]), Counter()).verdict
'invalid'
"""

import importlib.util
import sys
from types import ModuleType
from typing import TYPE_CHECKING, Any

from .explain import rules as rules

if TYPE_CHECKING:
    from .budget import Budget
    from .check import Interrupted as Interrupted
    from .check import check
    from .history import History, HistoryError, Op
    from .ignored_input import Ignored as Ignored
    from .models.base import Model, ModelError
    from .models.catalog import MODELS as MODELS
    from .models.catalog import make_model
    from .recorder import HistoryWriter
    from .scheduling.scheduler import Progress as Progress
    from .streaming import Checker
    from .verdict import Verdict

__all__ = [
    "Budget",
    "Checker",
    "History",
    "HistoryError",
    "HistoryWriter",
    "Model",
    "ModelError",
    "Op",
    "Verdict",
    "check",
    "make_model",
]

_MODULE_BY_NAME = {
    "Budget": "budget",
    "Interrupted": "check",
    "check": "check",
    "History": "history",
    "HistoryError": "history",
    "Op": "history",
    "Ignored": "ignored_input",
    "Model": "models.base",
    "ModelError": "models.base",
    "MODELS": "models.catalog",
    "make_model": "models.catalog",
    "HistoryWriter": "recorder",
    "Progress": "scheduling.scheduler",
    "Checker": "streaming",
    "Verdict": "verdict",
}


class _LazyPackage(ModuleType):
    """Imports each name on first use, so that importing one small module does not load NumPy and all models."""

    def __getattr__(self, name: str) -> Any:
        if name in _MODULE_BY_NAME:
            return getattr(importlib.import_module(f"{__name__}.{_MODULE_BY_NAME[name]}"), name)
        if name.isidentifier() and not name.startswith("_") and importlib.util.find_spec(f"{__name__}.{name}"):
            return importlib.import_module(f"{__name__}.{name}")
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __setattr__(self, name: str, value: Any) -> None:
        # Importing the module `check` must not hide the function `check`.
        if name not in _MODULE_BY_NAME or not isinstance(value, ModuleType):
            super().__setattr__(name, value)

    def __dir__(self) -> list[str]:
        return sorted({*super().__dir__(), *__all__})


sys.modules[__name__].__class__ = _LazyPackage

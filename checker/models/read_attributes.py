"""Finds out which attributes of an operation the `step` of a user's model reads.

A search calls `step` once for all operations that have the same function, value, type and result. That is wrong if
`step` also reads `op.process`, for example. Telling all processes apart would slow down every other model. So `step`
gets a *watched* operation, which notes each further attribute that is read. When a new one shows up, the search starts
again, and from then on tells operations apart by that attribute too.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from functools import wraps
from typing import Any, ParamSpec, TypeVar

import msgspec

from ..history import FAIL, Op, freeze
from .base import Model

_Parameters = ParamSpec("_Parameters")
_Result = TypeVar("_Result")
_ALWAYS_COMPARED = frozenset({"f", "value", "type", "result", "fields", "result_fields"})


class NewAttributeError(Exception):
    """Raised when `step` has read an attribute that the running search does not compare."""


class ReadAttributes:
    """The `names` of the further attributes that the models of one class have read so far, in this process."""

    def __init__(self) -> None:
        self.names: list[str] = []
        self._watched_class = type("Op", (Op,), {})
        for name in set(Op.__struct_fields__) - _ALWAYS_COMPARED:
            setattr(self._watched_class, name, self._make_watching_property(name))

    def _make_watching_property(self, name: str) -> property:
        slot = getattr(Op, name)

        def read_attribute(op: Op) -> Any:
            is_compared = name in self.names or (name == "error" and op.type == FAIL)
            if not is_compared:
                self.names.append(name)
            return slot.__get__(op)

        return property(read_attribute)

    def watch(self, op: Op) -> Op:
        watched: Op = self._watched_class(*msgspec.structs.astuple(op))
        return watched

    def get_contents(self, op: Op) -> Hashable:
        return tuple(freeze(getattr(op, name)) for name in self.names)


_BY_MODEL_CLASS: dict[type[Model], ReadAttributes] = {}


def get_read_attributes(model: Model) -> ReadAttributes:
    """Nothing watches a built-in model, so it never has any."""
    return _BY_MODEL_CLASS.get(type(model)) or _BY_MODEL_CLASS.setdefault(type(model), ReadAttributes())


def restart_on_new_attribute(search: Callable[_Parameters, _Result]) -> Callable[_Parameters, _Result]:
    """Decorates a function that sets up a search and runs it. An operation has few attributes, so the restarts end."""

    @wraps(search)
    def run_search(*arguments: _Parameters.args, **keywords: _Parameters.kwargs) -> _Result:
        while True:
            try:
                return search(*arguments, **keywords)
            except NewAttributeError:
                continue

    return run_search

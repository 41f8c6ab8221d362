"""Models an append-only list."""

from __future__ import annotations

from ..history import OK, Op, freeze
from .base import BuiltInModel, State


class AppendList(BuiltInModel):
    """A list that grows: append one element, read the whole list (None is the empty list)."""

    name = "append"
    functions = frozenset({"append", "read"})
    init = ()
    expected_init = "a list"

    def step(self, state: State, op: Op) -> State | None:
        if op.f == "append":
            return (*state, freeze(op.value))
        if op.type == OK and state != freeze(op.result or ()):
            return None
        return state

    def refuses(self, op: Op) -> str:
        if op.f == "read" and op.type == OK and not isinstance(op.result, list | tuple | None):
            return f"a read of a list must give a list, this is {op.result!r}"
        return ""

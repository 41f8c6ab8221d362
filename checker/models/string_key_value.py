"""Models a key whose value is a string, as in Porcupine's key-value logs, extended with delete and cas."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Any, ClassVar

from ..history import OK, History, Op
from .base import BuiltInModel, Model, State

_SAMPLE_SIZE = 100
"""How many operations are examined to guess whether the store holds strings."""


class KeyValueStrings(BuiltInModel):
    """A key-value store of strings with get, put, append, delete and cas, as in Porcupine's kv logs. A missing key \
reads as the empty string.

    A failed cas says nothing about the state.
    """

    name = "kv"
    expected_init = "a string"
    init: State = ""
    functions = frozenset({"get", "put", "append", "delete", "cas"})
    aliases: ClassVar[Mapping[str, str]] = {"read": "get", "write": "put", "set": "put"}

    def parse_initial_value(self, init: Any) -> State | None:
        if isinstance(init, str):
            return init
        return None

    def step(self, state: State, op: Op) -> State | None:
        if op.f == "delete":
            return ""
        if op.f == "cas":
            if state != (op.value[0] or ""):
                return None
            return str(op.value[1] or "")
        if op.f == "put":
            return op.value or ""
        if op.f == "append":
            return str(state) + (op.value or "")
        if op.type == OK and state != (op.result or ""):
            return None
        return state

    def blind(self, op: Op) -> bool:
        return op.f in {"put", "delete"}

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """Returns an equivalent model that treats all strings that can never match a get or a cas as one state.

        This speeds up the search. Without it, k concurrent appends produce k! states.
        """
        observed = {op.result or "" for op in operations if op.f == "get" and op.type == OK}
        observed |= {op.value[0] or "" for op in operations if op.f == "cas"}
        return _NarrowedStrings(self, sorted(observed))

    def suits(self, history: History) -> bool:
        """Returns whether the values and results are strings, judging by a sample from the start of the history."""
        with_values = (op for op in history if op.value is not None or op.result is not None)
        return not any(self.refuses(op) for op in islice(with_values, _SAMPLE_SIZE))

    def refuses(self, op: Op) -> str:
        """Returns an error message if a value is neither a string nor nil, and otherwise an empty string.

        Nothing is converted, so the number 0 is not accepted in place of "0".
        """
        if op.f == "cas":
            is_pair = isinstance(op.value, list | tuple) and len(op.value) == 2
            if not is_pair or not all(isinstance(argument, str | None) for argument in op.value):
                return f"the value of a cas must be [expected, new], two strings, this is {op.value!r}"
            return ""
        if not isinstance(op.value, str | None):
            return f"the value of a {op.f} must be a string, this is {op.value!r}"
        if op.f == "get" and not isinstance(op.result, str | None):
            return f"the result of a get must be a string, this is {op.result!r}"
        return ""


class ObservedPrefixModel(BuiltInModel):
    """Mixin that speeds up the search for models whose values grow by appends.

    It merges all values that no get or cas in the history can ever match into one state, `unobservable`. For example,
    if the only get returned "ab", then "b" and "ba" are merged, because no append can turn them into "ab".
    """

    unobservable: State = ("a value", "that nobody sees")

    def step(self, state: State, op: Op) -> State | None:
        if state == self.unobservable:
            if op.f == "append" or (op.f == "get" and op.type != OK):
                return self.unobservable
            if not self.blind(op):
                return None
        after = super().step(state, op)
        if after is None:
            return None
        return self.narrow_state(after)

    def narrow_state(self, state: State) -> State:
        """Returns `state`, or the placeholder `unobservable` if no get or cas in the history can ever see this value.

        For example, if the only get returned "ab", then "a" is kept, because an append can still turn it into "ab". But
        "b" is replaced. Sharing one placeholder gives the search fewer states to explore.
        """
        raise NotImplementedError


class _NarrowedStrings(ObservedPrefixModel, KeyValueStrings):
    """A string model that speeds up the search by merging states that make no difference to the history.

    For example, suppose that the history has no cas, and its only get returned "ab". The string "a" matters, because an
    append can turn it into "ab". The strings "b" and "ba" can never become "ab", so they are merged into one state.

    Merging them is safe, because no get or cas can match either string, whatever is appended. A put or a delete
    discards the old string, so it has the same effect on both.
    """

    def __init__(self, model: KeyValueStrings, sorted_observations: Sequence[str]) -> None:
        super().__init__(name=model.name)
        self._observations = sorted_observations
        self.init = self.narrow_state(model.init)

    def narrow_state(self, state: State) -> State:
        # Test whether some observed string starts with `state`. The strings are sorted, so only the first string that
        # is >= `state` has to be tested.
        index = bisect_left(self._observations, state)
        if index < len(self._observations) and self._observations[index].startswith(state):
            return state
        return self.unobservable

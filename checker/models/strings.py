"""Strings that grow: put, append, get, delete and compare-and-set, as in Porcupine's key-value logs and beyond."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import islice
from typing import Any

from ..history import OK, History, Op
from .base import BuiltInModel, Model, State

_FIRST = 100
"""So many values show whether a store holds strings."""


class KeyValueStrings(BuiltInModel):
    """One key of a map of strings: get, put, append, delete, cas (Porcupine's kv logs); an absent key is the empty string.

    A refused cas is a failure: nothing is concluded from it.
    """

    name, expected_init = "kv", "a string"
    init: State = ""
    functions = frozenset({"get", "put", "append", "delete", "cas"})

    def parse_initial_value(self, init: Any) -> State | None:
        return init if isinstance(init, str) else None

    def step(self, state: State, op: Op) -> State | None:
        """A put replaces, an append adds at the end, a get and what a cas expects must be the whole string."""
        if op.f == "delete":
            return ""
        if op.f == "cas":
            return str(op.value[1] or "") if state == (op.value[0] or "") else None
        if op.f == "put":
            return op.value or ""
        if op.f == "append":
            return str(state) + (op.value or "")
        return state if op.type != OK or state == (op.result or "") else None

    def blind(self, op: Op) -> bool:
        return op.f in {"put", "delete"}

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """The same with all strings that no get and no cas can come to see as one: k concurrent appends have k! strings."""
        seen = {op.result or "" for op in operations if op.f == "get" and op.type == OK}
        seen |= {op.value[0] or "" for op in operations if op.f == "cas"}
        return _SeenStrings(self, sorted(seen))

    def suits(self, history: History) -> bool:
        """The first values are strings."""
        told = (op for op in history if op.value is not None or op.result is not None)
        return not any(self.refuses(op) for op in islice(told, _FIRST))

    def refuses(self, op: Op) -> str:
        """Values and answers that are no strings: 0 and "0" differ, and nothing is converted."""
        if op.f == "cas":
            pair = op.value if isinstance(op.value, list | tuple) else ()
            if len(pair) != 2 or not all(isinstance(each, str | None) for each in pair):
                return f"the value of a cas must be [expected, new], two strings, this is {op.value!r}"
            return ""
        if not isinstance(op.value, str | None):
            return f"the value of a {op.f} must be a string, this is {op.value!r}"
        if op.f == "get" and not isinstance(op.result, str | None):
            return f"the answer of a get must be a string, this is {op.result!r}"
        return ""


class SeenOnly(BuiltInModel):
    """A narrowed model of values that grow: all that no get and no cas can come to see are one state, as they behave alike."""

    unseen: State = ("a value", "that nobody sees")

    def step(self, state: State, op: Op) -> State | None:
        if state == self.unseen:
            if op.f == "append" or (op.f == "get" and op.type != OK):
                return self.unseen
            if not self.blind(op):
                return None
        after = super().step(state, op)
        return None if after is None else self.seen(after)

    def seen(self, state: State) -> State:
        """The state, or `unseen`."""
        raise NotImplementedError


class _SeenStrings(SeenOnly, KeyValueStrings):
    """The strings that are prefixes of what a get answered or a cas expected; all others are one state, as they behave alike.

    Proof: a string that is no prefix of any of these equals none, and appends only make it longer, so until the next put or
    delete every get and cas is illegal whichever string it is; a put leaves the same string behind whatever there was.
    """

    def __init__(self, model: KeyValueStrings, answers: Sequence[str]) -> None:
        super().__init__(name=model.name)
        self._answers = answers
        self.init = self.seen(model.init)

    def seen(self, state: State) -> State:
        """The string, if it is a prefix of an answer: then it is one of the next answer in their order."""
        place = bisect_left(self._answers, state)
        return state if place < len(self._answers) and self._answers[place].startswith(state) else self.unseen

"""Models one key of a key-value store whose values can have any type, such as Splitbrain's own node."""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from typing import ClassVar

from ..history import Op, freeze
from ..value_interning import is_frozen_list
from .base import NOTHING, Effect, Model, State
from .registers import Register
from .string_key_value import ObservedPrefixModel


class KeyValue(Register):
    """A key-value store with get, put, delete, cas and append. Append adds an element to a list, and treats a missing \
key as an empty list.

    A cas that fails with the error ["cas-mismatch", actual] counts as a read of the value `actual`. An append to a
    value that is not a list cannot succeed.
    """

    name = "key-value"
    functions = frozenset({"get", "put", "delete", "cas", "append"})
    aliases: ClassVar[Mapping[str, str]] = {"read": "get", "write": "put", "set": "put"}

    def step(self, state: State, op: Op) -> State | None:
        if op.f != "append":
            return super().step(state, op)
        current = state[0]
        if current is None:
            current = ()
        if not is_frozen_list(current):
            return None
        return ((*current, freeze(op.value)),)

    def effect(self, op: Op) -> Effect | None:
        if op.f == "append":
            return None
        return super().effect(op)

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """Returns an equivalent model with fewer states, which speeds up the search.

        Normally, k concurrent appends produce k! different lists. Most of them can never match a read or a cas in the
        history, so the returned model treats those as one state.
        """
        if any(op.f == "append" for op in operations):
            return _NarrowedKeyValue(self, operations)
        return self


class _NarrowedKeyValue(ObservedPrefixModel, KeyValue):
    """A key-value model that speeds up the search by treating lists that no read or cas can match as one state.

    For example, suppose that the only read returned [1, 2]. No appends can turn [2] or [2, 1] into that list, so both
    count as the same state. `string_key_value._NarrowedStrings` explains why this is safe.

    Values that are not lists, such as 7, stay separate states. An append is legal on any list, but illegal on 7.
    """

    def __init__(self, model: KeyValue, operations: Sequence[Op]) -> None:
        super().__init__(name=model.name)
        self._prefixes: set[Hashable] = {()}
        for op in operations:
            effect = model.effect(op)
            if effect is not None and effect.requires is not NOTHING and is_frozen_list(effect.requires[0]):
                self._add_prefixes(effect.requires[0])
        self.init = self.narrow_state(model.init)

    def _add_prefixes(self, elements: tuple[Hashable, ...]) -> None:
        length = len(elements)
        # Add every prefix of `elements` to the set, starting with the longest. If a prefix is already in the set, all
        # shorter ones are too, so stop there.
        while length and elements[:length] not in self._prefixes:
            self._prefixes.add(elements[:length])
            length -= 1

    def effect(self, op: Op) -> Effect | None:
        effect = super().effect(op)
        if effect is None or effect.produces is NOTHING:
            return effect
        return Effect(effect.requires, self.narrow_state(effect.produces))

    def narrow_state(self, state: State) -> State:
        if is_frozen_list(state[0]) and state[0] not in self._prefixes:
            return self.unobservable
        return state

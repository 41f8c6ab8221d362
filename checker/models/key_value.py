"""Keys of a key-value store with values of any kind, as the node of Splitbrain has them."""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from typing import ClassVar

from ..history import Op, freeze
from ..values import is_list
from .base import NOTHING, Effect, Model, State
from .registers import Register
from .strings import SeenOnly


class KeyValue(Register):
    """One key of a key-value store: get, put, delete, cas and append, which adds an element to a list (absent: an empty one).

    A cas that was refused with error ["cas-mismatch", actual] is an observation of `actual`; an append to what is no list fails.
    """

    name = "key-value"
    functions = frozenset({"get", "put", "delete", "cas", "append"})
    aliases: ClassVar[Mapping[str, str]] = {"read": "get", "write": "put", "set": "put"}

    def step(self, state: State, op: Op) -> State | None:
        if op.f != "append":
            return super().step(state, op)
        present = () if state[0] is None else state[0]
        return ((*present, freeze(op.value)),) if is_list(present) else None

    def effect(self, op: Op) -> Effect | None:
        return None if op.f == "append" else super().effect(op)

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """The same with all lists that nobody can come to see as one: k concurrent appends have k! lists."""
        return _SeenValues(self, operations) if any(op.f == "append" for op in operations) else self


class _SeenValues(SeenOnly, KeyValue):
    """The lists that begin what some operation asks for; all others are one state, as they behave alike.

    Proof: as for strings (`strings._SeenStrings`); what is no list is kept as it is, since it refuses appends.
    """

    def __init__(self, model: KeyValue, operations: Sequence[Op]) -> None:
        super().__init__(name=model.name)
        self._seen: set[Hashable] = {()}
        asked = [effect.requires for op in operations if (effect := model.effect(op)) is not None]
        for value in (state[0] for state in asked if state is not NOTHING):
            length = len(value) if is_list(value) else 0
            while length and value[:length] not in self._seen:  # what a list that is in begins with is in as well
                self._seen.add(value[:length])
                length -= 1
        self.init = self.seen(model.init)

    def effect(self, op: Op) -> Effect | None:
        """Without lists that nobody sees."""
        effect = super().effect(op)
        if effect is None or effect.produces is NOTHING:
            return effect
        return Effect(effect.requires, self.seen(effect.produces))

    def seen(self, state: State) -> State:
        return self.unseen if is_list(state[0]) and state[0] not in self._seen else state

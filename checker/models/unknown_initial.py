"""Objects whose first value nobody knows: a history is valid if some first value explains it."""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from ..history import FAIL, INFO, Op, freeze
from .base import NOTHING, Effect, Model, ModelError, State
from .counters import Counter
from .invariants import InvariantModel
from .key_value import KeyValue
from .lists import AppendList
from .locks import Mutex, OwnerLock, ReentrantLock
from .registers import Register
from .sets import ElementSet, GrowOnlySet, read_elements
from .strings import KeyValueStrings


class _Since(msgspec.Struct, frozen=True):
    """The state until an answer tells more: the first value with these updates, made to an empty one (None: with none).

    No tuple, since states of the models are tuples, and nil in a register would be the same state as this one.
    """

    updates: State


def _list(updates: State, op: Op) -> State | None:
    found: Any = freeze(op.result or ())
    return found if found[len(found) - len(updates) :] == updates and len(found) >= len(updates) else None


def _set(updates: State, op: Op) -> State | None:
    found = read_elements(op)
    return frozenset(found) if len(set(found)) == len(found) and updates.issubset(found) else None


def _string(updates: State, op: Op) -> State | None:
    found = str((op.value[0] if op.f == "cas" else op.result) or "")
    return found if found.endswith(str(updates)) else None


def _of_model(name: str) -> Callable[..., Any]:
    """A method that asks the model which begins in any state."""
    return lambda self, *given: getattr(self.model, name)(*given)


_MET: Mapping[type[Model], Callable[[State, Op], State | None]] = {
    Counter: lambda _, op: int(op.result),
    AppendList: _list,
    GrowOnlySet: _set,
    KeyValueStrings: _string,
}
"""Of models whose updates add something: the state that a read or a cas met, if some first value and the updates lead there."""


class UnknownInitModel(Model):
    """A model that begins in any state.

    Where each operation asks for one state and leaves one, the first that asks for one tells which it was. Where updates add to a value,
    the first read tells.
    """

    def __init__(self, model: Model) -> None:
        self._met = next((met for kind, met in _MET.items() if isinstance(model, kind)), None)
        single = isinstance(model, Register | Mutex | ElementSet | OwnerLock) and not isinstance(model, ReentrantLock)
        if isinstance(model, InvariantModel) and not model.linearizable:
            raise ModelError(f"model {model.name} can begin with an unknown value only with --linearizable")
        if self._met is None and not single:
            raise ModelError(f"model {model.name} can't begin with an unknown value")
        self.model = model
        self.name, self.functions, self.unfolds = model.name, model.functions, model.unfolds
        self.aliases = model.aliases  # type: ignore[misc]
        self.defaults = model.defaults  # type: ignore[misc]
        self.init: State = _Since(model.init if self._met else None)

    blind, partition, identity = _of_model("blind"), _of_model("partition"), _of_model("identity")
    observes, unfolded = _of_model("observes"), _of_model("unfolded")

    def is_known(self, state: State) -> bool:
        """Returns whether a response or an overwrite has revealed the value."""
        return not isinstance(state, _Since)

    def step(self, state: State, op: Op) -> State | None:
        """As the model, once an answer has told the value."""
        if not isinstance(state, _Since):
            return self.model.step(state, op)
        if self._met is not None:
            return self._added(self._met, state, op)
        effect = self.model.effect(op)
        if effect is None:
            return state if op.type == INFO and self.model.readonly(op) else None
        known = effect.requires if effect.produces is NOTHING else effect.produces
        return state if known is NOTHING else known

    def _added(self, met: Callable[[State, Op], State | None], state: _Since, op: Op) -> State | None:
        """The state after an operation on a value of which only the latest updates are known."""
        if self.model.blind(op):
            return self.model.step(state.updates, op)
        if op.f not in {"read", "get", "cas"}:
            return _Since(self.model.step(state.updates, op))
        if op.type == INFO and self.model.readonly(op):
            return state
        before = met(state.updates, op)
        return None if before is None else self.model.step(before, op)

    def readonly(self, op: Op) -> bool:
        """Only what was not answered: an answer may be the one that tells."""
        return op.type == INFO and self.model.readonly(op)

    def effect(self, op: Op) -> Effect | None:
        """Of those that ask for no state."""
        effect = None if self._met else self.model.effect(op)
        return effect if effect is not None and effect.requires is NOTHING else None

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """The model itself with its first value, where the operations leave no choice.

        What an answered operation asks for and nobody had begun to bring was there at first. If there is no such value, and all that
        ask for one began after an answered update had returned, the first one was never seen.
        """
        if self._met is not None:
            return self
        effects = [(op, self.model.effect(op)) for op in operations if op.type != FAIL or self.model.observes(op)]
        asking = [(op, effect) for op, effect in effects if effect is not None and effect.requires is not NOTHING]
        begun: dict[State, int] = {}
        seen = 1 << 62  # the end of the first answered update: from then on nobody meets the first value
        for op, effect in effects:
            if effect is not None and effect.produces is not NOTHING:
                begun.setdefault(effect.produces, op.invoked)
                seen = seen if op.returned is None else min(seen, op.returned)
        for op, effect in asking:
            if op.returned is not None and begun.get(effect.requires, op.returned) >= op.returned:
                known = copy.copy(self.model)
                known.init = effect.requires
                return known.narrowed(operations)
        if any(op.invoked < seen for op, _ in asking):
            return self
        return self.model.narrowed(operations)

    def refuses(self, op: Op) -> str:
        if isinstance(self.model, KeyValue) and op.f == "append":
            return "an append needs a list, so the first value must not be unknown"
        return self.model.refuses(op)

    def describe(self, state: State) -> str:
        return "a first value that no answer has told" if isinstance(state, _Since) else self.model.describe(state)

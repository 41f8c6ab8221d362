"""Wraps a model whose initial value is unknown: a history is valid if some initial value explains it."""

from __future__ import annotations

import copy
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any

import msgspec

from ..history import FAIL, INFO, Op, freeze
from ..history_columns import NEVER
from .base import NOTHING, Effect, Model, ModelError, State
from .counters import Counter
from .invariant_checker_base import InvariantModel
from .key_value import KeyValue
from .lists import AppendList
from .locks import Mutex, OwnerLock, ReentrantLock
from .registers import Register
from .sets import ElementSet, GrowOnlySet, get_elements_returned_by_read
from .string_key_value import KeyValueStrings


class _UnrevealedState(msgspec.Struct, frozen=True):
    """The state of an object whose initial value is unknown, until a response reveals the value.

    For a counter or a list, `updates` holds what has been added so far. For example, it is 5 after adds of 2 and 3, and
    the counter's value is the unknown initial value plus 5. For other objects it is None.

    This class is not a NamedTuple, because it would then compare equal to (None,), the state of a register that is nil.
    """

    updates: State


_InferState = Callable[[State, Op], State | None]
"""Takes the updates so far and a read or cas. Returns the state that the operation observed, or None if no initial
value followed by these updates leads to that state."""


def _infer_counter_state(_updates: State, op: Op) -> State | None:
    return int(op.result)


def _infer_list_state(updates: State, op: Op) -> State | None:
    elements: Any = freeze(op.result or ())
    if len(elements) >= len(updates) and elements[len(elements) - len(updates) :] == updates:
        return elements
    return None


def _infer_set_state(updates: State, op: Op) -> State | None:
    elements = get_elements_returned_by_read(op)
    if len(set(elements)) == len(elements) and updates.issubset(elements):
        return frozenset(elements)
    return None


def _infer_string_state(updates: State, op: Op) -> State | None:
    observed = op.result
    if op.f == "cas":
        observed = op.value[0]
    text = str(observed or "")
    if text.endswith(str(updates)):
        return text
    return None


_ACCUMULATING_MODELS: Mapping[type[Model], _InferState] = {
    Counter: _infer_counter_state,
    AppendList: _infer_list_state,
    GrowOnlySet: _infer_set_state,
    KeyValueStrings: _infer_string_state,
}
"""The models whose updates add to the current value instead of replacing it."""


class UnknownInitModel(Model):
    """Wraps a model so that it can start in any state.

    In a register, the first operation that depends on the value, such as a read or a cas, reveals it. The same holds
    for any model that defines `effect`. If updates accumulate, as in a counter or a list, the first read reveals it.
    """

    def __init__(self, model: Model) -> None:
        self._infer_state = next((infer for cls, infer in _ACCUMULATING_MODELS.items() if isinstance(model, cls)), None)
        has_effects = isinstance(model, Register | Mutex | ElementSet | OwnerLock)
        has_effects = has_effects and not isinstance(model, ReentrantLock)
        if isinstance(model, InvariantModel) and not model.linearizable:
            raise ModelError(f"model {model.name} can begin with an unknown value only with --linearizable")
        if self._infer_state is None and not has_effects:
            raise ModelError(f"model {model.name} can't begin with an unknown value")
        self.model = model
        self.name = model.name
        self.functions = model.functions
        self.unfolds = model.unfolds
        self.aliases = model.aliases  # type: ignore[misc]
        self.defaults = model.defaults  # type: ignore[misc]
        self.init: State = _UnrevealedState(None)
        if self._infer_state is not None:
            self.init = _UnrevealedState(model.init)

    def blind(self, op: Op) -> bool:
        return self.model.blind(op)

    def partition(self, op: Op) -> Hashable:
        return self.model.partition(op)

    def identity(self, op: Op) -> Hashable:
        return self.model.identity(op)

    def observes(self, op: Op) -> bool:
        return self.model.observes(op)

    def unfolded(self, op: Op, operations: Sequence[Op]) -> Sequence[Op] | None:
        return self.model.unfolded(op, operations)

    def is_known(self, state: State) -> bool:
        """Returns whether the object's value is known in this state, because it has been read or overwritten."""
        return not isinstance(state, _UnrevealedState)

    def step(self, state: State, op: Op) -> State | None:
        if not isinstance(state, _UnrevealedState):
            return self.model.step(state, op)
        if self._infer_state is not None:
            return self._step_accumulating(self._infer_state, state, op)
        effect = self.model.effect(op)
        if effect is None:
            if op.type == INFO and self.model.readonly(op):
                return state
            return None
        if effect.produces is not NOTHING:
            return effect.produces
        if effect.requires is not NOTHING:
            return effect.requires
        return state

    def _step_accumulating(self, infer_state: _InferState, state: _UnrevealedState, op: Op) -> State | None:
        """Applies an operation to a counter or collection whose initial value is still unknown.

        An add or an append is remembered in `state.updates`. A read reveals the real value, and a write replaces it, so
        both return an ordinary state.
        """
        if self.model.blind(op):
            return self.model.step(state.updates, op)
        if op.f not in {"read", "get", "cas"}:
            return _UnrevealedState(self.model.step(state.updates, op))
        if op.type == INFO and self.model.readonly(op):
            return state
        before = infer_state(state.updates, op)
        if before is None:
            return None
        return self.model.step(before, op)

    def readonly(self, op: Op) -> bool:
        """Returns whether the operation leaves the model's state unchanged, which here only a timed-out read does.

        The model can learn the unknown initial value from a completed read, and that changes its state.
        """
        return op.type == INFO and self.model.readonly(op)

    def effect(self, op: Op) -> Effect | None:
        """Returns the state that a plain write or similar update leaves behind, as an `Effect`, and otherwise None.

        An operation such as a read cannot be described by one required state here, because it is also legal while the
        value is still unknown.
        """
        if self._infer_state is not None:
            return None
        effect = self.model.effect(op)
        if effect is not None and effect.requires is NOTHING:
            return effect
        return None

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """Returns a plain model with a fixed initial value, if that gives the same verdict for these operations.

        There are two such cases. First, an operation observed a value and completed before any write of that value
        began. That value must be the initial one. Second, some update completed before any operation that observes the
        value began. Then the initial value does not matter.
        """
        if self._infer_state is not None:
            return self
        observers: list[tuple[Op, State]] = []
        first_invocations: dict[State, int] = {}
        first_update_end = NEVER
        for op in operations:
            if op.type == FAIL and not self.model.observes(op):
                continue
            effect = self.model.effect(op)
            if effect is None:
                continue
            if effect.requires is not NOTHING:
                observers.append((op, effect.requires))
            if effect.produces is not NOTHING:
                first_invocations.setdefault(effect.produces, op.invoked)
                if op.returned is not None:
                    first_update_end = min(first_update_end, op.returned)
        for op, required in observers:
            if op.returned is not None and first_invocations.get(required, op.returned) >= op.returned:
                model = copy.copy(self.model)
                model.init = required
                return model.narrowed(operations)
        if any(op.invoked < first_update_end for op, _ in observers):
            return self
        return self.model.narrowed(operations)

    def refuses(self, op: Op) -> str:
        if isinstance(self.model, KeyValue) and op.f == "append":
            return "an append needs a list, so the first value must not be unknown"
        return self.model.refuses(op)

    def describe(self, state: State) -> str:
        if isinstance(state, _UnrevealedState):
            return "an initial value that no response has revealed"
        return self.model.describe(state)

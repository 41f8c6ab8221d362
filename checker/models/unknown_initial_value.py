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
from .invariants.base import InvariantModel
from .key_value import KeyValue
from .lists import AppendList
from .locks import Mutex, OwnerLock, ReentrantLock
from .registers import Register
from .sets import ElementSet, GrowOnlySet, get_elements_returned_by_read
from .string_key_value import KeyValueStrings


class _UnrevealedState(msgspec.Struct, frozen=True):
    """The state of an object before any response has revealed its unknown initial value.

    For a counter or a collection, `updates` holds what has been added so far. For example, a counter has `updates` = 5
    after add(2) and add(3). For other objects, `updates` is None.

    Do not make this class a NamedTuple. With `updates` = None, it would equal the tuple (None,), and be mistaken for
    the state of a register that holds nil.
    """

    updates: State


_InferState = Callable[[State, Op], State | None]
"""A function that takes the updates so far and a read or cas, and returns the state that the read or cas saw.

It returns None if the updates cannot have produced that state from any initial value.
"""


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
    """Wraps a model so that its initial value may be anything.

    The wrapper learns the value from the first operation that depends on it. For example, if a register's first
    operation is a read that returns 7, the register must have started as 7. For a counter or a list, the wrapper
    collects the updates until the first read.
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
        self.nil_results = model.nil_results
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

        An add or an append is only recorded in `state.updates`. A read or a plain write makes the current value known.
        In that case, this returns an ordinary state of the wrapped model.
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
        """Returns whether the operation leaves the model's state unchanged.

        Even a successful read can change the state, because the model records the initial value that the read reveals.
        So this returns True only for a read with an unknown outcome, which reveals nothing.
        """
        return op.type == INFO and self.model.readonly(op)

    def effect(self, op: Op) -> Effect | None:
        """Returns the `Effect` of an update that ignores the old value, such as a plain write. Otherwise returns None.

        An `Effect` says "this operation needs state X and leaves state Y". In this model, a read of 7 does not fit that
        form, because it is legal in two states: "the value is 7" and "the initial value is not known yet".
        """
        if self._infer_state is not None:
            return None
        effect = self.model.effect(op)
        if effect is not None and effect.requires is NOTHING:
            return effect
        return None

    def narrowed(self, operations: Sequence[Op]) -> Model:
        """Tries to replace this model with an equivalent one that has a fixed initial value.

        This works if the operations reveal the initial value, or if none of them can have seen it. Otherwise this model
        is returned unchanged. The verdict is the same either way.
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
        # Look for an operation that reveals the initial value. For example, if a read returned 7 before any write of 7
        # began, the initial value must be 7.
        for op, required in observers:
            if op.returned is not None and first_invocations.get(required, op.returned) >= op.returned:
                model = copy.copy(self.model)
                model.init = required
                return model.narrowed(operations)
        # If some update completed before the first read or cas began, nothing can have seen the initial value. Any
        # initial value then gives the same verdict.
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

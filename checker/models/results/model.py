"""Wraps a built-in model so that it also checks the results of updates; see `inference.py`."""

from __future__ import annotations

from collections.abc import Hashable, Mapping

from ...history import FAIL, OK, Op
from ..base import Effect, Model, State
from ..unknown_initial_value import UnknownInitModel
from .meanings import Meaning


class ResultCheckingModel(Model):
    """Wraps a model to also check what updates returned, such as the previous value from a put.

    `checked_meanings` maps a function name, such as "put", to the rule for checking its results. Other operations are
    passed to the wrapped model.

    A wrapped queue or stack must not be checked by the fast queue and stack algorithms, which ignore these results.
    That cannot happen, because those algorithms run only if the model is an instance of a queue or stack class.
    """

    def __init__(self, model: Model, checked_meanings: Mapping[str, Meaning]) -> None:
        self.model = model
        self.name = model.name
        self.functions = model.functions
        self.init = model.init
        self.checked_meanings = checked_meanings

    def checks_result(self, op: Op) -> bool:
        return op.type == OK and op.f in self.checked_meanings and self.checked_meanings[op.f].needs_check(op)

    def is_refusal(self, op: Op) -> bool:
        return self.checks_result(op) and self.checked_meanings[op.f].outcome(op) == FAIL

    def step(self, state: State, op: Op) -> State | None:
        if self.checks_result(op):
            return self.checked_meanings[op.f].step(self.model, state, op)
        return self.model.step(state, op)

    def readonly(self, op: Op) -> bool:
        if self.is_refusal(op):
            # A rejected update, such as a failed cas, does not change the store. But if the initial value is unknown,
            # its result may reveal that value. The model's state then changes from "unknown" to that value.
            return not isinstance(self.model, UnknownInitModel)
        return self.model.readonly(op)

    def blind(self, op: Op) -> bool:
        return not self.checks_result(op) and self.model.blind(op)

    def effect(self, op: Op) -> Effect | None:
        if self.checks_result(op):
            return None
        return self.model.effect(op)

    def identity(self, op: Op) -> Hashable:
        return self.model.identity(op)

    def observes(self, op: Op) -> bool:
        return self.model.observes(op)

    def describe(self, state: State) -> str:
        return self.model.describe(state)

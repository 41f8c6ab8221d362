"""Wraps a built-in model so that it also checks the results of updates, by the meanings that `results.py` chose."""

from __future__ import annotations

from collections.abc import Hashable, Mapping

from ..history import FAIL, OK, Op
from .base import Effect, Model, State
from .meanings import Meaning
from .unknown_initial import UnknownInitModel


class ResultCheckingModel(Model):
    """`checking` has the meaning of each function whose results are checked.

    The fast algorithms recognize their models by class, so none of them mistakes this one for the model that it wraps.
    """

    def __init__(self, model: Model, checking: Mapping[str, Meaning]) -> None:
        self.model = model
        self.name, self.functions, self.init = model.name, model.functions, model.init
        self.checked_meanings = checking

    def checks_result(self, op: Op) -> bool:
        return op.type == OK and op.f in self.checked_meanings and self.checked_meanings[op.f].checks(op)

    def is_refusal(self, op: Op) -> bool:
        return self.checks_result(op) and self.checked_meanings[op.f].outcome(op) == FAIL

    def step(self, state: State, op: Op) -> State | None:
        if self.checks_result(op):
            return self.checked_meanings[op.f].step(self.model, state, op)
        return self.model.step(state, op)

    def readonly(self, op: Op) -> bool:
        if self.is_refusal(op):
            return not isinstance(self.model, UnknownInitModel)  # there a refusal can reveal the initial value
        return self.model.readonly(op)

    def blind(self, op: Op) -> bool:
        return not self.checks_result(op) and self.model.blind(op)

    def effect(self, op: Op) -> Effect | None:
        return None if self.checks_result(op) else self.model.effect(op)

    def identity(self, op: Op) -> Hashable:
        return self.model.identity(op)

    def observes(self, op: Op) -> bool:
        return self.model.observes(op)

    def describe(self, state: State) -> str:
        return self.model.describe(state)

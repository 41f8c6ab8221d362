"""Servers without a state that clients could change: generators of unique identifiers, and echoes."""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from typing import Any

from ..budget import BudgetMeter
from ..explain import phrases
from ..history import OK, Op, freeze
from .base import BuiltInModel, State
from .invariants import InvariantModel, KeyAnalysis, KeyAnomaly


class UniqueIds(BuiltInModel):
    """A generator of identifiers: no two operations that succeeded got the same one (Jepsen's unique-ids).

    Identifiers that nobody received are not known, so unanswered and failed operations say nothing.
    """

    name, functions, init = "unique-ids", frozenset({"generate"}), frozenset[Hashable]()
    fixed_init_reason = "no identifier was given before the history"

    def step(self, state: State, op: Op) -> State | None:
        if op.type != OK:
            return state
        return None if freeze(op.result) in state else state | {freeze(op.result)}

    def readonly(self, op: Op) -> bool:
        return op.type != OK

    def describe(self, state: State) -> str:
        return f"{len(state)} identifiers given"

    def refuses(self, op: Op) -> str:
        missing = op.type == OK and op.result is None
        return "an operation that succeeded needs an identifier as its answer" if missing else ""


class Echo(InvariantModel):
    """A server that sends back what it got (Maelstrom's echo): as the answer, or in a field `echo` of it."""

    name, algorithm = "echo", "answers"
    functions = frozenset({"echo"})
    fixed_init_reason = "an echo depends on its request alone"

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """Each answer by itself."""
        for op in meter.iter_with_budget(operations):
            if op.type == OK and freeze(op.value) not in _echoes(op.result):
                asked, answered = phrases.format_value(op.value), phrases.format_value(op.result)
                sentence = f"Process {op.process} sent {asked} and was answered with {answered} {phrases.at_end(op)}"
                return KeyAnalysis([KeyAnomaly("unexpected", sentence, [op])])
        return KeyAnalysis()


def _echoes(answer: Any) -> list[Hashable]:
    """What an answer may have sent back."""
    fields = answer if isinstance(answer, Mapping) else {}
    return [freeze(each) for each in (answer, *(fields[name] for name in ("echo", ":echo") if name in fields))]

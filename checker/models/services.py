"""Models of two simple services: a generator of unique identifiers, and an echo server."""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from typing import Any

from ..budget import BudgetMeter
from ..explain import text_formatting
from ..history import OK, Op, freeze
from .base import BuiltInModel, State
from .invariants.base import InvariantModel, KeyAnalysis, KeyAnomaly


class UniqueIds(BuiltInModel):
    """Jepsen's unique-ids: an ID generator that must never return the same ID twice.

    Failed and indeterminate operations have no identifier, so they constrain nothing.
    """

    name = "unique-ids"
    functions = frozenset({"generate"})
    init = frozenset[Hashable]()
    fixed_init_reason = "no identifier was given before the history"

    def step(self, state: State, op: Op) -> State | None:
        if op.type != OK:
            return state
        identifier = freeze(op.result)
        if identifier in state:
            return None
        return state | {identifier}

    def readonly(self, op: Op) -> bool:
        return op.type != OK

    def describe(self, state: State) -> str:
        return f"{len(state)} identifiers given"

    def refuses(self, op: Op) -> str:
        if op.type == OK and op.result is None:
            return "an operation that succeeded must return an identifier"
        return ""


class Echo(InvariantModel):
    """Maelstrom's echo: the server must return the request's value, either as the response or in its field `echo`."""

    name = "echo"
    algorithm = "answers"
    functions = frozenset({"echo"})
    fixed_init_reason = "an echo depends on its request alone"

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """Compares each response with its request."""
        for op in meter.iter_with_budget(operations):
            if op.type == OK and freeze(op.value) not in _echo_candidates(op.result):
                message = (
                    f"Process {op.process} sent {text_formatting.format_value(op.value)} "
                    f"and received {text_formatting.format_value(op.result)} "
                    f"{text_formatting.format_completion_time(op)}"
                )
                return KeyAnalysis([KeyAnomaly("unexpected", message, [op])])
        return KeyAnalysis()


def _echo_candidates(result: Any) -> list[Hashable]:
    """Returns the parts of a response that may hold the echoed request: the whole result, and its field `echo`."""
    candidates = [freeze(result)]
    if isinstance(result, Mapping):
        candidates += [freeze(result[name]) for name in ("echo", ":echo") if name in result]
    return candidates

"""Counters."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

from ..budget import BudgetMeter
from ..explain import phrases
from ..history import FAIL, INFO, OK, Op
from .base import BuiltInModel, State, is_integer
from .invariants import InvariantModel, KeyAnalysis, invalid_read


class Counter(BuiltInModel):
    """A counter: add an amount, which may be negative, and read the sum.

    A failed add did nothing. `step` ignores the result of an add; `results.py` decides what it means.
    """

    name, functions, init, expected_init = "counter", frozenset({"add", "read"}), 0, "a whole number"
    defaults: ClassVar[Mapping[str, Any]] = dict.fromkeys(("increment", "inc", "incr"), 1)
    aliases: ClassVar[Mapping[str, str]] = {**dict.fromkeys((*defaults, "incrby"), "add"), "get": "read"}

    def parse_initial_value(self, init: Any) -> State | None:
        return init if is_integer(init) else None

    def step(self, state: State, op: Op) -> State | None:
        if op.f == "add":
            return state + int(op.value)
        return state if op.type != OK or op.result == state else None

    def readonly(self, op: Op) -> bool:
        return op.f == "read" or op.value == 0

    def refuses(self, op: Op) -> str:
        """Amounts and sums that are no whole numbers: sums of fractions depend on their order."""
        if op.f == "add" and not is_integer(op.value):
            return f"the amount of an add must be a whole number, this is {op.value!r}"
        if op.f == "read" and op.type == OK and not is_integer(op.result):
            return f"a read of a counter must give a whole number, this is {op.result!r}"
        return ""


class EventualCounter(InvariantModel, Counter):
    """A counter whose nodes may lag behind: in the end, each client must read the sum (Maelstrom's g-counter and pn-counter).

    What counts is the last operation of each process, if it is a read that began after all acknowledged amounts had been added.
    """

    name, algorithm, fixed_init_reason = "g-counter", "last reads", "the sum is 0 at the start"
    waits = True

    def analyze_key(self, operations: Sequence[Op], meter: BudgetMeter) -> KeyAnalysis:
        """Compares the last reads with the sums that there can be: each unanswered amount may be in them."""
        adds = [op for op in operations if op.f == "add" and op.type != FAIL]
        sums = {sum(op.value for op in adds if op.type == OK)}
        for op in adds:
            if op.type == INFO:
                sums |= {total + op.value for total in sums}
                meter.spend(1 + len(sums))
        added = max((op.returned or 0 for op in adds), default=0)
        last = {op.process: op for op in operations}
        reads = [op for op in last.values() if op.f == "read" and op.type == OK and op.invoked >= added]
        for op in reads:
            if op.result not in sums:
                found = phrases.join_alternatives([str(total) for total in sorted(sums)])
                return invalid_read("wrong-sum", f"gave {op.result}, although all amounts together are {found}", op)
        return KeyAnalysis(unknown_reason="" if reads else "no client read the sum after all amounts had been added")

"""Tests small histories that expose an algorithm that omits one condition of a reduction."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.checker.budget import Budget, BudgetMeter
from splitbrain.checker.history import Op
from splitbrain.checker.models.registers import Register
from splitbrain.checker.search import problem_arrays
from splitbrain.checker.search.compiled_breadth_first import CompiledSweep
from splitbrain.checker.search.problem import Problem
from splitbrain.checker.verdict import GaveUp
from tests.checker import test_agreement, test_compiled
from tests.support.checker import fuzz_algorithms as fuzz

Step = tuple[str, Any, int, int | None]
"""(function, argument or the result of a read, invocation, return or None for an info operation)."""

TRAPS: dict[str, list[Step]] = {
    # An inapplicable cas must not be used up, and an info write can be saved for a later operation that needs it.
    "nodes differ only in the info operations used": [
        ("write", 2, 0, None),
        ("cas", [3, 1], 1, None),
        ("write", 2, 2, 7),
        ("write", 3, 3, None),
        ("cas", [None, 3], 4, 11),
        ("cas", [1, 2], 5, 8),
        ("read", None, 6, 13),
        ("cas", [3, 3], 9, 14),
        ("read", 2, 10, 12),
    ],
    # A write that is already linearized cannot produce its value again, so linearizing it is not always better.
    "a linearized write does not dominate an outstanding one": [
        ("read", 1, 0, 9),
        ("write", 1, 1, None),
        ("cas", [2, 1], 2, 10),
        ("read", 1, 3, 12),
        ("write", 2, 4, 11),
        ("write", 1, 5, None),
        ("cas", [2, 2], 6, None),
        ("cas", [None, 2], 7, None),
        ("cas", [2, 1], 8, 13),
    ],
    "a hideable write is not dominated by one that is not hideable": [
        ("write", 2, 0, 3),
        ("write", 2, 1, 7),
        ("write", 3, 4, 8),
        ("read", 2, 16, 19),
    ],
    # The only linearization is write(1), write(2), info write(1), cas(1, 3), read.
    "an info write of the current value hides another write": [
        ("write", 1, 0, 1),
        ("write", 1, 2, None),
        ("write", 2, 3, 6),
        ("cas", [1, 3], 4, 5),
        ("read", 3, 7, 8),
    ],
    # No read returns 1, but the write of 1 is still needed (the closure in reduction 5).
    "an info write that only an info cas observes": [
        ("write", 0, 0, 1),
        ("write", 1, 2, None),
        ("cas", [1, 2], 3, None),
        ("read", 2, 4, 5),
    ],
    # Linearizing the second write(1) eagerly, like a reader, loses the only linearization (reduction 1).
    "an update that leaves the current state unchanged": [
        ("write", 1, 0, 1),
        ("write", 1, 2, 9),
        ("write", 2, 3, 6),
        ("read", 2, 4, 7),
        ("read", 1, 8, 10),
    ],
    # The first 3 can come from the write or from the two cas, but the second one only from the write (reduction 2).
    "using fewer info operations in total uses up the needed one": [
        ("write", 1, 0, 1),
        ("write", 3, 2, None),
        ("cas", [1, 2], 3, None),
        ("cas", [2, 3], 4, None),
        ("read", 3, 5, 6),
        ("write", 4, 7, 8),
        ("read", 3, 9, 10),
    ],
    # The completed write produces 2 for the cas, and the info write produces it again for the read (reduction 4).
    "an info write after a completed write of the same class": [
        ("write", 2, 4, None),
        ("cas", [2, 1], 8, 10),
        ("write", 2, 9, 16),
        ("read", 2, 12, 14),
    ],
    # The write of 3 can only be hidden by another blind write, not by a cas.
    "a cas hides nothing": [
        ("write", 1, 0, 1),
        ("write", 3, 2, 9),
        ("cas", [1, 2], 3, 5),
        ("read", 2, 6, 7),
        ("cas", [2, 4], 8, 10),
        ("read", 4, 11, 12),
    ],
}


@pytest.mark.parametrize("name", sorted(TRAPS))
def test_all_algorithms_agree_with_brute_force_on_trap(name: str) -> None:
    operations = build_operations(TRAPS[name])
    assert test_agreement.find_disagreements(Register(), operations) == []
    assert test_compiled.find_disagreements(Register(), operations) == []


def build_operations(steps: list[Step]) -> list[Op]:
    """Builds the operations of a trap, each in its own process."""
    operations = []
    for process, (f, value, invoked, returned) in enumerate(steps):
        op_type = "ok"
        if returned is None:
            op_type = "info"
        if f == "read":
            operations.append(Op(process=process, f=f, result=value, type=op_type, invoked=invoked, returned=returned))
        else:
            operations.append(Op(process=process, f=f, value=value, type=op_type, invoked=invoked, returned=returned))
    return operations


@pytest.mark.thorough
def test_eight_mostly_indeterminate_transactions_are_decided() -> None:
    """This fuzz case needs more than 4,096 configurations, so a sweep with that limit is right to give up."""
    case = fuzz.generate_case(704_128, "list-append")
    problem = Problem(case.model, case.operations)
    encoded = problem_arrays.convert_search_input_lists_to_numpy(problem)
    table = problem_arrays.TransitionTable(problem.transitions, len(set(problem.classes)))
    outcome = CompiledSweep(encoded, table, BudgetMeter(Budget(seconds=None)), 1 << 12).decide()
    assert isinstance(outcome, GaveUp)
    assert "more than 4,096 configurations" in outcome.reason
    assert test_compiled.find_disagreements(case.model, case.operations) == []

"""Compiled loops and plain ones give the same verdicts, and a build leaves nothing to compile."""

from __future__ import annotations

import inspect
from random import Random
from typing import Any

import stores

from splitbrain.checker import History, check, make_model
from splitbrain.checker.search import precompile
from splitbrain.checker.search.kernels import compile_loop
from splitbrain.checker.transactions import kernels
from splitbrain.checker.transactions.jit import compile_threshold

LEVELS = ("strict", "stale", "snapshot", "committed")


def _counts(history: History) -> dict[str, int]:
    verdict = check(history, make_model("list-append"))
    return {kind: row["count"] for kind, row in verdict.anomalies.items()} | {verdict.verdict: 1}


def _histories() -> list[History]:
    random = Random(7)
    return [stores.simulate_store(random, level, 40, unanswered=0.1) for level in LEVELS for _ in range(12)]


def test_compiled_loops_find_what_plain_ones_find() -> None:
    with compile_threshold(1 << 62):
        plain = [_counts(history) for history in _histories()]
    with compile_threshold(0):
        assert [_counts(history) for history in _histories()] == plain
    assert {kind for counts in plain for kind in counts} >= {"valid", "invalid", "G-single", "G2-item"}


def test_histories_of_columns_are_judged_as_those_of_operations() -> None:
    """A loaded history is columns, one that was made by hand a list of operations."""
    for history in _histories():
        loaded = History.of_columns(history.columns)
        assert check(loaded, make_model("list-append")).anomalies == check(history, make_model("list-append")).anomalies
        as_registers = stores.as_registers(history)
        one, other = History.of_columns(as_registers.columns), as_registers
        assert check(one, make_model("rw-register")).anomalies == check(other, make_model("rw-register")).anomalies


def test_what_a_build_compiles_is_all_that_checks_need() -> None:
    """Each loop is called with columns of one set of types: others would be compiled in silence, in the middle of a check."""
    precompile.compile_transaction_loops()
    with compile_threshold(0):
        for history in _histories():
            check(history, make_model("list-append"))
            check(stores.as_registers(history), make_model("rw-register"))
    functions = [
        each for _, each in inspect.getmembers(kernels, inspect.isfunction) if each.__module__ == kernels.__name__
    ]
    loops: list[Any] = [compile_loop(each) for each in functions if each is not kernels.state_after]
    assert [len(loop.signatures) for loop in loops] == [1] * len(loops)

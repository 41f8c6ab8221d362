"""Compiled and interpreted kernels give the same verdicts, and precompilation covers every kernel."""

from __future__ import annotations

import inspect
from random import Random
from typing import Any

import pytest

from splitbrain.checker import History, check, make_model, precompile
from splitbrain.checker.machine_code.kernels import kernel
from splitbrain.checker.transactions import numba_graph_loops
from splitbrain.checker.transactions.jit import override_min_input_size_for_jit
from tests.support.checker import transaction_histories as stores
from tests.support.sampling import sample_for_tier

LEVELS = ("strict", "stale", "snapshot", "committed")


def _summarize_verdict(history: History) -> dict[str, int]:
    verdict = check(history, make_model("list-append"))
    return {kind: entry["count"] for kind, entry in verdict.anomalies.items()} | {verdict.verdict: 1}


def _simulate_histories() -> list[History]:
    rng = Random(7)
    return [stores.simulate_store(rng, level, 40, info_rate=0.1) for level in LEVELS for _ in range(12)]


def test_compiled_and_interpreted_kernels_agree() -> None:
    with override_min_input_size_for_jit(1 << 62):
        interpreted = [_summarize_verdict(history) for history in _simulate_histories()]
    with override_min_input_size_for_jit(0):
        assert [_summarize_verdict(history) for history in _simulate_histories()] == interpreted
    assert {kind for counts in interpreted for kind in counts} >= {"valid", "invalid", "G-single", "G2-item"}


@pytest.mark.thorough
def test_columnar_and_object_histories_give_the_same_anomalies() -> None:
    """A history that is loaded from a file is columnar, while one that is built in code is a list of operations."""
    for history in sample_for_tier(_simulate_histories()):
        loaded = History.of_columns(history.columns)
        assert check(loaded, make_model("list-append")).anomalies == check(history, make_model("list-append")).anomalies
        registers = stores.as_registers(history)
        expected = check(registers, make_model("rw-register")).anomalies
        assert check(History.of_columns(registers.columns), make_model("rw-register")).anomalies == expected


def test_each_kernel_is_compiled_for_one_signature_only() -> None:
    """A call with other column types would silently trigger another compilation in the middle of a check."""
    precompile.precompile_transaction_checker()
    with override_min_input_size_for_jit(0):
        for history in _simulate_histories():
            check(history, make_model("list-append"))
            check(stores.as_registers(history), make_model("rw-register"))
    functions = [
        function
        for _, function in inspect.getmembers(numba_graph_loops, inspect.isfunction)
        if function.__module__ == numba_graph_loops.__name__
    ]
    compiled_kernels: list[Any] = [
        kernel(function) for function in functions if function is not numba_graph_loops.extend_path_within_rw_edge_limit
    ]
    assert [len(each.loaded) for each in compiled_kernels] == [1] * len(compiled_kernels)

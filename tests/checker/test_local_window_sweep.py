"""Tests that the array code explains registers with repeated values as the general code does."""

from __future__ import annotations

from random import Random

import pytest

from splitbrain.checker import History, Op, Verdict, check
from splitbrain.checker.explain import explanation
from splitbrain.checker.models.registers import Register
from tests.support.checker import brute_force as referee
from tests.support.checker import random_histories as simulate
from tests.support.sampling import scaled_count, seeds


@pytest.fixture(autouse=True)
def _lift_time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps the explanations independent of how busy the machine is."""
    monkeypatch.setattr(explanation, "_MIN_SECONDS", 1e6)


def check_register(history: History, monkeypatch: pytest.MonkeyPatch, *, arrays: bool) -> Verdict:
    monkeypatch.setattr(explanation, "_should_use_arrays", lambda *_: arrays)
    return check(history, Register())


def test_array_code_finds_the_same_failure_and_states_in_small_histories(monkeypatch: pytest.MonkeyPatch) -> None:
    invalid_count = 0
    for seed in seeds(600):
        operations = [simulate.with_timestamps(op) for op in simulate.small_history(Random(seed), Register())]
        actual = check_register(History(operations), monkeypatch, arrays=True)
        if actual.verdict != "invalid":
            continue
        expected = check_register(History(operations), monkeypatch, arrays=False)
        assert not [text for text in actual.warnings if "explaining" in text]
        assert actual.first_impossible == expected.first_impossible, operations
        assert actual.prefix_length == len(actual.prefix)
        if actual.possible_states_complete and expected.possible_states_complete:
            assert sorted(actual.possible_states) == sorted(expected.possible_states), operations
        core_indices = {row["invoke_index"] for row in actual.core}
        core = [op for op in operations if op.invoke_index in core_indices]
        assert core, actual.explanation
        assert not referee.is_linearizable(Register(), core), (operations, actual.explanation)
        invalid_count += 1
    assert invalid_count >= scaled_count(50)


@pytest.mark.thorough
def test_large_history_is_explained_from_a_window(monkeypatch: pytest.MonkeyPatch) -> None:
    """The general code, which would look at thousands of earlier operations, is disabled here."""
    history = simulate.register_history(Random(5), operations=4000, clients=8, values=4)
    end = max(op.returned or op.invoked for op in history) + 1
    calls = [("write", 1, None), ("write", 2, None), ("read", None, 1)]
    stale_read_ops = [
        Op(
            process=9,
            f=f,
            key="k0",
            value=value,
            result=result,
            type="ok",
            invoked=end + 2 * n,
            returned=end + 2 * n + 1,
        )
        for n, (f, value, result) in enumerate(calls)
    ]
    monkeypatch.setattr(explanation, "_explain_from_all_operations", None)
    verdict = check(History([*history, *stale_read_ops]), Register())
    assert (verdict.verdict, verdict.warnings) == ("invalid", [])
    assert (len(verdict.core), verdict.possible_states, verdict.possible_states_complete) == (3, ["2"], True)
    assert verdict.prefix_length > 3000

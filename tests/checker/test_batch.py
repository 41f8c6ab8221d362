"""Tests that a batched search only accepts valid objects, and leaves few valid objects to be checked individually."""

from __future__ import annotations

from random import Random
from typing import Any

import msgspec
import pytest

from splitbrain.checker import Budget, History, Progress, algorithms, check, make_model
from splitbrain.checker.budget import BudgetMeter
from splitbrain.checker.history import OK, HistoryBuilder
from splitbrain.checker.scheduling import batches, key_check
from splitbrain.checker.search import batched_register_search
from splitbrain.checker.subhistories import SelectedOperations, split_into_independent_objects
from splitbrain.checker.verdict import VALID, Valid
from tests.support.checker import random_histories as simulate
from tests.support.sampling import seeds

MODEL = make_model("cas-register")


def generate_many_keys(rng: Random, corruption_rate: float) -> History:
    """Generates a history of many registers. With probability `corruption_rate`, a read gets another read's result."""
    history = simulate.register_history(
        rng,
        operations=600,
        clients=rng.choice([2, 6]),
        unanswered=rng.choice([0.0, 0.1]),
        values=rng.choice([0, 3]),
        keys=rng.choice([20, 60]),
    )
    results = [op.result for op in history if op.f == "read" and op.type == OK]
    builder = HistoryBuilder()
    for op in history:
        if op.f == "read" and op.type == OK and rng.random() < corruption_rate:
            builder.add_all([msgspec.structs.replace(op, result=rng.choice(results))])
        else:
            builder.add_all([op])
    return builder.finish()


def count_accepted_and_valid_objects(seed: int, corruption_rate: float) -> tuple[int, int]:
    """Checks a random history in a batch and object by object, and asserts that the batch accepts no invalid object."""
    history = generate_many_keys(Random(seed), corruption_rate)
    objects = [
        operations
        for operations in split_into_independent_objects(history, MODEL).values()
        if isinstance(operations, SelectedOperations)
    ]
    accepted = batched_register_search.find_linearizable_registers(MODEL, objects, BudgetMeter(Budget()))
    assert accepted is not None
    valid_count = 0
    for operations, is_accepted in zip(objects, accepted, strict=True):
        outcome = key_check.check_key(MODEL, operations, BudgetMeter(Budget()), hard=True).outcome
        assert isinstance(outcome, Valid) or not is_accepted, (seed, list(operations))
        valid_count += isinstance(outcome, Valid)
    return sum(accepted), valid_count


@pytest.mark.parametrize("corruption_rate", [0.0, 0.02])
def test_batch_with_few_invalid_objects_accepts_exactly_the_valid_ones(corruption_rate: float) -> None:
    for seed in seeds(15):
        accepted_count, valid_count = count_accepted_and_valid_objects(seed, corruption_rate)
        assert accepted_count == valid_count > 0, seed


def test_batch_with_mostly_invalid_objects_is_abandoned_and_accepts_none_of_them() -> None:
    """Each invalid object restarts the search, so checking the remaining objects individually is cheaper."""
    counts = [count_accepted_and_valid_objects(seed, 0.3) for seed in seeds(25)]
    assert any(accepted_count < valid_count for accepted_count, valid_count in counts)


@pytest.fixture
def individual_checks(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Enables batching for small histories, and collects the objects that are checked individually."""
    monkeypatch.setattr(algorithms, "MIN_OPS_FOR_COMPILER", 1)
    monkeypatch.setattr(batches, "_OPS_PER_BATCH", 100)
    checked_objects: list[Any] = []
    check_key = key_check.check_key

    def record_check(*arguments: Any, **options: Any) -> Any:
        checked_objects.append(arguments[1])
        return check_key(*arguments, **options)

    monkeypatch.setattr(key_check, "check_key", record_check)
    return checked_objects


def test_only_the_invalid_object_is_checked_individually(individual_checks: list[Any]) -> None:
    """Checking 300,000 keys one by one would take minutes."""
    history = generate_many_keys(Random(3), 0.0)
    updates: list[Progress] = []
    verdict = check(history, MODEL, workers=1, progress=updates.append)
    assert (verdict.verdict, len(individual_checks)) == (VALID, 0)
    assert updates[-1] == Progress(len(verdict.per_key), len(verdict.per_key), len(history), len(history))
    last_read = max((op for op in history if op.f == "read" and op.type == OK), key=lambda op: op.invoked)
    builder = HistoryBuilder()
    for op in history:
        if op == last_read:
            builder.add_all([msgspec.structs.replace(op, result="nobody wrote this")])
        else:
            builder.add_all([op])
    verdict = check(builder.finish(), MODEL, workers=1)
    checked_keys = {op.key for operations in individual_checks for op in operations}
    assert (verdict.verdict, verdict.key, checked_keys) == ("invalid", last_read.key, {last_read.key})


@pytest.mark.thorough
def test_batch_without_numba_gives_the_verdicts_of_single_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    proofs = []

    def record_proof(*arguments: Any) -> bool:
        proofs.append(batched_register_search.can_prove_all_by_zones(*arguments))
        return proofs[-1]

    for seed in seeds(100):
        history = generate_many_keys(Random(seed), 0.005)
        verdicts = []
        for prove in (record_proof, lambda *_: False):
            monkeypatch.setattr(batches, "can_prove_all_by_zones", prove)
            verdicts.append([row["verdict"] for row in check(history, MODEL, workers=1).per_key])
        assert verdicts[0] == verdicts[1], seed
    assert set(proofs) == {False, True}

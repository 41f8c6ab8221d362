"""Objects that are searched together: one is called valid only if it is, and hardly any valid one is left to a search of its own."""

from __future__ import annotations

from random import Random
from typing import Any

import msgspec
import pytest
import simulate
from share import seeds

from splitbrain.checker import Budget, History, Progress, check, make_model
from splitbrain.checker.budget import BudgetMeter
from splitbrain.checker.by_key import SelectedOperations, split_by_object
from splitbrain.checker.history import OK, HistoryBuilder
from splitbrain.checker.scheduling import batching, key_check, scheduler
from splitbrain.checker.search import batch
from splitbrain.checker.verdict import VALID

MODEL = make_model("cas-register")


def many_keys(draw: Random, wrong: float) -> History:
    """Registers of a few clients; some answers of reads are replaced by another one that a read gave."""
    given = simulate.register_history(
        draw,
        operations=600,
        clients=draw.choice([2, 6]),
        unanswered=draw.choice([0.0, 0.1]),
        values=draw.choice([0, 3]),
        keys=draw.choice([20, 60]),
    )
    answers = [op.result for op in given if op.f == "read" and op.type == OK]
    builder = HistoryBuilder()
    for op in given:
        mixed_up = op.f == "read" and op.type == OK and draw.random() < wrong
        builder.add(msgspec.structs.replace(op, result=draw.choice(answers)) if mixed_up else op)
    return builder.finish()


def test_what_a_train_calls_ordered_is_valid() -> None:
    valid = found = 0
    for seed in seeds(40):
        draw = Random(seed)
        history = many_keys(draw, draw.choice([0.0, 0.02, 0.3]))
        objects = [each for each in split_by_object(history, MODEL).values() if isinstance(each, SelectedOperations)]
        ordered = batch.find_valid_objects(MODEL, objects, BudgetMeter(Budget()))
        assert ordered is not None
        for operations, is_ordered in zip(objects, ordered, strict=True):
            alone = key_check.check_key(MODEL, operations, BudgetMeter(Budget()), hard=True).outcome
            assert isinstance(alone, key_check.Valid) or not is_ordered, (seed, list(operations))
            valid += isinstance(alone, key_check.Valid)
            found += is_ordered
    assert found >= 0.9 * valid


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Trains for small histories as well; the objects that were tried by themselves."""
    monkeypatch.setattr(batching, "_MIN_TOTAL_OPS", 1)
    monkeypatch.setattr(batching, "_OPS_PER_BATCH", 100)
    found: list[Any] = []
    attempt = key_check.check_key

    def noted(*arguments: Any, **options: Any) -> Any:
        found.append(arguments[1])
        return attempt(*arguments, **options)

    monkeypatch.setattr(scheduler.parts, "attempt", noted)
    return found


def test_of_many_small_objects_only_the_broken_one_is_tried_by_itself(asked: list[Any]) -> None:
    """To try 300,000 keys one by one takes minutes."""
    history = many_keys(Random(3), 0.0)
    told: list[Progress] = []
    verdict = check(history, MODEL, workers=1, progress=told.append)
    assert (verdict.verdict, len(asked)) == (VALID, 0)
    assert told[-1] == Progress(len(verdict.per_key), len(verdict.per_key), len(history), len(history))
    last = max(history, key=lambda op: op.invoked if op.f == "read" and op.type == OK else -1)
    builder = HistoryBuilder()
    for op in history:
        builder.add(msgspec.structs.replace(op, result="nobody wrote this") if op == last else op)
    verdict = check(builder.finish(), MODEL, workers=1)
    assert (verdict.verdict, verdict.key, len(asked)) == ("invalid", last.key, 1)

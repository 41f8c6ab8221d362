"""What a check does for each key, operation and element does not grow with how many there are: steps are counted, not seconds."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.checker import Budget, History, Op, check, make_model
from splitbrain.checker.budget import BudgetMeter
from splitbrain.checker.explain import explanation
from splitbrain.checker.scheduling.key_check import KeyCheck, KeyResult
from splitbrain.checker.scheduling.scheduler import KeyScheduler, Progress
from splitbrain.checker.sessions import guarantees
from splitbrain.checker.verdict import GaveUp


class Measured(list[Op]):
    """Operations that count how often they are asked how many they are."""

    asked = 0

    def __len__(self) -> int:
        Measured.asked += 1
        return super().__len__()


def asked_for_lengths(keys: int) -> float:
    """How often a check that reports its progress asks that, for each key."""
    ops = (Op(process=0, f="write", key=key, value=1, type="ok", invoked=0, returned=1) for key in range(keys))
    parts = [KeyCheck(op.key, Measured([op]), KeyResult(GaveUp("not tried"))) for op in ops]
    Measured.asked = 0
    told: list[Progress] = []
    KeyScheduler(make_model("register"), parts, BudgetMeter(Budget()), 1, told.append).run()
    assert told[-1] == Progress(keys, keys, keys, keys)
    return Measured.asked / keys


def test_of_many_broken_keys_only_some_are_looked_at_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Who forgot the initial value of 300,000 keys should not wait for minutes after the verdict."""
    looked_at: list[Any] = []
    placed = guarantees.analyze_object
    monkeypatch.setattr(guarantees, "analyze_object", lambda *given: looked_at.append(given) or placed(*given))
    monkeypatch.setattr(explanation, "_MAX_CLASSIFIED_OBJECTS", 10)
    ops = [Op(process=0, f="read", key=n, result=1, type="ok", invoked=2 * n, returned=2 * n + 1) for n in range(50)]
    verdict = check(History(ops), make_model("register"))
    assert len(looked_at) == 10
    assert verdict.promises["guarantees"]["read your writes"]["holds"] is None


def test_progress_costs_the_same_for_each_key_however_many_there_are() -> None:
    assert asked_for_lengths(300) <= 1.1 * asked_for_lengths(30)

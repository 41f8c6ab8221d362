"""Tests that the work per key does not grow with the number of keys. The tests count calls, not seconds."""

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


class LenCountingOps(list[Op]):
    """A list of operations that counts the calls of `len` on all its instances."""

    len_calls = 0

    def __len__(self) -> int:
        LenCountingOps.len_calls += 1
        return super().__len__()


def count_len_calls_per_key(keys: int) -> float:
    """Returns how often a check with progress reporting calls `len` on the operations, per key."""
    ops = (Op(process=0, f="write", key=key, value=1, type="ok", invoked=0, returned=1) for key in range(keys))
    key_checks = [KeyCheck(op.key, LenCountingOps([op]), KeyResult(GaveUp("not tried"))) for op in ops]
    LenCountingOps.len_calls = 0
    updates: list[Progress] = []
    KeyScheduler(make_model("register"), key_checks, BudgetMeter(Budget()), 1, updates.append).run()
    assert updates[-1] == Progress(keys, keys, keys, keys)
    return LenCountingOps.len_calls / keys


def test_only_some_of_many_invalid_keys_are_classified(monkeypatch: pytest.MonkeyPatch) -> None:
    """A user who forgot the initial value of 300,000 keys should not have to wait for minutes after the verdict."""
    analyzed: list[Any] = []
    analyze_object = guarantees.check_object_session_guarantees
    monkeypatch.setattr(
        guarantees, "check_object_session_guarantees", lambda *args: analyzed.append(args) or analyze_object(*args)
    )
    monkeypatch.setattr(explanation, "_MAX_CLASSIFIED_OBJECTS", 10)
    ops = [Op(process=0, f="read", key=n, result=1, type="ok", invoked=2 * n, returned=2 * n + 1) for n in range(50)]
    verdict = check(History(ops), make_model("register"))
    assert len(analyzed) == 10
    assert verdict.promises["guarantees"]["read your writes"]["holds"] is None


def test_progress_cost_per_key_is_independent_of_the_key_count() -> None:
    assert count_len_calls_per_key(300) <= 1.1 * count_len_calls_per_key(30)

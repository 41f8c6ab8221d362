"""Tests `check` as a whole: the example files in `histories/`, how keys combine, budgets, and witnesses."""

from __future__ import annotations

import json
import time
import tracemalloc
from pathlib import Path
from random import Random
from typing import Any

import pytest

from splitbrain.checker import Budget, History, Op, Verdict, check, make_model
from splitbrain.checker.check import find_linearization_witness
from splitbrain.checker.models.base import Model, State
from tests.support.checker import brute_force as referee
from tests.support.checker import random_histories as simulate

HISTORIES = sorted((Path(__file__).parent / "histories").glob("*.jsonl"))


def check_example(path: Path) -> tuple[dict[str, Any], Verdict]:
    """Returns the expectation in the first line of a file, and the actual verdict on the remaining lines."""
    header, *lines = path.read_text().splitlines()
    expected = json.loads(header)
    return expected, check(
        History.from_events(json.loads(line) for line in lines), make_model(expected["model"]), require_success=False
    )


@pytest.mark.parametrize("path", HISTORIES, ids=lambda path: path.stem)
def test_example_history_has_the_expected_verdict_core_and_explanation(path: Path, *, rewrite: bool) -> None:
    expected, verdict = check_example(path)
    actual = {
        "verdict": verdict.verdict,
        "model": expected["model"],
        "explanation": verdict.explanation,
        "core": [op["invoke_index"] for op in verdict.core],
    }
    if rewrite:
        path.write_text("\n".join([json.dumps(actual), *path.read_text().splitlines()[1:]]) + "\n")
    assert actual == expected


class Digest(Model):
    """A running hash of all mixes, so that k concurrent mixes have k! different outcomes."""

    name = "digest"
    functions = frozenset({"mix", "read"})
    init = 1

    def step(self, state: State, op: Op) -> State | None:
        assert isinstance(state, int)
        if op.f == "mix":
            return (state * 31 + int(op.value)) % ((1 << 61) - 1)
        if op.result != state:
            return None
        return state


def hard_history(key: str = "hard") -> History:
    """Returns 14 concurrent mixes and a read that fits none of their 87,178,291,200 orders."""
    mixes = [Op(process=n, key=key, f="mix", value=n, type="ok", invoked=n, returned=50 + n) for n in range(14)]
    read = Op(process=20, key=key, f="read", type="ok", result=-1, invoked=90, returned=91)
    return History([*mixes, read])


def test_invalid_beats_unknown_beats_valid_over_keys() -> None:
    """An undecided key must never hide a violation on another key."""
    small_budget = Budget(steps=2_000, seconds=None)
    undecided_ops = list(hard_history())
    valid_ops = [Op(process=1, f="mix", key="fine", value=1, type="ok", invoked=0, returned=1)]
    stale_read = Op(process=2, f="read", key="stale", type="ok", result=9, invoked=2, returned=3)
    model = Digest()
    assert check(History(valid_ops), model, small_budget).verdict == "valid"
    unknown = check(History([*undecided_ops, *valid_ops]), model, small_budget)
    assert unknown.verdict == "unknown"
    assert {row["key"]: row["verdict"] for row in unknown.per_key} == {"hard": "unknown", "fine": "valid"}
    assert unknown.reason.startswith(
        'key "hard", 15 operations: the budget of 2,000 steps was used up by the algorithm'
    )
    invalid = check(History([*undecided_ops, *valid_ops, stale_read]), model, small_budget)
    assert (invalid.verdict, invalid.key) == ("invalid", "stale")


def test_keys_of_any_type_are_checked_independently() -> None:
    """Linearizability is local (Herlihy & Wing, theorem 1), so each object can be checked independently."""
    events: list[dict[str, Any]] = []
    for process, key in enumerate([None, 1, "1", True, [1, [2, None]], [1, [2]], {"a": [1]}]):
        events += [
            {"type": event_type, "process": process, "f": "write", "key": key, "value": process}
            for event_type in ("invoke", "ok")
        ]
        events.append({"type": "invoke", "process": process, "f": "read", "key": key})
        events.append({"type": "ok", "process": process, "f": "read", "key": key, "value": process})
    verdict = check(History.from_events(events), make_model("register"))
    assert verdict.verdict == "valid"
    assert len(verdict.per_key) == 7
    events[-1]["value"] = 0
    verdict = check(History.from_events(events), make_model("register"))
    assert verdict.verdict == "invalid"
    assert [row["verdict"] for row in verdict.per_key].count("invalid") == 1
    assert json.loads(json.dumps(verdict.as_dict()))["core"]


def test_earliest_violation_is_reported_if_several_keys_are_invalid() -> None:
    reads = [
        Op(process=key, f="read", key=key, type="ok", result=1, invoked=position, returned=position + 1)
        for key, position in ((5, 4), (6, 2), (7, 8))
    ]
    verdict = check(History(reads), make_model("register"))
    assert verdict.key == 6
    assert "3 keys are not linearizable; this is the one that broke first" in verdict.explanation


def test_step_budget_is_deterministic() -> None:
    verdicts = [check(hard_history(), Digest(), Budget(steps=3_000, seconds=None)) for _ in range(2)]
    assert [verdict.verdict for verdict in verdicts] == ["unknown", "unknown"]
    assert verdicts[0].reason == verdicts[1].reason
    assert "the budget of 3,000 steps was used up by the algorithm" in verdicts[0].reason
    assert "a larger budget may decide it" in verdicts[0].reason


@pytest.mark.thorough
def test_time_budget_is_respected(monkeypatch: pytest.MonkeyPatch) -> None:
    """The clock advances with each step of the model, so the speed and load of the machine do not matter."""
    steps = 0

    class CountingDigest(Digest):
        def step(self, state: State, op: Op) -> State | None:
            nonlocal steps
            steps += 1
            return super().step(state, op)

    monkeypatch.setattr(time, "monotonic", lambda: steps * 1e-5)
    verdict = check(hard_history(), CountingDigest(), Budget(seconds=0.5))
    assert verdict.verdict == "unknown"
    assert "0.5 seconds was used up by the algorithm" in verdict.reason
    assert "which got to event" in verdict.reason
    assert 0.5 <= verdict.seconds < 0.55


@pytest.mark.thorough
@pytest.mark.parametrize("budget_bytes", [2_000_000, 8_000_000])
def test_memory_budget_is_respected(budget_bytes: int) -> None:
    history = hard_history()
    tracemalloc.start()
    try:
        before, _ = tracemalloc.get_traced_memory()
        verdict = check(history, Digest(), Budget(seconds=500, bytes=budget_bytes))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert verdict.verdict == "unknown"
    assert f"{budget_bytes:,}" in verdict.reason
    assert peak - before < budget_bytes


def test_witness_has_a_linearization_of_each_key() -> None:
    history = simulate.register_history(Random(3), operations=60, clients=4, unanswered=0.1, keys=3)
    orders = find_linearization_witness(history, make_model("register"))
    assert orders is not None
    assert set(orders) == {"k0", "k1", "k2"}
    for key, order in orders.items():
        assert referee.find_witness_error(make_model("register"), [op for op in history if op.key == key], order) == ""

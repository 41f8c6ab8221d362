"""Tests that the worst violation is reported, so that an earlier stale read does not hide a lost update."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from splitbrain.checker import Budget, History, Verdict, check, make_model, rules
from splitbrain.checker.budget import BudgetMeter
from splitbrain.checker.explain import worst_violation
from splitbrain.checker.fate import classifier

SECOND = 1_000_000_000
FUNCTIONS = {
    "w": "write",
    "c": "cas",
    "a": "append",
    "r": "read",
    "e": "enqueue",
    "d": "dequeue",
    "p": "put",
    "g": "get",
    "i": "add",
}


def parse_history(script: str) -> History:
    """Builds a sequential history from tokens of the form <process><function><value>[outcome][/key].

    For example, "0w5" is a write of 5 by process 0, "1r5/b" is a read of key b that returns 5, and "0c5-6" is a cas.
    A value with a comma is a list. The outcome is "?" for an indeterminate operation and "!" for a failed one.
    """
    events = []
    for index, token in enumerate(script.split()):
        call, _, key = token.partition("/")
        f = FUNCTIONS[call[1]]
        text = call[2:].rstrip("?!")
        numbers = [int(digits) for digits in text.replace("-", ",").split(",") if digits]
        value: Any = next(iter(numbers), None)
        if f == "cas" or "," in text or text == "[]":
            value = numbers
        argument = value
        if f in {"read", "get", "dequeue"}:
            argument = None
        common = {"process": int(call[0]), "f": f, "key": key or "a"}
        outcome = {"?": "info", "!": "fail"}.get(call[-1], "ok")
        events += [
            {**common, "type": "invoke", "value": argument, "t": 2 * index * SECOND},
            {**common, "type": outcome, "value": value, "t": (2 * index + 1) * SECOND},
        ]
    return History.from_events(events)


def check_script(model: str, script: str) -> Verdict:
    return check(parse_history(script), make_model(model))


@pytest.mark.parametrize(
    "model, script, rule, key, excerpt",
    [
        # A stale read is followed by a lost update, on the same key or on another one.
        (
            "register",
            "0w1 0w2 1r1 2r2 0w3 1r2 2r2",
            rules.LOST,
            "a",
            "returned 2 at 11.000 s, which shows a lost update: only 3 was possible",
        ),
        ("register", "0w1 0w2 1r1 2r2 0w1/b 0w2/b 1r1/b 2r1/b", rules.LOST, "b", "the worst of them"),
        ("key-value", "0p1 0p2 1g1 2g2 0p3 1g2 2g2", rules.LOST, "a", "only 3 was possible"),
        ("append", "0a1 0a2 1r1, 1r1,2 0a3 0a4 1r1,2,4 2r1,2,4", rules.LOST, "a", "it lacks 3, although append of 3"),
        ("grow-only-set", "0i1 0i2 1r1, 1r1,2 0i3 0i4 1r1,2,4 2r1,2,4", rules.LOST, "a", "it lacks 3, although add 3"),
        ("counter", "0i1 0i2 1r1 1r3 0i5 1r3 2r3", rules.LOST, "a", "the sum could only be 8, and 3 was read"),
        ("queue", "0e1 0e2 0e3 1d2 1d1 1d 2d", rules.LOST, "a", "3 (put in by process 0"),
        # These results were never correct.
        ("register", "0w1 0w2 1r1 2r2 2r9", rules.INVENTED, "a", "no operation ever wrote 9"),
        ("register", "0w1 0w2 1r1 2r2 0w7! 2r7", rules.REFUSED, "a", "which was reported as failed"),
        ("append", "0a1 0a2 1r1, 1r1,2 1r1,2,2", rules.TWICE, "a", "it holds 2 twice"),
        ("queue", "0e1 0e2 1d2 1d7", rules.INVENTED, "a", "7 was never put in"),
        ("counter", "0i1 0i2 1r1 1r3 1r9", rules.WRONG_SUM, "a", "9 was read"),
        # Updates or reads contradict each other.
        (
            "cas-register",
            "0w1 0w2 1r1 2r2 0c2-3 0c2-4 1r4",
            rules.LOST,
            "a",
            "which shows a lost update: only 3 was possible",
        ),
        ("append", "0a1 0a2 1r1, 0a3? 3a4? 1r1,2,3 2r1,2,4", rules.DIVERGED, "a", "this read has 4 there"),
        # An unacknowledged update is not called lost, and an old value is only stale if a newer one may still appear.
        ("append", "0a1? 1r1, 1a2 1r2, 1r2,", rules.VANISHED, "a", "this read has 2 there"),
        ("register", "0w1 0w2? 1r2 1r1 2r1", rules.VANISHED, "a", "returned 1"),
        ("register", "0w1 0w2 2r2 1r1 1r1", rules.STALE_OR_LOST, "a", "a stale read or a lost update"),
        ("register", "0w1 0w2 1r1", rules.STALE_OR_LOST, "a", "a stale read or a lost update"),
    ],
)
def test_worst_violation_is_reported(model: str, script: str, rule: str, key: str, excerpt: str) -> None:
    verdict = check_script(model, script)
    assert (verdict.rule, verdict.key) == (rule, key)
    assert excerpt in verdict.explanation
    assert "acknowledged" not in verdict.explanation or "?" not in script
    assert verdict.first_impossible is not None
    assert verdict.first_impossible["invoke_time"] in [op["invoke_time"] for op in verdict.core]


def test_reads_that_lack_a_lost_update_do_not_count_as_stale() -> None:
    verdict = check_script("register", "0w1 0w2 1r1 2r2 0w3 1r2 2r2 1r2")
    assert verdict.promises["stale_reads"]["count"] == 1
    assert "stale" not in check_script("register", "0w1 0w2 1r1 2r1").explanation


@pytest.mark.parametrize("planted", ["", rules.LOST, rules.INVENTED, rules.REPLACED_TWICE])
def test_array_code_classifies_a_large_register_like_the_general_code(
    planted: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng = Random(1)
    last = 0
    tokens = ["0w1", "0w2", "1r1", "1r2"]
    for number in range(3, 150):
        last = number
        tokens += [f"0w{number}", f"{rng.randint(1, 3)}r{number}"]
    tokens += {
        "": [],
        rules.LOST: ["0w999", f"1r{last}", f"2r{last}"],
        rules.INVENTED: ["1r998", f"2r{last}"],
        rules.REPLACED_TWICE: [f"0c{last}-997", f"0c{last}-996", "1r996"],
    }[planted]
    model = make_model("cas-register")
    history = parse_history(" ".join(tokens))
    unlimited = Budget(seconds=None)  # With a time limit, a busy machine would give a poorer explanation.
    monkeypatch.setattr(classifier, "MAX_TRACED_OPS", 0)
    expected = check(history, model, unlimited)
    monkeypatch.setattr(worst_violation, "_MIN_OPS_FOR_ARRAYS", 1)
    monkeypatch.setattr(worst_violation, "_ReadAnalysis", None)
    actual = check(History.of_columns(history.columns), model, unlimited)
    assert expected.rule == actual.rule == (planted or rules.STALE)
    assert expected.explanation == actual.explanation
    assert expected.core == actual.core


def allow_stale_reads(history: History, model: str) -> str:
    analysis = worst_violation._ReadAnalysis(make_model(model), list(history), BudgetMeter(Budget(seconds=None)))
    return type(analysis._check_allowing_stale(analysis._reads)).__name__


def test_stale_read_that_starts_with_its_update_has_the_verdict_of_one_that_starts_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rng = Random(1)
    calls = ["r", "r1", "r2", "r3", "r3", "w1", "w2", "w2?", "w3?", "w3!", "c1-2", "c2-3?", "c3-3", "c3-1"]
    histories = [
        parse_history(" ".join(f"{process}{rng.choice(calls)}" for process in range(rng.randint(2, 9))))
        for _ in range(500)
    ]
    outcomes = [allow_stale_reads(history, "cas-register") for history in histories]
    monkeypatch.setattr(worst_violation._ReadAnalysis, "_list_earliest_starts", lambda _, reads: [0] * len(reads))
    assert outcomes == [allow_stale_reads(history, "cas-register") for history in histories]
    assert min(outcomes.count("Valid"), outcomes.count("Invalid")) > 50


def test_stale_reads_of_different_values_do_not_all_overlap(monkeypatch: pytest.MonkeyPatch) -> None:
    checked = []
    monkeypatch.setattr(worst_violation._ReadAnalysis, "_check_linearizability", lambda _, ops: checked.extend(ops))
    allow_stale_reads(parse_history(" ".join(f"0w{value} 1r{value}" for value in range(100))), "cas-register")
    assert max(sum(other.invoked <= op.invoked < other.returned for other in checked) for op in checked) == 2

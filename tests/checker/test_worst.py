"""Of all that a history proves, the worst is told of: no earlier stale read hides a lost update, or a value from nowhere."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from splitbrain.checker import Budget, History, Verdict, check, make_model, rules
from splitbrain.checker.explain import severity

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


def history(script: str) -> History:
    """One operation after the other: "0w5 1r5/b 0a7? 0c5-6" is a write of 5 by process 0, a read of key b, an append without an answer, a cas."""
    events = []
    for number, word in enumerate(script.split()):
        told, _, key = word.partition("/")
        process, f, text = int(told[0]), FUNCTIONS[told[1]], told[2:].rstrip("?!")
        numbers = [int(each) for each in text.replace("-", ",").split(",") if each]
        value: Any = numbers if f == "cas" or "," in text or text == "[]" else next(iter(numbers), None)
        asks = f in {"read", "get", "dequeue"}
        of = {"process": process, "f": f, "key": key or "a"}
        kind = {"?": "info", "!": "fail"}.get(told[-1], "ok")
        events += [
            {**of, "type": "invoke", "value": None if asks else value, "t": 2 * number * SECOND},
            {**of, "type": kind, "value": value, "t": (2 * number + 1) * SECOND},
        ]
    return History.from_events(events)


def told(model: str, script: str) -> Verdict:
    return check(history(script), make_model(model))


@pytest.mark.parametrize(
    "model, script, rule, key, said",
    [
        # A stale read first, and then a loss: of the same key, and of another one.
        ("register", "0w1 0w2 1r1 2r2 0w3 1r2 2r2", rules.LOST, "a", "returned 2 at 11.000 s, which shows a lost update: only 3 was possible"),
        ("register", "0w1 0w2 1r1 2r2 0w1/b 0w2/b 1r1/b 2r1/b", rules.LOST, "b", "the worst of them"),
        ("key-value", "0p1 0p2 1g1 2g2 0p3 1g2 2g2", rules.LOST, "a", "only 3 was possible"),
        ("append", "0a1 0a2 1r1, 1r1,2 0a3 0a4 1r1,2,4 2r1,2,4", rules.LOST, "a", "it lacks 3, although append of 3"),
        ("grow-only-set", "0i1 0i2 1r1, 1r1,2 0i3 0i4 1r1,2,4 2r1,2,4", rules.LOST, "a", "it lacks 3, although add 3"),
        ("counter", "0i1 0i2 1r1 1r3 0i5 1r3 2r3", rules.LOST, "a", "the sum could only be 8, and 3 was read"),
        ("queue", "0e1 0e2 0e3 1d2 1d1 1d 2d", rules.LOST, "a", "3 (put in by process 0"),
        # Answers that were never right.
        ("register", "0w1 0w2 1r1 2r2 2r9", rules.INVENTED, "a", "no operation ever wrote 9"),
        ("register", "0w1 0w2 1r1 2r2 0w7! 2r7", rules.REFUSED, "a", "which was answered as failed"),
        ("append", "0a1 0a2 1r1, 1r1,2 1r1,2,2", rules.TWICE, "a", "it holds 2 twice"),
        ("queue", "0e1 0e2 1d2 1d7", rules.INVENTED, "a", "7 was never put in"),
        ("counter", "0i1 0i2 1r1 1r3 1r9", rules.WRONG_SUM, "a", "9 was read"),
        # Updates or reads that exclude each other.
        ("cas-register", "0w1 0w2 1r1 2r2 0c2-3 0c2-4 1r4", rules.REPLACED_TWICE, "a", "which shows a lost update: only 3 was possible"),
        ("append", "0a1 0a2 1r1, 0a3? 3a4? 1r1,2,3 2r1,2,4", rules.DIVERGED, "a", "this read has 4 there"),
        # What nobody had acknowledged is not called so, and a value that may still be overtaken is stale.
        ("append", "0a1? 1r1, 1a2 1r2, 1r2,", rules.DIVERGED, "a", "this read has 2 there"),
        ("register", "0w1 0w2? 1r2 1r1 2r1", rules.STALE, "a", "a stale read"),
        ("register", "0w1 0w2 2r2 1r1 1r1", rules.STALE, "a", "ms stale"),
        ("register", "0w1 0w2 1r1", rules.STALE, "a", "ms stale"),
    ],
)  # fmt: skip
def test_the_worst_is_told_of(model: str, script: str, rule: str, key: str, said: str) -> None:
    verdict = told(model, script)
    assert (verdict.rule, verdict.key) == (rule, key)
    assert said in verdict.explanation
    assert "acknowledged" not in verdict.explanation or "?" not in script
    assert verdict.first_impossible is not None
    assert verdict.first_impossible["invoke_time"] in [op["invoke_time"] for op in verdict.core]


def test_reads_that_lack_a_lost_update_are_not_called_stale() -> None:
    verdict = told("register", "0w1 0w2 1r1 2r2 0w3 1r2 2r2 1r2")
    assert "ms stale" in verdict.explanation  # the first read
    assert verdict.promises["stale_reads"]["count"] == 1
    assert "stale" not in told("register", "0w1 0w2 1r1 2r1").explanation


@pytest.mark.parametrize("planted", ["", rules.LOST, rules.INVENTED, rules.REPLACED_TWICE])
def test_of_a_large_register_the_same_is_told_on_arrays(planted: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its operations are not made, but what is worst about it is found all the same."""
    draw, last = Random(1), 0
    words = ["0w1", "0w2", "1r1"]
    for number in range(3, 150):
        last = number
        words += [f"0w{number}", f"{draw.randint(1, 3)}r{number}"]
    words += {
        "": [],
        rules.LOST: ["0w999", f"1r{last}", f"2r{last}"],
        rules.INVENTED: ["1r998", f"2r{last}"],
        rules.REPLACED_TWICE: [f"0c{last}-997", f"0c{last}-996", "1r996"],
    }[planted]
    model, given = make_model("cas-register"), history(" ".join(words))
    unhurried = Budget(seconds=None)  # with a time limit, a busy machine gets a poorer explanation
    readable = check(given, model, unhurried)
    monkeypatch.setattr(severity, "_MANY", 1)
    monkeypatch.setattr(severity, "_Parts", None)
    quickly = check(History.of_columns(given.columns), model, unhurried)
    assert readable.rule == quickly.rule == (planted or rules.STALE)
    assert readable.explanation == quickly.explanation
    assert readable.core == quickly.core

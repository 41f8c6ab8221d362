"""Objects that begin with any value: against trying each first value by brute force."""

from __future__ import annotations

from random import Random
from typing import Any

import families
import pytest
import referee
import simulate
from share import seeds

from splitbrain.checker import Budget, History, HistoryError, ModelError, Op, check, make_model
from splitbrain.checker.command import parse_initial_value
from splitbrain.checker.models.base import Start

SMALL = [[], [1], [2], [1, 2], [2, 1], [0], [0, 1], [1, 0], [0, 2], [2, 0]]
STARTS: dict[str, list[Any]] = {
    "register": [None, *range(9)],
    "mutex": ["free", "held"],
    "owner-lock": [None, "a", "b", *range(9)],
    "set": [[], [1]],
    "counter": list(range(-12, 25)),
    "append": SMALL,
    "grow-only-set": SMALL,
    "kv": [],  # what answers begin with
}


@pytest.mark.parametrize("name", sorted(STARTS))
def test_any_first_value_may_explain_a_history(name: str) -> None:
    """Random histories over small values; the first values that could matter are tried one by one."""
    unknown, seen = make_model(name, Start.UNKNOWN), set()
    for seed in seeds(250):
        draw = Random(seed)
        operations = simulate.small_history(draw, make_model(name), most=7)
        if name == "set":
            shapes = [draw.choice(families.SET_SHAPES) for _ in operations]
            spans = [(op.invoked, op.returned) for op in operations]
            operations = simulate.build_operations(shapes, spans)
        if name in {"append", "grow-only-set"}:
            operations = [op for op in operations if len(set(op.result or ()) | {op.value or 0}) <= 2]
            operations = [op for op in operations if all(each in {0, 1, 2} for each in op.result or ())]
        met = [op.value[0] if op.f == "cas" else op.result or "" for op in operations] if name == "kv" else []
        starts = STARTS[name] or sorted({"", *(text[:end] for text in met for end in range(len(text) + 1))})
        expected = any(referee.is_linearizable(make_model(name, start), operations) for start in starts)
        assert referee.is_linearizable(unknown, operations) == expected, seed
        verdict = check(History(operations), unknown, Budget(seconds=None, steps=1 << 18), workers=1)
        assert verdict.verdict == ("valid" if expected else "invalid"), seed
        seen.add(expected)
    assert seen == {True, False}


def test_each_key_begins_as_it_likes() -> None:
    """Two keys, each with a first value that nobody wrote; a second one is too many."""
    reads = [("x", 1), ("y", 2), ("x", 1)]
    operations = [
        Op(process=n, f="read", key=key, type="ok", result=value, invoked=2 * n, returned=2 * n + 1)
        for n, (key, value) in enumerate(reads)
    ]
    model = make_model("cas-register", parse_initial_value("unknown"))
    assert check(History(operations), model, witness=True).verdict == "valid"
    other = Op(process=9, f="read", key="x", type="ok", result=3, invoked=20, returned=21)
    assert check(History([*operations, other]), model).verdict == "invalid"


def test_nil_is_a_value_and_not_an_unknown_one() -> None:
    """The deletion leaves nil, so one of the two cas can't have met 3, which nothing else had brought."""
    asked = [("cas", [3, 3], 0, 4), ("delete", None, 1, 2), ("cas", [3, 1], 3, 5)]
    operations = [
        Op(process=n, f=f, value=value, type="ok", result=value, invoked=invoked, returned=returned)
        for n, (f, value, invoked, returned) in enumerate(asked)
    ]
    assert check(History(operations), make_model("register", Start.UNKNOWN)).verdict == "invalid"


def test_an_unknown_value_does_not_ask_for_more_than_the_model() -> None:
    """A row that is missing for a while is allowed unless there has to be one order of all operations."""
    found: list[list[int]] = [[1], [], [1]]
    reads = [
        Op(process=1, f="read", type="ok", result=each, invoked=2 * n, returned=2 * n + 1)
        for n, each in enumerate(found, 1)
    ]
    stale = History([Op(process=0, f="add", value=1, type="ok", result=1, invoked=0, returned=1), *reads])
    assert check(stale, make_model("set-full", Start.UNKNOWN)).verdict == "valid"
    assert check(stale, make_model("set-full", Start.UNKNOWN, linearizable=True)).verdict == "invalid"
    with pytest.raises(ModelError, match="only with --linearizable"):
        make_model("comments", Start.UNKNOWN)


def test_transactions_may_begin_with_any_values() -> None:
    model = make_model("txn", Start.UNKNOWN)
    for steps, expected in (
        ([["r", "x", 5], ["r", "y", 7]], "valid"),
        ([["r", "x", 5], ["r", "x", 6]], "invalid"),
        ([["w", "x", 5], ["r", "x", 6]], "invalid"),
    ):
        operations = [
            Op(process=n, f="txn", value=[step], type="ok", result=[step], invoked=2 * n, returned=2 * n + 1)
            for n, step in enumerate(steps)
        ]
        assert check(History(operations), model, witness=True).verdict == expected


def test_not_every_model_can_begin_with_any_value() -> None:
    with pytest.raises(ModelError, match="model queue can't begin with an unknown value"):
        make_model("queue", Start.UNKNOWN)
    append = Op(process=0, f="append", value=1, type="ok", invoked=0, returned=1)
    with pytest.raises(HistoryError, match="the first value must not be unknown"):
        check(History([append]), make_model("key-value", Start.UNKNOWN))
    with pytest.raises(HistoryError, match="the first values must not be unknown"):
        check(
            History([Op(process=0, f="txn", value=[["append", "x", 1]], invoked=0)]), make_model("txn", Start.UNKNOWN)
        )
    assert make_model("bank", Start.UNKNOWN).name == "bank"

"""Tests models with an unknown initial value, with examples and by trying every initial value."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from splitbrain.checker import Budget, History, HistoryError, ModelError, Op, check, make_model
from splitbrain.checker.file_check import parse_initial_value
from splitbrain.checker.models.base import Start
from tests.support.checker import brute_force as referee
from tests.support.checker import model_operations as families
from tests.support.checker import random_histories as simulate
from tests.support.sampling import seeds

SMALL_LISTS = [[], [1], [2], [1, 2], [2, 1], [0], [0, 1], [1, 0], [0, 2], [2, 0]]
INITIAL_VALUES: dict[str, list[Any]] = {
    "register": [None, *range(9)],
    "mutex": ["free", "held"],
    "owner-lock": [None, "a", "b", *range(9)],
    "set": [[], [1]],
    "counter": list(range(-12, 25)),
    "append": SMALL_LISTS,
    "grow-only-set": SMALL_LISTS,
    "kv": [],  # These depend on the history; see `candidate_initial_values`.
}


def candidate_initial_values(name: str, operations: list[Op]) -> list[Any]:
    """Returns every initial value that could explain the history. For strings, these are the observed prefixes."""
    if name != "kv":
        return INITIAL_VALUES[name]
    prefixes = {""}
    for op in operations:
        observed = op.result or ""
        if op.f == "cas":
            observed = op.value[0]
        prefixes.update(observed[:end] for end in range(len(observed) + 1))
    return sorted(prefixes)


@pytest.mark.parametrize("name", sorted(INITIAL_VALUES))
def test_random_histories_are_valid_if_and_only_if_some_initial_value_explains_them(name: str) -> None:
    unknown = make_model(name, Start.UNKNOWN)
    verdicts = set()
    for seed in seeds(250):
        rng = Random(seed)
        operations = simulate.small_history(rng, make_model(name), most=7)
        if name == "set":
            shapes = [rng.choice(families.SET_SHAPES) for _ in operations]
            spans = [(op.invoked, op.returned) for op in operations]
            operations = simulate.build_operations(shapes, spans)
        if name in {"append", "grow-only-set"}:
            operations = [op for op in operations if len(set(op.result or ()) | {op.value or 0}) <= 2]
            operations = [op for op in operations if all(element in {0, 1, 2} for element in op.result or ())]
        starts = candidate_initial_values(name, operations)
        expected = any(referee.is_linearizable(make_model(name, start), operations) for start in starts)
        assert referee.is_linearizable(unknown, operations) == expected, seed
        verdict = check(
            History(operations), unknown, Budget(seconds=None, steps=1 << 18), workers=1, require_success=False
        )
        assert verdict.verdict == ("valid" if expected else "invalid"), seed
        verdicts.add(expected)
    assert verdicts == {True, False}


def test_each_key_has_one_independent_initial_value() -> None:
    reads = [("x", 1), ("y", 2), ("x", 1)]
    operations = [
        Op(process=n, f="read", key=key, type="ok", result=value, invoked=2 * n, returned=2 * n + 1)
        for n, (key, value) in enumerate(reads)
    ]
    model = make_model("cas-register", parse_initial_value("unknown"))
    assert check(History(operations), model, witness=True).verdict == "valid"
    other = Op(process=9, f="read", key="x", type="ok", result=3, invoked=20, returned=21)
    assert check(History([*operations, other]), model).verdict == "invalid"


def test_nil_is_distinct_from_an_unknown_value() -> None:
    """The delete leaves nil and nothing writes 3 again, so the later cas cannot find 3."""
    calls = [("cas", [3, 3], 0, 4), ("delete", None, 1, 2), ("cas", [3, 1], 3, 5)]
    operations = [
        Op(process=n, f=f, value=value, type="ok", result=value, invoked=invoked, returned=returned)
        for n, (f, value, invoked, returned) in enumerate(calls)
    ]
    assert check(History(operations), make_model("register", Start.UNKNOWN)).verdict == "invalid"


def test_an_unknown_initial_value_does_not_make_a_model_stricter() -> None:
    """An element may be missing from reads for a while, unless the set has to be linearizable."""
    results: list[list[int]] = [[1], [], [1]]
    reads = [
        Op(process=1, f="read", type="ok", result=result, invoked=2 * n, returned=2 * n + 1)
        for n, result in enumerate(results, 1)
    ]
    stale = History([Op(process=0, f="add", value=1, type="ok", result=1, invoked=0, returned=1), *reads])
    assert check(stale, make_model("set-full", Start.UNKNOWN)).verdict == "valid"
    assert check(stale, make_model("set-full", Start.UNKNOWN, linearizable=True)).verdict == "invalid"
    with pytest.raises(ModelError, match="only with --linearizable"):
        make_model("comments", Start.UNKNOWN)


def test_transactions_support_unknown_initial_values() -> None:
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


def test_unsupported_models_and_operations_reject_an_unknown_initial_value() -> None:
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

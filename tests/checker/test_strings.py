"""Strings with unique appends are checked like registers, and long histories of strings get short counterexamples."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import pytest
from msgspec.structs import replace

from splitbrain.checker import Budget, History, Op, algorithms, check
from splitbrain.checker.budget import BudgetMeter
from splitbrain.checker.models.string_key_value import KeyValueStrings
from splitbrain.checker.models.string_pieces import split_strings
from splitbrain.checker.verdict import Invalid, Valid
from tests.support.checker import brute_force as referee
from tests.support.checker.random_histories import with_timestamps
from tests.support.sampling import seeds

MODEL = KeyValueStrings()


def simulate_store(
    rng: Random, count: int, name: Callable[[int], str], info_rate: float = 0.02, deletes: int = 1
) -> list[Op]:
    """Returns a valid history, in which operation n takes effect at the position 1,000 * n."""
    operations, state, earlier = [], "", [""]
    for number in range(1, count + 1):
        f = rng.choice(["get"] * 8 + ["append"] * 8 + ["put", "put", "cas"] + ["delete"] * deletes)
        value = {"get": None, "delete": None, "cas": [rng.choice(earlier[-2:]), name(number)]}.get(f, name(number))
        start, end = (
            1_000 * (number + offset) + 2 * (number % 400) for offset in (-rng.randint(1, 2), rng.randrange(2))
        )
        op = Op(process=number, f=f, value=value, type="ok", invoked=start + 2_000, returned=end + 2_001)
        op = replace(op, result=state) if f == "get" else op
        after = MODEL.step(state, op)
        if rng.random() < info_rate:
            op = replace(op, type="info", result=None, returned=None)
            after = rng.choice([after, state])
        elif after is None:
            op = replace(op, type="fail")
        state = state if after is None else after
        earlier += [state] * (f == "get" and op.type == "ok")
        operations.append(with_timestamps(op))
    return sorted(operations, key=lambda op: op.invoked)


def name_uniquely(number: int) -> str:
    return f"<{number}>"


def test_splits_leave_out_dead_ends_and_share_prefixes() -> None:
    splits = split_strings(["p12", "p123", "p", "q"], {"p", "p4"}, ["1", "12", "3", "9"])
    assert splits.last_pieces == {"p": ["p"], "p12": [("12",)], "p123": [("3",)], "q": []}
    assert splits.predecessors == {"p": set(), ("12",): {"p"}, ("3",): {("12",)}}
    assert not splits.is_ambiguous
    assert split_strings(["p12"], {"p"}, ["1", "12", "2"]).is_ambiguous


@pytest.mark.parametrize("name", [name_uniquely, lambda number: f"{number:b}"], ids=["delimited", "ambiguous"])
def test_verdicts_agree_with_brute_force(name: Callable[[int], str]) -> None:
    verdicts = set()
    for seed in seeds(4_000):
        rng = Random(seed)
        operations = simulate_store(rng, rng.randint(2, 8), name, info_rate=0.2)
        index = rng.randrange(len(operations))
        if operations[index].f == "get" and operations[index].type == "ok":
            pieces = [op.value for op in operations if isinstance(op.value, str)] or [""]
            operations[index] = replace(operations[index], result="".join(rng.choices(pieces, k=rng.randrange(4))))
        outcome = algorithms.check_object_linearizability(MODEL, operations, BudgetMeter(Budget(seconds=None)))
        assert isinstance(outcome, Valid if referee.is_linearizable(MODEL, operations) else Invalid), seed
        if isinstance(outcome, Valid):
            assert referee.find_witness_error(MODEL, operations, outcome.witness) == "", seed
        verdicts.add(type(outcome))
    assert verdicts == {Valid, Invalid}


def test_append_that_is_read_in_two_places_is_invalid() -> None:
    calls = [("put", "p", None), ("put", "q", None), ("append", "a", None), ("get", None, "pa"), ("get", None, "qa")]
    operations = [
        with_timestamps(Op(process=n, f=f, value=value, result=result, type="ok", invoked=n, returned=10 + n))
        for n, (f, value, result) in enumerate(calls)
    ]
    verdict = check(History(operations), MODEL)
    assert (verdict.verdict, len(verdict.core), verdict.core_is_sufficient) == ("invalid", 5, True)


def test_unique_appends_need_no_search() -> None:
    verdict = check(History(simulate_store(Random(1), 150, name_uniquely, info_rate=0, deletes=0)), MODEL)
    assert (verdict.verdict, verdict.way) == ("valid", "zones")


@pytest.mark.parametrize(
    "name,start", [(name_uniquely, "the initial state"), (lambda number: "abcdefgh"[number % 8], "any state")]
)
def test_stale_read_in_a_long_history_gets_a_short_proof(name: Callable[[int], str], start: str) -> None:
    operations = simulate_store(Random(2), 190, name, deletes=0)
    reads = [index for index, op in enumerate(operations) if op.f == "get" and len(op.result or "") > 2]
    operations[reads[-1]] = replace(operations[reads[-1]], result=operations[reads[0]].result)
    verdict = check(History(operations), MODEL, Budget(steps=20_000, seconds=None))
    assert (verdict.verdict, verdict.core_from, verdict.core_is_sufficient) == ("invalid", start, True)
    assert len(verdict.core) <= 8


def test_counterexample_leaves_out_what_only_a_dropped_cas_has_seen() -> None:
    calls = [("put", "a", None), ("append", "b", None), ("cas", ["ab", "c"], None), ("get", None, "zz")]
    operations = [
        Op(process=0, f=f, value=value, result=result, type="ok", invoked=2 * number, returned=2 * number + 1)
        for number, (f, value, result) in enumerate(calls)
    ]
    assert [row["f"] for row in check(History(operations), MODEL).core] == ["get"]

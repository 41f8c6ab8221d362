"""Every way to a verdict agrees with brute force, each reduction may be switched off, and every witness can be replayed."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from random import Random

import pytest
import referee
import simulate
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from share import drawn, seeds

from splitbrain.checker import algorithms
from splitbrain.checker.budget import Budget, BudgetMeter
from splitbrain.checker.fast import append_only
from splitbrain.checker.history import Op
from splitbrain.checker.models.base import Model
from splitbrain.checker.models.lists import AppendList
from splitbrain.checker.models.locks import Mutex
from splitbrain.checker.models.registers import Register
from splitbrain.checker.models.strings import KeyValueStrings
from splitbrain.checker.search import depth
from splitbrain.checker.search.dispatch import ObjectSearch
from splitbrain.checker.search.problem import Problem
from splitbrain.checker.search.sweep import Reductions, Sweep
from splitbrain.checker.verdict import GaveUp, Invalid, Outcome, Valid

REGISTER_SHAPES: list[simulate.Shape] = [
    ("read", None, None),
    ("read", None, 1),
    ("read", None, 2),
    ("write", 1, None),
    ("write", 2, None),
    ("cas", [None, 1], None),
    ("cas", [1, 2], None),
    ("cas", [2, 1], None),
]
LIST_SHAPES: list[simulate.Shape] = [
    ("append", 1, None),
    ("append", 2, None),
    ("read", None, []),
    ("read", None, [1]),
    ("read", None, [2]),
    ("read", None, [1, 2]),
    ("read", None, [1, 1]),
]
STRING_SHAPES: list[simulate.Shape] = [
    ("append", "a", None),
    ("put", "b", None),
    ("get", None, ""),
    ("get", None, "a"),
    ("get", None, "b"),
    ("get", None, "ba"),
]

LOCK_SHAPES: list[simulate.Shape] = [("acquire", None, None), ("release", None, None)]


def meter() -> BudgetMeter:
    return BudgetMeter(Budget(seconds=None))


def outcomes(model: Model, operations: Sequence[Op]) -> dict[str, Outcome]:
    """What every way says, those that only approximate included."""
    problem = Problem(model, operations)
    said: dict[str, Outcome] = {
        "depth": depth.search(problem, meter(), 1 << 16),
        "depth, oldest first": depth.search(problem, meter(), 1 << 16, oldest_first=True),
        "sweep": Sweep(problem, meter(), 1 << 16).decide(),
        "prefixes": append_only.decide(problem),
        "relaxed": Sweep(problem, meter(), 1 << 6, relaxed=True).decide(),
        "beam": Sweep(problem, meter(), 1 << 20, width=2).decide(),
        "portfolio": algorithms.decide(model, operations, meter()),
    }
    narrowed = algorithms.build_problem(model, operations)
    if narrowed.model is not model:
        said["narrowed, depth"] = depth.search(narrowed, meter(), 1 << 16)
        said["narrowed, sweep"] = Sweep(narrowed, meter(), 1 << 16).decide()
    search = ObjectSearch(problem, meter())
    said["settling"] = search.check_info_ops()
    said["settled, zones"] = search.check_zones()
    said["settled, depth"] = search.run_depth_first(meter(), 1 << 16)
    said["settled, sweep"] = search.run_sweep(meter(), 1 << 16)
    return said


def find_disagreements(model: Model, operations: Sequence[Op]) -> list[str]:
    """The ways that contradict the referee, or that prove validity by an order that is none."""
    expected = referee.is_linearizable(model, operations)
    wrong = []
    for way, outcome in outcomes(model, operations).items():
        if isinstance(outcome, Valid):
            fault = referee.find_witness_error(model, operations, outcome.witness)
            if not expected or fault:
                wrong.append(f"{way}: valid, {fault or 'but there is no order'}")
        elif isinstance(outcome, Invalid) and expected:
            wrong.append(f"{way}: invalid")
        elif isinstance(outcome, GaveUp) and way in {"depth", "depth, oldest first", "sweep", "portfolio"}:
            wrong.append(f"{way}: gave up on {len(operations)} operations: {outcome.reason}")
    return wrong


@pytest.mark.parametrize(
    "model,shapes,count",
    [
        (Register(), REGISTER_SHAPES, 1),
        (Register(), REGISTER_SHAPES, 2),
        (AppendList(), LIST_SHAPES, 2),
        pytest.param(AppendList(), LIST_SHAPES, 3, marks=pytest.mark.thorough("checker")),
        (KeyValueStrings(), STRING_SHAPES, 2),
        (Mutex(), LOCK_SHAPES, 3),
        (Mutex("held"), LOCK_SHAPES, 3),
    ],
)
def test_all_small_histories_are_judged_as_by_the_definition(
    model: Model, shapes: list[simulate.Shape], count: int
) -> None:
    """Fast path, search and brute force agree on every history of so many operations."""
    for spans in simulate.interleavings(count):
        for chosen in itertools.product(shapes, repeat=count):
            operations = simulate.build_operations(chosen, spans)
            assert find_disagreements(model, operations) == [], operations


@pytest.mark.thorough("checker")
@pytest.mark.parametrize(
    "model,shapes,count,one_in",
    [
        (Register(), REGISTER_SHAPES, 3, 1),
        (Register(), REGISTER_SHAPES, 4, 31),
        (AppendList(), LIST_SHAPES, 4, 31),
        (KeyValueStrings(), STRING_SHAPES, 3, 3),
        (Mutex(), LOCK_SHAPES, 5, 1),
    ],
)
def test_larger_small_histories_are_judged_as_by_the_definition(
    model: Model, shapes: list[simulate.Shape], count: int, one_in: int
) -> None:
    """The same with three operations, and one in so many (a prime) with four."""
    every = itertools.product(simulate.interleavings(count), itertools.product(shapes, repeat=count))
    for spans, chosen in drawn(itertools.islice(every, 0, None, one_in)):
        operations = simulate.build_operations(chosen, spans)
        assert find_disagreements(model, operations) == [], operations


@settings(max_examples=400, deadline=None, derandomize=True, suppress_health_check=list(HealthCheck))
@given(st.integers(0, 1 << 32), st.sampled_from([Register(), AppendList()]))
def test_random_histories_are_judged_as_by_the_definition(seed: int, model: Model) -> None:
    """Up to nine operations with equal stamps, repeated values, unanswered operations and refused cas."""
    operations = simulate.small_history(Random(seed), model)
    assert find_disagreements(model, operations) == []


@pytest.mark.parametrize("switch", Reductions._fields[:-1])
def test_a_reduction_switched_off_changes_no_verdict(switch: str) -> None:
    """Each reduction off: the verdict must not change, the node count may."""
    without = Reductions(**{switch: False})
    for seed in seeds(300):
        model: Model = Register() if seed % 3 else AppendList()
        operations = simulate.small_history(Random(seed), model)
        outcome = Sweep(Problem(model, operations), meter(), 1 << 16, reductions=without).decide()
        assert isinstance(outcome, Valid) == referee.is_linearizable(model, operations), seed
        if isinstance(outcome, Valid):
            assert referee.find_witness_error(model, operations, outcome.witness) == "", seed


def test_each_reduction_saves_work_somewhere() -> None:
    """A switch that does nothing would pass the test above."""
    spent = dict.fromkeys(["none", *Reductions._fields[:-1]], 0)
    for seed in seeds(60):
        history = simulate.register_history(Random(seed), operations=60, clients=5, unanswered=0.1, values=2)
        problem = Problem(Register(), history.operations)
        for switch in spent:
            counted = meter()
            off = Reductions() if switch == "none" else Reductions(**{switch: False})
            Sweep(problem, counted, 3000, reductions=off).decide()
            spent[switch] += counted.steps
    assert all(steps > spent["none"] for switch, steps in spent.items() if switch != "none"), spent


@pytest.mark.parametrize("way", ["zones", "depth first", "relaxed sweep", "beam of 32", "sweep"])
def test_the_others_answer_alike_when_a_way_is_starved(way: str) -> None:
    """Each algorithm is starved in turn, so that the next one in line is exercised."""
    for seed in seeds(120):
        model = Register()
        operations = simulate.small_history(Random(seed), model)
        problem = Problem(model, operations)
        both = itertools.chain(
            algorithms.quick_algorithms(problem, meter()), algorithms.thorough_algorithms(problem, meter())
        )
        rest = ((name, tried) for name, tried in both if name != way)
        outcome = algorithms.run_algorithms(rest, meter()).outcome
        if not isinstance(outcome, GaveUp):
            assert isinstance(outcome, Valid) == referee.is_linearizable(model, operations), seed


def test_an_unanswered_write_of_the_present_value_may_hide_another_write() -> None:
    """The prototype, and the sweep for a while, left it out, since it "changes nothing": a false alarm.

    1; write 2 beside an unanswered write 1 and a cas from 1 to 3, which returns first; read 3.
    """
    operations = [
        Op(process=0, f="write", value=1, type="ok", invoked=0, returned=1),
        Op(process=1, f="write", value=1, invoked=2),
        Op(process=2, f="write", value=2, type="ok", invoked=3, returned=6),
        Op(process=3, f="cas", value=[1, 3], type="ok", invoked=4, returned=5),
        Op(process=4, f="read", result=3, type="ok", invoked=7, returned=8),
    ]
    assert referee.is_linearizable(Register(), operations)
    assert find_disagreements(Register(), operations) == []


def test_a_beam_never_says_invalid_and_a_relaxed_search_never_says_valid() -> None:
    """The prototype did, for one revision."""
    valid, invalid = Random(1), Random(2)
    good = simulate.register_history(valid, operations=40, clients=4, unanswered=0.1, values=3)
    bad = simulate.plant_stale_read(
        invalid, simulate.register_history(invalid, operations=80, clients=3, unanswered=0.1)
    )
    assert bad is not None
    assert isinstance(Sweep(Problem(Register(), good.operations), meter(), 1 << 20, width=64).decide(), Valid)
    assert isinstance(Sweep(Problem(Register(), good.operations), meter(), 1 << 12, relaxed=True).decide(), GaveUp)
    assert isinstance(Sweep(Problem(Register(), bad.operations), meter(), 1 << 20, width=64).decide(), GaveUp)
    assert isinstance(Sweep(Problem(Register(), bad.operations), meter(), 1 << 12, relaxed=True).decide(), Invalid)


@pytest.mark.parametrize("seed", range(6))
def test_large_valid_histories_are_valid_by_a_witness(seed: int) -> None:
    history = simulate.register_history(
        Random(seed), operations=600, clients=4 + seed, unanswered=0.02, values=0 if seed % 2 else 5
    )
    for way in (lambda p: depth.search(p, meter(), 1 << 18), lambda p: Sweep(p, meter(), 1 << 20, width=256).decide()):
        outcome = way(Problem(Register(), history.operations))
        if isinstance(outcome, Valid):
            assert referee.find_witness_error(Register(), history.operations, outcome.witness) == ""
    assert isinstance(algorithms.decide(Register(), history.operations, meter()), Valid)


def test_concurrent_appends_to_a_string_have_few_states() -> None:
    """Twelve concurrent appends have 479,001,600 orders, and a get that shows one of them has thirteen prefixes."""
    letters = "abcdefghijkl"
    appends = [Op(process=n, f="append", value=c, type="ok", invoked=n, returned=20 + n) for n, c in enumerate(letters)]
    for answer, expected in ((letters[::-1], Valid), (letters[:-1], Invalid)):
        get = Op(process=50, f="get", result=answer, type="ok", invoked=60, returned=61)
        outcome = algorithms.decide(KeyValueStrings(), [*appends, get], BudgetMeter(Budget(steps=60_000, seconds=None)))
        assert isinstance(outcome, expected)


def test_unanswered_operations_cost_depth_first_few_nodes() -> None:
    """17,425 steps for 12,000 operations; 18,978 if unseen ones are tried, 29,697 if nodes that used more are kept apart."""
    counted = meter()
    for clients, unanswered, values in ((20, 0.1, 5), (30, 0.2, 5), (30, 0.4, 5), (40, 0.5, 6)):
        for seed in range(6):
            history = simulate.register_history(
                Random(seed), operations=500, clients=clients, unanswered=unanswered, values=values
            )
            problem = Problem(Register(), history.operations)
            for oldest_first in (False, True):
                spent = meter() if oldest_first else counted
                outcome = depth.search(problem, spent, 1 << 16, oldest_first=oldest_first)
                assert isinstance(outcome, Valid)
                assert referee.find_witness_error(Register(), history.operations, outcome.witness) == ""
    assert counted.steps < 18_000


@pytest.mark.parametrize("seed", range(10))
def test_large_lists_are_decided_by_their_prefixes(seed: int) -> None:
    history = simulate.list_history(Random(seed), operations=300, clients=6, unanswered=0.05)
    outcome = append_only.decide(Problem(AppendList(), history.operations))
    assert isinstance(outcome, Valid)
    assert referee.find_witness_error(AppendList(), history.operations, outcome.witness) == ""

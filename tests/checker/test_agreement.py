"""Tests that the plain Python algorithms agree with brute force and give valid witnesses, even without a reduction."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from random import Random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from splitbrain.checker import algorithms
from splitbrain.checker.budget import Budget, BudgetMeter
from splitbrain.checker.fast import append_only
from splitbrain.checker.history import Op
from splitbrain.checker.models.base import Model
from splitbrain.checker.models.lists import AppendList
from splitbrain.checker.models.locks import Mutex
from splitbrain.checker.models.registers import Register
from splitbrain.checker.models.string_key_value import KeyValueStrings
from splitbrain.checker.search import depth_first
from splitbrain.checker.search.breadth_first_search import Reductions, Sweep
from splitbrain.checker.search.dispatch import ObjectSearch
from splitbrain.checker.search.problem import Problem
from splitbrain.checker.verdict import GaveUp, Invalid, Outcome, Valid
from tests.support.checker import brute_force as referee
from tests.support.checker import random_histories as simulate
from tests.support.sampling import REPETITION, sample_for_tier, scaled_count, seeds, tiered_params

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


def make_meter() -> BudgetMeter:
    return BudgetMeter(Budget(seconds=None))


def run_all_algorithms(model: Model, operations: Sequence[Op]) -> dict[str, Outcome]:
    """Returns the outcome of each algorithm by name, including the algorithms that may give up."""
    problem = Problem(model, operations)
    outcomes: dict[str, Outcome] = {
        "depth": depth_first.run_depth_first_search(problem, make_meter(), 1 << 16),
        "depth, oldest first": depth_first.run_depth_first_search(problem, make_meter(), 1 << 16, oldest_first=True),
        "sweep": Sweep(problem, make_meter(), 1 << 16).decide(),
        "prefixes": append_only.check_append_only_history(problem),
        "relaxed": Sweep(problem, make_meter(), 1 << 6, relaxed=True).decide(),
        "beam": Sweep(problem, make_meter(), 1 << 20, width=2).decide(),
        "portfolio": algorithms.check_object_linearizability(model, operations, make_meter()),
    }
    narrowed = algorithms.encode_operations_for_linearizability_check(model, operations)
    if narrowed.model is not model:
        outcomes["narrowed, depth"] = depth_first.run_depth_first_search(narrowed, make_meter(), 1 << 16)
        outcomes["narrowed, sweep"] = Sweep(narrowed, make_meter(), 1 << 16).decide()
    search = ObjectSearch(problem, make_meter())
    outcomes["settling"] = search.check_info_ops()
    outcomes["settled, zones"] = search.check_zones()
    outcomes["settled, depth"] = search.run_depth_first(make_meter(), 1 << 16)
    outcomes["settled, sweep"] = search.run_sweep(make_meter(), 1 << 16)
    return outcomes


def find_disagreements(model: Model, operations: Sequence[Op]) -> list[str]:
    """Returns a message for each algorithm that contradicts brute force, returns a bad witness, or wrongly gives up."""
    expected = referee.is_linearizable(model, operations)
    problems = []
    for algorithm, outcome in run_all_algorithms(model, operations).items():
        if isinstance(outcome, Valid):
            witness_error = referee.find_witness_error(model, operations, outcome.witness)
            if not expected or witness_error:
                problems.append(f"{algorithm}: valid, {witness_error or 'but there is no order'}")
        elif isinstance(outcome, Invalid) and expected:
            problems.append(f"{algorithm}: invalid")
        elif isinstance(outcome, GaveUp) and algorithm in {"depth", "depth, oldest first", "sweep", "portfolio"}:
            problems.append(f"{algorithm}: gave up on {len(operations)} operations: {outcome.reason}")
    return problems


@pytest.mark.parametrize(
    "model,shapes,count",
    [
        (Register(), REGISTER_SHAPES, 1),
        (Register(), REGISTER_SHAPES, 2),
        (AppendList(), LIST_SHAPES, 2),
        pytest.param(AppendList(), LIST_SHAPES, 3, marks=pytest.mark.thorough),
        (KeyValueStrings(), STRING_SHAPES, 2),
        (Mutex(), LOCK_SHAPES, 3),
        pytest.param(Mutex("held"), LOCK_SHAPES, 3, marks=pytest.mark.thorough),
        (Mutex("held"), LOCK_SHAPES, 2),
    ],
)
def test_all_small_histories_agree_with_brute_force(model: Model, shapes: list[simulate.Shape], count: int) -> None:
    """The fast algorithms, the searches and brute force agree on every history of `count` operations."""
    for spans in simulate.interleavings(count):
        for op_shapes in itertools.product(shapes, repeat=count):
            operations = simulate.build_operations(op_shapes, spans)
            assert find_disagreements(model, operations) == [], operations


@pytest.mark.thorough
@pytest.mark.parametrize(
    "model,shapes,count,one_in",
    [
        (Register(), REGISTER_SHAPES, 3, 1),
        pytest.param(Register(), REGISTER_SHAPES, 4, 31, marks=REPETITION),
        pytest.param(AppendList(), LIST_SHAPES, 4, 31, marks=REPETITION),
        (KeyValueStrings(), STRING_SHAPES, 3, 3),
        pytest.param(Mutex(), LOCK_SHAPES, 5, 1, marks=REPETITION),
    ],
)
def test_sampled_longer_histories_agree_with_brute_force(
    model: Model, shapes: list[simulate.Shape], count: int, one_in: int
) -> None:
    """Checks one history in every `one_in`, which is a prime where there are too many histories to check them all."""
    cases = itertools.product(simulate.interleavings(count), itertools.product(shapes, repeat=count))
    for spans, op_shapes in sample_for_tier(itertools.islice(cases, 0, None, one_in)):
        operations = simulate.build_operations(op_shapes, spans)
        assert find_disagreements(model, operations) == [], operations


@settings(max_examples=scaled_count(400), suppress_health_check=list(HealthCheck))
@given(st.integers(0, 1 << 32), st.sampled_from([Register(), AppendList()]))
def test_random_histories_agree_with_brute_force(seed: int, model: Model) -> None:
    """Each history has up to nine operations, with equal timestamps, repeated values, info ops and failed cas."""
    operations = simulate.small_history(Random(seed), model)
    assert find_disagreements(model, operations) == []


@pytest.mark.parametrize("switch", Reductions._fields[:-1])
def test_disabling_a_reduction_changes_no_verdict(switch: str) -> None:
    reductions = Reductions(**{switch: False})
    for seed in seeds(300):
        model = (AppendList(), Register(), Register())[seed % 3]
        operations = simulate.small_history(Random(seed), model)
        outcome = Sweep(Problem(model, operations), make_meter(), 1 << 16, reductions=reductions).decide()
        assert isinstance(outcome, Valid) == referee.is_linearizable(model, operations), seed
        if isinstance(outcome, Valid):
            assert referee.find_witness_error(model, operations, outcome.witness) == "", seed


def test_each_reduction_saves_steps() -> None:
    """A switch that had no effect would also pass the previous test."""
    steps_by_switch = dict.fromkeys(["none", *Reductions._fields[:-1]], 0)
    for seed in seeds(60):
        history = simulate.register_history(Random(seed), operations=60, clients=5, unanswered=0.1, values=2)
        problem = Problem(Register(), history.operations)
        for switch in steps_by_switch:
            meter = make_meter()
            reductions = Reductions()
            if switch != "none":
                reductions = Reductions(**{switch: False})
            Sweep(problem, meter, 3000, reductions=reductions).decide()
            steps_by_switch[switch] += meter.steps
    baseline = steps_by_switch.pop("none")
    assert all(steps > baseline for steps in steps_by_switch.values()), (baseline, steps_by_switch)


@pytest.mark.parametrize("algorithm", ["zones", "depth first", "relaxed sweep", "beam of 32", "sweep"])
def test_verdict_is_unchanged_when_an_algorithm_is_skipped(algorithm: str) -> None:
    """Skipping each algorithm in turn exercises the ones that come after it."""
    for seed in seeds(120):
        model = Register()
        operations = simulate.small_history(Random(seed), model)
        problem = Problem(model, operations)
        portfolio = itertools.chain(
            algorithms.iter_fast_linearizability_checks(problem, make_meter()),
            algorithms.iter_exhaustive_linearizability_searches(problem, make_meter()),
        )
        remaining = ((name, run) for name, run in portfolio if name != algorithm)
        outcome = algorithms.try_algorithms_until_verdict(remaining, make_meter()).outcome
        if not isinstance(outcome, GaveUp):
            assert isinstance(outcome, Valid) == referee.is_linearizable(model, operations), seed


def test_info_write_of_the_current_value_can_hide_another_write() -> None:
    """Skipping such a write because it "changes nothing" would report a false violation.

    In state 1, write(2) is concurrent with an info write(1) and with a cas(1, 3) that returns first.
    A later read returns 3.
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
    """Both variants are one-sided, so each must give up on the kind of history that it cannot decide."""
    valid_history = simulate.register_history(Random(1), operations=40, clients=4, unanswered=0.1, values=3)
    rng = Random(2)
    history = simulate.register_history(rng, operations=80, clients=3, unanswered=0.1)
    invalid_history = simulate.plant_stale_read(rng, history)
    assert invalid_history is not None
    valid = Problem(Register(), valid_history.operations)
    invalid = Problem(Register(), invalid_history.operations)
    assert isinstance(Sweep(valid, make_meter(), 1 << 20, width=64).decide(), Valid)
    assert isinstance(Sweep(valid, make_meter(), 1 << 12, relaxed=True).decide(), GaveUp)
    assert isinstance(Sweep(invalid, make_meter(), 1 << 20, width=64).decide(), GaveUp)
    assert isinstance(Sweep(invalid, make_meter(), 1 << 12, relaxed=True).decide(), Invalid)


@pytest.mark.parametrize("seed", tiered_params(range(6), gate=[0, 1]))
def test_large_valid_histories_have_correct_witnesses(seed: int) -> None:
    history = simulate.register_history(
        Random(seed), operations=600, clients=4 + seed, unanswered=0.02, values=(5, 0)[seed % 2]
    )
    for algorithm in (
        lambda p: depth_first.run_depth_first_search(p, make_meter(), 1 << 18),
        lambda p: Sweep(p, make_meter(), 1 << 20, width=256).decide(),
    ):
        outcome = algorithm(Problem(Register(), history.operations))
        if isinstance(outcome, Valid):
            assert referee.find_witness_error(Register(), history.operations, outcome.witness) == ""
    assert isinstance(
        algorithms.check_object_linearizability(Register(), history.operations, make_meter()),
        Valid,
    )


def test_concurrent_appends_to_a_string_have_few_states() -> None:
    """Twelve concurrent appends have 479,001,600 orders, but only the thirteen prefixes of the get's result matter."""
    letters = "abcdefghijkl"
    appends = [Op(process=n, f="append", value=c, type="ok", invoked=n, returned=20 + n) for n, c in enumerate(letters)]
    for result, expected in ((letters[::-1], Valid), (letters[:-1], Invalid)):
        get = Op(process=50, f="get", result=result, type="ok", invoked=60, returned=61)
        outcome = algorithms.check_object_linearizability(
            KeyValueStrings(), [*appends, get], BudgetMeter(Budget(steps=60_000, seconds=None))
        )
        assert isinstance(outcome, expected)


@pytest.mark.thorough
def test_info_operations_add_few_nodes_to_depth_first_search() -> None:
    """The 12,000 operations take 17,425 steps.

    They would take 18,978 if unobserved info operations were tried, and 29,697 without dominance between nodes.
    """
    meter = make_meter()
    for clients, unanswered, values in ((20, 0.1, 5), (30, 0.2, 5), (30, 0.4, 5), (40, 0.5, 6)):
        for seed in range(6):
            history = simulate.register_history(
                Random(seed), operations=500, clients=clients, unanswered=unanswered, values=values
            )
            problem = Problem(Register(), history.operations)
            for oldest_first, run_meter in ((False, meter), (True, make_meter())):
                outcome = depth_first.run_depth_first_search(problem, run_meter, 1 << 16, oldest_first=oldest_first)
                assert isinstance(outcome, Valid)
                assert referee.find_witness_error(Register(), history.operations, outcome.witness) == ""
    assert meter.steps < 18_000


@pytest.mark.parametrize("seed", range(10))
def test_large_lists_are_decided_by_their_prefixes(seed: int) -> None:
    history = simulate.list_history(Random(seed), operations=300, clients=6, unanswered=0.05)
    outcome = append_only.check_append_only_history(Problem(AppendList(), history.operations))
    assert isinstance(outcome, Valid)
    assert referee.find_witness_error(AppendList(), history.operations, outcome.witness) == ""

"""Compares the fast algorithms for queues, stacks, sets, counters, locks and IDs with brute force and the search."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from random import Random

import pytest

from splitbrain.checker import check
from splitbrain.checker.budget import Budget, BudgetMeter, OutOfBudgetError
from splitbrain.checker.fast import append_only, counters, locks, queues, stacks, unique_ids
from splitbrain.checker.history import History, HistoryError, Op
from splitbrain.checker.models.base import Model
from splitbrain.checker.models.catalog import make_model
from splitbrain.checker.search import depth_first
from splitbrain.checker.search.breadth_first_search import Sweep
from splitbrain.checker.search.problem import Problem
from splitbrain.checker.verdict import GaveUp, Invalid, Outcome, Valid
from tests.support.checker import brute_force as referee
from tests.support.checker import model_operations as families
from tests.support.checker import random_histories as simulate
from tests.support.sampling import scaled_count, seeds


def make_meter() -> BudgetMeter:
    return BudgetMeter(Budget(seconds=None))


FAST_ALGORITHMS: dict[str, Callable[[Problem], Outcome]] = {
    "grow-only-set": append_only.check_append_only_history,
    "set-full": append_only.check_append_only_history,
    "counter": lambda problem: counters.check_counter_history(problem, make_meter()),
    "queue": queues.check_fifo_queue_history,
    "unordered-queue": queues.check_unordered_queue_history,
    "stack": stacks.check_stack_history,
    "owner-lock": locks.check_lock_history,
    "reentrant-lock": locks.check_lock_history,
    "fencing-lock": locks.check_lock_history,
    "unique-ids": unique_ids.check_unique_id_history,
}
SHAPES = {**families.SHAPES, "mutex": [("acquire", None, None), ("release", None, None)]}


def find_disagreements(model: Model, operations: Sequence[Op]) -> list[str]:
    """Describes each algorithm whose verdict or witness disagrees with brute force. A fast algorithm may give up."""
    expected = referee.is_linearizable(model, operations)
    problem = Problem(model, operations)
    narrowed = Problem(model.narrowed(operations), operations)
    outcomes: dict[str, Outcome] = {
        "depth": depth_first.run_depth_first_search(narrowed, make_meter(), 1 << 16),
        "sweep": Sweep(narrowed, make_meter(), 1 << 16).decide(),
        "sweep, not narrowed": Sweep(problem, make_meter(), 1 << 16).decide(),
    }
    if model.name in FAST_ALGORITHMS:
        outcomes["fast"] = FAST_ALGORITHMS[model.name](problem)
    disagreements = []
    for algorithm, outcome in outcomes.items():
        if isinstance(outcome, Valid):
            witness_error = referee.find_witness_error(model, operations, outcome.witness)
            if not expected:
                disagreements.append(f"{algorithm}: valid")
            elif witness_error:
                disagreements.append(f"{algorithm}: {witness_error}")
        elif isinstance(outcome, Invalid) and expected:
            disagreements.append(f"{algorithm}: invalid")
        elif isinstance(outcome, GaveUp) and algorithm != "fast":
            disagreements.append(f"{algorithm}: gave up: {outcome.reason}")
    return disagreements


def all_histories(name: str, count: int) -> list[list[Op]]:
    cases = itertools.product(simulate.interleavings(count), itertools.product(SHAPES[name], repeat=count))
    return [simulate.assign_processes(simulate.build_operations(shapes, spans)) for spans, shapes in cases]


@pytest.mark.parametrize("name", sorted(SHAPES))
def test_all_histories_of_one_or_two_operations_agree_with_brute_force(name: str) -> None:
    model = make_model(name)
    for count in (1, 2):
        for operations in all_histories(name, count):
            assert find_disagreements(model, operations) == [], operations


@pytest.mark.thorough
@pytest.mark.parametrize("name", sorted(SHAPES))
@pytest.mark.parametrize("count,most", [(3, 1_500), (4, 1_200)])
def test_histories_of_three_or_four_operations_agree_with_brute_force(name: str, count: int, most: int) -> None:
    """If there are more than `most` histories, this checks an evenly spaced sample of them."""
    model = make_model(name)
    shapes = SHAPES[name]
    spans = list(simulate.interleavings(count))
    total = len(spans) * len(shapes) ** count
    for number in range(0, total, total // most + 1):
        shape_digits, span_index = divmod(number, len(spans))
        chosen = [shapes[shape_digits // len(shapes) ** digit % len(shapes)] for digit in range(count)]
        operations = simulate.assign_processes(simulate.build_operations(chosen, spans[span_index]))
        assert find_disagreements(model, operations) == [], operations


@pytest.mark.parametrize("name", sorted(FAST_ALGORITHMS))
def test_random_histories_agree_with_brute_force(name: str) -> None:
    """The histories have up to nine operations, of which a quarter are indeterminate, and some equal timestamps.

    The fast algorithm must decide most of them, and must return both verdicts.
    """
    model = make_model(name)
    outcome_counts = {Valid: 0, Invalid: 0, GaveUp: 0}
    for seed in seeds(200):
        operations = simulate.small_history(Random(seed), model)
        assert find_disagreements(model, operations) == [], seed
        outcome_counts[type(FAST_ALGORITHMS[name](Problem(model, operations)))] += 1
    assert min(outcome_counts[Valid], outcome_counts[Invalid]) >= scaled_count(10), outcome_counts
    assert outcome_counts[GaveUp] < 120, outcome_counts


@pytest.mark.parametrize("limit", [0, 3, 40])
def test_the_stack_algorithm_is_correct_with_and_without_its_tree(limit: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The tree is normally used for large components only. Lowering the limit exercises it on small ones."""
    monkeypatch.setattr(stacks, "_MAX_SMALL_COMPONENT", limit)
    model = make_model("stack")
    for seed in seeds(300):
        operations = simulate.small_history(Random(seed), model, most=10)
        outcome = stacks.check_stack_history(Problem(model, operations))
        if not isinstance(outcome, GaveUp):
            assert isinstance(outcome, Valid) == referee.is_linearizable(model, operations), seed
        if isinstance(outcome, Valid):
            assert referee.find_witness_error(model, operations, outcome.witness) == "", seed


@pytest.mark.parametrize("name", ["queue", "stack"])
def test_the_evidence_of_a_violation_is_not_linearizable_by_itself(name: str) -> None:
    """The evidence may omit all operations on an element, because that keeps a valid history valid."""
    model = make_model(name)
    invalid_count = 0
    for seed in seeds(600):
        operations = [op for op in simulate.small_history(Random(seed), model) if op.type != "info"]
        outcome = FAST_ALGORITHMS[name](Problem(model, operations))
        if isinstance(outcome, Invalid):
            invalid_count += 1
            assert not referee.is_linearizable(model, outcome.evidence), seed
    assert invalid_count >= scaled_count(50)


def test_a_counter_can_be_invalid_although_all_reads_are_within_bounds() -> None:
    """Increments run at [0, 100] and [40, 60]. Reads of 1 at [10, 12] and [61, 62] have the bounds 0..1 and 1..2."""
    operations = [
        Op(process=0, f="add", value=1, type="ok", invoked=0, returned=100),
        Op(process=1, f="read", result=1, type="ok", invoked=10, returned=12),
        Op(process=2, f="add", value=1, type="ok", invoked=40, returned=60),
        Op(process=1, f="read", result=1, type="ok", invoked=61, returned=62),
    ]
    problem = Problem(make_model("counter"), operations)
    assert counters._find_first_read_out_of_bounds(problem, 0) is None
    assert isinstance(counters.check_counter_history(problem, make_meter()), Invalid)


def _concurrent_adds_problem(amounts: Sequence[int], result: int) -> Problem:
    """Returns a counter history in which all adds are concurrent with one read."""
    count = len(amounts)
    operations = [
        Op(process=n, f="add", value=amount, type="ok", invoked=n, returned=count + 2 + n)
        for n, amount in enumerate(amounts)
    ]
    read = Op(process=count, f="read", result=result, type="ok", invoked=count, returned=count + 1)
    return Problem(make_model("counter"), [*operations, read])


@pytest.mark.thorough
def test_impossible_sums_are_pruned_and_other_sums_consume_the_budget() -> None:
    """The amounts 3, 6, ..., 60 have 2^20 subsets. None has the sum 301, which must be clear without trying them."""
    meter = make_meter()
    assert isinstance(counters.check_counter_history(_concurrent_adds_problem(range(3, 63, 3), 301), meter), Invalid)
    assert meter.steps < 1_000
    amounts = [1_000_000 + n * n for n in range(18)]
    assert isinstance(
        counters.check_counter_history(_concurrent_adds_problem(amounts, 9_000_001), make_meter()), Invalid
    )
    with pytest.raises(OutOfBudgetError):
        counters.check_counter_history(
            _concurrent_adds_problem(amounts, 9_000_001), BudgetMeter(Budget(steps=10_000, seconds=None))
        )


@pytest.mark.parametrize("span", [0, 1 << 14])
def test_subsets_with_sum_finds_every_subset(span: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Compares with an enumeration of all counts. `span` selects whether sums are tracked as bitsets or as bounds."""
    monkeypatch.setattr(counters, "_MAX_BITSET_SPAN", span)
    rng = Random(4)
    for _ in range(200):
        smallest = rng.choice([-6, 1])
        amounts = sorted({rng.randint(smallest, 9) or 1 for _ in range(rng.randint(0, 4))}, reverse=True)
        pools = [counters._AddPool(amount, list(range(rng.randint(1, 3))), 3, -1) for amount in amounts]
        missing = rng.randint(smallest, 20)
        subsets = counters._iter_add_subsets_with_sum(missing, pools, (), make_meter(), grows=smallest > 0)
        all_counts = itertools.product(*(range(len(pool.indices) + 1) for pool in pools))
        sums = [sum(n * amount for n, amount in zip(counts, amounts, strict=True)) for counts in all_counts]
        assert len(list(subsets)) == sums.count(missing) or (smallest > 0 and missing <= 0)


def test_an_empty_dequeue_is_valid_only_if_the_queue_may_have_been_empty() -> None:
    """It is invalid if a chain of overlapping elements covers the whole dequeue, and valid if the chain has a gap."""
    model = make_model("queue")
    for second_enqueue_end, expected in ((4, Invalid), (7, Valid)):
        operations = [
            Op(process=0, f="enqueue", value=1, type="ok", invoked=0, returned=1),
            Op(process=1, f="dequeue", type="ok", invoked=2, returned=9),
            Op(process=2, f="enqueue", value=2, type="ok", invoked=3, returned=second_enqueue_end),
            Op(process=3, f="dequeue", result=1, type="ok", invoked=5, returned=8),
            Op(process=4, f="dequeue", result=2, type="ok", invoked=10, returned=11),
        ]
        assert isinstance(queues.check_fifo_queue_history(Problem(model, operations)), expected)


def test_aliases_are_resolved_and_a_drain_expands_to_dequeues() -> None:
    """The order of the drained elements is only checked if nothing else ran during the drain."""
    events = [
        {"process": 0, "type": "invoke", "f": "enq", "value": 1},
        {"process": 0, "type": "ok", "f": "enq", "value": 1},
        {"process": 0, "type": "invoke", "f": "enq", "value": 2},
        {"process": 0, "type": "ok", "f": "enq", "value": 2},
        {"process": 0, "type": "invoke", "f": "drain"},
    ]
    right, wrong = ({"process": 0, "type": "ok", "f": "drain", "value": drained} for drained in ([1, 2], [2, 1]))
    assert check(History.from_events([*events, right]), make_model("queue")).verdict == "valid"
    assert check(History.from_events([*events, wrong]), make_model("queue")).verdict == "invalid"
    concurrent = [
        {"process": 1, "type": "invoke", "f": "deq"},
        wrong,
        {"process": 1, "type": "fail", "f": "deq", "error": "empty"},
    ]
    verdict = check(History.from_events([*events, *concurrent]), make_model("queue"))
    assert "so the order of its parts was not used" in verdict.warnings[0]
    timed_out = {"process": 0, "type": "info", "f": "drain"}
    last = [{"process": 1, "type": "invoke", "f": "deq"}, {"process": 1, "type": "ok", "f": "deq", "value": None}]
    assert check(History.from_events([*events, timed_out, *last]), make_model("queue")).verdict == "valid"


@pytest.mark.parametrize(
    "drained,expected", [([1, 2, 3, 4, 5], "valid"), ([1, 2, 3, 4], "invalid"), ([], "invalid"), (None, "invalid")]
)
def test_a_successful_drain_must_return_every_acknowledged_element(drained: list[int] | None, expected: str) -> None:
    """Jepsen drains a queue until it is empty, so an element that the drain lacks was lost."""
    operations = [
        Op(process=0, f="enqueue", value=value, type="ok", invoked=2 * value, returned=2 * value + 1)
        for value in range(1, 6)
    ]
    drain = Op(process=0, f="drain", result=drained, type="ok", invoked=20, returned=21)
    assert check(History([*operations, drain]), make_model("queue")).verdict == expected
    failed = Op(process=0, f="drain", type="fail", invoked=20, returned=21)
    assert check(History([*operations, failed]), make_model("queue")).verdict == "valid"


def test_a_reentrant_lock_acquired_twice_and_released_once_is_still_held() -> None:
    steps = [("acquire", 1), ("acquire", 1), ("release", 1), ("acquire", 2)]
    operations = [
        Op(process=process, f=f, type="ok", invoked=2 * index, returned=2 * index + 1)
        for index, (f, process) in enumerate(steps)
    ]
    problem = Problem(make_model("reentrant-lock"), operations)
    assert not referee.is_linearizable(problem.model, operations)
    assert isinstance(locks.check_lock_history(problem), Invalid)
    assert isinstance(locks.check_lock_history(Problem(problem.model, operations[:-1])), Valid)


@pytest.mark.parametrize(
    "f,model", [("write", "register"), ("enqueue", "queue"), ("push", "stack"), ("put", "key-value")]
)
@pytest.mark.parametrize("columns", [False, True])
def test_a_result_that_no_meaning_fits_is_listed_as_ignored(f: str, model: str, *, columns: bool) -> None:
    """Jepsen's clients echo the written value. Others may return the old value or a version, so that is no error."""
    for result, is_ignored in (("b", True), ("a", False), (None, False), (7, True), (True, False), ("OK", False)):
        events = [
            {"process": 0, "type": "invoke", "f": f, "value": "a"},
            {"process": 0, "type": "ok", "f": f, "value": result},
        ]
        history = History.from_events(events)
        if not columns:
            history = History(list(history))
        verdict = check(history, make_model(model))
        assert verdict.verdict == "valid"
        expected = [f"results of {f} (line 1)"] if is_ignored else []
        assert [part.describe() for part in verdict.ignored] == expected


def test_a_counter_rejects_fractional_amounts() -> None:
    with pytest.raises(HistoryError, match=r"the amount of an add must be an integer, this is 0\.1"):
        check(History([Op(process=0, f="add", value=0.1, invoked=0)]), make_model("counter"))


@pytest.mark.parametrize("name,puts,takes", [("queue", "enqueue", "dequeue"), ("stack", "push", "pop")])
def test_elements_that_are_never_taken_add_no_states(name: str, puts: str, takes: str) -> None:
    """Ten concurrent puts have 3,628,800 orders, but only the position of the element that is taken matters."""
    operations = [Op(process=n, f=puts, value=n, type="ok", invoked=n, returned=20 + n) for n in range(10)]
    operations += [Op(process=n, f=takes, result=3, type="ok", invoked=40 + n, returned=50 + n) for n in (1, 2)]
    problem = Problem(make_model(name).narrowed(operations), operations)
    assert isinstance(
        depth_first.run_depth_first_search(problem, BudgetMeter(Budget(steps=20_000, seconds=None)), 1 << 16), Invalid
    )

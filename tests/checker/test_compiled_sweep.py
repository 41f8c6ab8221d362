"""Tests the compiled sweep against brute force: without each reduction, in both encodings, and when interrupted."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from random import Random

import msgspec
import numpy as np
import pytest

from splitbrain.checker.budget import Budget, BudgetMeter, OutOfBudgetError
from splitbrain.checker.history import FAIL, INFO, Op
from splitbrain.checker.models.base import Model
from splitbrain.checker.models.lists import AppendList
from splitbrain.checker.models.locks import Mutex
from splitbrain.checker.models.registers import Register
from splitbrain.checker.models.string_key_value import KeyValueStrings
from splitbrain.checker.search import (
    breadth_first_loops,
    breadth_first_search,
    compiled_breadth_first,
    problem_arrays,
)
from splitbrain.checker.search.breadth_first_search import ALL_REDUCTIONS, Reductions
from splitbrain.checker.search.compiled_breadth_first import CompiledSweep
from splitbrain.checker.search.problem import Problem
from splitbrain.checker.search.problem_arrays import OrderFound, ProblemArrays, Refuted, TransitionTable
from splitbrain.checker.verdict import GaveUp
from tests.checker.test_agreement import LIST_SHAPES, LOCK_SHAPES, REGISTER_SHAPES, STRING_SHAPES
from tests.checker.test_compiled import make_meter
from tests.support.checker import brute_force as referee
from tests.support.checker import random_histories as simulate
from tests.support.sampling import seeds

MODELS: list[Model] = [Register(), Register(), AppendList(), KeyValueStrings(), Mutex()]


def list_encodings(problem: Problem) -> Iterator[tuple[ProblemArrays, TransitionTable | None]]:
    """Yields the problem in assignment form, if it has one, and with a transition table."""
    encoded = problem_arrays.convert_search_input_lists_to_numpy(problem)
    if encoded.has_assignment_form:
        yield encoded, None
    classes = np.array(problem.classes, np.int64)
    yield encoded._replace(table_classes=classes), TransitionTable(problem.transitions, int(classes.max(initial=0)) + 1)


def frontier_states(compiled: CompiledSweep) -> problem_arrays.Int64Array:
    """Returns the state of each configuration in the frontier. Merged states (reduction 7) share the last number."""
    memory = compiled._memory
    return memory.rows[: memory.scalars[breadth_first_loops.FRONTIER_SIZE], breadth_first_loops.STATE]


def find_disagreements(model: Model, operations: Sequence[Op], reductions: Reductions = ALL_REDUCTIONS) -> list[str]:
    """Returns a message for each wrong result of the exact sweep, the beam search and the relaxed sweep."""
    problem = Problem(model, operations)
    expected = referee.is_linearizable(model, operations)
    problems = []
    for encoded, table in list_encodings(problem):
        results = {
            "exact": CompiledSweep(encoded, table, make_meter(), 1 << 16, reductions=reductions).decide(),
            "beam": CompiledSweep(encoded, table, make_meter(), 1 << 20, width=2).decide(),
            # The limit is low, because reusable appends create infinitely many states.
            "relaxed": CompiledSweep(encoded, table, make_meter(), 1 << 6, relaxed=True).decide(),
        }
        for variant, result in results.items():
            if isinstance(result, GaveUp):
                if variant == "exact":
                    problems.append(f"{variant}: {result.reason}")
            elif isinstance(result, OrderFound) != expected:
                problems.append(f"{variant}: {result}, expected {expected}")
            elif isinstance(result, Refuted) and variant == "exact":
                impossible_op = problem.operations[result.evidence[0]]
                if not _is_first_violation(model, operations, impossible_op):
                    problems.append(f"{variant}: {result.evidence} is not the first that nothing explains")
    return problems


def _as_of(op: Op, position: int) -> Op:
    """Returns the operation as it is known at `position`. If it has not returned by then, it is an info operation."""
    if op.returned is not None and op.returned <= position:
        return op
    return msgspec.structs.replace(op, returned=None, type=INFO)


def _without(switch: str | None) -> Reductions:
    """Returns the reductions with the named one disabled, or all of them for None."""
    if switch is None:
        return ALL_REDUCTIONS
    return ALL_REDUCTIONS._replace(**{switch: False})


def _is_first_violation(model: Model, operations: Sequence[Op], impossible: Op) -> bool:
    """Checks whether the history is linearizable just before the operation's return, but not including that return."""
    end = impossible.returned
    assert end is not None
    invoked_ops = [op for op in operations if op.invoked <= end]

    def is_linearizable_at(position: int) -> bool:
        prefix = [_as_of(op, position) for op in invoked_ops if op.type != FAIL or (op.returned or end) <= position]
        return referee.is_linearizable(model, prefix)

    if any(op.returned == end for op in operations if op is not impossible):
        return not is_linearizable_at(end)  # Simultaneous returns may be processed in any order.
    return not is_linearizable_at(end) and is_linearizable_at(end - 1)


@pytest.mark.thorough
@pytest.mark.parametrize(
    "model,shapes,count,one_in",
    [
        (Register(), REGISTER_SHAPES, 2, 1),
        (Register(), REGISTER_SHAPES, 3, 31),
        (AppendList(), LIST_SHAPES, 3, 17),
        (KeyValueStrings(), STRING_SHAPES, 3, 17),
        (Mutex(), LOCK_SHAPES, 4, 7),
    ],
)
def test_small_histories_agree_with_brute_force(
    model: Model, shapes: list[simulate.Shape], count: int, one_in: int
) -> None:
    cases = itertools.product(simulate.interleavings(count), itertools.product(shapes, repeat=count))
    for spans, op_shapes in itertools.islice(cases, 0, None, one_in):
        operations = simulate.build_operations(op_shapes, spans)
        assert find_disagreements(model, operations) == [], operations


@pytest.mark.thorough
@pytest.mark.parametrize("switch,seed_count", [(None, 700), *((switch, 250) for switch in Reductions._fields)])
def test_disabling_a_reduction_changes_no_verdict(switch: str | None, seed_count: int) -> None:
    reductions = _without(switch)
    for seed in range(seed_count):
        model = MODELS[seed % len(MODELS)]
        operations = simulate.small_history(Random(seed), model)
        assert find_disagreements(model, operations, reductions) == [], seed


@pytest.mark.parametrize(
    "pause,rows",
    [pytest.param(1, 1, marks=pytest.mark.thorough), (2, 3), pytest.param(7, 1, marks=pytest.mark.thorough)],
)
def test_interrupting_the_kernel_changes_no_verdict(monkeypatch: pytest.MonkeyPatch, pause: int, rows: int) -> None:
    """The kernel pauses every few steps, starts with almost no rows, and starts with an empty transition table."""
    monkeypatch.setattr(compiled_breadth_first, "_INITIAL_STEPS_PER_CALL", pause)
    monkeypatch.setattr(compiled_breadth_first, "_MAX_STEPS_PER_CALL", pause)
    monkeypatch.setattr(compiled_breadth_first, "_INITIAL_CAPACITY", rows)
    monkeypatch.setattr(compiled_breadth_first, "_MAX_GENERATION", 3)
    for seed in seeds(250):
        model = MODELS[seed % len(MODELS)]
        operations = simulate.small_history(Random(seed), model)
        assert find_disagreements(model, operations) == [], seed
    for seed in range(12):
        history = simulate.register_history(
            Random(seed), operations=150, clients=4, unanswered=0.15, values=2 + seed % 3
        )
        problem = Problem(Register(), history.operations)
        for encoded, table in list_encodings(problem):
            assert isinstance(CompiledSweep(encoded, table, make_meter(), 1 << 20, width=64).decide(), OrderFound)


@pytest.mark.thorough
@pytest.mark.parametrize("extra_read,expected", [(False, OrderFound), (True, Refuted)])
def test_counters_of_used_info_operations_do_not_overflow(*, extra_read: bool, expected: type) -> None:
    """Each of 40,000 info writes of one value is needed by a read, which is more than a packed counter can hold.

    An info cas stays available throughout. With `extra_read`, one more read needs a write that does not exist.
    """
    operations = [Op(process=0, f="cas", value=[1, 2], invoked=0)]
    for position in range(1, 160_000, 4):
        operations += [
            Op(process=position, f="write", value=1, invoked=position),
            Op(process=1, f="write", value=3, type="ok", invoked=position + 1, returned=position + 1),
            Op(process=2, f="read", result=1, type="ok", invoked=position + 2, returned=position + 2),
        ]
    end = 160_001
    if extra_read:
        operations += [
            Op(process=3, f="write", value=3, type="ok", invoked=end, returned=end + 1),
            Op(process=3, f="read", result=1, type="ok", invoked=end + 2, returned=end + 3),
        ]
    encoded = problem_arrays.convert_search_input_lists_to_numpy(Problem(Register(), operations))
    assert isinstance(CompiledSweep(encoded, None, make_meter(), 1 << 12).decide(), expected)


@pytest.mark.parametrize("seed", seeds(4))
def test_frontier_matches_the_plain_sweep(seed: int) -> None:
    """A missing reduction would make the frontier larger, and an unsound one would lose states."""
    history = simulate.register_history(Random(seed), operations=300, clients=6, unanswered=0.02, values=3)
    for end in range(50, 600, 60):
        prefix = [
            _as_of(op, end)
            for op in history.operations
            if op.invoked <= end and (op.type != FAIL or (op.returned or 0) <= end)
        ]
        problem = Problem(Register(), prefix)
        plain = breadth_first_search.Sweep(problem, make_meter(), 1 << 16)
        reductions = ALL_REDUCTIONS._replace(merging=False)
        compiled = CompiledSweep(
            problem_arrays.convert_search_input_lists_to_numpy(problem),
            None,
            make_meter(),
            1 << 16,
            reductions=reductions,
        )
        assert plain.run().impossible_op is compiled.run().impossible_op is None
        assert len(frontier_states(compiled)) <= len(plain.frontier)
        assert len(np.unique(frontier_states(compiled))) == len({state for state, *_ in plain.frontier})


def test_resumed_sweep_matches_uninterrupted_sweep() -> None:
    history = simulate.register_history(Random(5), operations=300, clients=5, unanswered=0.02, values=3)
    encoded = problem_arrays.convert_search_input_lists_to_numpy(Problem(Register(), history.operations))
    uninterrupted = CompiledSweep(encoded, None, make_meter(), 1 << 16)
    assert uninterrupted.run().impossible_op is None
    resumed = CompiledSweep(encoded, None, make_meter(), 1 << 16)
    for upto in range(0, len(encoded.invoked) + len(encoded.invoked), 7):
        resumed.run(upto)
    assert resumed.run() == uninterrupted.run()
    assert frontier_states(resumed).tolist() == frontier_states(uninterrupted).tolist()


def test_each_reduction_saves_steps() -> None:
    """A switch that had no effect would also pass the tests above."""
    steps_by_switch = dict.fromkeys([None, *Reductions._fields], 0)
    for seed in seeds(60):
        history = simulate.register_history(
            Random(seed), operations=60, clients=5, unanswered=0.1, values=2 + seed % 30
        )
        encoded = problem_arrays.convert_search_input_lists_to_numpy(Problem(Register(), history.operations))
        for switch in steps_by_switch:
            meter = make_meter()
            reductions = _without(switch)
            CompiledSweep(encoded, None, meter, 3000, reductions=reductions).decide()
            steps_by_switch[switch] += meter.steps
    assert all(steps > steps_by_switch[None] for switch, steps in steps_by_switch.items() if switch), steps_by_switch


def test_limits_and_budgets_are_enforced() -> None:
    history = simulate.register_history(Random(3), operations=400, clients=12, unanswered=0.3, values=4)
    encoded = problem_arrays.convert_search_input_lists_to_numpy(Problem(Register(), history.operations))
    outcome = CompiledSweep(encoded, None, make_meter(), 32).decide()
    assert isinstance(outcome, GaveUp)
    assert "more than 32 configurations at event" in outcome.reason
    with pytest.raises(OutOfBudgetError, match="1,000 steps"):
        CompiledSweep(encoded, None, BudgetMeter(Budget(steps=1000, seconds=None)), 1 << 20).decide()
    with pytest.raises(OutOfBudgetError, match="2,000,000 bytes"):
        CompiledSweep(encoded, None, BudgetMeter(Budget(bytes=2_000_000, seconds=None)), 1 << 20).decide()


def test_sweep_gives_up_with_more_than_62_open_operations() -> None:
    operations = [Op(process=n, f="write", value=n, type="ok", invoked=n, returned=100 + n) for n in range(63)]
    for count, expected in ((62, OrderFound), (63, GaveUp)):
        encoded = problem_arrays.convert_search_input_lists_to_numpy(Problem(Register(), operations[:count]))
        assert isinstance(CompiledSweep(encoded, None, make_meter(), 1 << 10).decide(), expected)


def test_beam_never_refutes_and_relaxed_sweep_never_validates() -> None:
    valid_history = simulate.register_history(Random(1), operations=40, clients=4, unanswered=0.1, values=3)
    invalid_history = simulate.plant_stale_read(
        Random(2), simulate.register_history(Random(2), operations=80, clients=3, unanswered=0.1)
    )
    assert invalid_history is not None
    valid, invalid = (
        problem_arrays.convert_search_input_lists_to_numpy(Problem(Register(), history.operations))
        for history in (valid_history, invalid_history)
    )
    assert isinstance(CompiledSweep(valid, None, make_meter(), 1 << 20, width=64).decide(), OrderFound)
    assert isinstance(CompiledSweep(valid, None, make_meter(), 1 << 12, relaxed=True).decide(), GaveUp)
    assert isinstance(CompiledSweep(invalid, None, make_meter(), 1 << 20, width=64).decide(), GaveUp)
    assert isinstance(CompiledSweep(invalid, None, make_meter(), 1 << 12, relaxed=True).decide(), Refuted)

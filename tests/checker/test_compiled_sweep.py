"""The compiled sweep says what the definition says: each reduction off, in both forms, and wherever its kernel may stop."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from random import Random

import msgspec
import numpy as np
import pytest
import referee
import simulate
from share import seeds
from test_agreement import LIST_SHAPES, LOCK_SHAPES, REGISTER_SHAPES, STRING_SHAPES
from test_compiled import meter

from splitbrain.checker.budget import Budget, BudgetMeter, OutOfBudgetError
from splitbrain.checker.history import FAIL, INFO, Op
from splitbrain.checker.models.base import Model
from splitbrain.checker.models.lists import AppendList
from splitbrain.checker.models.locks import Mutex
from splitbrain.checker.models.registers import Register
from splitbrain.checker.models.strings import KeyValueStrings
from splitbrain.checker.search import arrays, compiled_sweep, frontier, kernels, sweep
from splitbrain.checker.search.arrays import OrderFound, ProblemArrays, Refuted, TransitionTable
from splitbrain.checker.search.compiled_sweep import CompiledSweep
from splitbrain.checker.search.problem import Problem
from splitbrain.checker.search.sweep import ALL_REDUCTIONS, Reductions
from splitbrain.checker.verdict import GaveUp

MODELS: list[Model] = [Register(), Register(), AppendList(), KeyValueStrings(), Mutex()]


def forms(problem: Problem) -> Iterator[tuple[ProblemArrays, TransitionTable | None]]:
    """The problem in assignment form, if it has one, and with a table of transitions."""
    form = arrays.from_problem(problem)
    if form.has_assignment_form:
        yield form, None
    classes = np.array(problem.classes, np.int64)
    yield form._replace(table_classes=classes), TransitionTable(problem.transitions, int(classes.max(initial=0)) + 1)


def states_of(compiled: CompiledSweep) -> arrays.Int64Array:
    """The state of each configuration of the frontier; all states that nobody will ask for are one, the last."""
    memory = compiled._memory
    return memory.rows[: memory.numbers[frontier.CONFIGURATIONS], frontier.STATE]


def complaints(model: Model, operations: Sequence[Op], reductions: Reductions = ALL_REDUCTIONS) -> list[str]:
    """What is wrong with what the three sweeps say of these operations."""
    problem = Problem(model, operations)
    expected = referee.is_linearizable(model, operations)
    wrong = []
    for form, table in forms(problem):
        said = {
            "exact": CompiledSweep(form, table, meter(), 1 << 16, reductions=reductions).decide(),
            "beam": CompiledSweep(form, table, meter(), 1 << 20, width=2).decide(),
            # appends without end have states without end
            "relaxed": CompiledSweep(form, table, meter(), 1 << 6, relaxed=True).decide(),
        }
        for way, outcome in said.items():
            if isinstance(outcome, GaveUp):
                wrong += [f"{way}: {outcome.reason}"] if way == "exact" else []
            elif isinstance(outcome, OrderFound) != expected:
                wrong.append(f"{way}: {outcome}, expected {expected}")
            elif (
                isinstance(outcome, Refuted)
                and way == "exact"
                and not _is_first(model, operations, problem.operations[outcome.evidence[0]])
            ):
                wrong.append(f"{way}: {outcome.evidence} is not the first that nothing explains")
    return wrong


def _is_first(model: Model, operations: Sequence[Op], impossible: Op) -> bool:
    """Whether what was there at the return of this operation has no order, and had one without that return."""
    end = impossible.returned
    assert end is not None

    def before(place: int) -> list[Op]:
        known = [op for op in operations if op.invoked <= end]
        return [
            op
            if op.returned is not None and op.returned <= place
            else msgspec.structs.replace(op, returned=None, type=INFO)
            for op in known
            if op.type != FAIL or (op.returned or end) <= place
        ]

    if any(op.returned == end for op in operations if op is not impossible):
        return not referee.is_linearizable(model, before(end))  # others return at the same time, in whatever order
    return not referee.is_linearizable(model, before(end)) and referee.is_linearizable(model, before(end - 1))


@pytest.mark.thorough("checker")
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
def test_small_histories_are_judged_as_by_the_definition(
    model: Model, shapes: list[simulate.Shape], count: int, one_in: int
) -> None:
    every = itertools.product(simulate.interleavings(count), itertools.product(shapes, repeat=count))
    for spans, chosen in itertools.islice(every, 0, None, one_in):
        operations = simulate.build_operations(chosen, spans)
        assert complaints(model, operations) == [], operations


@pytest.mark.thorough("checker")
@pytest.mark.parametrize("switch", ["", *Reductions._fields])
def test_a_reduction_switched_off_changes_no_verdict(switch: str) -> None:
    """Each reduction off: the verdict must not change, the node count may."""
    reductions = ALL_REDUCTIONS._replace(**{switch: False}) if switch else ALL_REDUCTIONS
    for seed in range(250 if switch else 700):
        model = MODELS[seed % len(MODELS)]
        operations = simulate.small_history(Random(seed), model)
        assert complaints(model, operations, reductions) == [], seed


@pytest.mark.parametrize("pause,rows", [(1, 1), (2, 3), (7, 1)])
def test_wherever_the_kernel_stops_it_goes_on_with_the_same_verdict(
    monkeypatch: pytest.MonkeyPatch, pause: int, rows: int
) -> None:
    """Pauses after every step, no room for a second row, and a table that knows nothing at first."""
    monkeypatch.setattr(compiled_sweep, "_FIRST_STEPS", pause)
    monkeypatch.setattr(compiled_sweep, "_MOST_STEPS", pause)
    monkeypatch.setattr(compiled_sweep, "_FIRST_ROWS", rows)
    monkeypatch.setattr(compiled_sweep, "_GENERATIONS", 3)
    for seed in seeds(250):
        model = MODELS[seed % len(MODELS)]
        operations = simulate.small_history(Random(seed), model)
        assert complaints(model, operations) == [], seed
    for seed in range(12):
        history = simulate.register_history(
            Random(seed), operations=150, clients=4, unanswered=0.15, values=2 + seed % 3
        )
        problem = Problem(Register(), history.operations)
        for form, table in forms(problem):
            assert isinstance(CompiledSweep(form, table, meter(), 1 << 20, width=64).decide(), OrderFound)


@pytest.mark.parametrize("more", [False, True])
def test_counts_of_uses_never_overflow(more: bool) -> None:  # noqa: FBT001
    """Forty thousand unanswered writes of one value, each of which a read needs, while an open write keeps the least use at none."""
    operations = [Op(process=0, f="cas", value=[1, 2], invoked=0)]
    for place in range(1, 160_000, 4):
        operations += [
            Op(process=place, f="write", value=1, invoked=place),
            Op(process=1, f="write", value=3, type="ok", invoked=place + 1, returned=place + 1),
            Op(process=2, f="read", result=1, type="ok", invoked=place + 2, returned=place + 2),
        ]
    end = 160_001
    last = Op(process=3, f="write", value=3, type="ok", invoked=end, returned=end + 1)
    one_more = Op(process=3, f="read", result=1, type="ok", invoked=end + 2, returned=end + 3)
    form = arrays.from_problem(Problem(Register(), [*operations, last, one_more] if more else operations))
    assert isinstance(CompiledSweep(form, None, meter(), 1 << 12).decide(), Refuted if more else OrderFound)


@pytest.mark.parametrize("seed", range(4))
def test_its_frontier_is_that_of_its_readable_twin(seed: int) -> None:
    """A reduction that was lost on the way would widen it; one that takes too much would show in the states."""
    history = simulate.register_history(Random(seed), operations=300, clients=6, unanswered=0.02, values=3)
    for end in range(50, 600, 60):
        known = [
            op
            if op.returned is not None and op.returned <= end
            else msgspec.structs.replace(op, returned=None, type=INFO)
            for op in history.operations
            if op.invoked <= end and (op.type != FAIL or (op.returned or 0) <= end)
        ]
        problem = Problem(Register(), known)
        twin = sweep.Sweep(problem, meter(), 1 << 16)
        reductions = ALL_REDUCTIONS._replace(merging=False)
        compiled = CompiledSweep(arrays.from_problem(problem), None, meter(), 1 << 16, reductions=reductions)
        assert twin.run().impossible_op is compiled.run().impossible_op is None
        assert len(states_of(compiled)) <= len(twin.frontier)
        assert len(np.unique(states_of(compiled))) == len({state for state, *_ in twin.frontier})


def test_a_sweep_is_carried_on_from_where_it_stopped() -> None:
    history = simulate.register_history(Random(5), operations=300, clients=5, unanswered=0.02, values=3)
    form = arrays.from_problem(Problem(Register(), history.operations))
    whole = CompiledSweep(form, None, meter(), 1 << 16)
    assert whole.run().impossible_op is None
    parts = CompiledSweep(form, None, meter(), 1 << 16)
    for upto in range(0, len(form.invoked) + len(form.invoked), 7):
        parts.run(upto)
    assert parts.run() == whole.run()
    assert states_of(parts).tolist() == states_of(whole).tolist()


def test_each_reduction_saves_work_somewhere() -> None:
    """A switch that does nothing would pass the tests above."""
    spent = dict.fromkeys(["", *Reductions._fields], 0)
    for seed in seeds(60):
        history = simulate.register_history(
            Random(seed), operations=60, clients=5, unanswered=0.1, values=2 + seed % 30
        )
        form = arrays.from_problem(Problem(Register(), history.operations))
        for switch in spent:
            counted = meter()
            reductions = ALL_REDUCTIONS._replace(**{switch: False}) if switch else ALL_REDUCTIONS
            CompiledSweep(form, None, counted, 3000, reductions=reductions).decide()
            spent[switch] += counted.steps
    assert all(steps > spent[""] for switch, steps in spent.items() if switch), spent


def test_limits_and_budgets_are_kept() -> None:
    history = simulate.register_history(Random(3), operations=400, clients=12, unanswered=0.3, values=4)
    form = arrays.from_problem(Problem(Register(), history.operations))
    outcome = CompiledSweep(form, None, meter(), 32).decide()
    assert isinstance(outcome, GaveUp)
    assert "more than 32 configurations at event" in outcome.reason
    with pytest.raises(OutOfBudgetError, match="1,000 steps"):
        CompiledSweep(form, None, BudgetMeter(Budget(steps=1000, seconds=None)), 1 << 20).decide()
    with pytest.raises(OutOfBudgetError, match="2,000,000 bytes"):
        CompiledSweep(form, None, BudgetMeter(Budget(bytes=2_000_000, seconds=None)), 1 << 20).decide()


def test_more_open_operations_than_a_word_has_bits_are_left_to_others() -> None:
    operations = [Op(process=n, f="write", value=n, type="ok", invoked=n, returned=100 + n) for n in range(63)]
    for kept, expected in ((62, OrderFound), (63, GaveUp)):
        form = arrays.from_problem(Problem(Register(), operations[:kept]))
        assert isinstance(CompiledSweep(form, None, meter(), 1 << 10).decide(), expected)


def test_a_beam_never_says_invalid_and_a_relaxed_search_never_says_valid() -> None:
    good = simulate.register_history(Random(1), operations=40, clients=4, unanswered=0.1, values=3)
    bad = simulate.plant_stale_read(
        Random(2), simulate.register_history(Random(2), operations=80, clients=3, unanswered=0.1)
    )
    assert bad is not None
    valid, invalid = (arrays.from_problem(Problem(Register(), history.operations)) for history in (good, bad))
    assert isinstance(CompiledSweep(valid, None, meter(), 1 << 20, width=64).decide(), OrderFound)
    assert isinstance(CompiledSweep(valid, None, meter(), 1 << 12, relaxed=True).decide(), GaveUp)
    assert isinstance(CompiledSweep(invalid, None, meter(), 1 << 20, width=64).decide(), GaveUp)
    assert isinstance(CompiledSweep(invalid, None, meter(), 1 << 12, relaxed=True).decide(), Refuted)


def test_what_was_compiled_from_other_sources_is_not_taken() -> None:
    """Numba looks at the file of a kernel alone; most of the sweep's kernel stands in another one."""
    empty = arrays.from_problem(Problem(Register(), ()))
    CompiledSweep(empty, None, meter(), 1).decide()
    signatures = [str(signature) for signature in frontier.run.signatures]  # type: ignore[attr-defined]
    assert signatures
    assert all(f"omitted(default={kernels.SOURCES})" in signature for signature in signatures)

"""The compiled ways say what their readable twins and brute force say, and their orders can be replayed."""

from __future__ import annotations

import itertools
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from random import Random

import forced
import msgspec
import pytest
import referee
import simulate
import tables
import test_agreement
from share import seeds, some
from test_agreement import LIST_SHAPES, LOCK_SHAPES, REGISTER_SHAPES, STRING_SHAPES

from splitbrain.checker import algorithms, by_key, check
from splitbrain.checker.budget import Budget, BudgetMeter
from splitbrain.checker.fast import zones
from splitbrain.checker.history import FAIL, OK, History, HistoryBuilder, Op
from splitbrain.checker.models.base import Model, State
from splitbrain.checker.models.lists import AppendList
from splitbrain.checker.models.locks import Mutex
from splitbrain.checker.models.registers import Register
from splitbrain.checker.models.strings import KeyValueStrings
from splitbrain.checker.models.unused_results import _PROBED_OPERATIONS
from splitbrain.checker.search import arrays, compiled_depth, infer_model, resolve_info_ops
from splitbrain.checker.search.arrays import OrderFound, ProblemArrays, Refuted
from splitbrain.checker.search.compiled_sweep import CompiledSweep
from splitbrain.checker.search.dispatch import ObjectSearch
from splitbrain.checker.search.problem import Problem
from splitbrain.checker.transactions.jit import compile_threshold
from splitbrain.checker.verdict import GaveUp, Invalid, Valid


def meter() -> BudgetMeter:
    return BudgetMeter(Budget(seconds=None))


ROOM = 1 << 16
"""Nodes and configurations enough for ten operations of which none was answered: a way that gives up is a disagreement."""


def _said(problem: Problem) -> dict[str, OrderFound | Refuted | GaveUp]:
    """What each compiled way says."""
    form = arrays.from_problem(problem)
    said = _searched(form, problem, "")
    if form.has_assignment_form:
        settled = resolve_info_ops.resolve(form)
        if isinstance(settled, Refuted):
            return {**said, "settling": settled}
        said |= _searched(settled, problem, "settled, ")
        said["settled, zones"] = _of_all(zones.decide(settled, witness=True), settled)
    return said


def _searched(form: ProblemArrays, problem: Problem, name: str) -> dict[str, OrderFound | Refuted | GaveUp]:
    table = None if form.has_assignment_form else arrays.TransitionTable(problem.transitions, len(set(problem.classes)))
    said: dict[str, OrderFound | Refuted | GaveUp] = {}
    for oldest_first in (False, True):
        way = f"{name}depth first, oldest first: {oldest_first}"
        said[way] = compiled_depth.search(form, table, meter(), ROOM, oldest_first=oldest_first, witness=True)
    said[f"{name}sweep"] = CompiledSweep(form, table, meter(), ROOM).decide()
    said[f"{name}impatient"] = compiled_depth.search(form, table, meter(), 1 << 12, patience=1, witness=True)
    if form.has_assignment_form:
        said |= {way: _of_all(outcome, form) for way, outcome in said.items()}
    return said


def _of_all(outcome: OrderFound | Refuted | GaveUp, form: ProblemArrays) -> OrderFound | Refuted | GaveUp:
    """With the numbers that the operations have in the problem that nothing was settled in."""
    if isinstance(outcome, OrderFound) and outcome.order is not None:
        return OrderFound(form.rows[outcome.order])
    return outcome


def find_disagreements(model: Model, operations: Sequence[Op]) -> list[str]:
    problem = Problem(model, operations)
    expected = referee.is_linearizable(model, operations)
    wrong = []
    for way, outcome in _said(problem).items():
        if isinstance(outcome, GaveUp):
            if "zones" not in way and "impatient" not in way:
                wrong.append(f"{way}: {outcome.reason}")
        elif isinstance(outcome, OrderFound) != expected:
            wrong.append(f"{way}: {outcome}, expected {expected}")
        elif isinstance(outcome, OrderFound) and outcome.order is not None:
            fault = referee.find_witness_error(model, operations, problem.operations_at(outcome.order.tolist()))
            wrong += [f"{way}: {fault}"] if fault else []
    return wrong


@pytest.mark.thorough("checker")
@pytest.mark.parametrize(
    "model,shapes,count,one_in",
    [
        (Register(), REGISTER_SHAPES, 2, 1),
        (Register(), REGISTER_SHAPES, 3, 17),
        (AppendList(), LIST_SHAPES, 3, 17),
        (KeyValueStrings(), STRING_SHAPES, 3, 17),
        (Mutex(), LOCK_SHAPES, 4, 1),
    ],
)
def test_small_histories_are_judged_as_by_the_definition(
    model: Model, shapes: list[simulate.Shape], count: int, one_in: int
) -> None:
    every = itertools.product(simulate.interleavings(count), itertools.product(shapes, repeat=count))
    for spans, chosen in itertools.islice(every, 0, None, one_in):
        operations = simulate.build_operations(chosen, spans)
        assert find_disagreements(model, operations) == [], operations


@pytest.mark.parametrize("model", [Register(), AppendList(), KeyValueStrings(), Mutex()])
def test_random_histories_are_judged_as_by_the_definition(model: Model) -> None:
    """Up to nine operations with equal stamps, repeated values, unanswered operations and refused cas."""
    for seed in seeds(400):
        operations = simulate.small_history(Random(seed), model)
        assert find_disagreements(model, operations) == [], seed


@pytest.mark.parametrize("model", [Register(), AppendList(), KeyValueStrings(), Mutex()])
def test_the_portfolio_of_compiled_ways_judges_as_by_the_definition(
    monkeypatch: pytest.MonkeyPatch, model: Model
) -> None:
    """With each of its algorithms starved in turn, so that the next one in line is exercised."""
    monkeypatch.setattr(algorithms, "MIN_OPS_FOR_COMPILED_SEARCH", 0)
    answered = set()
    for seed in seeds(200):
        operations = simulate.small_history(Random(seed), model)
        problem = algorithms.build_problem(model, operations)
        tried = [*algorithms.quick_algorithms(problem, meter()), *algorithms.thorough_algorithms(problem, meter())]
        for starved in ["", *{name for name, _ in tried}]:
            answer = algorithms.run_algorithms((way for way in tried if way[0] != starved), meter())
            if isinstance(answer.outcome, GaveUp):
                continue
            answered.add(answer.algorithm)
            assert isinstance(answer.outcome, Valid) == referee.is_linearizable(model, operations), (
                seed,
                answer.algorithm,
            )
            if isinstance(answer.outcome, Valid):
                assert referee.find_witness_error(model, operations, answer.outcome.witness) == "", (
                    seed,
                    answer.algorithm,
                )
    usual = {"depth first"} if isinstance(model, Mutex) else {"depth first", "sweep"}
    assert usual <= answered  # a lock leaves nothing for a sweep: there is never a choice


def test_what_has_more_operations_open_at_once_than_a_word_has_bits_is_decided_by_the_plain_twins() -> None:
    """72 clients write, each a value of two, then everybody reads the same: all of them, and once one of neither."""
    writes = [Op(process=n, f="write", value=n % 2, type=OK, invoked=n, returned=300 + n) for n in range(72)]
    for result, expected in ((1, Valid), (2, Invalid)):
        reads = [
            Op(process=n, f="read", result=result if n == 400 else 1, type=OK, invoked=n, returned=n + 200)
            for n in range(400, 540)
        ]
        problem = algorithms.build_problem(Register(), [*writes, *reads])
        assert ObjectSearch(problem, BudgetMeter(Budget()), large=True).has_too_many_open_ops
        assert isinstance(algorithms.decide(Register(), [*writes, *reads], meter()), expected)


class _Silent(Model):
    """A register that declares nothing, as a user's first model does; a third kind of read tells whether the value is even."""

    name, functions, init = "silent", frozenset({"read", "write", "cas", "even"}), 0

    def step(self, state: State, op: Op) -> State | None:
        if op.f == "write":
            return op.value  # type: ignore[no-any-return]
        if op.f == "cas":
            return op.value[1] if state == op.value[0] else None
        seen = state if op.f == "read" else state in {0, 2}
        return state if seen == op.result or op.type != OK else None


def _silent_history(seed: int, most: int, *, whole: bool) -> History:
    """Of writes, cas and reads; not `whole`: also of reads that tell half of the value."""
    draw = Random(seed)
    ops = simulate.small_history(draw, Register(0), most)
    found = []
    for op in ops:
        if op.f == "delete" or op.type == FAIL:
            op = msgspec.structs.replace(op, f="write", value=draw.randint(0, 3), type=OK, error=None)
        if op.f == "read" and not whole and draw.random() < 0.5:
            op = msgspec.structs.replace(op, f="even", result=draw.random() < 0.5)
        found.append(op)
    return History(found)


@pytest.mark.parametrize("calls", [1 << 14, 60, 0])
@pytest.mark.parametrize("whole", [True, False])
def test_a_model_that_declares_nothing_is_judged_as_by_the_definition(
    monkeypatch: pytest.MonkeyPatch, calls: int, *, whole: bool
) -> None:
    """What its operations do is learned where states are few, and asked for on demand where they are not."""
    monkeypatch.setattr(infer_model, "MAX_STEP_CALLS", calls)
    monkeypatch.setattr(by_key, "_MIN_OPS_FOR_COLUMNS", 0)
    monkeypatch.setattr(algorithms, "MIN_OPS_FOR_COMPILED_SEARCH", 0)
    learned = 0
    for seed in seeds(250):
        given = _silent_history(seed, 8, whole=whole)
        builder = HistoryBuilder()
        for op in given:
            builder.add(op)
        model = _Silent()
        for history in (given, builder.finish()):
            (operations,) = by_key.split_by_object(history, model).values()
            learned += ObjectSearch(
                algorithms.build_problem(model, operations), BudgetMeter(Budget()), large=True
            ).arrays.has_assignment_form
            outcome = algorithms.decide(model, operations, meter())
            assert isinstance(outcome, Valid) == referee.is_linearizable(model, given.operations), seed
            if isinstance(outcome, Valid):
                assert referee.find_witness_error(model, given.operations, outcome.witness) == "", seed
    assert bool(learned) == (calls > 0)


def test_operations_of_a_model_that_declares_nothing_are_asked_about_once_a_class() -> None:
    """A user's own model of 15 lines gets the compiled search unchanged, by memoised transitions."""
    calls = []

    class Counted(_Silent):
        def step(self, state: State, op: Op) -> State | None:
            calls.append(op)
            return super().step(state, op)

    history = simulate.register_history(Random(1), operations=2000, clients=5, values=4)
    builder = HistoryBuilder()
    builder.add(Op(process=10**6, f="write", value=-1, type=OK, invoked=-2, returned=-1))
    for op in history:
        cas = op.f == "cas" and [-1 if each is None else each for each in op.value]
        result = -1 if op.f == "read" and op.result is None else op.result
        if op.type != FAIL:
            builder.add(msgspec.structs.replace(op, key=None, value=cas or op.value, result=result))
    assert check(builder.finish(), Counted(), workers=1).verdict == "valid"
    assert len(calls) < 500 + _PROBED_OPERATIONS, "the probe for unchecked results adds a constant number of calls"


def _run(program: str, environment: dict[str, str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", program],
        cwd=Path(__file__).parents[2],
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path), **environment},
        capture_output=True,
        text=True,
        check=False,
    )


def _in_a_new_process(program: str, **environment: str) -> str:
    done = _run(program, environment)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def _told_by(program: str, **environment: str) -> str:
    return _run(program, environment).stderr


_CHECKED = """
import sys
from random import Random
import simulate
import tables
import test_agreement
from splitbrain.checker import check, make_model
history = simulate.register_history(Random(1), operations={operations}, clients=4, unanswered=0.05, values=3)
verdict = check(history, make_model("register"), workers=1)
print(verdict.verdict, sys.modules.get("numba") is not None, sys.modules.get("splitbrain.checker.search.compiled_depth") is not None)
"""


_SEARCHED = """
from splitbrain.checker import History, Op, check, make_model
def op(f, value, begin, end):
    return Op(process=begin, f=f, value=value if f == "write" else None, result=value if f == "read" else None,
              type="ok", invoked=begin, returned=end)
known = [op("read" if n % 3 == 2 else "write", 1, 2 * n, 2 * n + 1) for n in range(210)]  # not for zones: 1 is written twice
writes = [op("write", n, 420 + n, 440 + n) for n in range(2, 14)]
verdict = check(History([*known, *writes, op("read", -1, 480, 481)]), make_model("register"), workers=1)
print(verdict.verdict)
"""
"""Depth first it takes more nodes than the first table of nodes has room for."""


def test_small_histories_are_decided_without_loading_compiled_code() -> None:
    """Under 200 operations the search is plain Python, and numba is not imported."""
    assert _in_a_new_process(_CHECKED.format(operations=150)) == "valid False False"
    assert _in_a_new_process(_CHECKED.format(operations=300)) == "valid True True"


def test_where_nothing_can_be_kept_it_says_so_once_and_goes_on() -> None:
    """The folder of the cache is not writable."""
    program = """
import warnings
from numba.core import caching
caching.CacheImpl._locator_classes = []  # root may write everywhere, so take away the places
with warnings.catch_warnings(record=True) as told:
    warnings.simplefilter("always")
    from splitbrain.checker.search import precompile, kernels
print(len(told), "NUMBA_CACHE_DIR" in str(told[0].message), kernels._KEPT, kernels.lowest_set_bit(8))
"""
    assert _in_a_new_process(program) == "1 True False 3"


@pytest.mark.thorough("checker")
def test_whoever_compiles_where_nothing_was_compiled_ahead_is_told(tmp_path: Path) -> None:
    """No command compiles in silence: it says so once, on standard error."""
    program = "import numpy; from splitbrain.checker.search import kernels; print(kernels.lowest_set_bit(8))"
    assert _told_by(program, NUMBA_CACHE_DIR=str(tmp_path)).count("compiling the checker's search, once") == 1
    assert _told_by(program, NUMBA_CACHE_DIR=str(tmp_path)) == ""


@pytest.mark.thorough("checker")
def test_what_is_compiled_ahead_is_all_that_a_check_needs() -> None:
    """A kernel that is called with other types than `build` calls it with would be compiled in silence."""
    program = """
import gc
from numba.core.dispatcher import Dispatcher
from splitbrain.checker.search import precompile

def compiled():
    loops = [each for each in gc.get_objects() if isinstance(each, Dispatcher)]
    return {(loop.py_func.__module__, loop.__name__, types) for loop in loops for types in loop.signatures}

precompile.search_in_breadth()
precompile.search_in_depth()
precompile.compare_transactions()
ahead = compiled()
print(len(ahead) > 5)
"""
    for used, verdict in (_CHECKED.format(operations=300), "valid"), (_SEARCHED, "invalid"):
        told = _in_a_new_process(program + used + "print(*compiled() - ahead)").split("\n")
        assert (told[0], told[1].split()[0], told[2:]) == ("True", verdict, [])


def test_settling_and_zones_answer_alike_in_plain_python_and_compiled() -> None:
    """The same evidence, the same order; and settling alone shows two operations."""
    answered = 0
    for seed in seeds(600):
        form = arrays.from_problem(Problem(Register(), simulate.small_history(Random(seed), Register())))
        settled = resolve_info_ops.resolve(form) if form.has_assignment_form else form
        if isinstance(settled, Refuted):
            assert len(settled.evidence) == 2
            continue
        said = zones.decide(settled, witness=True)
        with compile_threshold(0):
            assert str(zones.decide(settled, witness=True)) == str(said)
        answered += not isinstance(said, GaveUp)
        assert not isinstance(said, Refuted) or 1 <= len(said.evidence) <= 4
    assert answered >= some(100)


@pytest.mark.parametrize("count", [100, 300])
def test_what_may_happen_anywhere_and_changes_nothing_accuses_nobody(count: int) -> None:
    """One client writes 1, pings so many times, and reads 1: a ping is in no block of zones (`fast/zones.py`)."""
    given = [("write", 1, None), *[("ping", None, None)] * count, ("read", None, 1)]
    spans = [(2 * number, 2 * number + 1) for number in range(len(given))]

    class Pinged(_Silent):
        functions = _Silent.functions | {"ping"}

        def step(self, state: State, op: Op) -> State | None:
            return state if op.f == "ping" else super().step(state, op)

    builder = HistoryBuilder()
    for op in simulate.build_operations(given, spans):
        builder.add(op)
    verdict = check(builder.finish(), Pinged(), workers=1, witness=True)
    assert (verdict.verdict, verdict.way) == (
        "valid",
        "zones" if count >= algorithms.MIN_OPS_FOR_COMPILED_SEARCH else "depth first",
    )
    assert [row["f"] for row in verdict.witness[0]["order"]] == [f for f, _, _ in given]


def test_random_models_of_users_are_judged_as_by_the_definition() -> None:
    """Small tables of steps, declared or not: by the plain algorithms, by the compiled ones, and through the door with columns."""
    for seed in seeds(400):
        model, operations = tables.random_model_and_history(Random(seed))
        assert test_agreement.disagreements(model, operations) == [], seed
        assert find_disagreements(model, operations) == [], seed
        assert forced.find_disagreements(model, operations) == [], seed


def test_compiled_searches_that_end_early_say_nothing() -> None:
    """With room for two nodes or two configurations they decide or give up: being out of room proves nothing."""
    gave_up = 0
    for seed in seeds(300):
        model: Model = AppendList() if seed % 3 == 0 else Register()
        operations = simulate.small_history(Random(seed), model)
        problem, expected = Problem(model, operations), referee.is_linearizable(model, operations)
        form = arrays.from_problem(problem)
        table = (
            None if form.has_assignment_form else arrays.TransitionTable(problem.transitions, len(set(problem.classes)))
        )
        for outcome in (
            compiled_depth.search(form, table, meter(), 2),
            compiled_depth.search(form, table, meter(), 2, oldest_first=True),
            CompiledSweep(form, table, meter(), 2).decide(),
        ):
            gave_up += isinstance(outcome, GaveUp) and expected
            assert isinstance(outcome, GaveUp) or isinstance(outcome, OrderFound) == expected, seed
    assert gave_up >= some(50)


def test_what_was_seen_before_it_was_invoked_is_settled_as_impossible() -> None:
    """A read of 1 returned before the only write of 1, which never returned, was invoked: it came from nowhere (reduction 6)."""
    read = Op(process=0, f="read", result=1, type=OK, invoked=0, returned=1)
    write = Op(process=1, f="write", value=1, type="info", invoked=2)
    settled = resolve_info_ops.resolve(arrays.from_problem(Problem(Register(), [read, write])))
    assert isinstance(settled, Refuted)
    assert sorted(settled.evidence) == [0, 1]

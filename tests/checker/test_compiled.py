"""Tests that the compiled algorithms agree with brute force and give valid witnesses, and when they are compiled."""

from __future__ import annotations

import itertools
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from random import Random

import msgspec
import pytest

from splitbrain.checker import algorithms, check, precompile, subhistories
from splitbrain.checker.budget import Budget, BudgetMeter
from splitbrain.checker.fast import unique_value_registers
from splitbrain.checker.history import FAIL, OK, History, HistoryBuilder, Op
from splitbrain.checker.models.base import Model, State
from splitbrain.checker.models.lists import AppendList
from splitbrain.checker.models.locks import Mutex
from splitbrain.checker.models.registers import Register
from splitbrain.checker.models.results.unchecked import _PROBED_OPERATIONS
from splitbrain.checker.models.string_key_value import KeyValueStrings
from splitbrain.checker.search import compiled_depth_first, info_ops, operation_kinds, problem_arrays
from splitbrain.checker.search.compiled_breadth_first import CompiledSweep
from splitbrain.checker.search.dispatch import ObjectSearch
from splitbrain.checker.search.problem import Problem
from splitbrain.checker.search.problem_arrays import OrderFound, ProblemArrays, Refuted
from splitbrain.checker.transactions.jit import override_min_input_size_for_jit
from splitbrain.checker.verdict import GaveUp, Invalid, Valid
from tests.checker import test_agreement
from tests.checker.test_agreement import LIST_SHAPES, LOCK_SHAPES, REGISTER_SHAPES, STRING_SHAPES
from tests.support.checker import brute_force as referee
from tests.support.checker import compiled_path as forced
from tests.support.checker import random_histories as simulate
from tests.support.checker import random_models as tables
from tests.support.sampling import scaled_count, seeds, tiered_params


def make_meter() -> BudgetMeter:
    return BudgetMeter(Budget(seconds=None))


_Result = OrderFound | Refuted | GaveUp

SEARCH_LIMIT = 1 << 16
"""This many nodes or configurations suffice for ten info operations, so giving up counts as a disagreement."""


def _run_compiled_algorithms(problem: Problem) -> dict[str, _Result]:
    """Returns the result of each compiled algorithm by name, before and after resolving the info operations."""
    encoded = problem_arrays.convert_search_input_lists_to_numpy(problem)
    results = _run_searches(encoded, problem, "")
    if encoded.has_assignment_form:
        resolved = info_ops.resolve_indeterminate_operations(encoded)
        if isinstance(resolved, Refuted):
            return {**results, "settling": resolved}
        results |= _run_searches(resolved, problem, "settled, ")
        results["settled, zones"] = _with_original_indices(
            unique_value_registers.check_register_with_unique_values(resolved, witness=True), resolved
        )
    return results


def make_table(encoded: ProblemArrays, problem: Problem) -> problem_arrays.TransitionTable | None:
    """Returns the transition table that the searches need, or None for a problem in assignment form."""
    if encoded.has_assignment_form:
        return None
    return problem_arrays.TransitionTable(problem.transitions, len(set(problem.classes)))


def _run_searches(encoded: ProblemArrays, problem: Problem, name: str) -> dict[str, _Result]:
    table = make_table(encoded, problem)
    results: dict[str, _Result] = {}
    for oldest_first in (False, True):
        algorithm = f"{name}depth first, oldest first: {oldest_first}"
        results[algorithm] = compiled_depth_first.run_compiled_depth_first_search(
            encoded, table, make_meter(), SEARCH_LIMIT, oldest_first=oldest_first, witness=True
        )
    results[f"{name}sweep"] = CompiledSweep(encoded, table, make_meter(), SEARCH_LIMIT).decide()
    results[f"{name}impatient"] = compiled_depth_first.run_compiled_depth_first_search(
        encoded, table, make_meter(), 1 << 12, patience=1, witness=True
    )
    if encoded.has_assignment_form:
        results |= {algorithm: _with_original_indices(outcome, encoded) for algorithm, outcome in results.items()}
    return results


def _with_original_indices(outcome: _Result, encoded: ProblemArrays) -> _Result:
    """Translates a witness to the indices that the operations had before the info operations were resolved."""
    if isinstance(outcome, OrderFound) and outcome.order is not None:
        return OrderFound(encoded.rows[outcome.order])
    return outcome


def find_disagreements(model: Model, operations: Sequence[Op]) -> list[str]:
    """Returns a message for each algorithm that contradicts brute force, returns a bad witness, or wrongly gives up."""
    problem = Problem(model, operations)
    expected = referee.is_linearizable(model, operations)
    problems = []
    for algorithm, outcome in _run_compiled_algorithms(problem).items():
        if isinstance(outcome, GaveUp):
            if "zones" not in algorithm and "impatient" not in algorithm:
                problems.append(f"{algorithm}: {outcome.reason}")
        elif isinstance(outcome, OrderFound) != expected:
            problems.append(f"{algorithm}: {outcome}, expected {expected}")
        elif isinstance(outcome, OrderFound) and outcome.order is not None:
            witness_error = referee.find_witness_error(model, operations, problem.operations_at(outcome.order.tolist()))
            if witness_error:
                problems.append(f"{algorithm}: {witness_error}")
    return problems


@pytest.mark.thorough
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
def test_small_histories_agree_with_brute_force(
    model: Model, shapes: list[simulate.Shape], count: int, one_in: int
) -> None:
    cases = itertools.product(simulate.interleavings(count), itertools.product(shapes, repeat=count))
    for spans, op_shapes in itertools.islice(cases, 0, None, one_in):
        operations = simulate.build_operations(op_shapes, spans)
        assert find_disagreements(model, operations) == [], operations


@pytest.mark.parametrize("model", [Register(), AppendList(), KeyValueStrings(), Mutex()])
def test_random_histories_agree_with_brute_force(model: Model) -> None:
    """Each history has up to nine operations, with equal timestamps, repeated values, info ops and failed cas."""
    for seed in seeds(400):
        operations = simulate.small_history(Random(seed), model)
        assert find_disagreements(model, operations) == [], seed


@pytest.mark.parametrize("model", [Register(), AppendList(), KeyValueStrings(), Mutex()])
def test_compiled_portfolio_agrees_with_brute_force(monkeypatch: pytest.MonkeyPatch, model: Model) -> None:
    """Skipping each algorithm in turn exercises the ones that come after it."""
    monkeypatch.setattr(algorithms, "MIN_OPS_FOR_COMPILED_SEARCH", 0)
    monkeypatch.setattr(algorithms, "MIN_OPS_FOR_COMPILER", 0)
    deciding_algorithms = set()
    for seed in seeds(200):
        operations = simulate.small_history(Random(seed), model)
        problem = algorithms.encode_operations_for_linearizability_check(model, operations)
        portfolio = [
            *algorithms.iter_fast_linearizability_checks(problem, make_meter()),
            *algorithms.iter_exhaustive_linearizability_searches(problem, make_meter()),
        ]
        for skipped in ["", *{name for name, _ in portfolio}]:
            result = algorithms.try_algorithms_until_verdict(
                (entry for entry in portfolio if entry[0] != skipped), make_meter()
            )
            if isinstance(result.outcome, GaveUp):
                continue
            deciding_algorithms.add(result.algorithm)
            assert isinstance(result.outcome, Valid) == referee.is_linearizable(model, operations), (
                seed,
                result.algorithm,
            )
            if isinstance(result.outcome, Valid):
                assert referee.find_witness_error(model, operations, result.outcome.witness) == "", (
                    seed,
                    result.algorithm,
                )
    assert "depth first" in deciding_algorithms
    if not isinstance(model, Mutex):  # A mutex never has a choice, so the sweep is not needed.
        assert "sweep" in deciding_algorithms


def test_too_many_open_operations_fall_back_to_plain_python() -> None:
    """72 clients concurrently write 0 or 1, and then all reads return 1. In the invalid case, one read returns 2."""
    writes = [Op(process=n, f="write", value=n % 2, type=OK, invoked=n, returned=300 + n) for n in range(72)]
    for result, expected in ((1, Valid), (2, Invalid)):
        reads = [
            Op(process=n, f="read", result=value, type=OK, invoked=n, returned=n + 200)
            for n, value in enumerate([result] + [1] * 139, start=400)
        ]
        problem = algorithms.encode_operations_for_linearizability_check(Register(), [*writes, *reads])
        assert ObjectSearch(problem, BudgetMeter(Budget()), large=True).has_too_many_open_ops
        assert isinstance(
            algorithms.check_object_linearizability(Register(), [*writes, *reads], make_meter()),
            expected,
        )


class _UndeclaredRegister(Model):
    """A register that only defines `step`, as a user's first model does. `even` returns whether the value is even."""

    name, functions, init = "silent", frozenset({"read", "write", "cas", "even"}), 0

    def step(self, state: State, op: Op) -> State | None:
        if op.f == "write":
            return op.value  # type: ignore[no-any-return]
        if op.f == "cas":
            if state != op.value[0]:
                return None
            return op.value[1]
        expected = state
        if op.f == "even":
            expected = state in {0, 2}
        if op.type == OK and op.result != expected:
            return None
        return state


def _undeclared_register_history(seed: int, max_ops: int, *, only_full_reads: bool) -> History:
    """Generates writes, cas and reads. Unless `only_full_reads` is set, half of the reads become `even` operations."""
    rng = Random(seed)
    ops = simulate.small_history(rng, Register(0), max_ops)
    converted = []
    for op in ops:
        if op.f == "delete" or op.type == FAIL:
            op = msgspec.structs.replace(op, f="write", value=rng.randint(0, 3), type=OK, error=None)
        if op.f == "read" and not only_full_reads and rng.random() < 0.5:
            op = msgspec.structs.replace(op, f="even", result=rng.random() < 0.5)
        converted.append(op)
    return History(converted)


@pytest.mark.parametrize("calls", [1 << 14, 60, 0])
@pytest.mark.parametrize("only_full_reads", [True, False])
@pytest.mark.parametrize("part", tiered_params(range(2), gate=[0]))
def test_model_without_declarations_agrees_with_brute_force(
    monkeypatch: pytest.MonkeyPatch, calls: int, part: int, *, only_full_reads: bool
) -> None:
    """The declarations are inferred if there are few states. Otherwise transitions are computed on demand."""
    monkeypatch.setattr(operation_kinds, "MAX_STEP_CALLS", calls)
    monkeypatch.setattr(subhistories, "_MIN_OPS_FOR_COLUMNS", 0)
    monkeypatch.setattr(algorithms, "MIN_OPS_FOR_COMPILED_SEARCH", 0)
    monkeypatch.setattr(algorithms, "MIN_OPS_FOR_COMPILER", 0)
    inferred_count = 0
    for seed in seeds(250)[part::2]:
        source_history = _undeclared_register_history(seed, 8, only_full_reads=only_full_reads)
        builder = HistoryBuilder()
        builder.add_all(source_history)
        model = _UndeclaredRegister()
        for history in (source_history, builder.finish()):
            (operations,) = subhistories.split_into_independent_objects(history, model).values()
            inferred_count += ObjectSearch(
                algorithms.encode_operations_for_linearizability_check(model, operations),
                BudgetMeter(Budget()),
                large=True,
            ).arrays.has_assignment_form
            outcome = algorithms.check_object_linearizability(model, operations, make_meter())
            assert isinstance(outcome, Valid) == referee.is_linearizable(model, source_history.operations), seed
            if isinstance(outcome, Valid):
                assert referee.find_witness_error(model, source_history.operations, outcome.witness) == "", seed
    assert bool(inferred_count) == (calls > 0)


def _replace_none(value: int | None) -> int:
    """Maps None, which a model cannot use as a state, to -1."""
    if value is None:
        return -1
    return value


def test_model_without_declarations_is_called_once_per_transition() -> None:
    """Memoized transitions let a short user-defined model use the compiled search without any changes."""
    calls = []

    class CountingRegister(_UndeclaredRegister):
        def step(self, state: State, op: Op) -> State | None:
            calls.append(op)
            return super().step(state, op)

    history = simulate.register_history(Random(1), operations=2000, clients=5, values=4)
    builder = HistoryBuilder()
    builder.add_all([Op(process=10**6, f="write", value=-1, type=OK, invoked=-2, returned=-1)])
    for op in history:
        value, result = op.value, op.result
        if op.f == "cas":
            value = [_replace_none(part) for part in op.value]
        elif op.f == "read":
            result = _replace_none(op.result)
        if op.type != FAIL:
            builder.add_all([msgspec.structs.replace(op, key=None, value=value, result=result)])
    assert check(builder.finish(), CountingRegister(), workers=1).verdict == "valid"
    assert len(calls) < 500 + _PROBED_OPERATIONS, "the probe for unchecked results adds a constant number of calls"


def _run_python(program: str, environment: dict[str, str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", program],
        cwd=Path(__file__).parents[2],
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path), **environment},
        capture_output=True,
        text=True,
        check=False,
    )


def _stdout_of(program: str, **environment: str) -> str:
    process = _run_python(program, environment)
    assert process.returncode == 0, process.stderr
    return process.stdout.strip()


def _stderr_of(program: str, **environment: str) -> str:
    return _run_python(program, environment).stderr


_CHECK_RANDOM_HISTORY = """
import sys
from random import Random
from tests.support.checker import random_histories as simulate
from splitbrain.checker import check, make_model
history = simulate.register_history(Random(1), operations={operations}, clients=4, unanswered=0.05, values=3)
verdict = check(history, make_model("register"), workers=1)
modules = ("numba", "llvmlite")
print(verdict.verdict, *(sys.modules.get(name) is not None for name in modules))
"""


_CHECK_HARD_HISTORY = """
from splitbrain.checker import History, Op, algorithms, check, make_model
algorithms.MIN_OPS_FOR_COMPILER = 0
def op(f, value, begin, end):
    return Op(process=begin, f=f, value=value if f == "write" else None, result=value if f == "read" else None,
              type="ok", invoked=begin, returned=end)
# The value 1 is written more than once, so the zone algorithm does not apply.
prefix = [op(f, 1, 2 * n, 2 * n + 1) for n, f in enumerate(["write", "write", "read"] * 70)]
writes = [op("write", n, 420 + n, 440 + n) for n in range(2, 14)]
verdict = check(History([*prefix, *writes, op("read", -1, 480, 481)]), make_model("register"), workers=1)
print(verdict.verdict)
"""
"""The depth-first search of this history outgrows its initial node table."""


def test_short_history_loads_no_machine_code_and_a_long_one_no_compiler(tmp_path: Path) -> None:
    assert (
        _stdout_of(_CHECK_RANDOM_HISTORY.format(operations=2000), NUMBA_CACHE_DIR=str(tmp_path)) == "valid False False"
    )
    precompile.precompile_depth_first_search()
    assert _stdout_of(_CHECK_RANDOM_HISTORY.format(operations=17_000)) == "valid False True"


@pytest.mark.slow
@pytest.mark.thorough
def test_compiling_on_first_use_prints_one_notice_per_search(tmp_path: Path) -> None:
    """The notice goes to standard error, and it is not printed again once the cache is filled."""
    program = """
from splitbrain.checker import precompile
precompile.precompile_depth_first_search()
precompile.precompile_breadth_first_search()
"""
    notices = _stderr_of(program, NUMBA_CACHE_DIR=str(tmp_path)).splitlines()
    assert [notice.split()[3] for notice in notices] == ["depth-first", "breadth-first"]
    assert _stderr_of(program, NUMBA_CACHE_DIR=str(tmp_path)) == ""


@pytest.mark.thorough
def test_precompile_covers_every_kernel_signature() -> None:
    """If a check called a kernel with other types than `precompile` does, the check would have to compile it."""
    program = """
import gc
from splitbrain.checker.machine_code.kernels import Kernel
from splitbrain.checker import precompile

def list_signatures():
    loops = [obj for obj in gc.get_objects() if isinstance(obj, Kernel)]
    return {(loop.function.__name__, types) for loop in loops for types in loop.loaded}

precompile.precompile_breadth_first_search()
precompile.precompile_depth_first_search()
precompile.precompile_transaction_checker()
precompiled = list_signatures()
print(len(precompiled) > 5)
"""
    for check_program, verdict in (
        (_CHECK_RANDOM_HISTORY.format(operations=17_000), "valid"),
        (_CHECK_HARD_HISTORY, "invalid"),
    ):
        lines = _stdout_of(program + check_program + "print(*list_signatures() - precompiled)").split("\n")
        assert (lines[0], lines[1].split()[0], lines[2:]) == ("True", verdict, [])


def test_zones_give_the_same_result_in_plain_python_and_compiled() -> None:
    """The evidence and the witness are identical. A refutation by `resolve_info_ops` always names two operations."""
    decided = 0
    for seed in seeds(600):
        encoded = problem_arrays.convert_search_input_lists_to_numpy(
            Problem(Register(), simulate.small_history(Random(seed), Register()))
        )
        resolved: ProblemArrays | Refuted = encoded
        if encoded.has_assignment_form:
            resolved = info_ops.resolve_indeterminate_operations(encoded)
        if isinstance(resolved, Refuted):
            assert len(resolved.evidence) == 2
            continue
        result = unique_value_registers.check_register_with_unique_values(resolved, witness=True)
        with override_min_input_size_for_jit(0):
            assert str(unique_value_registers.check_register_with_unique_values(resolved, witness=True)) == str(result)
        decided += not isinstance(result, GaveUp)
        assert not isinstance(result, Refuted) or 1 <= len(result.evidence) <= 4
    assert decided >= scaled_count(100)


@pytest.mark.parametrize("count,expected_algorithm", [(100, "depth first"), (300, "zones")])
def test_noop_between_write_and_read_is_valid(count: int, expected_algorithm: str, monkeypatch) -> None:
    """One client writes 1, pings `count` times, and reads 1. A ping belongs to no block."""
    monkeypatch.setattr(algorithms, "MIN_OPS_FOR_COMPILER", 0)
    shapes = [("write", 1, None), *[("ping", None, None)] * count, ("read", None, 1)]
    spans = [(2 * number, 2 * number + 1) for number in range(len(shapes))]

    class PingRegister(_UndeclaredRegister):
        functions = _UndeclaredRegister.functions | {"ping"}

        def step(self, state: State, op: Op) -> State | None:
            if op.f == "ping":
                return state
            return super().step(state, op)

    builder = HistoryBuilder()
    builder.add_all(simulate.build_operations(shapes, spans))
    verdict = check(builder.finish(), PingRegister(), workers=1, witness=True)
    assert (verdict.verdict, verdict.way) == (
        "valid",
        expected_algorithm,
    )
    assert [row["f"] for row in verdict.witness[0]["order"]] == [f for f, _, _ in shapes]


def test_random_user_models_agree_with_brute_force() -> None:
    """Small random state machines are checked by the plain algorithms, the compiled algorithms, and `check`."""
    for seed in seeds(400):
        model, operations = tables.random_model_and_history(Random(seed))
        assert test_agreement.find_disagreements(model, operations) == [], seed
        assert find_disagreements(model, operations) == [], seed
        assert forced.find_disagreements(model, operations) == [], seed


def test_compiled_searches_give_up_when_they_reach_their_limit() -> None:
    """With a limit of two nodes or configurations, a search must either be right or give up."""
    gave_up = 0
    for seed in seeds(300):
        model = (AppendList(), Register(), Register())[seed % 3]
        operations = simulate.small_history(Random(seed), model)
        problem, expected = Problem(model, operations), referee.is_linearizable(model, operations)
        encoded = problem_arrays.convert_search_input_lists_to_numpy(problem)
        table = make_table(encoded, problem)
        for outcome in (
            compiled_depth_first.run_compiled_depth_first_search(encoded, table, make_meter(), 2),
            compiled_depth_first.run_compiled_depth_first_search(encoded, table, make_meter(), 2, oldest_first=True),
            CompiledSweep(encoded, table, make_meter(), 2).decide(),
        ):
            gave_up += isinstance(outcome, GaveUp) and expected
            assert isinstance(outcome, GaveUp) or isinstance(outcome, OrderFound) == expected, seed
    assert gave_up >= scaled_count(50)


def test_info_write_that_is_read_before_its_invocation_is_refuted() -> None:
    """A read of 1 returns before the only write of 1, an info operation, is invoked (reduction 6)."""
    read = Op(process=0, f="read", result=1, type=OK, invoked=0, returned=1)
    write = Op(process=1, f="write", value=1, type="info", invoked=2)
    resolved = info_ops.resolve_indeterminate_operations(
        problem_arrays.convert_search_input_lists_to_numpy(Problem(Register(), [read, write]))
    )
    assert isinstance(resolved, Refuted)
    assert sorted(resolved.evidence) == [0, 1]

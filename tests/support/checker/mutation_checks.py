"""A fast selection of the test suite's checks, for mutation testing. Each check yields a message per failure.

`run_mutants.py` imports this module after installing a mutant. The checks reuse the suite's functions with fewer seeds.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator
from random import Random

from splitbrain.checker import History, Op, check
from splitbrain.checker.budget import Budget, BudgetMeter
from splitbrain.checker.fast import unique_value_registers
from splitbrain.checker.models.base import Model
from splitbrain.checker.models.lists import AppendList
from splitbrain.checker.models.locks import Mutex
from splitbrain.checker.models.registers import Register
from splitbrain.checker.models.string_key_value import KeyValueStrings
from splitbrain.checker.search import compiled_depth_first, depth_first, info_ops, problem_arrays
from splitbrain.checker.search.breadth_first_search import Sweep
from splitbrain.checker.search.problem import Problem
from splitbrain.checker.search.problem_arrays import OrderFound, Refuted
from splitbrain.checker.verdict import GaveUp, Valid
from tests.checker import test_agreement, test_history, test_models, test_traps, test_verdicts
from tests.checker.transactions import test_serial_orders
from tests.support.checker import atomic_histories as atomic
from tests.support.checker import brute_force as referee
from tests.support.checker import compiled_path as forced
from tests.support.checker import random_histories as simulate
from tests.support.checker import random_models as tables


def _compare_algorithms(model: Model, histories: Iterable[list[Op]]) -> Iterator[str]:
    for operations in histories:
        yield from test_agreement.find_disagreements(model, operations)
        yield from _compare_array_algorithms(model, operations)


def _compare_array_algorithms(model: Model, operations: list[Op]) -> Iterator[str]:
    """Runs the array-based algorithms as plain Python. These are the checks of `test_compiled.py` that stay fast."""
    problem = Problem(model, operations)
    expected = referee.is_linearizable(model, operations)
    columns = problem_arrays.convert_search_input_lists_to_numpy(problem)
    outcomes: dict[str, OrderFound | Refuted | GaveUp] = {}
    if columns.has_assignment_form:
        resolved = info_ops.resolve_indeterminate_operations(columns)
        if isinstance(resolved, Refuted):
            outcomes["resolving info operations"] = resolved
        else:
            outcomes["resolved, compiled depth first"] = compiled_depth_first.run_compiled_depth_first_search(
                resolved, None, BudgetMeter(Budget()), 1 << 12
            )
            outcomes["resolved, zones"] = unique_value_registers.check_register_with_unique_values(
                resolved, witness=True
            )
    table = _build_transition_table(problem, is_needed=not columns.has_assignment_form)
    outcomes["compiled depth first"] = compiled_depth_first.run_compiled_depth_first_search(
        columns, table, BudgetMeter(Budget()), 1 << 12
    )
    for algorithm, outcome in outcomes.items():
        if isinstance(outcome, OrderFound | Refuted) and isinstance(outcome, OrderFound) != expected:
            yield f"{algorithm}: {outcome}, expected {expected}"


def _build_transition_table(problem: Problem, *, is_needed: bool) -> problem_arrays.TransitionTable | None:
    if not is_needed:
        return None
    return problem_arrays.TransitionTable(problem.transitions, len(set(problem.classes)))


def _compare_on_random_histories(model: Model, count: int) -> Iterator[str]:
    return _compare_algorithms(model, (simulate.small_history(Random(seed), model) for seed in range(count)))


def check_registers() -> Iterator[str]:
    """Checks random register histories with repeated values, and then highly concurrent ones."""
    yield from _compare_on_random_histories(Register(), 150)
    yield from _compare_algorithms(Register(), (highly_concurrent_history(Random(seed)) for seed in range(400)))


def check_known_traps() -> Iterator[str]:
    """Checks handwritten histories, each of which depends on one particular condition in an algorithm."""
    yield from _compare_algorithms(Register(), map(test_traps.build_operations, test_traps.TRAPS.values()))


def highly_concurrent_history(rng: Random) -> list[Op]:
    """Generates mostly concurrent register operations on few values.

    These histories combine writes that are never read, identical operations, and indeterminate operations.
    """
    operations = []
    for process in range(rng.randint(4, 8)):
        invoke_time = rng.randrange(12)
        f = rng.choice(["read", "write", "write", "cas", "cas"])
        arguments = {
            "read": None,
            "write": rng.randint(1, 2),
            "cas": [rng.choice([None, 1, 2]), rng.randint(1, 3)],
        }
        type_ = "ok"
        result = None
        if f == "read":
            result = rng.choice([None, 1, 2, 3])
        elif rng.random() < 0.3:
            type_ = "info"
        if f == "cas" and rng.random() < 0.1:
            type_ = "fail"
        operations.append(
            Op(
                process=process,
                f=f,
                value=arguments[f],
                result=result,
                type=type_,
                invoked=0,
                invoke_time=invoke_time,
                return_time=invoke_time + rng.randrange(1, 14),
            )
        )
    return list(History.from_intervals(operations))


def check_unique_values() -> Iterator[str]:
    """Checks registers whose values are written only once, which the near-linear algorithm decides."""
    shapes = [("write", 1, None), ("cas", [1, 2], None), ("cas", [2, 1], None), ("read", None, 1), ("read", None, 2)]
    yield from _compare_on_all_small_histories(Register(), shapes, 2)
    for seed in range(250):
        yield from _compare_algorithms(Register(), [unique_value_history(Random(seed))])


def unique_value_history(rng: Random) -> list[Op]:
    """Generates a valid register history with unique values, and then corrupts up to three of its responses."""
    operations = list(
        simulate.register_history(rng, operations=9, clients=rng.randint(2, 4), unanswered=0.1 * rng.randint(0, 2))
    )
    return atomic.corrupt_responses(rng, operations, rng.randint(0, 3))


def check_lists() -> Iterator[str]:
    yield from _compare_on_random_histories(AppendList(), 400)


def check_strings() -> Iterator[str]:
    yield from _compare_on_random_histories(KeyValueStrings(), 300)


def check_locks() -> Iterator[str]:
    yield from _compare_on_random_histories(Mutex(), 200)


def check_table_models() -> Iterator[str]:
    """Checks random user-defined models, both through `check` and with each algorithm on its own."""
    for seed in range(250):
        model, operations = tables.random_model_and_history(Random(seed))
        yield from forced.find_disagreements(model, operations)
        yield from _compare_algorithms(model, [operations])


def _compare_on_all_small_histories(model: Model, shapes: list[simulate.Shape], count: int) -> Iterator[str]:
    for spans in simulate.interleavings(count):
        for chosen in itertools.product(shapes, repeat=count):
            operations = simulate.build_operations(chosen, spans)
            yield from test_agreement.find_disagreements(model, operations)
            yield from _compare_array_algorithms(model, operations)


def check_transactions() -> Iterator[str]:
    """Compares verdicts on small list-append histories with a brute-force search for a serial order."""
    rng = Random(0)
    for _ in range(300):
        yield from test_serial_orders.find_disagreements(test_serial_orders.generate_scrambled_history(rng))


def check_search_limits() -> Iterator[str]:
    """Checks that a search which runs out of room gives up instead of returning a wrong verdict."""
    for seed in range(200):
        model = Register()
        operations = simulate.small_history(Random(seed), model)
        expected = referee.is_linearizable(model, operations)
        problem = Problem(model, operations)
        meter = BudgetMeter(Budget(seconds=None))
        columns = problem_arrays.convert_search_input_lists_to_numpy(problem)
        table = _build_transition_table(problem, is_needed=not columns.has_assignment_form)
        for outcome in (
            depth_first.run_depth_first_search(problem, meter, 2),
            Sweep(problem, meter, 2).decide(),
            Sweep(problem, meter, 1 << 20, width=1).decide(),
            compiled_depth_first.run_compiled_depth_first_search(columns, table, meter, 2),
        ):
            if not isinstance(outcome, GaveUp) and isinstance(outcome, Valid | OrderFound) != expected:
                yield f"with room for two nodes seed {seed} is {outcome}"


def check_beam_search() -> Iterator[str]:
    yield from _run_test(test_agreement.test_a_beam_never_says_invalid_and_a_relaxed_search_never_says_valid)


def check_equal_timestamps() -> Iterator[str]:
    """Checks that invocations are ordered before completions that have the same timestamp."""
    yield from _run_test(test_history.test_at_equal_times_invocations_come_before_returns)
    write = Op(process=0, f="write", value=1, type="ok", invoked=0, invoke_time=0, return_time=5)
    read = Op(process=1, f="read", result=None, type="ok", invoked=0, invoke_time=5, return_time=9)
    if check(History.from_intervals([write, read]), Register()).verdict != "valid":
        yield "a read that began in the tick in which a write ended may not miss it"


def check_value_types() -> Iterator[str]:
    for first, second in ((6, "6"), (1, True), (0, False), ([1], [[1]])):
        yield from _run_test(test_history.test_values_of_different_types_differ, first, second)


def check_model_declarations() -> Iterator[str]:
    for name in test_models.SINGLE:
        yield from _run_test(test_models.test_declarations_hold_for_every_state, name)


def check_combining_keys() -> Iterator[str]:
    yield from _run_test(test_verdicts.test_invalid_beats_unknown_beats_valid_over_keys)


def _run_test(test: Callable[..., None], *arguments: object) -> Iterator[str]:
    try:
        test(*arguments)
    except AssertionError as error:
        yield f"{test.__name__}: {str(error).splitlines()[:1]}"


CHECKS: dict[str, Callable[[], Iterator[str]]] = {
    "traps": check_known_traps,
    "values": check_value_types,
    "stamps": check_equal_timestamps,
    "keys": check_combining_keys,
    "declarations": check_model_declarations,
    "beam": check_beam_search,
    "limits": check_search_limits,
    "unique": check_unique_values,
    "registers": check_registers,
    "lists": check_lists,
    "strings": check_strings,
    "locks": check_locks,
    "tables": check_table_models,
    "transactions": check_transactions,
}
"""The checks, by the names that `checker_mutants.py` uses for them."""


def find_first_failure(first_check: str) -> str | None:
    """Runs all checks and returns the first failure, if any. The check `first_check` runs first, unless it is empty."""
    names = list(CHECKS)
    if first_check:
        names = [first_check, *(name for name in CHECKS if name != first_check)]
    for name in names:
        for failure in CHECKS[name]():
            return f"{name}: {failure}"
    return None

"""Lists the algorithms that check the linearizability of one key, and decides the order in which they are tried.

Each algorithm either proves its verdict or gives up, so the order affects only speed. The cheap ones come first:

1. Algorithms for one data type: lists, sets, counters, queues, stacks, locks and unique IDs (`fast/`).
2. Deducing which indeterminate operations took effect (`search/info_ops.py`).
3. The Gibbons-Korach algorithm for registers in which each value is written once (`fast/unique_value_registers.py`).

General searches follow. A search that reaches its size limit gives up, and may be run again with a larger limit.

4. Depth-first search (`search/depth_first.py`, after Lowe 2017) can prove either verdict.
5. Breadth-first search, or "sweep" (`search/breadth_first_search.py`), can prove either verdict.
6. The "relaxed sweep" lets an indeterminate operation take effect more than once. It therefore accepts some invalid
   histories, and only its "invalid" verdicts count.
7. Beam search keeps only the most promising states. It can miss a linearization, so only its "valid" verdicts count.

Each search exists both in plain Python and in compiled form; `search/dispatch.py` chooses between
them.

Many small registers may first be checked in one batch, which can only prove "valid"
(`search/batched_register_search.py`).

Transactions are instead checked for dependency cycles, as in Elle (`transactions/`). That check is exact if the
transactions work on lists. If they work on registers, it can miss a violation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from .budget import BudgetMeter, OutOfBudgetError
from .fast import append_only, counters, locks, queues, stacks, unique_ids
from .history import Op
from .models.base import Model
from .models.read_attributes import restart_on_new_attribute
from .models.sets import ElementSet
from .search.breadth_first_search import Sweep
from .search.dispatch import ObjectSearch
from .search.problem import Problem
from .subhistories import SelectedOperations
from .verdict import GaveUp, Invalid, Outcome

Algorithms = Iterator[tuple[str, Callable[[], Outcome]]]
"""A sequence of algorithms to try, each given as its name and a function that runs it."""

MIN_OPS_FOR_COMPILED_SEARCH = 200
"""The minimum number of an object's operations for using the compiled searches, whose set-up costs more."""
MIN_OPS_FOR_COMPILER = 1 << 14
"""A shorter history gets a few steps in plain Python first. They usually decide it, and compiling takes ten seconds.

The rule does not ask what is compiled already, so that a budget of steps gives the same verdict everywhere.
"""

_MAX_OPS_FOR_DIRECT_SWEEP = 20
"""The maximum number of operations on a set element for which the breadth-first search is tried right away.

On such a short history, that search is faster than preparing the input for the other searches.
"""


class AlgorithmResult(NamedTuple):
    """The result of checking one object, with the name of the algorithm that produced it.

    `out_of_memory` is true if any algorithm ran out of memory on this object.
    """

    outcome: Outcome
    algorithm: str
    out_of_memory: bool = False


class MeteredOperations(Sequence[Op]):
    """Wraps a sequence of operations so that iterating over it periodically checks the budget."""

    def __init__(self, operations: Sequence[Op], meter: BudgetMeter) -> None:
        self._operations = operations
        self._meter = meter

    def __len__(self) -> int:
        return len(self._operations)

    def __getitem__(self, index: Any) -> Any:
        return self._operations[index]

    def __iter__(self) -> Iterator[Op]:
        return self._meter.iter_with_budget(self._operations)


def encode_operations_for_linearizability_check(
    model: Model, operations: Sequence[Op], meter: BudgetMeter | None = None
) -> Problem:
    """Prepares the operations on one object for the linearizability algorithms.

    To shrink the search, model states are merged if these operations cannot tell them apart.

    Raises `OutOfBudgetError` if time or memory runs out.
    """
    metered = operations
    if meter is not None:
        metered = MeteredOperations(operations, meter)
    return Problem(model.narrowed(metered), operations, meter)


def iter_fast_linearizability_checks(problem: Problem, meter: BudgetMeter, *, witness: bool = True) -> Algorithms:
    """Yields (name, function) for each cheap algorithm to try. The last one is a short depth-first search.

    If `witness` is true, a `Valid` outcome includes its linearization.
    """
    yield from _iter_data_type_algorithms(problem, meter)
    # Each element of a set is checked as a separate history, so there are many tiny histories. Try plain breadth-first
    # search on them first. The algorithms below search faster, but their setup would cost more time than they save.
    if isinstance(problem.model, ElementSet) and len(problem.input_operations) <= _MAX_OPS_FOR_DIRECT_SWEEP:
        yield "sweep", lambda: Sweep(problem, meter, 1 << 8).decide()
    search = ObjectSearch(problem, meter, witness=witness, large=suits_compiled_search(problem.input_operations))
    # "Settling" works out which operations with an unknown outcome took effect. It either proves the history invalid,
    # or simplifies it for the next algorithms. It requires the model to define `effect` for every operation.
    yield "settling", search.check_info_ops
    yield "zones", search.check_zones
    if not search.compiled and len(problem.input_operations) >= MIN_OPS_FOR_COMPILED_SEARCH:
        patience = (1 << 15) // (8 + search.count_info_classes())  # Each of those makes a step slower.
        yield "depth first", lambda: search.run_depth_first(meter, 2 * (patience + len(search)), patience=patience)
        yield from _iter_narrow_sweeps(search, meter)
        search = ObjectSearch(problem, meter, witness=witness, large=True)
        yield "zones", search.check_zones
    yield "depth first", lambda: search.run_depth_first(meter, max(1 << 15, 4 * len(search)), patience=1 << 14)


def _iter_data_type_algorithms(problem: Problem, meter: BudgetMeter) -> Algorithms:
    """Yields the linearizability algorithms that are specialized for one data type, such as queues or locks.

    An algorithm gives up if the model has another data type, or if a precondition such as unique values does not hold.
    Each can prove both "valid" and "invalid".
    """
    yield "prefixes", lambda: append_only.check_append_only_history(problem)
    yield "counter", lambda: counters.check_counter_history(problem, meter)
    yield "queue", lambda: queues.check_fifo_queue_history(problem)
    yield "unordered queue", lambda: queues.check_unordered_queue_history(problem)
    yield "stack", lambda: stacks.check_stack_history(problem)
    yield "sessions", lambda: locks.check_lock_history(problem)
    yield "identifiers", lambda: unique_ids.check_unique_id_history(problem)


def iter_exhaustive_linearizability_searches(
    problem: Problem, meter: BudgetMeter, *, witness: bool = True
) -> Algorithms:
    """Yields the expensive linearizability searches, in the order that was fastest in benchmarks.

    Some searches are good at proving a history valid, and others at proving it invalid. The two kinds alternate, and
    their size limits grow each time.
    """
    is_large = len(problem.input_operations) >= MIN_OPS_FOR_COMPILED_SEARCH
    search = ObjectSearch(problem, meter, witness=witness, large=is_large)
    yield "settling", search.check_info_ops
    if search.has_too_many_open_ops:
        search.compiled = None
    node_limit = 1 << 16
    if search.compiled:
        node_limit = max(1 << 17, 8 * len(search))
    if search.has_info_ops:
        yield "relaxed sweep", lambda: search.run_sweep(meter, 1 << 11, relaxed=True)
        if not search.compiled:
            # Try beam search before depth-first search. Without numba, depth-first search can spend minutes guessing
            # which indeterminate operations took effect. Beam search assumes that few of them did, and often succeeds
            # quickly. With many clients it can take minutes too, so it gets a low size limit.
            yield "beam of 32", lambda: search.run_sweep(meter, 1 << 11, width=32)
    else:
        # Breadth-first search goes first: it stops at a violation, whereas depth-first search keeps backtracking.
        # For example, a violation in 100,000 cas operations by 20 clients took 0.2 s breadth-first, 1.4 s depth-first.
        yield "sweep", lambda: search.run_sweep(meter, 1 << 12)
    yield "depth first", lambda: search.run_depth_first(meter, node_limit, oldest_first=True, patience=1 << 17)
    yield "depth first", lambda: search.run_depth_first(meter, node_limit, patience=1 << 17)
    if search.has_info_ops:
        yield "relaxed sweep", lambda: search.run_sweep(meter, 1 << 14, relaxed=True)
        yield "beam of 32", lambda: search.run_sweep(meter, 1 << 20, width=32)
        yield "beam of 256", lambda: search.run_sweep(meter, 1 << 20, width=256)
    # A beam search may discard the only order that works, so it cannot prove a history invalid. This full breadth-first
    # search discards only redundant work, so it can prove both "valid" and "invalid".
    yield "sweep", lambda: search.run_sweep(meter, 1 << 14)
    yield "depth first", lambda: search.run_depth_first(meter, max(1 << 22, 4 * node_limit))
    yield "sweep", lambda: search.run_sweep(meter, 1 << 20)
    yield "depth first", lambda: search.run_depth_first(meter, 1 << 26, oldest_first=True)
    yield "sweep", lambda: search.run_sweep(meter, 1 << 24)


def iter_fast_nonlinearizability_checks(problem: Problem, meter: BudgetMeter) -> Algorithms:
    """Yields the algorithms that can quickly find a violation in a short history."""
    yield from _iter_data_type_algorithms(problem, meter)
    if len(problem) <= _MAX_OPS_FOR_DIRECT_SWEEP:
        yield "sweep", lambda: Sweep(problem, meter, 1 << 8).decide()
    search = ObjectSearch(problem, meter)
    yield "settling", search.check_info_ops
    yield "zones", search.check_zones
    yield from _iter_narrow_sweeps(search, meter)


def _iter_narrow_sweeps(search: ObjectSearch, meter: BudgetMeter) -> Algorithms:
    if search.has_info_ops:
        yield "relaxed sweep", lambda: search.run_sweep(meter, 1 << 8, relaxed=True)
    yield "sweep", lambda: search.run_sweep(meter, 1 << 8)


def try_algorithms_until_verdict(algorithms: Algorithms, meter: BudgetMeter) -> AlgorithmResult:
    """Runs the algorithms in turn until one reaches a verdict. The outcome is `GaveUp` if none does.

    If an algorithm runs out of memory, the next one is tried, because that memory is then free again. If the time or
    the steps run out, no further algorithm is tried. `OutOfBudgetError` is never raised.
    """
    result = AlgorithmResult(GaveUp("no algorithm applies"), "")
    while True:
        name = None
        steps_before = meter.steps
        meter.progress = (0, 0)
        try:
            # The call to `next` is inside the `try` because preparing an algorithm can also exhaust the budget.
            algorithm = next(algorithms, None)
            if algorithm is None:
                return result
            name, run = algorithm
            result = AlgorithmResult(run(), name, result.out_of_memory)
        except OutOfBudgetError as error:
            reason = _describe_budget_exhaustion(error, name, meter.progress, meter.steps - steps_before)
            out_of_memory = error.out_of_memory or result.out_of_memory
            result = AlgorithmResult(GaveUp(reason), name or result.algorithm, out_of_memory)
            if meter.is_exhausted():
                return result
        if not isinstance(result.outcome, GaveUp):
            return result


def _describe_budget_exhaustion(
    error: OutOfBudgetError, algorithm: str | None, progress: tuple[int, int], steps: int
) -> str:
    if not algorithm:
        return f"{error} before the next algorithm could start"
    reason = f"{error} by the algorithm {algorithm!r}"
    position, last_position = progress
    if last_position:
        reason += f", which got to event {position:,} of {last_position:,} in {steps:,} steps"
    return reason


@restart_on_new_attribute
def can_quickly_prove_nonlinearizable(model: Model, operations: Sequence[Op], meter: BudgetMeter) -> bool:
    """Returns True if a fast algorithm proves that the operations are not linearizable. False proves nothing."""
    try:
        problem = encode_operations_for_linearizability_check(model, operations, meter)
    except OutOfBudgetError:
        return False
    return isinstance(
        try_algorithms_until_verdict(iter_fast_nonlinearizability_checks(problem, meter), meter).outcome, Invalid
    )


@restart_on_new_attribute
def check_object_linearizability(
    model: Model, operations: Sequence[Op], meter: BudgetMeter, *, witness: bool = True
) -> Outcome:
    """Checks whether the operations on one key are linearizable. Tries fast algorithms first, then a full search.

    If `witness` is false, a `Valid` outcome may lack its linearization. This saves creating an `Op` for every operation
    of a long history.
    """
    try:
        problem = encode_operations_for_linearizability_check(model, operations, meter)
    except OutOfBudgetError as error:
        return GaveUp(str(error))
    outcome = try_algorithms_until_verdict(
        iter_fast_linearizability_checks(problem, meter, witness=witness), meter
    ).outcome
    if isinstance(outcome, GaveUp):
        outcome = try_algorithms_until_verdict(
            iter_exhaustive_linearizability_searches(problem, meter, witness=witness), meter
        ).outcome
    return outcome


def suits_compiled_search(operations: Sequence[Op]) -> bool:
    """Returns whether even the first attempts at an object should use compiled code."""
    whole = operations.history_columns if isinstance(operations, SelectedOperations) else operations
    return len(operations) >= MIN_OPS_FOR_COMPILED_SEARCH and len(whole) >= MIN_OPS_FOR_COMPILER

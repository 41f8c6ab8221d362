"""The algorithms that decide one object, and the order in which they are tried.

No algorithm lives here, and no splitting or merging (`check.py`). Each one is exact or says only what it can prove, so the
order matters for speed alone. Nearly linear ones come first, then searches under one budget:

| algorithm, in this order | when | may answer | why that is exact |
|---|---|---|---|
| trains: `search/trains.py` | many small registers, all at once before any is tried by itself | valid only | an order of all of them one behind the other has one of each |
| the family's own: `fast/prefixes.py`, `counters.py`, `queues.py`, `stacks.py`, `owners.py`, `identifiers.py` | the model is of that family and values do not repeat | both | the theorem at the head of each file; its condition is checked on the way |
| settling: `search/settling.py` | each operation declares the state that it requires and the one that it leaves | invalid, or a smaller problem | reductions 5 and 6 |
| zones: `fast/zones.py` | each value that is required has one producer, and no unanswered operation is left | both | Gibbons & Korach 1997, with chains of cas as blocks |
| depth first: `search/depth.py`, `search/compiled_depth.py` | always; first with few nodes, later with many, in two orders | both | Lowe 2017: an operation is linearized only when a return forces it |
| relaxed sweep | unanswered operations are left | invalid only | it allows more than the store may do |
| beam | unanswered operations are left | valid only | it finds an order or gives up |
| sweep: `search/sweep.py`, `search/compiled_sweep.py` | no order was found; earlier if the history looks invalid | both | only configurations that another one dominates are dropped (reductions 1 to 4, and 7) |
| dependencies: `transactions/` | transactions | both for lists; for registers "valid" only means that no contradiction was found | Elle |

The searches, from depth first to sweep, exist twice, in plain Python and compiled: `search/searches.py` says why, and chooses.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from .budget import BudgetMeter, OutOfBudgetError
from .fast import append_only, counters, identifiers, locks, queues, stacks
from .history import Op
from .models.base import Model
from .models.sets import ElementSet
from .search.dispatch import ObjectSearch
from .search.problem import Problem
from .search.sweep import Sweep
from .verdict import GaveUp, Invalid, Outcome

Algorithms = Iterator[tuple[str, Callable[[], Outcome]]]
"""Names of algorithms with what they do, in order."""

MIN_OPS_FOR_COMPILED_SEARCH = 200
"""Smaller problems are searched in plain Python: they take milliseconds, and to load compiled code takes a second."""

_FEW = 20
"""So few operations are sooner swept than prepared for anything else."""


class AlgorithmResult(NamedTuple):
    """What came out, and by which way; `of_memory`: some way before it stopped for want of memory."""

    outcome: Outcome
    algorithm: str
    of_memory: bool = False


class MeteredOperations(Sequence[Op]):
    """Operations; whoever passes them looks at the budget meanwhile."""

    def __init__(self, operations: Sequence[Op], meter: BudgetMeter) -> None:
        self._operations, self._meter = operations, meter

    def __len__(self) -> int:
        return len(self._operations)

    def __getitem__(self, place: Any) -> Any:
        return self._operations[place]

    def __iter__(self) -> Iterator[Op]:
        return self._meter.iter_with_budget(self._operations)


def build_problem(model: Model, operations: Sequence[Op], meter: BudgetMeter | None = None) -> Problem:
    """The problem of these operations, with as few states as the model can do with. Raises `OutOfBudgetError`."""
    watched = operations if meter is None else MeteredOperations(operations, meter)
    return Problem(model.narrowed(watched), operations, meter)


def quick_algorithms(problem: Problem, meter: BudgetMeter, *, witness: bool = True) -> Algorithms:
    """The near-linear algorithms, then a depth-first search that ends soon. `witness`: what is valid comes with its order."""
    yield from _of_families(problem, meter)
    if (
        isinstance(problem.model, ElementSet) and len(problem.input_operations) <= _FEW
    ):  # each element is an object: there are many
        yield "sweep", lambda: Sweep(problem, meter, 1 << 8).decide()
    search = _search(problem, meter, witness=witness)
    yield "settling", search.check_info_ops
    yield "zones", search.check_zones
    yield "depth first", lambda: search.run_depth_first(meter, max(1 << 15, 4 * len(search)), patience=1 << 14)


def _of_families(problem: Problem, meter: BudgetMeter) -> Algorithms:
    """The algorithms for single families of models; each gives up at once if the model is of another one."""
    yield "prefixes", lambda: append_only.decide(problem)
    yield "counter", lambda: counters.decide(problem, meter)
    yield "queue", lambda: queues.decide(problem)
    yield "unordered queue", lambda: queues.decide_unordered(problem)
    yield "stack", lambda: stacks.decide(problem)
    yield "sessions", lambda: locks.decide(problem)
    yield "identifiers", lambda: identifiers.decide(problem)


def thorough_algorithms(problem: Problem, meter: BudgetMeter, *, witness: bool = True) -> Algorithms:
    """The order that measured best: what may soon say valid, what may soon say invalid, then each with more room."""
    search = _search(problem, meter, witness=witness)
    yield "settling", search.check_info_ops
    if search.has_too_many_open_ops:
        search.compiled = None
    few = max(1 << 17, 8 * len(search)) if search.compiled else 1 << 16
    if search.has_info_ops:
        yield "relaxed sweep", lambda: search.run_sweep(meter, 1 << 11, relaxed=True)
    else:
        # What is invalid is proved at the first impossible event, where depth first turns back again and again: 100,000 cas of
        # 20 clients with one stale read took 0.2 s and 1.4 s.
        yield "sweep", lambda: search.run_sweep(meter, 1 << 12)
    yield "depth first", lambda: search.run_depth_first(meter, few, oldest_first=True, patience=1 << 17)
    yield "depth first", lambda: search.run_depth_first(meter, few, patience=1 << 17)
    if search.has_info_ops:
        yield "relaxed sweep", lambda: search.run_sweep(meter, 1 << 14, relaxed=True)
        yield "beam of 32", lambda: search.run_sweep(meter, 1 << 20, width=32)
        yield "beam of 256", lambda: search.run_sweep(meter, 1 << 20, width=256)
    yield "sweep", lambda: search.run_sweep(meter, 1 << 14)
    yield "depth first", lambda: search.run_depth_first(meter, max(1 << 22, 4 * few))
    yield "sweep", lambda: search.run_sweep(meter, 1 << 20)
    yield "depth first", lambda: search.run_depth_first(meter, 1 << 26, oldest_first=True)
    yield "sweep", lambda: search.run_sweep(meter, 1 << 24)


def refuting_algorithms(problem: Problem, meter: BudgetMeter) -> Algorithms:
    """Algorithms that are good at proving that there is no order, for small objects."""
    yield from _of_families(problem, meter)
    if len(problem) <= _FEW:
        yield "sweep", lambda: Sweep(problem, meter, 1 << 8).decide()
    search = ObjectSearch(problem, meter)
    yield "settling", search.check_info_ops
    yield "zones", search.check_zones
    if search.has_info_ops:
        yield "relaxed sweep", lambda: search.run_sweep(meter, 1 << 8, relaxed=True)
    yield "sweep", lambda: search.run_sweep(meter, 1 << 8)


def run_algorithms(ways: Algorithms, meter: BudgetMeter) -> AlgorithmResult:
    """Tries ways until one decides; the end of the budget is a reason like any other.

    A way that would hold too much makes place for the next one, which begins with nothing; time and steps are gone for all.
    """
    answer = AlgorithmResult(GaveUp("no algorithm applies"), "")
    while True:
        name, steps, meter.progress = "", meter.steps, (0, 0)
        try:
            following = next(ways, None)  # may have to prepare much
            if following is None:
                return answer
            name, way = following
            answer = AlgorithmResult(way(), name, answer.of_memory)
        except OutOfBudgetError as error:
            place, end = meter.progress
            reached = f", which got to event {place:,} of {end:,} in {meter.steps - steps:,} steps" if end else ""
            reason = (
                f"{error} by the algorithm {name!r}{reached}"
                if name
                else f"{error} before the next algorithm could start"
            )
            answer = AlgorithmResult(GaveUp(reason), name or answer.algorithm, error.of_memory or answer.of_memory)
            if meter.is_exhausted():
                return answer
        if not isinstance(answer.outcome, GaveUp):
            return answer


def can_refute(model: Model, operations: Sequence[Op], meter: BudgetMeter) -> bool:
    """Whether it could be proved with little effort that the operations of this object have no order."""
    try:
        problem = build_problem(model, operations, meter)
    except OutOfBudgetError:
        return False
    return isinstance(run_algorithms(refuting_algorithms(problem, meter), meter).outcome, Invalid)


def decide(model: Model, operations: Sequence[Op], meter: BudgetMeter, *, witness: bool = True) -> Outcome:
    """Decides one object by whatever way answers, for those who ask about parts of a history.

    Without `witness` a valid one need not have its order, which spares making the operations of a large object.
    """
    try:
        problem = build_problem(model, operations, meter)
    except OutOfBudgetError as error:
        return GaveUp(str(error))
    outcome = run_algorithms(quick_algorithms(problem, meter, witness=witness), meter).outcome
    if isinstance(outcome, GaveUp):
        outcome = run_algorithms(thorough_algorithms(problem, meter, witness=witness), meter).outcome
    return outcome


def _search(problem: Problem, meter: BudgetMeter, *, witness: bool) -> ObjectSearch:
    return ObjectSearch(
        problem, meter, witness=witness, large=len(problem.input_operations) >= MIN_OPS_FOR_COMPILED_SEARCH
    )

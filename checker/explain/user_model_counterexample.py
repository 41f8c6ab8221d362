"""Finds a minimal counterexample for a user-defined model.

To shrink a history, `minimal_counterexample.py` must know which operations are reads, or what each one writes.
User-defined models seldom declare that, so the counterexample would be the whole history. This module adds two
heuristics:

1. It tries each kind of operation on some sample states. A kind that changes no state is treated as a read.
2. It drops updates with an unknown outcome that appear unrelated to the violation.

A wrong guess only affects which operations are shown. The operations shown are still not linearizable together.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from typing import Any

from .. import algorithms
from ..budget import Budget, BudgetMeter
from ..history import FAIL, Op
from ..models.base import Model, State
from ..verdict import Valid
from .first_nonlinearizable_event import FirstFailure, make_op_indeterminate
from .minimal_counterexample import MinimalCore, search_for_minimal_counterexample

_MAX_SAMPLES = 64
"""The sample size for guessing which functions of a user-defined model are reads.

Up to this many calls of a function are tried on the initial state and on up to this many other states. The function
counts as a read if no call changes a state.
"""
_STEPS_PER_TRIAL = 2_000


def minimize_user_model_counterexample(model: Model, failure: FirstFailure, meter: BudgetMeter) -> MinimalCore | None:
    """Returns a minimal counterexample for a user-defined model, or None if none is found within the budget."""
    is_read = _infer_reads(model, failure)
    core = search_for_minimal_counterexample(model, failure, meter, is_read)
    if core is None or core.from_any_state:
        return core
    return MinimalCore(_drop_unrelated_updates(model, core.operations, failure.impossible, meter))


def _infer_reads(model: Model, failure: FirstFailure) -> Callable[[Op], bool]:
    """Returns a predicate that guesses whether an operation is a read.

    An operation counts as a read if `Model.readonly` says so. It also counts if operations of the same name, such as
    "peek", left the state unchanged in every sample that was tried.
    """
    states = _list_visited_states(model, failure)
    operations_by_function: dict[str, list[Op]] = {}
    for op in failure.prefix:
        operations_by_function.setdefault(op.f, []).append(op)
    reads = {
        f
        for f, operations in operations_by_function.items()
        if not any(_changes_any_state(model, op, states) for op in operations[-_MAX_SAMPLES:])
    }
    return lambda op: op.f in reads or model.readonly(op)


def _list_visited_states(model: Model, failure: FirstFailure) -> list[State]:
    """Returns a sample of the model's states: the initial state, and states from shortly before the violation."""
    states = [model.init]
    if isinstance(failure.outcome_before, Valid):
        for op in failure.outcome_before.witness:
            states.append(model.step(states[-1], op))
    return [model.init, *list(dict.fromkeys(states))[-_MAX_SAMPLES:]]


def _changes_any_state(model: Model, op: Op, states: Sequence[State]) -> bool:
    variants = (op, make_op_indeterminate(op))
    return any(model.step(state, variant) not in {None, state} for state in states for variant in variants)


def _drop_unrelated_updates(model: Model, operations: Sequence[Op], impossible: Op, meter: BudgetMeter) -> list[Op]:
    """Shrinks a counterexample by dropping indeterminate updates that have nothing to do with the violation.

    An update is kept if dropping it would create a new, false violation. For example, if a read returned 5, dropping
    write(5) would leave a read of a value that nobody wrote.

    The real violation cannot disappear, because an indeterminate update was already allowed not to happen.
    """
    mentioned = set(_iter_scalars(impossible.result))
    candidates = [op for op in operations if op.returned is None and mentioned.isdisjoint(_iter_scalars(op.value))]
    core = list(operations)
    chunk_size = len(candidates)
    while chunk_size and not meter.is_exhausted():
        kept = []
        for start in range(0, len(candidates), chunk_size):
            chunk = candidates[start : start + chunk_size]
            positions = {op.invoked for op in chunk}
            smaller = [op for op in core if op.invoked not in positions]
            if not meter.is_exhausted() and _needs_each_response(model, smaller, meter):
                core = smaller
            else:
                kept += chunk
        candidates = kept
        chunk_size = min(chunk_size // 2, len(candidates))
    return core


def _needs_each_response(model: Model, operations: Sequence[Op], meter: BudgetMeter) -> bool:
    """Checks whether every response in a counterexample is needed to show the violation.

    A response is needed if the operations become linearizable when that one response is ignored.
    """
    for index, op in enumerate(operations):
        if op.returned is None:
            continue
        replacement = [] if op.type == FAIL else [make_op_indeterminate(op)]
        weakened = [*operations[:index], *replacement, *operations[index + 1 :]]
        trial_meter = BudgetMeter(Budget(steps=_STEPS_PER_TRIAL, seconds=None, bytes=meter.budget.bytes))
        outcome = algorithms.check_object_linearizability(model, weakened, trial_meter)
        if not isinstance(outcome, Valid):
            return False
    return True


def _iter_scalars(value: Any) -> Iterator[Hashable]:
    """Yields the strings and numbers in a value."""
    if isinstance(value, Mapping):
        value = list(value.values())
    if isinstance(value, list | tuple | set | frozenset):
        for element in value:
            yield from _iter_scalars(element)
    elif isinstance(value, str | int | float) and not isinstance(value, bool):
        yield value

"""Finds a minimal counterexample, called a core: a small set of operations that is not linearizable by itself.

The history is simplified step by step, for as long as it stays invalid. No step can turn a valid history into an
invalid one, so the result proves that the original is invalid. The possible steps are:

1. Drop a read.
2. Treat a completed update as indeterminate.
3. Drop an indeterminate update whose value no operation saw.
4. Treat a cas as a plain write of its new value.
5. Drop the start of the history. The rest must then be invalid from every possible starting state.

Only step 5 may drop a write whose value is still read. In any other step, that would create a false violation: a read
of a value that nobody wrote.

"Minimal" means that steps 1 to 3 cannot simplify the result further without losing the proof. The result is
double-checked by `brute_force_search.py`, which shares no code with the other algorithms.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec

from .. import algorithms
from ..budget import Budget, BudgetMeter, OutOfBudgetError
from ..history import FAIL, OK, Op
from ..models.base import NOTHING, Model, State
from ..models.lists import AppendList
from ..models.registers import Register
from ..models.sets import GrowOnlySet
from ..models.string_key_value import KeyValueStrings
from . import append_list_violations
from .brute_force_search import is_linearizable_by_brute_force
from .first_nonlinearizable_event import (
    FirstFailure,
    drop_history_before_write,
    list_blind_writes_before_failure,
    make_op_indeterminate,
)
from .register_value_lifetimes import collect_value_lifetimes, get_value_written_by_operation

_STEPS_PER_TRIAL = 2_000
"""The limit on search steps for testing whether a smaller counterexample is still not linearizable.

If the test reaches no verdict, the operations that were to be removed stay in the counterexample.
"""
_FIRST_WINDOW_RETURNS = 8
"""How many of the latest return events the search for a counterexample covers at first. Each retry doubles that."""
_MAX_OPS_WITHOUT_WINDOW = 48
"""The maximum number of operations up to the violation for which the whole history is shrunk right away.

In a longer register-like history, the most recent operations are searched for a counterexample first.
"""
_MAX_BRUTE_FORCE_OPS = 500
"""The maximum number of operations on a key for double-checking an "invalid" verdict by brute force.

The limit is needed because each step of the brute-force search scans all operations.
"""
_OTHER_STATE = object()
"""Stands for all values that no read or cas expects. The operations cannot tell those values apart."""

_IsInvalid = Callable[[Sequence[Op]], bool]
"""A function that returns True if it can prove that a candidate counterexample is not linearizable."""
_IsRead = Callable[[Op], bool]


class MinimalCore(NamedTuple):
    """A minimal counterexample: a small set of operations that is not linearizable by itself.

    Details that the violation does not need are removed from the operations. For example, an update's response may be
    dropped, a cas may become a plain write, and a list that was read may be shortened.
    """

    operations: list[Op]
    from_any_state: bool = False
    """True if the operations are non-linearizable from every starting state.

    If False, this is known only for the model's initial state.
    """


def copy_model_with_initial_state(model: Model, state: State) -> Model:
    """Returns a copy of the model that starts in `state`."""
    other = copy.copy(model)
    other.init = state
    return other


def list_initial_states_to_try(model: Model, operations: Sequence[Op]) -> list[State]:
    """Returns the initial states to test when the real initial state is unknown.

    These are the states that some operation expects, such as the result of a read, plus one dummy state. The dummy
    stands for all other states, because the operations cannot tell them apart.
    """
    effects = (model.effect(op) for op in operations)
    required = (effect.requires for effect in effects if effect is not None and effect.requires is not NOTHING)
    return [*dict.fromkeys(required), _OTHER_STATE]


def shrink_to_minimal_counterexample(
    model: Model, failure: FirstFailure, candidates: Sequence[Op], meter: BudgetMeter, *, from_any_state: bool = False
) -> MinimalCore | None:
    """Shrinks the operations in `candidates` to a minimal counterexample.

    Returns None if the candidates alone do not show a violation.
    """
    candidate_positions = {op.invoked for op in candidates}
    inside = [op for op in failure.prefix if op.invoked in candidate_positions]
    inside_positions = {op.invoked for op in inside}
    outside = [op for op in candidates if op.invoked not in inside_positions]
    # The counterexample may include operations that began after the violation. For example, a read returned 5, and
    # write(5) began only later. The responses of these operations were not known when the violation happened, so treat
    # them as indeterminate.
    later = [make_op_indeterminate(op) for op in outside if op.type != FAIL]
    # Failed operations are left out of the check, but are shown in the result. For example, if a read returned the
    # value of a failed write, the user needs to see that write.
    failed = [op for op in outside if op.type == FAIL]
    if isinstance(model, AppendList | GrowOnlySet):
        self_contained = append_list_violations.remove_unrelated_elements_from_reads(model, inside, failure.prefix)
    else:
        self_contained = _weaken_ops_with_external_writers(model, failure, inside)

    is_invalid = _make_invalidity_check(model, meter, from_any_state=from_any_state)
    if not self_contained or not is_invalid(self_contained + later):
        return None
    minimal = _shrink_invalid_operations(model, self_contained + later, [failure.impossible], is_invalid, meter)
    return _verify_core_by_brute_force(
        model, MinimalCore(sorted(minimal + failed, key=lambda op: op.invoked), from_any_state)
    )


def add_writes_observed_by_reads(model: Model, failure: FirstFailure, evidence: Sequence[Op]) -> list[Op]:
    """Returns the operations in `evidence`, plus the updates that wrote the values they read.

    An added cas also reads a value, so the write of that value is added too, and so on. A checking algorithm may leave
    these writes out of its evidence, but a counterexample must be self-contained.
    """
    lifetimes = collect_value_lifetimes(model, failure.prefix)
    included = {op.invoked for op in evidence}
    stack = [op for op in failure.prefix if op.invoked in included]
    while stack:
        required = lifetimes.effects[stack.pop().invoked].requires
        for op in lifetimes.lifetime_of(required).producers:
            if op.invoked not in included:
                included.add(op.invoked)
                stack.append(op)
    return [op for op in failure.prefix if op.invoked in included]


def search_for_minimal_counterexample(
    model: Model, failure: FirstFailure, meter: BudgetMeter, is_read: _IsRead | None = None
) -> MinimalCore | None:
    """Finds a minimal counterexample among the operations up to the first violation.

    Returns None if it finds none, for example because time ran out. `is_read` decides which operations are reads, which
    can safely be dropped. The default is `Model.readonly`.
    """
    recent = failure.prefix[-2 * _MAX_OPS_WITHOUT_WINDOW :]
    if all(model.effect(op) is not None for op in recent) and len(failure.prefix) > _MAX_OPS_WITHOUT_WINDOW:
        core = _search_core_in_recent_operations(model, failure, meter)
        if core is not None:
            return _verify_core_by_brute_force(model, core)
    if failure.window_start >= 0:
        # Give up, because the start of the history was cut off and only the operations near the violation are left. The
        # code below checks from the model's initial state, so it needs the history from the beginning.
        return None
    is_invalid = _make_invalidity_check(model, meter, from_any_state=False)
    is_long = len(failure.prefix) > _MAX_OPS_WITHOUT_WINDOW
    if is_long and is_read is None and (core := _search_core_after_blind_write(model, failure, is_invalid, meter)):
        return core
    if not is_invalid(failure.prefix):
        return None
    minimal = _shrink_invalid_operations(model, failure.prefix, [failure.impossible], is_invalid, meter, is_read)
    return _verify_core_by_brute_force(model, MinimalCore(minimal))


def _verify_core_by_brute_force(model: Model, core: MinimalCore) -> MinimalCore | None:
    """Double-checks a counterexample. Returns it, or None if a brute-force search finds a linearization of it."""
    start_states = [model.init]
    if core.from_any_state:
        start_states = list_initial_states_to_try(model, core.operations)
    if any(_has_order_within_budget(model, core.operations, state) for state in start_states):
        return None
    return core


def has_linearization_by_brute_force(model: Model, operations: Sequence[Op]) -> bool:
    """Returns True if a brute-force search finds a linearization, and False if it finds none or gives up.

    This is used to double-check an "invalid" verdict, so True reveals a bug in the checker.
    """
    return len(operations) <= _MAX_BRUTE_FORCE_OPS and _has_order_within_budget(model, operations, model.init)


def _has_order_within_budget(model: Model, operations: Sequence[Op], init: State) -> bool:
    try:
        return is_linearizable_by_brute_force(model, operations, init) is True
    except OutOfBudgetError:
        return False


def _make_invalidity_check(model: Model, meter: BudgetMeter, *, from_any_state: bool) -> _IsInvalid:
    def is_invalid_for(start_model: Model, operations: Sequence[Op]) -> bool:
        trial_meter = BudgetMeter(
            Budget(steps=_STEPS_PER_TRIAL, seconds=meter.seconds_left(), bytes=meter.budget.bytes)
        )
        return algorithms.can_quickly_prove_nonlinearizable(start_model, operations, trial_meter)

    def is_invalid(operations: Sequence[Op]) -> bool:
        if not from_any_state:
            return is_invalid_for(model, operations)
        states = list_initial_states_to_try(model, operations)
        return all(is_invalid_for(copy_model_with_initial_state(model, state), operations) for state in states)

    return is_invalid


def _search_core_in_recent_operations(model: Model, failure: FirstFailure, meter: BudgetMeter) -> MinimalCore | None:
    """Looks for a counterexample near the end of the invalid history, which is faster than searching all of it.

    The search starts with the last few operations before the violation, and keeps doubling their number. Returns None
    if it finds no counterexample.

    The state before these operations is unknown. So they prove a violation only if they are invalid from every possible
    starting state. To list those states, the model must declare what each operation reads and writes (`Model.effect`).
    """
    is_invalid = _make_invalidity_check(model, meter, from_any_state=True)
    all_returns = (op.returned for op in failure.prefix if op.returned is not None)
    returns = sorted(end for end in all_returns if end > failure.window_start)
    width = _FIRST_WINDOW_RETURNS
    while width < len(returns) and not meter.is_exhausted():
        window = _drop_unobservable_operations(model, _select_operations_after(model, failure.prefix, returns[-width]))
        if all(model.effect(op) is not None for op in window) and is_invalid(window):
            return MinimalCore(
                _shrink_invalid_operations(model, window, [failure.impossible], is_invalid, meter), from_any_state=True
            )
        width *= 2
    return None


def _search_core_after_blind_write(
    model: Model, failure: FirstFailure, is_invalid: _IsInvalid, meter: BudgetMeter
) -> MinimalCore | None:
    """Looks for a counterexample that starts with a recent blind write, and so holds whatever the state was before.

    This is for histories that need a search, such as appends of repeated strings. Searching them in full is too slow.
    """
    narrowed = model.narrowed(failure.prefix)
    if all(narrowed.effect(op) is not None for op in failure.prefix):
        return None
    writes = list_blind_writes_before_failure(model, failure)
    count = 1
    while count <= len(writes) and not meter.is_exhausted():
        write = writes[-count]
        window = _drop_unobservable_operations(model, drop_history_before_write(model, failure.prefix, write))
        if is_invalid(window):
            minimal = _shrink_invalid_operations(model, window, [write, failure.impossible], is_invalid, meter)
            core = _verify_core_by_brute_force(model, MinimalCore(minimal))
            return core and core._replace(from_any_state=True)
        count *= 2
    return None


def _select_operations_after(model: Model, prefix: Sequence[Op], start: int) -> list[Op]:
    """Cuts off the history before the event number `start`, and returns the remaining operations.

    An operation that is running at `start` may take effect before or after the cut. If it is an update, it is kept with
    an unknown outcome, which allows both. If it is a read, it is dropped.
    """
    window = []
    for op in prefix:
        if op.invoked > start or op.returned is None:
            window.append(op)
        elif op.returned > start and not model.readonly(op):
            window.append(make_op_indeterminate(op))
    return window


def _shrink_invalid_operations(
    model: Model,
    operations: Sequence[Op],
    pinned: Sequence[Op],
    is_invalid: _IsInvalid,
    meter: BudgetMeter,
    is_read: _IsRead | None = None,
) -> list[Op]:
    """Shrinks a non-linearizable list of operations by delta debugging.

    Each attempt takes one chunk, drops its reads and makes its updates indeterminate. The change is kept if the result
    is still invalid. The `pinned` operations, such as the one that shows the violation, are never changed.

    The chunk size is halved after each pass. Passes over single operations repeat until nothing changes.
    """
    core = _drop_unobservable_operations(model, operations)
    chunk_size = max(1, len(core) // 2)
    while not meter.is_exhausted():
        core_before_pass = core
        start = 0
        while start < len(core) and not meter.is_exhausted():
            chunk = core[start : start + chunk_size]
            weakened = _weaken_operations(is_read or model.readonly, chunk, pinned)
            candidate = core
            if weakened != chunk:
                candidate = _drop_unobservable_operations(
                    model, [*core[:start], *weakened, *core[start + chunk_size :]]
                )
            if candidate is not core and is_invalid(candidate):
                removed_count = len(core) - len(candidate)
                start = max(0, start - removed_count + chunk_size)
                core = candidate
            else:
                start += chunk_size
        if chunk_size == 1 and core == core_before_pass:
            break
        chunk_size = max(1, chunk_size // 2)
    return core


def _weaken_operations(is_read: _IsRead, operations: Sequence[Op], pinned: Sequence[Op]) -> list[Op]:
    """Drops the reads and gives the updates an unknown outcome, except for those in `pinned`."""
    pinned_positions = {op.invoked for op in pinned}
    weakened = []
    for op in operations:
        if op.invoked in pinned_positions:
            weakened.append(op)
        elif op.type == FAIL or is_read(op) or is_read(make_op_indeterminate(op)):
            continue
        elif op.returned is None:
            weakened.append(op)
        else:
            weakened.append(make_op_indeterminate(op))
    return weakened


def _drop_unobservable_operations(model: Model, operations: Sequence[Op]) -> list[Op]:
    """Drops each update with an unknown outcome whose value no other operation saw.

    Such an update may simply never have happened, so dropping it does not change the verdict. The proof is in
    `search/info_ops.py` (reduction 5). Nothing is dropped unless `Model.effect` says, for every operation,
    which value it reads and which it writes, or the values are strings that show their updates.
    """
    if isinstance(model, KeyValueStrings):
        while True:
            dropped = {op.invoked: op.f for op in model.list_unobservable_updates(operations) if op.returned is None}
            operations = [op for op in operations if op.invoked not in dropped]
            if "cas" not in dropped.values():  # A cas observes too, so others may follow it.
                return operations
    lifetimes = collect_value_lifetimes(model, operations)
    if not lifetimes.is_assignment_form:
        return list(operations)
    required = lifetimes.required_states()
    return [
        op
        for op in operations
        if op.returned is not None or get_value_written_by_operation(lifetimes.effects[op.invoked]) in required
    ]


def _weaken_ops_with_external_writers(model: Model, failure: FirstFailure, operations: Sequence[Op]) -> list[Op]:
    """Drops or simplifies the operations of a counterexample that depend on a write outside the counterexample.

    For example, suppose that write(1) is in the history but not in `operations`. Then a read of 1 is dropped, and
    cas(1, 2) becomes write(2). This cannot create a false violation, because write(2) is legal wherever cas(1, 2) is,
    and leaves the same value.
    """
    core_lifetimes = collect_value_lifetimes(model, operations)
    prefix_lifetimes = collect_value_lifetimes(model, failure.prefix)

    def has_only_outside_source(state: State) -> bool:
        if state in (NOTHING, model.init) or core_lifetimes.lifetime_of(state).producers:
            return False
        return bool(prefix_lifetimes.lifetime_of(state).producers)

    weakened = []
    for op in operations:
        effect = core_lifetimes.effects.get(op.invoked)
        is_exempt = op.returned is None or op.invoked == failure.impossible.invoked
        if effect is None or is_exempt or not has_only_outside_source(effect.requires):
            weakened.append(op)
        elif isinstance(model, Register) and get_value_written_by_operation(effect) is not NOTHING:
            weakened.append(msgspec.structs.replace(op, f="write", value=op.value[1], type=OK))
    return weakened

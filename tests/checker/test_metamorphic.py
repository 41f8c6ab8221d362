"""Metamorphic tests: transformations whose effect on the verdict is known, so that no reference checker is needed.

- A valid history stays valid if it is truncated, a read or a key is removed, an interval is widened, or an ok becomes
  an info.
- An invalid history stays invalid if an interval is narrowed, a read is added, or an info becomes ok or fail.
- Renaming processes, keys or values, and shifting or scaling time, keeps the verdict.
- A valid history that continues where another valid history ended is valid.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from typing import Any

import msgspec
import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from splitbrain.checker import Budget, History, Op, check
from splitbrain.checker.check import find_linearization_witness
from splitbrain.checker.history import FAIL, INFO, OK
from splitbrain.checker.models.base import State
from tests.support.checker import atomic_histories as atomic
from tests.support.checker import brute_force as referee
from tests.support.checker.atomic_histories import DEPENDENCY_GRAPH_MODELS, MACHINES, HistorySize, Machine

pytestmark = pytest.mark.thorough

BUDGET = Budget(seconds=None, steps=5_000)
"""Lists with repeated elements are expensive to check. An unknown verdict never fails these tests."""
HYPOTHESIS_SETTINGS = settings(
    max_examples=6,
    suppress_health_check=list(HealthCheck),
    phases=[Phase.explicit, Phase.generate],  # Shrinking would take minutes, and a failure shows its seed anyway.
)
FOR_EACH_MODEL = pytest.mark.parametrize("name", sorted(MACHINES))
FOR_EACH_MODEL_WITH_WITNESS = pytest.mark.parametrize(
    "name", sorted(MACHINES.keys() - DEPENDENCY_GRAPH_MODELS - {"txn"})
)
"""The models with one linearization per object. The objects of the txn model depend on the history."""

SIZES = st.builds(
    HistorySize,
    operations=st.sampled_from([3, 6, 12, 40]),
    clients=st.integers(1, 6),
    keys=st.sampled_from([1, 1, 3]),
    values=st.sampled_from([0, 2, 4]),
    unanswered=st.sampled_from([0.0, 0.1, 0.3]),
    ticks=st.sampled_from([1, 3, 20]),
)


def verdict_of(machine: Machine, operations: list[Op]) -> str:
    return check(History(operations), machine.checked_model, BUDGET, workers=1, require_success=False).verdict


def draw_history(seed: int, machine: Machine, size: HistorySize, corruptions: int) -> tuple[Random, list[Op]]:
    """Generates a history with this many attempts to corrupt a response. With none, the history is valid."""
    rng = Random(seed)
    return rng, atomic.corrupt_responses(rng, atomic.generate_history(rng, machine, size), corruptions, machine)


# Transformations that keep a valid history valid


def invoke_earlier(rng: Random, op: Op) -> Op:
    return msgspec.structs.replace(op, invoke_time=(op.invoke_time or 0) - rng.randint(1, 30))


def return_later(rng: Random, op: Op) -> Op:
    return msgspec.structs.replace(op, return_time=(op.return_time or 0) + rng.randint(1, 30))


def lose_response(rng: Random, op: Op) -> Op:
    if op.type != OK:
        return op
    return msgspec.structs.replace(op, type=INFO, result=None, error=None)


def widen_intervals(rng: Random, operations: list[Op], machine: Machine) -> list[Op]:
    """Makes some operations begin earlier, or complete later or never."""
    changed = []
    for op in operations:
        if rng.random() < 0.3:
            op = rng.choice([invoke_earlier, return_later, lose_response])(rng, op)
        changed.append(op)
    return atomic.order_by_time(changed)


def drop_reads(rng: Random, operations: list[Op], machine: Machine) -> list[Op]:
    """Removes some read-only operations."""
    return [op for op in operations if not machine.model.readonly(op) or rng.random() < 0.5]


def truncate_history(rng: Random, operations: list[Op], machine: Machine) -> list[Op]:
    """Ends the history at a random event. Operations that succeed only later become indeterminate."""
    end = rng.randint(0, max((op.returned or op.invoked for op in operations), default=0))
    prefix = []
    for op in operations:
        if op.invoked > end:
            continue
        if (op.returned or 0) > end and op.type != FAIL:
            op = msgspec.structs.replace(op, type=INFO, result=None, error=None, returned=None)
        prefix.append(op)
    return prefix


def drop_key(rng: Random, operations: list[Op], machine: Machine) -> list[Op]:
    """Removes all operations on one key, unless it is the only key."""
    keys = sorted({op.key for op in operations}, key=repr)
    if len(keys) < 2:
        return operations
    dropped_key = rng.choice(keys)
    return [op for op in operations if op.key != dropped_key]


WEAKENINGS: dict[str, Callable[[Random, list[Op], Machine], list[Op]]] = {
    transform.__name__: transform for transform in (widen_intervals, drop_reads, truncate_history, drop_key)
}


@FOR_EACH_MODEL
@pytest.mark.parametrize("change", sorted(WEAKENINGS))
def test_valid_history_stays_valid_when_weakened(name: str, change: str) -> None:
    machine = MACHINES[name]

    @HYPOTHESIS_SETTINGS
    @given(st.integers(0, 1 << 32), SIZES, st.sampled_from([0, 0, 1, 3]))
    def check_property(seed: int, size: HistorySize, corruptions: int) -> None:
        rng, operations = draw_history(seed, machine, size, corruptions)
        before = verdict_of(machine, operations)
        assert corruptions or before != "invalid"
        changed = WEAKENINGS[change](rng, operations, machine)
        after = verdict_of(machine, changed)
        assert not (before == "valid" and after == "invalid"), (operations, changed)

    check_property()


# Transformations that keep an invalid history invalid


def narrow_intervals(rng: Random, operations: list[Op], machine: Machine) -> list[Op]:
    """Shortens some intervals at either end."""
    changed = []
    for op in operations:
        begin, end = op.invoke_time or 0, op.return_time or 0
        if rng.random() < 0.3 and begin < end:
            begin, end = sorted([rng.randint(begin, end), rng.randint(begin, end)])
        changed.append(msgspec.structs.replace(op, invoke_time=begin, return_time=end))
    return atomic.order_by_time(changed)


def drop_info_ops(rng: Random, operations: list[Op], machine: Machine) -> list[Op]:
    """Removes some indeterminate operations."""
    return [op for op in operations if op.type != INFO or rng.random() < 0.5]


def fail_info_ops(rng: Random, operations: list[Op], machine: Machine) -> list[Op]:
    """Marks some indeterminate operations as failed, which means that they certainly did not take effect."""
    changed = []
    for op in operations:
        if op.type == INFO and rng.random() < 0.5:
            op = msgspec.structs.replace(op, type=FAIL)
        changed.append(op)
    return changed


def complete_info_ops(rng: Random, operations: list[Op], machine: Machine) -> list[Op]:
    """Gives some indeterminate operations the result of an equal request that succeeded."""
    last = max((op.returned or op.invoked for op in operations), default=0)
    changed = []
    for op in operations:
        same_requests = [
            other for other in operations if other.type == OK and (other.f, other.value) == (op.f, op.value)
        ]
        if op.type == INFO and same_requests and rng.random() < 0.5:
            last += 1
            op = msgspec.structs.replace(op, type=OK, result=rng.choice(same_requests).result, returned=last)
        changed.append(op)
    return changed


def add_read(rng: Random, operations: list[Op], machine: Machine) -> list[Op]:
    """Appends a copy of some read-only operation to the end of the history."""
    readers = [op for op in operations if op.type == OK and machine.model.readonly(op)]
    if not readers:
        return operations
    last = max(op.returned or op.invoked for op in operations)
    copy = msgspec.structs.replace(rng.choice(readers), process=10**6, invoked=last + 1, returned=last + 2)
    return [*operations, copy]


STRENGTHENINGS: dict[str, Callable[[Random, list[Op], Machine], list[Op]]] = {
    transform.__name__: transform
    for transform in (narrow_intervals, drop_info_ops, fail_info_ops, complete_info_ops, add_read)
}


@FOR_EACH_MODEL
@pytest.mark.parametrize("change", sorted(STRENGTHENINGS))
def test_invalid_history_stays_invalid_when_strengthened(name: str, change: str) -> None:
    machine = MACHINES[name]

    @HYPOTHESIS_SETTINGS
    @given(st.integers(0, 1 << 32), SIZES, st.sampled_from([0, 1, 3]))
    def check_property(seed: int, size: HistorySize, corruptions: int) -> None:
        rng, operations = draw_history(seed, machine, size, corruptions)
        changed = STRENGTHENINGS[change](rng, operations, machine)
        after = verdict_of(machine, changed)
        assert not (after == "valid" and verdict_of(machine, operations) == "invalid"), (operations, changed)

    check_property()


# Transformations that keep the verdict


def rename_processes(rng: Random, operations: list[Op], machine: Machine) -> list[Op]:
    known = sorted({int(op.process) for op in operations})
    numbers = dict(zip(known, rng.sample(range(10**6), len(known)), strict=True))
    return [msgspec.structs.replace(op, process=numbers[int(op.process)]) for op in operations]


def rename_keys(rng: Random, operations: list[Op], machine: Machine) -> list[Op]:
    if not machine.has_independent_keys:
        return operations
    return [msgspec.structs.replace(op, key=f"key {op.key}") for op in operations]


def rename_values(rng: Random, operations: list[Op], machine: Machine) -> list[Op]:
    """Maps the values one to one, for models that only compare values for equality."""
    if not machine.can_rename_values:
        return operations
    names = rng.sample(range(10**6), 1000)

    def rename(value: Any) -> Any:
        return atomic.rename_integers(value, names.__getitem__)

    return [
        msgspec.structs.replace(op, value=rename(op.value), result=rename(op.result), error=rename(op.error))
        for op in operations
    ]


def change_clock(rng: Random, operations: list[Op], machine: Machine) -> list[Op]:
    """Shifts and scales all timestamps."""
    shift, scale = rng.randint(-(10**9), 10**9), rng.choice([1, 7, 10**6])
    return atomic.order_by_time(
        [
            msgspec.structs.replace(
                op, invoke_time=(op.invoke_time or 0) * scale + shift, return_time=(op.return_time or 0) * scale + shift
            )
            for op in operations
        ]
    )


def spread_event_indices(rng: Random, operations: list[Op], machine: Machine) -> list[Op]:
    """Leaves gaps between the event indices, of which only the order matters."""
    changed = []
    for op in operations:
        returned = op.returned
        if returned is not None:
            returned = returned * 3 + 5
        changed.append(msgspec.structs.replace(op, invoked=op.invoked * 3 + 5, returned=returned))
    return changed


RENAMINGS: dict[str, Callable[[Random, list[Op], Machine], list[Op]]] = {
    transform.__name__: transform
    for transform in (rename_processes, rename_keys, rename_values, change_clock, spread_event_indices)
}


@FOR_EACH_MODEL
@pytest.mark.parametrize("change", sorted(RENAMINGS))
def test_verdict_is_invariant_under_renaming(name: str, change: str) -> None:
    machine = MACHINES[name]

    @HYPOTHESIS_SETTINGS
    @given(st.integers(0, 1 << 32), SIZES, st.sampled_from([0, 1, 3]))
    def check_property(seed: int, size: HistorySize, corruptions: int) -> None:
        rng, operations = draw_history(seed, machine, size, corruptions)
        changed = RENAMINGS[change](rng, operations, machine)
        assert {verdict_of(machine, changed), verdict_of(machine, operations)} != {"valid", "invalid"}, (
            operations,
            changed,
        )

    check_property()


# Combinations of histories


@FOR_EACH_MODEL_WITH_WITNESS
def test_concatenation_of_valid_histories_is_valid(name: str) -> None:
    machine = MACHINES[name]

    @HYPOTHESIS_SETTINGS
    @given(st.integers(0, 1 << 32), SIZES)
    def check_property(seed: int, size: HistorySize) -> None:
        size = size._replace(keys=1)
        rng, first = draw_history(seed, machine, size, 0)
        orders = find_linearization_witness(History(first), machine.model, BUDGET)
        if orders is None:
            return
        end = {partition: _state_after(machine, order) for partition, order in orders.items()}
        begin = 1 + max(op.return_time or 0 for op in first)
        second = atomic.generate_history(rng, machine, size, initial_states=end, start_time=begin)
        both = atomic.order_by_time([*first, *second])
        assert verdict_of(machine, both) != "invalid", both

    check_property()


def _state_after(machine: Machine, order: Sequence[Op]) -> State:
    state: State | None = machine.model.init
    for op in order:
        state = machine.model.step(state, op)
        assert state is not None
    return state


@pytest.mark.parametrize("name", sorted(name for name, machine in MACHINES.items() if machine.has_independent_keys))
def test_two_keys_get_the_worse_of_their_verdicts(name: str) -> None:
    """Checks both directions of locality (Herlihy & Wing 1990, theorem 1)."""
    machine = MACHINES[name]

    @HYPOTHESIS_SETTINGS
    @given(st.integers(0, 1 << 32), SIZES, st.sampled_from([0, 1, 3]), st.sampled_from([0, 1, 3]))
    def check_property(seed: int, size: HistorySize, corruptions: int, other_corruptions: int) -> None:
        size = size._replace(keys=1)
        parts = [
            draw_history(seed, machine, size, corruptions)[1],
            draw_history(seed + 1, machine, size, other_corruptions)[1],
        ]
        both = [msgspec.structs.replace(op, key=key) for key, part in enumerate(parts) for op in part]
        alone = {verdict_of(machine, part) for part in parts}
        together = verdict_of(machine, atomic.order_by_time(both))
        if "unknown" not in alone | {together}:
            assert (together == "invalid") == ("invalid" in alone), both

    check_property()


@FOR_EACH_MODEL_WITH_WITNESS
def test_witness_of_a_valid_history_can_be_replayed(name: str) -> None:
    """An independent replay checks that the witness is legal, complete and consistent with real time."""
    machine = MACHINES[name]

    @HYPOTHESIS_SETTINGS
    @given(st.integers(0, 1 << 32), SIZES)
    def check_property(seed: int, size: HistorySize) -> None:
        _, operations = draw_history(seed, machine, size, 0)
        orders = find_linearization_witness(History(operations), machine.model, BUDGET)
        if orders is None:
            return
        for key in {machine.model.partition(op) for op in operations}:
            key_operations = [op for op in operations if machine.model.partition(op) == key]
            assert referee.find_witness_error(machine.model, key_operations, orders.get(key, ())) == "", (
                key_operations,
                orders,
            )

    check_property()


# Explanations for etcd are slow, and models/revisions/test_etcd.py has a similar test.
@pytest.mark.parametrize("name", sorted(MACHINES.keys() - {"etcd"}))
def test_generated_histories_are_diverse(name: str) -> None:
    """The tests above would prove little without invalid histories, indeterminate operations and equal timestamps."""
    machine = MACHINES[name]
    size = HistorySize(values=2 if name == "set" else 0, ticks=3)
    for seed in range(12):
        _, operations = draw_history(seed, machine, size, 0)
        assert any(op.type == INFO for op in operations)
        assert {op.invoke_time for op in operations} & {op.return_time for op in operations}
    assert any(verdict_of(machine, draw_history(seed, machine, size, 3)[1]) == "invalid" for seed in range(12))

"""Tests that recorded operations are replayed at their times and by their workers."""

from __future__ import annotations

import msgspec

from splitbrain.workloads.append import APPEND
from splitbrain.workloads.generator import Op
from splitbrain.workloads.load import NEVER, Invocation, TimeoutSampler
from splitbrain.workloads.mix import WorkloadMix
from splitbrain.workloads.register import REGISTER
from splitbrain.workloads.scripted_load import (
    NO_PROCESS,
    PlannedOp,
    ScriptedLoad,
    extract_operations_to_replay,
)


def make_timeouts() -> TimeoutSampler:
    return TimeoutSampler(1, 1000, 500)


def planned_write(at: int, worker: int, value: int) -> PlannedOp:
    return PlannedOp(at, worker, "register", "write", f"r{value}", value, 900, 400)


def drain_values(load: ScriptedLoad, now: int, *free: int) -> list[object]:
    """Takes all invocations that are due at `now`, and returns their values."""
    values = []
    idle = list(free)
    while invocation := load.next_invocation(now, idle):
        idle.remove(invocation.worker)
        values.append(invocation.op.value)
    return values


def test_operation_is_invoked_at_its_time_by_its_worker() -> None:
    load = ScriptedLoad([planned_write(20, 1, 2), planned_write(10, 0, 1), planned_write(20, 2, 3)], make_timeouts())
    assert load.next_due_ns([0, 1, 2]) == 10
    assert load.next_invocation(9, [0, 1, 2]) is None
    assert load.next_invocation(10, [0, 1, 2]) == Invocation(Op("register", "write", "r1", 1), 0, 900, 400)
    assert load.next_due_ns([1, 2]) == 20
    assert drain_values(load, 20, 0, 1, 2) == [2, 3]
    assert load.next_due_ns([0, 1, 2]) == NEVER


def test_busy_worker_delays_only_its_own_operations() -> None:
    load = ScriptedLoad([planned_write(10, 0, 1), planned_write(11, 0, 2), planned_write(12, 1, 3)], make_timeouts())
    assert drain_values(load, 12, 0, 1) == [1, 3]
    assert load.next_due_ns([1]) == NEVER
    assert drain_values(load, 30, 1) == []
    assert drain_values(load, 31, 1, 0) == [2]


def test_missing_timeouts_are_sampled() -> None:
    invocation = ScriptedLoad([PlannedOp(1, 0, "register", "read", "r1")], make_timeouts()).next_invocation(1, [0])
    assert invocation is not None
    assert 700 <= invocation.deadline_ms <= 1300
    assert 250 <= invocation.attempt_ms <= 750


def test_final_reads_match_those_of_the_generators() -> None:
    mix = WorkloadMix([REGISTER, APPEND], 1)
    generated = [op for op in (mix.next_op(now, 1) for now in range(5000)) if op]
    assert len({op.key for op in generated}) > 20
    operations = [PlannedOp(at, 0, op.workload, op.f, op.key, op.value) for at, op in enumerate(generated)]
    assert ScriptedLoad(operations, make_timeouts()).final_ops() == mix.final_ops()
    few = operations[:3]
    assert {op.key for op in ScriptedLoad(few, make_timeouts()).final_ops()} == {planned.key for planned in few}


def test_lock_is_released_only_by_the_process_that_acquired_it() -> None:
    """The owner may differ from the recorded one. If no process holds the lock, the release is skipped."""

    def planned_lock_op(at: int, worker: int, f: str) -> PlannedOp:
        return PlannedOp(at, worker, "fenced-lock", f, "fl0", None, 900, 400)

    load = ScriptedLoad(
        [planned_lock_op(1, 0, "acquire"), planned_lock_op(2, 0, "release"), planned_lock_op(3, 1, "release")],
        make_timeouts(),
    )
    acquire = load.next_invocation(1, [0, 1])
    assert acquire is not None
    load.observe(msgspec.structs.replace(acquire.op, type="ok", value=1, process=10))
    owners = [invocation.op.process for at in (2, 3) if (invocation := load.next_invocation(at, [0, 1]))]
    assert owners == [10, 10]
    load = ScriptedLoad([planned_lock_op(1, 0, "release")], make_timeouts())
    release = load.next_invocation(1, [0, 1])
    assert release is not None
    assert release.op.process == NO_PROCESS


def test_planned_ops_come_from_invocations_without_the_final_reads() -> None:
    common = {"type": "invoke", "worker": 3, "workload": "append", "f": "append", "key": "a1", "process": 13}
    events = [
        {**common, "t": 5, "value": 1, "patience": [900, 400]},
        {**common, "t": 6, "type": "ok", "value": 1, "node": "n1"},
        {**common, "t": 7, "value": 2},
        {**common, "t": 8, "f": "read", "value": None, "patience": [4000, 1000], "final": True},
    ]
    operations = extract_operations_to_replay(events)
    assert operations == (
        PlannedOp(5, 3, "append", "append", "a1", 1, 900, 400),
        PlannedOp(7, 3, "append", "append", "a1", 2),
    )
    assert msgspec.json.decode(msgspec.json.encode(operations), type=tuple[PlannedOp, ...]) == operations

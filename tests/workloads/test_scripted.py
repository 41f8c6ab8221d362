"""Operations as data: rebuilt from a history, asked again at their times by their workers."""

from __future__ import annotations

import itertools
from collections.abc import Sequence

import msgspec

from splitbrain.workloads.append import APPEND
from splitbrain.workloads.arrivals import LATEST, NANOSECONDS, NEVER, GeneratedLoad, Invocation, TimeoutSampler
from splitbrain.workloads.generator import Op
from splitbrain.workloads.mix import WorkloadMix
from splitbrain.workloads.register import REGISTER
from splitbrain.workloads.scripted import NOBODY, PlannedOp, ScriptedLoad, planned_ops_from_events


def patience() -> TimeoutSampler:
    return TimeoutSampler(1, 1000, 500)


def planned(at: int, worker: int, value: int) -> PlannedOp:
    return PlannedOp(at, worker, "register", "write", f"r{value}", value, 900, 400)


def taken(load: ScriptedLoad, now: int, *free: int) -> list[object]:
    """The values of what is asked at that time."""
    found = []
    idle = list(free)
    while ask := load.next_invocation(now, idle):
        idle.remove(ask.worker)
        found.append(ask.op.value)
    return found


def test_each_operation_is_asked_at_its_time_by_its_worker() -> None:
    load = ScriptedLoad([planned(20, 1, 2), planned(10, 0, 1), planned(20, 2, 3)], patience())
    assert load.next_due_ns([0, 1, 2]) == 10
    assert load.next_invocation(9, [0, 1, 2]) is None
    assert load.next_invocation(10, [0, 1, 2]) == Invocation(Op("register", "write", "r1", 1), 0, 900, 400)
    assert load.next_due_ns([1, 2]) == 20
    assert taken(load, 20, 0, 1, 2) == [2, 3]
    assert load.next_due_ns([0, 1, 2]) == NEVER


def test_what_a_busy_worker_is_to_ask_waits_until_it_is_free_and_nobody_elses_does() -> None:
    load = ScriptedLoad([planned(10, 0, 1), planned(11, 0, 2), planned(12, 1, 3)], patience())
    assert taken(load, 12, 0, 1) == [1, 3]
    assert load.next_due_ns([1]) == NEVER
    assert taken(load, 30, 1) == []
    assert taken(load, 31, 1, 0) == [2]


def test_an_operation_without_a_patience_of_its_own_draws_one() -> None:
    ask = ScriptedLoad([PlannedOp(1, 0, "register", "read", "r1")], patience()).next_invocation(1, [0])
    assert ask is not None
    assert 700 <= ask.deadline_ms <= 1300
    assert 250 <= ask.attempt_ms <= 750


def test_every_key_that_was_used_is_read_at_the_end_in_the_order_in_which_generators_read_them() -> None:
    mix = WorkloadMix([REGISTER, APPEND], 1)
    asked = [op for op in (mix.next_op(now, 1) for now in range(5000)) if op]
    assert len({op.key for op in asked}) > 20
    operations = [PlannedOp(at, 0, op.workload, op.f, op.key, op.value) for at, op in enumerate(asked)]
    assert ScriptedLoad(operations, patience()).final_ops() == mix.final_ops()
    few = operations[:3]
    assert {op.key for op in ScriptedLoad(few, patience()).final_ops()} == {each.key for each in few}


def test_a_lock_is_released_by_nobody_but_the_process_that_acquired_it() -> None:
    """It may be another one than in the recording, or nobody: then the release is left out."""

    def locking(at: int, worker: int, f: str) -> PlannedOp:
        return PlannedOp(at, worker, "fenced-lock", f, "fl0", None, 900, 400)

    load = ScriptedLoad([locking(1, 0, "acquire"), locking(2, 0, "release"), locking(3, 1, "release")], patience())
    acquire = load.next_invocation(1, [0, 1])
    assert acquire is not None
    load.observe(msgspec.structs.replace(acquire.op, type="ok", value=1, process=10))
    owners = [ask.op.process for at in (2, 3) if (ask := load.next_invocation(at, [0, 1]))]
    assert owners == [10, 10]
    load = ScriptedLoad([locking(1, 0, "release")], patience())
    alone = load.next_invocation(1, [0, 1])
    assert alone is not None
    assert alone.op.process == NOBODY


def test_operations_are_rebuilt_from_the_events_of_their_invocations_without_the_final_reads() -> None:
    asked = {"type": "invoke", "worker": 3, "workload": "append", "f": "append", "key": "a1", "process": 13}
    events = [
        {**asked, "t": 5, "value": 1, "patience": [900, 400]},
        {**asked, "t": 6, "type": "ok", "value": 1, "node": "n1"},
        {**asked, "t": 7, "value": 2},
        {**asked, "t": 8, "f": "read", "value": None, "patience": [4000, 1000], "final": True},
    ]
    operations = planned_ops_from_events(events)
    assert operations == (
        PlannedOp(5, 3, "append", "append", "a1", 1, 900, 400),
        PlannedOp(7, 3, "append", "append", "a1", 2),
    )
    assert msgspec.json.decode(msgspec.json.encode(operations), type=tuple[PlannedOp, ...]) == operations


def arrivals(rate: float, seed: int = 1, workers: int = 1, readers: Sequence[int] = ()) -> GeneratedLoad:
    return GeneratedLoad(WorkloadMix([REGISTER], seed), patience(), rate, seed, workers, readers)


def test_arrivals_come_at_the_rate_whoever_is_free() -> None:
    load = arrivals(50.0)
    moments = []
    now = 0
    while now < 100 * NANOSECONDS:
        assert load.next_invocation(now, [0, 1]) is not None
        moments.append(now)
        assert load.next_invocation(now, [0, 1]) is None
        now = load.next_due_ns([0, 1])
    gaps = [later - earlier for earlier, later in itertools.pairwise(moments)]
    assert abs(len(moments) / 100 - 50) < 2
    assert max(gaps) <= 2 * NANOSECONDS / 50
    assert len(set(gaps)) > 1000


def test_arrivals_that_found_nobody_free_are_not_made_up_for_but_for_the_last_tenth_of_a_second() -> None:
    load = arrivals(100.0)
    assert load.next_invocation(0, []) is None
    assert load.next_due_ns([]) == NEVER
    now = 10 * NANOSECONDS
    count = 0
    while load.next_invocation(now, [0]):
        count += 1
    assert 5 <= count <= 20
    assert LATEST == NANOSECONDS // 10


def test_without_a_rate_whoever_is_free_asks_at_once() -> None:
    load = arrivals(0)
    assert all(load.next_invocation(now, [0]) for now in range(100))
    assert load.next_due_ns([0]) <= 100


def test_a_client_that_only_reads_does_so_even_if_all_others_wait() -> None:
    """A node that was cut off lets updates wait, and with them the clients beside it; its stale reads were never seen."""
    load = arrivals(100.0, workers=4, readers=(3,))
    asked = [(now, ask) for now in range(0, 5 * NANOSECONDS, 1_000_000) if (ask := load.next_invocation(now, [3]))]
    assert {(ask.worker, ask.op.f) for _, ask in asked} == {(3, "read")}
    assert 150 < len(asked) < 300
    asked = [
        (now, ask)
        for now in range(5 * NANOSECONDS, 9 * NANOSECONDS, 1_000_000)
        if (ask := load.next_invocation(now, [3, 1]))
    ]
    assert {(ask.worker, ask.op.f) for _, ask in asked} == {(1, "write"), (3, "read")}

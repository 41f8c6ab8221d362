"""Tests when generated operations are invoked, and by which workers."""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from splitbrain.workloads.load import (
    MAX_BACKLOG_NS,
    MILLISECOND,
    NEVER,
    SECOND,
    GeneratedLoad,
    TimeoutSampler,
)
from splitbrain.workloads.mix import WorkloadMix
from splitbrain.workloads.register import REGISTER


def make_load(rate: float, seed: int = 1, workers: int = 1, readers: Sequence[int] = ()) -> GeneratedLoad:
    return GeneratedLoad(WorkloadMix([REGISTER], seed), TimeoutSampler(1, 1000, 500), rate, seed, workers, readers)


def test_operations_arrive_at_the_given_rate() -> None:
    load = make_load(50.0)
    times = []
    now = 0
    while now < 100 * SECOND:
        assert load.next_invocation(now, [0, 1]) is not None
        times.append(now)
        assert load.next_invocation(now, [0, 1]) is None
        now = load.next_due_ns([0, 1])
    gaps = [later - earlier for earlier, later in itertools.pairwise(times)]
    assert abs(len(times) / 100 - 50) < 2
    assert max(gaps) <= 2 * SECOND / 50
    assert len(set(gaps)) > 1000


def test_backlog_is_limited_to_a_tenth_of_a_second() -> None:
    load = make_load(100.0)
    assert load.next_invocation(0, []) is None
    assert load.next_due_ns([]) == NEVER
    now = 10 * SECOND
    count = 0
    while load.next_invocation(now, [0]):
        count += 1
    assert 5 <= count <= 20
    assert MAX_BACKLOG_NS == SECOND // 10


def test_free_worker_gets_an_operation_at_once_if_the_rate_is_zero() -> None:
    load = make_load(0)
    assert all(load.next_invocation(now, [0]) for now in range(100))
    assert load.next_due_ns([0]) <= 100


def poll_every_millisecond(load: GeneratedLoad, start_ns: int, end_ns: int, free: list[int]) -> list[tuple[int, str]]:
    """Returns the worker and the function of each invocation."""
    invocations = (load.next_invocation(now, free) for now in range(start_ns, end_ns, MILLISECOND))
    return [(invocation.worker, invocation.op.f) for invocation in invocations if invocation]


def test_read_only_client_keeps_reading_while_all_others_are_busy() -> None:
    """A partitioned node blocks updates and their clients. Without a read-only client, its stale reads go unnoticed."""
    load = make_load(100.0, workers=4, readers=(3,))
    calls = poll_every_millisecond(load, 0, 5 * SECOND, free=[3])
    assert set(calls) == {(3, "read")}
    assert 150 < len(calls) < 300
    calls = poll_every_millisecond(load, 5 * SECOND, 9 * SECOND, free=[3, 1])
    assert set(calls) == {(1, "write"), (1, "cas"), (3, "read")}

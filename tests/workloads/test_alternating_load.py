"""Tests the load of two runs that take turns."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from splitbrain.harness.config.plan import Plan
from splitbrain.workloads.alternating_load import (
    LATENCY_PHASE_FRACTION,
    THROUGHPUT_TURN_NS,
    AlternatingLoad,
)
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.load import SECOND, GeneratedLoad, TimeoutSampler
from splitbrain.workloads.mix import WorkloadMix

TURNS_END_NS = Plan(side="a").baseline_ns
LATENCY_TURN_NS = THROUGHPUT_TURN_NS // 5
LATENCY_END_NS = round(LATENCY_PHASE_FRACTION * TURNS_END_NS)
TURN_STARTS_NS = [*range(0, LATENCY_END_NS, LATENCY_TURN_NS), *range(LATENCY_END_NS, TURNS_END_NS, THROUGHPUT_TURN_NS)]


def make_load(*, first: bool) -> AlternatingLoad:
    mix = WorkloadMix([WORKLOADS["register"]], 1)
    timeouts = TimeoutSampler(1, 1000, 500)
    closed_loop = GeneratedLoad(mix, timeouts, 0, 1, 10)
    regular = GeneratedLoad(mix, timeouts, 0, 1, 10)
    return AlternatingLoad(
        closed_loop, regular, 1, first=first, until=TURNS_END_NS, clients=range(3), short=LATENCY_TURN_NS
    )


def test_exactly_one_run_is_active_and_both_get_equal_time() -> None:
    a, b = make_load(first=True), make_load(first=False)
    active = [
        (a.next_invocation(now, range(10)) is not None, b.next_invocation(now, range(10)) is not None)
        for now in TURN_STARTS_NS
    ]
    assert set(active) == {(True, False), (False, True)}
    assert sum(is_first_active for is_first_active, _ in active) == len(active) / 2
    assert len(set(zip(active[::2], active[2::2], strict=False))) > 2, "the order of the turns must be irregular"


def test_only_selected_clients_are_used_and_the_load_wakes_at_the_next_turn() -> None:
    turns = make_load(first=True)
    for now, next_turn_ns in zip(TURN_STARTS_NS, [*TURN_STARTS_NS[1:], TURNS_END_NS], strict=True):
        invocation = turns.next_invocation(now, range(10))
        assert invocation is None or invocation.worker < 3
        assert turns.next_invocation(now, range(3, 10)) is None
        assert turns.next_due_ns(range(3, 10)) == next_turn_ns


def test_latency_phase_has_one_operation_in_flight() -> None:
    turns = make_load(first=True)
    free = range(1, 10)  # Worker 0 is busy.
    active = [now for now in range(0, TURNS_END_NS, THROUGHPUT_TURN_NS) if turns.next_invocation(now, free)]
    assert min(active) >= LATENCY_PHASE_FRACTION * TURNS_END_NS
    assert len(active) == pytest.approx((1 - LATENCY_PHASE_FRACTION) * TURNS_END_NS / THROUGHPUT_TURN_NS / 2)


def test_regular_load_runs_at_a_quarter_of_the_measured_throughput() -> None:
    turns = make_load(first=True)
    per_second = 200
    for now in range(0, TURNS_END_NS, SECOND // per_second):
        if invocation := turns.next_invocation(now, range(10)):
            turns.observe(replace(invocation.op, type="ok"))
    regular_times = [
        now
        for now in range(TURNS_END_NS, 5 * TURNS_END_NS, THROUGHPUT_TURN_NS // 100)
        if turns.next_invocation(now, range(10))
    ]
    assert len(regular_times) / (4 * TURNS_END_NS / SECOND) == pytest.approx(per_second / 4, rel=0.1)

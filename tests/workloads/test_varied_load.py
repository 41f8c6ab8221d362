"""Drives a varied load with a simulated clock, and looks at what it sends."""

import heapq
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op, is_cas_on_missing_key
from splitbrain.workloads.load import MILLISECOND, SECOND, GeneratedLoad, TimeoutSampler
from splitbrain.workloads.mix import WorkloadMix
from splitbrain.workloads.varied_load import LoadPeriod, VariedLoad

WORKERS = 20


def drive(*periods, seconds=2, latency_ms=1, workloads=("register", "append"), steady_seconds=100):
    """Returns the invocations of each second, at a usual rate of 200."""
    flexible = [name for name in workloads if name != "lock"]
    mix = WorkloadMix([WORKLOADS[name] for name in workloads], 1, flexible_workloads=flexible)
    steady = GeneratedLoad(mix, TimeoutSampler(1, 1000, 500), 200, 1, WORKERS)
    load = VariedLoad(steady, mix, periods, WORKERS, steady_seconds * SECOND)
    now, free, pending, sent = 0, list(range(WORKERS)), [], [[] for _ in range(seconds)]
    while now < seconds * SECOND:
        while pending and pending[0][0] <= now:
            _, worker, op = heapq.heappop(pending)
            free.append(worker)
            load.observe(replace(op, type="ok"))
        load.begin_pending_idle_period(now)
        while invocation := load.next_invocation(now, free):
            free.remove(invocation.worker)
            heapq.heappush(pending, (now + latency_ms * MILLISECOND, invocation.worker, invocation.op))
            sent[now // SECOND].append(SimpleNamespace(op=invocation.op, in_flight=len(pending)))
        assert load.next_due_ns(free) > now, "the loop would spin"
        now = min([load.next_due_ns(free), *(at for at, *_ in pending)])
    return sent


def test_the_opening_comes_once_the_cycle_repeats_and_the_end_is_steady():
    sent = drive(LoadPeriod(1, 4, is_opening=True), LoadPeriod(1, 0.5), LoadPeriod(1, 2), seconds=5, steady_seconds=4)
    assert list(map(len, sent)) == pytest.approx([800, 100, 400, 100, 200], rel=0.2)


def test_a_period_has_its_own_workloads_kinds_and_keys():
    narrow, full = drive(
        LoadPeriod(1, resting_workloads=("append",), omitted_requests=("cas",), key_scale=3), LoadPeriod(1)
    )
    assert {item.op.f for item in narrow} == {"read", "write"}
    assert {item.op.f for item in full} == {"read", "write", "cas", "append"}
    assert len({item.op.key for item in narrow}) >= 15
    assert len({item.op.key for item in full if item.op.workload == "register"}) < 8


def test_few_clients_limit_the_operations_in_flight():
    few, many = drive(LoadPeriod(1, 2, clients=2), LoadPeriod(1, 2), latency_ms=20)
    assert max(item.in_flight for item in few) == 2
    assert max(item.in_flight for item in many) > 5


def test_other_clients_take_over_from_stuck_ones():
    assert len(drive(LoadPeriod(9, 2, clients=2), latency_ms=5000)[0]) == WORKERS


def test_few_clients_do_not_lower_a_fixed_rate():
    assert len(drive(LoadPeriod(9, clients=1), latency_ms=20)[1]) == pytest.approx(200, rel=0.15)


@pytest.mark.parametrize("others", [(), ("lock",)])
def test_only_flexible_workloads_go_idle(others):
    sent = drive(LoadPeriod(1, idle_seconds=2), LoadPeriod(9), seconds=3, workloads=("register", *others))
    assert {item.op.workload for item in sent[1]} == set(others)
    assert "register" in {item.op.workload for item in sent[2]}


def test_a_variant_can_be_off_without_its_operation():
    mix = WorkloadMix([WORKLOADS["kv"]], 1, disabled_requests={"kv": ["cas:missing-key"]})
    ops = []
    for _ in range(500):
        ops.append(mix.next_op(0, 1))
        mix.observe(replace(ops[-1], type="ok"))
    assert any(op.f == "cas" for op in ops)
    assert not any(is_cas_on_missing_key(op.f, op.value) for op in ops)


def test_the_mix_filters_a_generator_that_ignores_its_settings():
    mix = WorkloadMix([WORKLOADS["strings"]], 1, disabled_requests={"strings": ["delete"]})
    assert {mix.next_op(0, 1).f for _ in range(200)} == {"get", "put"}


def test_the_operations_of_a_race_start_together():
    class Racer:
        count = 0

        def next_op(self, now, free):
            self.count += 1
            self.is_in_race = self.count < 3
            return Op("register", "read", "k")

    mix = WorkloadMix([replace(WORKLOADS["register"], generator=lambda _: Racer())], 1)
    load = GeneratedLoad(mix, TimeoutSampler(1, 1000, 500), 1, 1, WORKERS)
    assert [bool(load.next_invocation(0, range(WORKERS))) for _ in range(4)] == [True, True, True, False]

"""Faults are what they say they are: each ends by itself, and is said to have bitten where it did something.

Hosts crash at any effect, pause and slow down; disks stall, fill up and fail their syncs; clocks run at their own rate, jump and
freeze. Only faults that took effect count for a pass.
"""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.harness.cluster import FaultProgress
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.env.config import MILLISECOND, Conditions, NetworkConditions
from tests.support.harness.manual_simulation import (
    advance_time,
    create_cluster,
    make_fault,
    make_request,
    run_operation,
)

NODES = ("n1", "n2", "n3")


def healed(simulated: SimulatedCluster, name: str) -> str:
    """Ends a fault; whether it is said to have bitten."""
    simulated.heal(name)
    told = [each for each in simulated.poll(simulated.now() + 1) if isinstance(each, FaultProgress)]
    (phase,) = [each.phase for each in told if each.fault == name and "bitten" in each.phase]
    return phase


# --- faults that overlap ----------------------------------------------------------------------------------------------------


def test_a_process_that_was_stopped_twice_goes_on_after_the_second_resume() -> None:
    simulated = create_cluster(None)
    advance_time(simulated, 2.0)
    simulated.inject(make_fault("f1", "pause", "pause", ("n1",)))
    simulated.inject(make_fault("f2", "pause", "pause", ("n1",)))
    host = simulated.hosts["n1"]
    turns = host.iteration_count
    simulated.heal("f1")
    advance_time(simulated, 1.0)
    assert host.iteration_count == turns
    simulated.heal("f2")
    advance_time(simulated, 1.0)
    assert host.iteration_count > turns


def test_the_end_of_a_pause_does_not_resume_a_process_that_another_fault_has_stopped_since() -> None:
    """What was stopped is gone; the process that was started in its place is stopped by the second fault only."""
    simulated = create_cluster(None)
    advance_time(simulated, 2.0)
    simulated.inject(make_fault("f1", "pause", "pause", ("n1",)))
    simulated.inject(make_fault("f2", "kill", "kill", ("n1",)))
    simulated.heal("f2")
    advance_time(simulated, 0.5)
    simulated.inject(make_fault("f3", "pause", "pause", ("n1",)))
    turns = simulated.hosts["n1"].iteration_count
    simulated.heal("f1")
    advance_time(simulated, 1.0)
    assert simulated.hosts["n1"].iteration_count == turns


def test_a_clock_that_one_fault_freezes_goes_on_as_another_one_has_it() -> None:
    simulated = create_cluster(None)
    advance_time(simulated, 2.0)
    clock = simulated.hosts["n1"].clock
    simulated.inject(make_fault("f1", "clock", "rate", ("n1",), rate_ppm=1_000_000))
    simulated.inject(make_fault("f2", "clock", "freeze", ("n1",), rate_ppm=-1_000_000))
    simulated.inject(make_fault("f3", "clock", "jump", ("n1",), jump_ns=MILLISECOND))
    simulated.heal("f3")
    assert clock.rate_ppm == -1_000_000
    simulated.heal("f2")
    assert clock.rate_ppm == 1_000_000
    simulated.heal("f1")
    assert abs(clock.rate_ppm) <= Conditions().host.drift_ppm


def test_a_full_disk_stays_full_when_another_fault_of_it_ends() -> None:
    simulated = create_cluster(None)
    advance_time(simulated, 2.0)
    files = simulated.hosts["n1"].disk.files
    simulated.inject(make_fault("f1", "disk", "full", ("n1",), room=1_000))
    simulated.inject(make_fault("f2", "disk", "full", ("n1",), room=100))
    simulated.inject(make_fault("f3", "disk", "failing-sync", ("n1",), room=0))
    simulated.heal("f1")
    assert files.free_bytes is not None
    assert files.free_bytes <= 100
    assert files.next_sync_fails
    simulated.heal("f3")
    assert files.free_bytes is not None
    assert not files.next_sync_fails
    simulated.heal("f2")
    assert files.free_bytes is None


# --- a process that is stopped -----------------------------------------------------------------------------------------------


def test_a_stopped_process_begins_no_sync_until_it_is_resumed() -> None:
    """SIGSTOP: the sync under way ends, as the kernel does it; the next one is begun by a thread that does not run."""
    simulated = create_cluster(None)
    (first,) = advance_time(simulated, 2.0)
    host = simulated.hosts[first.node]
    run_operation(simulated, make_request(NODES.index(first.node), 1, "write", 1))
    simulated.inject(make_fault("slow", "stall", "stall", (first.node,), slow_ns=100 * MILLISECOND))
    for worker in range(3):
        simulated.submit(make_request(worker, 2, "write", worker))
        advance_time(simulated, 0.005)
    assert host.disk.batch
    assert host.disk.queue
    begun = host.disk.sync_count
    simulated.inject(make_fault("f1", "pause", "pause", (first.node,)))
    advance_time(simulated, 0.5)
    assert not host.disk.batch
    assert host.disk.sync_count == begun
    simulated.heal("f1")
    assert host.disk.sync_count == begun + 1


def test_a_stopped_process_whose_disk_has_failed_meanwhile_takes_no_step_when_it_is_resumed() -> None:
    """The write that waited ends it. One that took steps after its end had persists that its next life was blamed for."""
    simulated = create_cluster(None)
    (first,) = advance_time(simulated, 2.0)
    host = simulated.hosts[first.node]
    simulated.inject(make_fault("slow", "stall", "stall", (first.node,), slow_ns=100 * MILLISECOND))
    for worker in range(3):
        simulated.submit(make_request(worker, 1, "write", worker))
        advance_time(simulated, 0.005)
    simulated.inject(make_fault("f1", "pause", "pause", (first.node,)))
    simulated.inject(make_fault("f2", "disk", "full", (first.node,), room=0))
    advance_time(simulated, 0.5)
    assert host.up
    turns = host.iteration_count
    simulated.heal("f1")
    simulated.poll(simulated.now() + 1_000 * MILLISECOND)
    assert not host.up
    assert host.iteration_count == turns


# --- what is said of faults ----------------------------------------------------------------------------------------------------

NOTHING: list[tuple[str, str, dict[str, Any]]] = [
    ("kill", "kill", {"effects": 10_000_000}),
    ("packets", "packets", {"loss": 0.0, "double": 0.0, "late": 0.0}),
    ("delay", "slow-all", {"delay_ms": 0, "jitter_ms": 0}),
    ("clock", "jump", {"jump_ns": 0}),
    ("slow", "slow", {"turn_ns": 0}),
    ("stall", "stall", {"slow_ns": 0}),
    ("disk", "full", {"room": 10_000_000}),
    ("lie", "lie", {}),
]
SOMETHING: list[tuple[str, str, dict[str, Any]]] = [
    ("kill", "kill", {"effects": 1}),
    ("transfer", "transfer", {}),
    ("power", "power", {}),
    ("pause", "pause", {}),
    ("packets", "packets", {"loss": 0.3, "double": 0.0, "late": 0.0}),
    ("packets", "packets", {"loss": 0.0, "double": 0.0, "late": 0.3}),
    ("delay", "slow-all", {"delay_ms": 5, "jitter_ms": 0}),
    ("clock", "jump", {"jump_ns": MILLISECOND}),
    ("clock", "rate", {"rate_ppm": 50_000}),
    ("slow", "slow", {"turn_ns": MILLISECOND}),
    ("stall", "stall", {"slow_ns": MILLISECOND}),
    ("disk", "full", {"room": 0}),
    ("disk", "failing-sync", {"room": 0}),
    ("reset", "reset", {}),
    ("partition", "isolate", {}),
    ("clog", "clog", {"hold": True}),
    ("rot", "rot", {}),
    ("lie", "lie", {}),
]


@pytest.mark.parametrize("stream", [True, False])
@pytest.mark.parametrize("family, kind, parameters", NOTHING)
def test_a_fault_that_does_nothing_is_not_said_to_have_bitten(
    family: str, kind: str, parameters: dict[str, Any], *, stream: bool
) -> None:
    """An idle cluster: leader and followers speak, and no disk has anything to sync."""
    simulated = create_cluster(None, conditions=Conditions(network=NetworkConditions(stream=stream)))
    advance_time(simulated, 2.0)
    simulated.inject(make_fault("f1", family, kind, ("leader",), **parameters))
    advance_time(simulated, 0.2)
    assert healed(simulated, "f1") == "not-bitten"


@pytest.mark.parametrize("stream", [True, False])
@pytest.mark.parametrize("family, kind, parameters", SOMETHING)
def test_a_fault_that_does_something_is_said_to_have_bitten(
    family: str, kind: str, parameters: dict[str, Any], *, stream: bool
) -> None:
    simulated = create_cluster(None, conditions=Conditions(network=NetworkConditions(stream=stream)))
    (first,) = advance_time(simulated, 2.0)
    for number in range(3):
        run_operation(simulated, make_request(NODES.index(first.node), number, "write", number))
    simulated.inject(make_fault("f1", family, kind, ("leader",), **parameters))
    for worker in range(3):
        simulated.submit(make_request(worker, 9, "write", 9))
    advance_time(simulated, 0.3)
    assert healed(simulated, "f1") == "bitten"


OF_NODES = [each for each in SOMETHING if each[0] not in {"partition", "clog", "packets", "delay"}]


@pytest.mark.parametrize("family, kind, parameters", OF_NODES)
def test_a_fault_of_a_node_that_is_down_is_not_said_to_have_bitten(
    family: str, kind: str, parameters: dict[str, Any]
) -> None:
    simulated = create_cluster(None)
    advance_time(simulated, 2.0)
    simulated.inject(make_fault("dead", "kill", "kill", ("n1",)))
    advance_time(simulated, 0.3)
    simulated.inject(make_fault("f1", family, kind, ("n1",), **parameters))
    advance_time(simulated, 0.3)
    assert healed(simulated, "f1") == "not-bitten"

"""Tests that overlapping simulated faults heal independently, and that each reports correctly whether it took effect.

Only faults that took effect count towards a pass.
"""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.harness.cluster import FaultProgress
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.simenv.environment_parameters import Conditions, NetworkConditions
from splitbrain.harness.util.units import MILLISECOND, SECOND
from tests.support.harness.manual_simulation import (
    advance_time,
    create_cluster,
    make_fault,
    make_request,
    run_operation,
)

NODES = ("n1", "n2", "n3")


def create_cluster_with_leader(*, stream: bool = True) -> tuple[SimulatedCluster, str]:
    cluster = create_cluster(None, conditions=Conditions(network=NetworkConditions(stream=stream)))
    (election,) = advance_time(cluster, 2.0)
    return cluster, election.node


# --- Overlapping faults ---


def test_process_paused_by_two_faults_resumes_after_the_second_heal() -> None:
    cluster, _ = create_cluster_with_leader()
    cluster.inject(make_fault("f1", "pause", "pause", ("n1",)))
    cluster.inject(make_fault("f2", "pause", "pause", ("n1",)))
    host = cluster.hosts["n1"]
    iterations_before = host.iteration_count
    cluster.heal("f1")
    advance_time(cluster, 1.0)
    assert host.iteration_count == iterations_before
    cluster.heal("f2")
    advance_time(cluster, 1.0)
    assert host.iteration_count > iterations_before


def test_healing_the_pause_of_a_killed_process_does_not_resume_its_paused_successor() -> None:
    cluster, _ = create_cluster_with_leader()
    cluster.inject(make_fault("f1", "pause", "pause", ("n1",)))
    cluster.inject(make_fault("f2", "kill", "kill", ("n1",)))
    cluster.heal("f2")
    advance_time(cluster, 0.5)
    cluster.inject(make_fault("f3", "pause", "pause", ("n1",)))
    iterations_before = cluster.hosts["n1"].iteration_count
    cluster.heal("f1")
    advance_time(cluster, 1.0)
    assert cluster.hosts["n1"].iteration_count == iterations_before


def test_clock_takes_the_rate_of_the_newest_remaining_fault_after_each_heal() -> None:
    cluster, _ = create_cluster_with_leader()
    clock = cluster.hosts["n1"].clock
    cluster.inject(make_fault("f1", "clock", "rate", ("n1",), rate_ppm=1_000_000))
    cluster.inject(make_fault("f2", "clock", "freeze", ("n1",), rate_ppm=-1_000_000))
    cluster.inject(make_fault("f3", "clock", "jump", ("n1",), jump_ns=MILLISECOND))
    cluster.heal("f3")
    assert clock.rate_ppm == -1_000_000
    cluster.heal("f2")
    assert clock.rate_ppm == 1_000_000
    cluster.heal("f1")
    assert abs(clock.rate_ppm) <= Conditions().host.drift_ppm


def test_full_disk_stays_full_while_other_disk_faults_heal() -> None:
    cluster, _ = create_cluster_with_leader()
    files = cluster.hosts["n1"].disk.files
    cluster.inject(make_fault("f1", "disk", "full", ("n1",), room=1_000))
    cluster.inject(make_fault("f2", "disk", "full", ("n1",), room=100))
    cluster.inject(make_fault("f3", "disk", "failing-sync", ("n1",), room=0))
    cluster.heal("f1")
    assert files.free_bytes is not None
    assert files.free_bytes <= 100
    assert files.next_sync_fails
    cluster.heal("f3")
    assert files.free_bytes is not None
    assert not files.next_sync_fails
    cluster.heal("f2")
    assert files.free_bytes is None


# --- Paused processes and their disks ---


def queue_writes_behind_a_slow_sync(cluster: SimulatedCluster, leader: str) -> None:
    cluster.inject(make_fault("slow", "stall", "stall", (leader,), slow_ns=100 * MILLISECOND))
    for worker in range(3):
        cluster.submit(make_request(worker, 2, "write", worker))
        advance_time(cluster, 0.005)


def test_paused_process_finishes_its_sync_but_starts_the_next_one_only_when_resumed() -> None:
    """After SIGSTOP the kernel completes a sync in progress, but the thread that would start the next cannot run."""
    cluster, leader = create_cluster_with_leader()
    disk = cluster.hosts[leader].disk
    run_operation(cluster, make_request(NODES.index(leader), 1, "write", 1))
    queue_writes_behind_a_slow_sync(cluster, leader)
    assert disk.syncing_batch
    assert disk.queued_persists
    syncs_before = disk.sync_count
    cluster.inject(make_fault("f1", "pause", "pause", (leader,)))
    advance_time(cluster, 0.5)
    assert not disk.syncing_batch
    assert disk.sync_count == syncs_before
    cluster.heal("f1")
    assert disk.sync_count == syncs_before + 1


def test_resumed_process_whose_queued_write_fails_dies_without_another_step() -> None:
    """A step after the death would issue persists, for which the checker would blame the next process."""
    cluster, leader = create_cluster_with_leader()
    host = cluster.hosts[leader]
    queue_writes_behind_a_slow_sync(cluster, leader)
    cluster.inject(make_fault("f1", "pause", "pause", (leader,)))
    cluster.inject(make_fault("f2", "disk", "full", (leader,), room=0))
    advance_time(cluster, 0.5)
    assert host.up
    iterations_before = host.iteration_count
    cluster.heal("f1")
    cluster.poll(cluster.now() + SECOND)
    assert not host.up
    assert host.iteration_count == iterations_before


# --- Whether a fault took effect ---

# These faults change nothing in an idle cluster, which sends only heartbeats and writes nothing to its disks.
INEFFECTIVE_FAULTS: list[tuple[str, str, dict[str, Any]]] = [
    ("kill", "kill", {"effects": 10_000_000}),
    ("packets", "packets", {"loss": 0.0, "double": 0.0, "late": 0.0}),
    ("delay", "slow-all", {"delay_ms": 0, "jitter_ms": 0}),
    ("clock", "jump", {"jump_ns": 0}),
    ("slow", "slow", {"turn_ns": 0}),
    ("stall", "stall", {"slow_ns": 0}),
    ("disk", "full", {"room": 10_000_000}),
    ("lie", "lie", {}),
]
EFFECTIVE_NODE_FAULTS: list[tuple[str, str, dict[str, Any]]] = [
    ("kill", "kill", {"effects": 1}),
    ("transfer", "transfer", {}),
    ("power", "power", {}),
    ("pause", "pause", {}),
    ("clock", "jump", {"jump_ns": MILLISECOND}),
    ("clock", "rate", {"rate_ppm": 50_000}),
    ("slow", "slow", {"turn_ns": MILLISECOND}),
    ("stall", "stall", {"slow_ns": MILLISECOND}),
    ("disk", "full", {"room": 0}),
    ("disk", "failing-sync", {"room": 0}),
    ("reset", "reset", {}),
    ("rot", "rot", {}),
    ("lie", "lie", {}),
]
EFFECTIVE_LINK_FAULTS: list[tuple[str, str, dict[str, Any]]] = [
    ("packets", "packets", {"loss": 0.3, "double": 0.0, "late": 0.0}),
    ("packets", "packets", {"loss": 0.0, "double": 0.0, "late": 0.3}),
    ("delay", "slow-all", {"delay_ms": 5, "jitter_ms": 0}),
    ("partition", "isolate", {}),
    ("clog", "clog", {"hold": True}),
]


def heal_and_report_effect(cluster: SimulatedCluster, fault_id: str) -> FaultPhase:
    """Heals a fault, and returns the phase that says whether it took effect."""
    cluster.heal(fault_id)
    steps = [report for report in cluster.poll(cluster.now() + 1) if isinstance(report, FaultProgress)]
    effect_phases = {FaultPhase.TOOK_EFFECT, FaultPhase.NO_EFFECT}
    (phase,) = [step.phase for step in steps if step.fault == fault_id and step.phase in effect_phases]
    return FaultPhase(phase)


@pytest.mark.parametrize("stream", [True, False])
@pytest.mark.parametrize("fault_type, kind, parameters", INEFFECTIVE_FAULTS)
def test_fault_that_changes_nothing_reports_no_effect(
    fault_type: str, kind: str, parameters: dict[str, Any], *, stream: bool
) -> None:
    cluster, _ = create_cluster_with_leader(stream=stream)
    cluster.inject(make_fault("f1", fault_type, kind, ("leader",), **parameters))
    advance_time(cluster, 0.2)
    assert heal_and_report_effect(cluster, "f1") == FaultPhase.NO_EFFECT


@pytest.mark.parametrize("stream", [True, False])
@pytest.mark.parametrize("fault_type, kind, parameters", EFFECTIVE_NODE_FAULTS + EFFECTIVE_LINK_FAULTS)
def test_fault_on_a_busy_leader_reports_that_it_took_effect(
    fault_type: str, kind: str, parameters: dict[str, Any], *, stream: bool
) -> None:
    cluster, leader = create_cluster_with_leader(stream=stream)
    for number in range(3):
        run_operation(cluster, make_request(NODES.index(leader), number, "write", number))
    cluster.inject(make_fault("f1", fault_type, kind, ("leader",), **parameters))
    for worker in range(3):
        cluster.submit(make_request(worker, 9, "write", 9))
    advance_time(cluster, 0.3)
    assert heal_and_report_effect(cluster, "f1") == FaultPhase.TOOK_EFFECT


@pytest.mark.parametrize("fault_type, kind, parameters", EFFECTIVE_NODE_FAULTS)
def test_fault_on_a_node_that_is_down_reports_no_effect(fault_type: str, kind: str, parameters: dict[str, Any]) -> None:
    cluster, _ = create_cluster_with_leader()
    cluster.inject(make_fault("dead", "kill", "kill", ("n1",)))
    advance_time(cluster, 0.3)
    cluster.inject(make_fault("f1", fault_type, kind, ("n1",), **parameters))
    advance_time(cluster, 0.3)
    assert heal_and_report_effect(cluster, "f1") == FaultPhase.NO_EFFECT

"""Stalled disks: each sync takes longer.

A pause is no stand-in: a leader whose disk stalls goes on sending heartbeats, a stopped one does not.
"""

from __future__ import annotations

from random import Random
from typing import Any

from splitbrain.harness.cluster import NANOSECONDS
from splitbrain.harness.disk.interface import SyncFault
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import format_as_ms, format_nodes
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    NumberParameter,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
    sample_targets,
)
from splitbrain.harness.faults.lifecycle import NO_FSYNC_CALLED, Evidence, FaultLifecycle
from splitbrain.harness.sim.env.config import MILLISECOND
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext


def _at_random(draw: Random, _ids: tuple[str, ...]) -> SampledFault:
    slow = draw.choice((20, 200, 2_000)) * MILLISECOND
    return "", sample_targets(draw), {"slow_ns": slow}


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """Syncs that were answered late show the fault, and that none waits any more its end."""
    disks, manner = stage.disks, SyncFault(delay_seconds=life.fault.parameters["slow_ns"] / NANOSECONDS)
    before: dict[str, int] = {}  # node -> syncs that were slow

    def let_go() -> None:
        for node in before:
            disks.remove_sync_fault(node, manner)

    def slow() -> Evidence | None:
        late = {node: disks.sync_counts(node).delayed - count for node, count in before.items()}
        return {"slow_syncs": late} if all(late.values()) else None

    with life.heal_on_exit(let_go):
        for node in hit.nodes:
            before[node] = disks.sync_counts(node).delayed
            disks.add_sync_fault(node, manner)
        life.report_phase(
            "installed", mechanism=f"syncs are answered {format_as_ms(life.fault.parameters['slow_ns'])} late"
        )
        life.await_effect_and_heal_request(slow, reason=NO_FSYNC_CALLED)

    def none_waits() -> Evidence | None:
        return None if any(disks.sync_counts(node).waiting for node in before) else {"waiting": 0}

    life.await_recovery(none_waits, lambda: {"waiting": {node: disks.sync_counts(node).waiting for node in before}})


def _stall(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    for node in done.nodes:
        done.saved_state[node] = scene.hosts[node].disk.sync_count
        scene.hosts[node].disk.extra_latency_ns += done.fault.parameters["slow_ns"]


def _unstall(scene: SimulatedFaultContext, done: SimulatedFault) -> dict[str, Any]:
    for node in done.nodes:
        scene.hosts[node].disk.extra_latency_ns -= done.fault.parameters["slow_ns"]
    return {"syncs": syncs_since(scene, done) if done.fault.parameters["slow_ns"] else 0}


def syncs_since(scene: SimulatedFaultContext, done: SimulatedFault) -> int:
    """How many syncs have begun while a fault acted on them."""
    return sum(scene.hosts[node].disk.sync_count - before for node, before in done.saved_state.items())


STALL = FaultType(
    name="stall",
    description="each sync of a disk takes longer",
    real=RealImplementation(_live, needs_sync_tracking=True),
    simulated=SimulatedImplementation(_stall, _unstall),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.0, 2.5), gap_seconds=(1.2, 2.4), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=("leader", "one", "minority", "followers", "all"),
        sample_variant=lambda whom, draw, _number: ("", (whom,), {"slow_ns": draw.choice((20, 60, 200)) * MILLISECOND}),
    ),
    sample_for_chaos=_at_random,
    parameters=(NumberParameter("slow_ns", 0, 3_600_000_000_000),),
    describe_start=lambda fault, nodes, _resolved: (
        f"each sync of {format_nodes(nodes)} takes {format_as_ms(fault.parameters['slow_ns'])} longer"
    ),
)

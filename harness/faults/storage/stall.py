"""Stalls the disks of some nodes, so that each fsync takes longer.

A pause cannot replace this fault: a leader with a stalled disk keeps sending heartbeats, but a paused leader does not.
"""

from __future__ import annotations

from random import Random

from splitbrain.harness.disk.disk_fault_interface import SyncFault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import format_as_ms, format_nodes
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    NumberParameter,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
    pick_random_fault_target,
)
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault, SimulatedFaultContext
from splitbrain.harness.util.units import MILLISECOND, SECOND


def _run_real_slow_fsync(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Delays all syncs of the target nodes until the fault ends. Confirms this by counting the delayed syncs."""
    delay_ns = lifecycle.fault.parameters["slow_ns"]
    disks, sync_fault = ctx.disks, SyncFault(delay_seconds=delay_ns / SECOND)
    delayed_syncs_before: dict[str, int] = {}

    def remove_sync_delays() -> None:
        for node in delayed_syncs_before:
            disks.remove_sync_fault(node, sync_fault)

    def probe_syncs_delayed() -> Evidence | None:
        new_delays = {node: disks.sync_counts(node).delayed - count for node, count in delayed_syncs_before.items()}
        # A paused leader cannot sync, and stays paused until an election that the slow syncs may prevent.
        is_sync_missing = any(not count and ctx.nodes[node].is_up for node, count in new_delays.items())
        if is_sync_missing or not any(new_delays.values()):
            return None
        return {"slow_syncs": new_delays}

    def probe_no_sync_waiting() -> Evidence | None:
        if any(disks.sync_counts(node).waiting for node in targets.nodes):
            return None
        return {"waiting": 0}

    def describe_waiting_syncs() -> Evidence:
        return {"waiting": {node: disks.sync_counts(node).waiting for node in targets.nodes}}

    with lifecycle.heal_on_exit(remove_sync_delays):
        for node in targets.nodes:
            delayed_syncs_before[node] = disks.sync_counts(node).delayed
            disks.add_sync_fault(node, sync_fault)
        lifecycle.report_phase(FaultPhase.INSTALLED, mechanism=f"syncs return {format_as_ms(delay_ns)} late")
        lifecycle.await_sync_and_heal_request(probe_syncs_delayed)
    lifecycle.await_recovery(probe_no_sync_waiting, describe_waiting_syncs)


def _inject_simulated_slow_fsync(ctx: SimulatedFaultContext, active_fault: SimulatedFault) -> None:
    for node in active_fault.nodes:
        disk = ctx.hosts[node].disk
        active_fault.saved_state[node] = disk.sync_count
        disk.extra_latency_ns += active_fault.fault.parameters["slow_ns"]


def _heal_simulated_slow_fsync(ctx: SimulatedFaultContext, active_fault: SimulatedFault) -> Evidence:
    delay_ns = active_fault.fault.parameters["slow_ns"]
    for node in active_fault.nodes:
        ctx.hosts[node].disk.extra_latency_ns -= delay_ns
    return {"syncs": count_syncs_during_fault(ctx, active_fault) if delay_ns else 0}


def count_syncs_during_fault(ctx: SimulatedFaultContext, active_fault: SimulatedFault) -> int:
    """Returns how many syncs the simulated target nodes have started since the fault was injected."""
    return sum(
        ctx.hosts[node].disk.sync_count - count_before for node, count_before in active_fault.saved_state.items()
    )


def _sample_slow_fsync_variant(target: str, rng: Random, _number: int) -> SampledFault:
    return SampledFault(None, (target,), {"slow_ns": rng.choice((20, 60, 200)) * MILLISECOND})


def _sample_slow_fsync_for_chaos(rng: Random, _node_ids: tuple[str, ...]) -> SampledFault:
    delay_ns = rng.choice((20, 200, 2_000)) * MILLISECOND
    return SampledFault(None, pick_random_fault_target(rng), {"slow_ns": delay_ns})


STALL = FaultType(
    name="stall",
    description="each sync of a disk takes longer",
    slows_nodes=True,
    real=RealImplementation(_run_real_slow_fsync, needs_sync_tracking=True),
    simulated=SimulatedImplementation(_inject_simulated_slow_fsync, _heal_simulated_slow_fsync),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.0, 2.5), gap_seconds=(1.2, 2.4), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=("leader", "one", "minority", "followers", "all"),
        sample_variant=_sample_slow_fsync_variant,
    ),
    sample_for_chaos=_sample_slow_fsync_for_chaos,
    parameters=(NumberParameter("slow_ns", 0, 3_600 * SECOND),),
    describe_start=lambda fault, nodes, _resolved: (
        f"each sync of {format_nodes(nodes)} takes {format_as_ms(fault.parameters['slow_ns'])} longer"
    ),
)

"""Simulates a full disk or a failing fsync. A correct node then stops, since it cannot make updates durable.

On real nodes, every sync fails until the fault ends, with EIO or, for a full disk, ENOSPC. That is realistic: a file
system with delayed allocation may notice only at the sync that it has no space left.

When the fault ends, three things happen:

1. The node is killed, unless it has exited by itself.
2. Its unsynced writes are removed, because the kernel may discard pages that it failed to write back.
3. The node is restarted.

`write_faults.py` has the kinds that fail writes, and end without a power cut.
"""

from __future__ import annotations

import errno
from collections.abc import Mapping, Sequence
from random import Random
from typing import Any

from splitbrain.harness.cluster import Fault
from splitbrain.harness.disk.disk_fault_interface import SyncFault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import format_nodes
from splitbrain.harness.faults.fault_lifecycle import (
    Evidence,
    FaultLifecycle,
    TargetsDownError,
    wait_until_nodes_serve_again,
)
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    NumberParameter,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.faults.storage.power import check_node_files_readable, mark_all_data_durable
from splitbrain.harness.faults.storage.records import PowerCutParameters
from splitbrain.harness.faults.storage.write_faults import (
    FAILING_WRITES,
    NO_SPACE,
    WRITE_FAULT_KINDS,
    WRITE_FAULT_VARIANTS,
    run_write_fault,
    sample_write_fault,
)
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault, SimulatedFaultContext, launch_node
from splitbrain.harness.util.units import SECOND

ERRNO_BY_KIND = {"full": errno.ENOSPC, "failing-sync": errno.EIO}
DISK_ERROR_KINDS = tuple(ERRNO_BY_KIND)
DISK_ERROR_TARGETS = ("leader", "one")


def _run_real_disk_error(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    run = run_write_fault if lifecycle.fault.kind in WRITE_FAULT_KINDS else _fail_syncs
    run(lifecycle, ctx, targets)


def _fail_syncs(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Makes all syncs of the target nodes fail until the fault ends. Confirms this by counting the failed syncs."""
    disks, sync_fault = ctx.disks, SyncFault(error=ERRNO_BY_KIND[lifecycle.fault.kind])
    nodes = [ctx.nodes[name] for name in targets.nodes]
    # For each affected node, this holds how many syncs had already failed before this fault began.
    failed_syncs_before: dict[str, int] = {}
    lost: dict[str, Evidence] = {}
    torn_bytes = PowerCutParameters.from_fault(lifecycle.fault).torn_bytes

    def make_syncs_fail() -> bool:
        for node in nodes:
            with node.suspend_temporarily() as is_serving:
                if is_serving and node.name not in failed_syncs_before:
                    failed_syncs_before[node.name] = disks.sync_counts(node.name).failed
                    node.allow_exit(lifecycle.fault.id)
                    disks.start_tracking_syncs(node.name)
                    disks.add_sync_fault(node.name, sync_fault)
        return len(failed_syncs_before) == len(nodes)

    def repair_disks_and_restart_nodes() -> None:
        for node in nodes:
            if node.name in failed_syncs_before:
                predicate = "lost power at the end of the disk fault"
                with lifecycle.steps.record_restart(node.name, predicate, Effect.POWER_CUT), node.kill_then_restart():
                    disks.remove_sync_fault(node.name, sync_fault)
                    if disks.sync_counts(node.name).failed == failed_syncs_before[node.name]:
                        node.withdraw_exposure(lifecycle.fault.id)
                    if losses := disks.cut_power(node.name, 0, torn_bytes=torn_bytes):
                        lost[node.name] = losses
                    node.forbid_exit(lifecycle.fault.id)

    def probe_syncs_failed() -> Evidence | None:
        new_failures = {name: disks.sync_counts(name).failed - count for name, count in failed_syncs_before.items()}
        if not all(new_failures.values()):
            return None
        return {"failed_syncs": new_failures}

    with lifecycle.heal_on_exit(repair_disks_and_restart_nodes):
        if not lifecycle.poll_until(make_syncs_fail) and not failed_syncs_before:
            raise TargetsDownError
        lifecycle.report_phase(
            FaultPhase.INSTALLED, mechanism="syncs return an error", nodes=sorted(failed_syncs_before)
        )
        lifecycle.await_sync_and_heal_request(probe_syncs_failed)
    wait_until_nodes_serve_again(lifecycle, [node for node in nodes if node.name in failed_syncs_before], lost=lost)


def _inject_simulated_disk_error(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    for node in active.nodes:
        files = ctx.hosts[node].disk.files
        ctx.down_reasons.setdefault(node, [])
        ctx.disk_fault_kinds.setdefault(node, []).append(active.fault.kind)
        active.saved_state[node] = _count_disk_errors(ctx, active, node)
        if active.fault.kind == "full":
            free_bytes = active.fault.parameters["room"]
            files.free_bytes = free_bytes if files.free_bytes is None else min(free_bytes, files.free_bytes)
        else:
            files.next_sync_fails = True


def _count_disk_errors(ctx: SimulatedFaultContext, active: SimulatedFault, node: str) -> int:
    """Returns how many errors of the fault's kind the node's simulated disk has returned so far."""
    files = ctx.hosts[node].disk.files
    return files.failed_writes if active.fault.kind == "full" else files.failed_syncs


def _heal_simulated_disk_error(ctx: SimulatedFaultContext, active: SimulatedFault) -> Evidence:
    """Makes the nodes' disks work again, and restarts the nodes that exited because of the errors.

    A disk keeps failing if another fault of the same kind is still active on it.
    """
    for node in active.nodes:
        host, remaining_kinds = ctx.hosts[node], ctx.disk_fault_kinds[node]
        remaining_kinds.remove(active.fault.kind)
        if "full" not in remaining_kinds:
            host.disk.files.free_bytes = None
        if "failing-sync" not in remaining_kinds:
            host.disk.files.next_sync_fails = False
        if not host.up and not ctx.down_reasons[node]:
            launch_node(ctx, node)
    counts_before = active.saved_state
    return {"refused": [node for node in counts_before if _count_disk_errors(ctx, active, node) > counts_before[node]]}


def _sample_disk_error_variant(kind: str, rng: Random, number: int) -> SampledFault:
    if kind in WRITE_FAULT_VARIANTS:
        return sample_write_fault(kind, rng)
    target = "leader" if number == 1 else rng.choice(DISK_ERROR_TARGETS)
    return SampledFault(kind, (target,), {"room": 0})


def _sample_disk_error_for_chaos(rng: Random, _node_ids: tuple[str, ...]) -> SampledFault:
    kind, target = rng.choice(DISK_ERROR_KINDS), rng.choice(DISK_ERROR_TARGETS)
    return SampledFault(kind, (target,), {"room": rng.choice((0, 20, 300))})


def _describe_disk_error(fault: Fault, nodes: Sequence[str], _resolved: Mapping[str, Any]) -> str:
    if fault.kind == FAILING_WRITES:
        return f"the writes of {format_nodes(nodes)} fail"
    if fault.kind in {"full", NO_SPACE}:
        return f"the disk of {format_nodes(nodes)} is full"
    return f"the next sync of {format_nodes(nodes)} fails"


DISK = FaultType(
    name="disk",
    description="a disk is full, or its syncs or writes fail",
    fails_disks=True,
    special_kinds=tuple(WRITE_FAULT_KINDS.values()),
    conditions=("disk", "power"),
    long_name_kinds=WRITE_FAULT_VARIANTS,
    real=RealImplementation(
        _run_real_disk_error,
        unsupported_reason=check_node_files_readable,
        before_load=mark_all_data_durable,
        needs_sync_tracking=True,
        can_target=lambda node: node.is_serving,
    ),
    simulated=SimulatedImplementation(_inject_simulated_disk_error, _heal_simulated_disk_error),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.8, 1.6), gap_seconds=(1.5, 3.0), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=DISK_ERROR_KINDS,
        sample_variant=_sample_disk_error_variant,
        opening_variants=("full",),
        leader_variant="full",
        opt_in_variants=WRITE_FAULT_VARIANTS,
    ),
    sample_for_chaos=_sample_disk_error_for_chaos,
    parameters=(
        NumberParameter("room", 0, 2**62, kind="full"),
        *(
            NumberParameter(name, 0, 3600 * SECOND, kind=kind)
            for kind in WRITE_FAULT_KINDS
            for name in ("errors_ns", "slow_ns")
        ),
    ),
    describe_start=_describe_disk_error,
)

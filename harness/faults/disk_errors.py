"""Disks that fail: one is full, or its next sync fails. A node must stop then, since it cannot keep its promises any more.

On real nodes every sync fails until the end of the fault, a full disk's for want of room: so it is on file systems that look for room
only when they write. A node may stop by itself. At the end it is ended if it did not, and loses what it could not sync: the kernel keeps
that no longer than it must. Then it starts again, as an operator would have it.
"""

from __future__ import annotations

import errno
from typing import Any

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.disk.interface import SyncFault
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import format_nodes
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    NumberParameter,
    RealImplementation,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.lifecycle import (
    NO_FSYNC_CALLED,
    Evidence,
    FaultLifecycle,
    TargetsDownError,
    await_serving,
)
from splitbrain.harness.faults.power_cut import mark_durable, refusal
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext, launch_node

DISKS = ("full", "failing-sync")
WHOM = ("leader", "one")
ERRORS = {"full": errno.ENOSPC, "failing-sync": errno.EIO}


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """Failed syncs show the fault, and another process that accepts connections its end."""
    disks, manner = stage.disks, SyncFault(error=ERRORS[life.fault.kind])
    targets = [stage.nodes[node] for node in hit.nodes]
    before: dict[str, int] = {}  # node -> syncs that had failed; of those that are hit

    def refuse() -> bool | None:
        for each in targets:
            with each.suspend_temporarily() as serves:
                if serves and each.name not in before:
                    before[each.name] = disks.sync_counts(each.name).failed
                    each.allow_exit(life.fault.id)
                    disks.start_tracking_syncs(each.name)
                    disks.add_sync_fault(each.name, manner)
        return True if len(before) == len(targets) else None

    def replace() -> None:
        for each in targets:
            if each.name in before:
                with each.kill_then_restart():
                    disks.remove_sync_fault(each.name, manner)
                    disks.cut_power(each.name, 0)
                    each.forbid_exit(life.fault.id)

    def failing() -> Evidence | None:
        failed = {node: disks.sync_counts(node).failed - count for node, count in before.items()}
        return {"failed_syncs": failed} if all(failed.values()) else None

    with life.heal_on_exit(replace):
        if not life.poll_for_result(refuse) and not before:
            raise TargetsDownError
        life.report_phase("installed", mechanism="syncs are answered with an error", nodes=sorted(before))
        life.await_effect_and_heal_request(failing, reason=NO_FSYNC_CALLED)
    await_serving(life, [each for each in targets if each.name in before])


def _refuse(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    for node in done.nodes:
        files = scene.hosts[node].disk.files
        scene.down_reasons.setdefault(node, [])
        scene.disk_fault_kinds.setdefault(node, []).append(done.fault.kind)
        done.saved_state[node] = _refusals(scene, done, node)
        if done.fault.kind == "full":
            room = done.fault.parameters["room"]
            files.free_bytes = room if files.free_bytes is None else min(room, files.free_bytes)
        else:
            files.next_sync_fails = True


def _refusals(scene: SimulatedFaultContext, done: SimulatedFault, node: str) -> int:
    files = scene.hosts[node].disk.files
    return files.failed_writes if done.fault.kind == "full" else files.failed_syncs


def _accept(scene: SimulatedFaultContext, done: SimulatedFault) -> dict[str, Any]:
    """The disk works again, if it has no other fault; a node that has stopped is started anew."""
    for node in done.nodes:
        host, left = scene.hosts[node], scene.disk_fault_kinds[node]
        left.remove(done.fault.kind)
        if "full" not in left:
            host.disk.files.free_bytes = None
        if "failing-sync" not in left:
            host.disk.files.next_sync_fails = False
        if not host.up and not scene.down_reasons[node]:
            launch_node(scene, node)
    return {"refused": [node for node, before in done.saved_state.items() if _refusals(scene, done, node) > before]}


DISK = FaultType(
    name="disk",
    description="a disk is full, or its next sync fails",
    real=RealImplementation(
        _live, refusal, mark_durable, needs_sync_tracking=True, can_target=lambda node: node.is_serving
    ),
    simulated=SimulatedImplementation(_refuse, _accept),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.8, 1.6), gap_seconds=(1.5, 3.0), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=DISKS,
        sample_variant=lambda kind, draw, number: (
            kind,
            ("leader" if number == 1 else draw.choice(WHOM),),
            {"room": 0},
        ),
        opening_variants=("full",),
        leader_variant="full",
    ),
    sample_for_chaos=lambda draw, _ids: (draw.choice(DISKS), (draw.choice(WHOM),), {"room": draw.choice((0, 20, 300))}),
    parameters=(NumberParameter("room", 0, 2**62, kind="full"),),
    describe_start=lambda fault, nodes, _resolved: (
        f"the disk of {format_nodes(nodes)} is full"
        if fault.kind == "full"
        else f"the next sync of {format_nodes(nodes)} fails"
    ),
)

"""Damages a node's stored data while the node is down. The node may stop, but it must not serve wrong data.

In the simulator, one bit flips. On real nodes, the fault flips a bit, truncates a file, or reverts one block of a file
to older content (`file_damage.py`).

A damaged node may lose its copy of the data for good. So only one node is ever damaged, and the cluster must be able to
work without it (see `harness/simenv/file_system.py`).

Schedules saved by older releases do not say which file to damage. For those, a bit flips in the node's largest file,
and is flipped back when the fault ends.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random
from typing import Any

from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.disk.damage_targets import ANY_FILE, LARGE_FILE_BYTES
from splitbrain.harness.disk.data_folder_backup import list_regular_files
from splitbrain.harness.disk.file_damage import DamageKind, FileDamage, file_size_without_trailing_zeros, plan_bit_flip
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle, wait_until_nodes_serve_again
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.process.kill import heal_simulated_kill, start_killed_nodes, try_kill_node
from splitbrain.harness.faults.storage.file_damage import (
    await_start_or_exit,
    damage_node_files,
    record_node_files_as_synced,
)
from splitbrain.harness.faults.storage.power import describe_power_loss
from splitbrain.harness.faults.storage.records import DamageParameters
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.simenv.fault_injection_primitives import (
    SimulatedFault,
    SimulatedFaultContext,
    kill_node,
    list_corruptible_files,
)

REAL_ONLY_KINDS = (DamageKind.TRUNCATION.value, DamageKind.OLD_BLOCK.value)
MAX_SEED = 2**31


def can_corrupt_arbitrary_file(fault: Fault) -> bool:
    """Returns whether a file corruption fault may hit any of the node's files, instead of only the largest one.

    Older releases always flipped a bit in the largest file, and saved the fault without a `file` parameter. Faults in
    that old format still hit the largest file, so that their replay matches the original run.
    """
    return "file" in fault.parameters or fault.kind in REAL_ONLY_KINDS


def _run_real_bit_rot(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    if can_corrupt_arbitrary_file(lifecycle.fault):
        damage_node_files(lifecycle, ctx, targets)
    else:
        _flip_bit_in_largest_file(lifecycle, ctx, ctx.nodes[targets.nodes[0]])


def _flip_bit_in_largest_file(lifecycle: FaultLifecycle, ctx: FaultContext, node: ClusterNode) -> None:
    """Kills a node, flips a bit in its data, and restarts it. Reports the file and the offset of the flipped bit."""
    bit_flip: FileDamage | None = None

    def restore_bit_and_start_node() -> None:
        if bit_flip:
            await_start_or_exit(lifecycle, node)
            bit_flip.undo()
            record_node_files_as_synced(ctx, node.name)
            # The node may have exited because of its corrupted file. If so, record that it is down. Otherwise
            # `node.start()` below would assume that the node is still running, and would not restart it.
            node.claim_unexpected_exit()
        node.forbid_exit(lifecycle.fault.id)
        start_killed_nodes(lifecycle, [node])

    with lifecycle.heal_on_exit(restore_bit_and_start_node):
        if not lifecycle.poll_until(lambda: try_kill_node(lifecycle, node)):
            raise ClusterError("its node stayed down until the fault ended")
        node.await_exit()
        bit_flip = _plan_flip_in_largest_file(node, DamageParameters.from_fault(lifecycle.fault).place)
        if bit_flip is None:
            lifecycle.report_phase(FaultPhase.NO_EFFECT, reason="the node has almost no data on its disk")
        else:
            node.allow_exit(lifecycle.fault.id)
            bit_flip.apply()
            record_node_files_as_synced(ctx, node.name)
            lifecycle.report_phase(FaultPhase.INSTALLED, mechanism="SIGKILL, then a flipped bit in the node's data")
            lifecycle.report_phase(FaultPhase.TOOK_EFFECT, file=bit_flip.path.name, byte=bit_flip.offset)
            start_killed_nodes(lifecycle, [node])
            lifecycle.wait_for_heal_request()
    wait_until_nodes_serve_again(lifecycle, [node])


def _plan_flip_in_largest_file(node: ClusterNode, place: float) -> FileDamage | None:
    """Plans a bit flip in the node's largest file. Returns None if all files are too small.

    `place` is the position in the file: 0 is the start, and 1 is the end of the data.
    """
    sizes = {path: file_size_without_trailing_zeros(path) for path in list_regular_files(node.folder / "data")}
    largest = max(sizes, key=sizes.__getitem__, default=None)
    if largest is None or sizes[largest] < LARGE_FILE_BYTES:
        return None
    return plan_bit_flip(largest, min(round(sizes[largest] * place), sizes[largest] - 1), bit=0)


def _inject_simulated_bit_rot(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    """Cuts the node's power, and flips one bit in its log or its snapshot.

    The log's last record is never damaged, because the node would mistake that for a torn write. No bit is flipped if
    the node has stored nothing else, or if the node was already down.
    """
    for node in active.nodes:
        host = ctx.hosts[node]
        ctx.down_reasons.setdefault(node, []).append(active.fault.id)
        if not host.up:
            continue
        kill_node(ctx, node, power_cut=True)
        files, rng = host.disk.files, ctx.power_cut_rngs[node]
        candidates = list_corruptible_files(files)
        if candidates and active.fault.kind not in REAL_ONLY_KINDS:
            path, size = candidates[int(rng.random() * len(candidates))]
            host.has_bit_rot = True
            active.saved_state[node] = files.flip_bit(rng, path, 0, size)


def _heal_simulated_bit_rot(ctx: SimulatedFaultContext, active: SimulatedFault) -> Evidence:
    heal_simulated_kill(ctx, active)
    return {"flipped": [[node, *location] for node, location in active.saved_state.items()]}


def _sample_bit_rot_variant(variant: str, rng: Random, _number: int) -> SampledFault:
    parameters = {"file": ANY_FILE, "place": round(rng.random(), 3), "seed": rng.randrange(MAX_SEED)}
    if variant in REAL_ONLY_KINDS:
        return SampledFault(variant, ("one",), parameters)
    return SampledFault(None, (variant,), parameters)


def _format_bit_rot_label(fault: Fault) -> str:
    return f"rot {fault.kind}" if fault.kind in REAL_ONLY_KINDS else fault.kind


def _describe_damage(_fault: Fault, nodes: Sequence[str], resolved: Mapping[str, Any]) -> str:
    if "damage" in resolved:
        return f"{nodes[0]} is killed, and starts again after the fault has {resolved['damage']}"
    return f"{describe_power_loss(nodes)} and a bit flips on the disk"


BIT_ROT = FaultType(
    name="rot",
    description="a file of one node is damaged: a bit flips, its end is cut off, or an old block comes back",
    conditions=("rot", "kill"),
    kills_nodes=True,
    damages_files=True,
    needs_spare_node=True,
    real=RealImplementation(_run_real_bit_rot, can_target=lambda node: not node.is_down),
    simulated=SimulatedImplementation(_inject_simulated_bit_rot, _heal_simulated_bit_rot),
    schedule_policy=SchedulePolicy(
        # A simulated run must have at most one file corruption, because the damaged node never comes back. So the gap
        # between two corruptions is set to a whole day, which puts the second one after the end of the run.
        FaultTimeRanges(
            duration_seconds=(2.0, 3.0),
            gap_seconds=(86_400, 86_400),
            first_delay_seconds=5.0,
            max_first_delay_share=0.4,
            gap_seconds_on_real_nodes=(1.5, 2.5),
        ),
        variants=("one",),
        sample_variant=_sample_bit_rot_variant,
        opening_variants=("one",),
        leader_variant="one",
        opt_in_variants=REAL_ONLY_KINDS,
    ),
    sample_for_chaos=lambda _rng, _node_ids: SampledFault(None, ("one",), {}),
    format_label=_format_bit_rot_label,
    describe_start=_describe_damage,
)

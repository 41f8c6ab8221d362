"""Cuts the power of nodes, so that any subset of their unsynced writes may be lost.

Only a power cut exposes a node that acknowledges an update before it is on disk. `kill -9` cannot, because it leaves
written data in the page cache.

To imitate a power cut, the harness kills the node and then removes unsynced writes from its files (see
`harness/disk/disk_fault_interface.py`).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial
from random import Random

import msgspec

from splitbrain.harness.cluster import ClusterError, Fault, Trigger
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import describe_crash_within_raft_step, format_nodes
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
    copy_fault_without_parameters,
    shuffled_copy,
)
from splitbrain.harness.faults.process.kill import (
    KILL_VARIANTS,
    heal_simulated_kill,
    inject_simulated_kill,
    kill_and_restart_nodes,
)
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.faults.storage.records import PowerCutEvidence, PowerCutParameters, parse_losses
from splitbrain.harness.topology import RoleLayout
from splitbrain.harness.util.threads import map_in_threads
from splitbrain.harness.util.units import SECOND

POWER_CUT_MECHANISM = "SIGKILL, then unsynced writes are removed from the data"
# The minimum preparation time before a power cut. During this time the harness copies each file that the node syncs, so
# that it knows exactly which data must survive.
PREPARATION_NS = SECOND // 2
MAX_PREPARATIONS = 3
RESTART_TIMEOUT_SECONDS = 60.0
LEADER_POLL_SECONDS = 0.5
MAX_SURVIVAL_SEED = 2**31
# `power:unsynced-names` cuts the power of all nodes, and also loses changes to directories that were not synced. For
# example, a newly created or renamed file can disappear, and a deleted one can come back. POSIX allows that, and the
# simulator always does it. But many stores rely on ext4 and XFS being safer, so this fault runs only if the user names
# it.
UNSYNCED_NAMES = "unsynced-names"
# `power:zero-tails` cuts the power of all nodes, and a lost append may leave zeros at the end of its file. ext4 does
# that if its journal commits between the append and the sync. That is rare, and a store may take the zeros for
# corruption and refuse to start by design, so this fault also runs only if the user names it.
ZERO_TAILS = "zero-tails"
OPT_IN_LABELS = {UNSYNCED_NAMES: "power cut that loses unsynced names", ZERO_TAILS: "power cut that leaves zero tails"}


def describe_power_loss(nodes: Sequence[str]) -> str:
    """Returns a clause such as "n1 and n2 lose power"."""
    verb = "loses" if len(nodes) == 1 else "lose"
    return f"{format_nodes(nodes)} {verb} power"


def draw_seed_for_unsynced_write_loss(rng: Random) -> int:
    """Returns a random seed that decides which unsynced writes survive a power cut.

    Half of the time the result is 0, which means that no unsynced write survives.
    """
    return rng.choice((0, rng.randrange(1, MAX_SURVIVAL_SEED)))


def mark_all_data_durable(ctx: FaultContext) -> None:
    """Treats everything that the nodes have written so far as durable, and tracks their syncs from now on.

    This keeps a power cut from losing the files of a node's first start. In production, the kernel would have written
    those to disk long before any power cut, even without a sync.
    """
    map_in_threads(ctx.disks.start_tracking_syncs, list(ctx.nodes))


def _prepare_for_power_cuts(ctx: FaultContext) -> None:
    """Restarts the nodes whose writes must be intercepted, so that even the first power cut can discard them."""
    for role in ctx.topology.roles:
        for name in role.nodes:
            if role.durable and ctx.disks.has_unseen_writes(name):
                with ctx.nodes[name].kill_then_restart():
                    pass
                if not _await_restart(ctx, name, role):
                    break  # The run reports a node that stays down.
    mark_all_data_durable(ctx)


def _await_restart(ctx: FaultContext, name: str, role: RoleLayout) -> bool:
    needs_leader = role in ctx.topology.roles_with_leader
    if not ctx.waiters.wait_for(lambda: ctx.nodes[name].is_serving, RESTART_TIMEOUT_SECONDS):
        return False
    for _ in range(round(RESTART_TIMEOUT_SECONDS / LEADER_POLL_SECONDS)):
        if not needs_leader or ctx.admin_by_role[role.name].find_leader():
            return True
        if ctx.waiters.wait_for(lambda: ctx.nodes[name].is_down, LEADER_POLL_SECONDS):
            break
    return False


def check_node_files_readable(ctx: FaultContext) -> None:
    """Raises `HostError` unless the nodes' files can be read, since simulating a power cut requires copies of them."""
    map_in_threads(ctx.disks.check_readable, list(ctx.nodes))


def _run_real_power_cut(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Cuts the nodes' power while they serve clients, so that a store that syncs too late loses updates."""

    def drop_unsynced_writes(name: str) -> Evidence | None:
        survival_seed = PowerCutParameters.from_fault(lifecycle.fault).survival_seed
        strict_names = lifecycle.fault.kind == UNSYNCED_NAMES
        zero_tails = lifecycle.fault.kind == ZERO_TAILS
        return ctx.nodes[name].call_while_down(
            partial(ctx.disks.cut_power, name, survival_seed, strict_names=strict_names, zero_tails=zero_tails)
        )

    def drop_unsynced_writes_of_all(exited: Collection[str]) -> Evidence:
        losses = map_in_threads(drop_unsynced_writes, list(exited))
        loss_by_node = {name: parse_losses(loss) for name, loss in zip(exited, losses, strict=True) if loss}
        if not loss_by_node:
            raise ClusterError("its nodes were restarted before their unsynced writes could be removed")
        return dict(msgspec.to_builtins(PowerCutEvidence(loss_by_node)))

    if reason := _prepare_cut(lifecycle, ctx, targets):
        map_in_threads(ctx.disks.cancel_power_cut, targets.nodes)
        lifecycle.report_phase(FaultPhase.NOT_REACHED, reason=reason)
        return
    kill_and_restart_nodes(lifecycle, ctx, targets, POWER_CUT_MECHANISM, drop_unsynced_writes_of_all, Effect.POWER_CUT)


def _prepare_cut(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> str | None:
    """Waits for an update to lose. Returns the reason if there can be no cut.

    Starts over if other faults take all targets down: the cut would hit them as they start.
    """
    nodes = [ctx.nodes[name] for name in targets.nodes]

    def has_more_updates(count: int) -> bool:
        return ctx.acknowledged_updates() > count

    for _ in range(MAX_PREPARATIONS):
        start_counts = {node.name: node.start_count for node in nodes}
        updates_before = ctx.acknowledged_updates()
        map_in_threads(ctx.disks.prepare_power_cut, targets.nodes)
        lifecycle.sleep_ns(PREPARATION_NS)
        if not lifecycle.poll_until(partial(has_more_updates, updates_before)):
            return "no update was acknowledged in time, so there was nothing to lose"
        if any(not node.is_down and node.start_count == start_counts[node.name] for node in nodes):
            return None
        if not lifecycle.poll_until(lambda: any(not node.is_down for node in nodes)):
            return None  # The kill reports that its targets stay down.
    return "its nodes kept restarting"


def _sample_power_cut_variant(variant: str, rng: Random, _number: int) -> SampledFault:
    parameters = {"survives": draw_seed_for_unsynced_write_loss(rng)}
    if variant in OPT_IN_LABELS:
        return SampledFault(variant, ("all",), parameters)
    return SampledFault(None, (variant,), parameters)


def _sample_power_cut_for_chaos(rng: Random, node_ids: tuple[str, ...]) -> SampledFault:
    target = rng.choice(("leader", "one", "majority", "all"))
    return SampledFault(None, (target,), {"order": shuffled_copy(rng, node_ids), "effects": rng.choice((0, 0, 1, 3))})


def _translate_power_cut_for_real_nodes(fault: Fault) -> tuple[Fault | None, str | None]:
    if isinstance(fault.at, Trigger):
        # Use a plain kill instead of the power cut. This fault must react at once to an event, such as an election, but
        # a power cut on real nodes takes a moment to prepare.
        kill = msgspec.structs.replace(copy_fault_without_parameters(fault, "effects"), family="kill", kind="kill")
        return kill, "power failure becomes kill -9: unsynced data survives it"
    if fault.parameters.get("effects"):
        # Remove the parameter `effects`, which kills a node at an exact action, such as sending a message. Only the
        # simulator can do that.
        return copy_fault_without_parameters(fault, "effects"), "a power cut during a step happens between two steps"
    return fault, None


def _format_power_cut_label(fault: Fault) -> str:
    return OPT_IN_LABELS.get(fault.kind, fault.kind)


POWER = FaultType(
    name="power",
    description="a machine loses power; any part of the unsynced data may survive",
    kills_nodes=True,
    cuts_power=True,
    causes_failover=True,
    down_phrase="lost power",
    real=RealImplementation(
        _run_real_power_cut,
        unsupported_reason=check_node_files_readable,
        before_load=_prepare_for_power_cuts,
        needs_sync_tracking=True,
        can_target=lambda node: not node.is_down,
    ),
    simulated=SimulatedImplementation(inject_simulated_kill, heal_simulated_kill),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.9, 1.4), gap_seconds=(1.2, 2.4), first_delay_seconds=5.0, max_first_delay_share=0.4
        ),
        variants=KILL_VARIANTS,
        opening_variants=("all", "leader"),
        opt_in_variants=tuple(OPT_IN_LABELS),
        sample_variant=_sample_power_cut_variant,
    ),
    sample_for_chaos=_sample_power_cut_for_chaos,
    to_real_fault=_translate_power_cut_for_real_nodes,
    format_label=_format_power_cut_label,
    describe_start=lambda fault, nodes, _resolved: (
        f"{describe_power_loss(nodes)}{describe_crash_within_raft_step(fault)}"
    ),
)

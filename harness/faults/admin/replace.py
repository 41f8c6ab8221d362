"""Replaces a node: removes it from the cluster, wipes its disk, and adds it again as an empty node.

An empty disk under an old node id breaks every consensus protocol, unless the node's removal was committed first (see
section 4.2 of the Raft thesis, and docs/node.md). So this fault wipes a disk only after that commit.
"""

from __future__ import annotations

from splitbrain.harness.adapters.cluster_admin_actions import OPERATOR_TIMEOUT_SECONDS
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.admin.members import (
    MEMBERSHIP_CONTRACT,
    MEMBERSHIP_METHODS,
    explain_why_membership_changes_are_unsupported,
    lock_membership_and_restore_on_exit,
)
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import format_nodes
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SchedulePolicy,
    SimulatedImplementation,
    format_fault_type_and_targets,
)
from splitbrain.harness.faults.storage.data_loss_limit import ONLY_ONE_DAMAGED_NODE, select_node_to_lose_data
from splitbrain.harness.nodes.cluster_node import JOINING_NODE, ClusterNode
from splitbrain.harness.simenv.admin_requests import (
    ADMIN_RETRY_INTERVAL_NS,
    has_left_cluster,
    is_leader,
    request_membership_change,
    schedule_membership_restore,
)
from splitbrain.harness.simenv.fault_injection_primitives import (
    SimulatedFault,
    SimulatedFaultContext,
    kill_node,
    launch_node,
    replace_disk,
)


def _run_real_replacement(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Removes a real node from the cluster, wipes its data, and adds it back when the fault ends.

    If the removal is not committed in time, the data is kept, and the fault is reported as having had no effect.
    """
    admin = ctx.admin
    with lock_membership_and_restore_on_exit(lifecycle, ctx) as reconfiguration:
        node = select_node_to_lose_data(lifecycle, ctx, targets.nodes[0])
        if node is None or (node.was_damaged and not admin.can_remove_leader):
            lifecycle.report_phase(FaultPhase.NO_EFFECT, reason=ONLY_ONE_DAMAGED_NODE)
            return
        lifecycle.resolved["nodes"] = [node.name]
        mechanism = "the node is removed from the configuration, and restarts with an empty data folder"
        lifecycle.report_phase(FaultPhase.INSTALLED, mechanism=mechanism)
        removal_evidence = lifecycle.poll_for_result(
            lambda: reconfiguration.advance(reconfiguration.select_voters()), OPERATOR_TIMEOUT_SECONDS
        )
        if removal_evidence is None:
            lifecycle.report_phase(FaultPhase.NO_EFFECT, reason=MEMBERSHIP_CONTRACT)
        else:
            node = ctx.nodes[lifecycle.resolved["nodes"][0]]
            deleted_file_count = reconfiguration.deleted_file_count
            if not node.is_retired:
                with lifecycle.steps.record_restart(node.name):
                    deleted_file_count = restart_with_empty_disk(ctx, node)
            lifecycle.report_phase(FaultPhase.TOOK_EFFECT, **removal_evidence, files_gone=deleted_file_count)
        lifecycle.wait_for_heal_request()


def restart_with_empty_disk(ctx: FaultContext, node: ClusterNode) -> int:
    """Wipes the node's data and restarts it, ready to join the cluster. Returns the number of deleted files."""
    program = ctx.get_program(node.name, JOINING_NODE)
    with node.kill_then_restart():
        node.runtime.set_program(program)
        return node.wipe_data()


def _inject_simulated_replacement(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    active.saved_state["wiped"] = []
    ctx.membership_change_count += 1
    _replace_disk_once_removed(ctx, active)


def _replace_disk_once_removed(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    """Keeps asking the cluster to remove a simulated node, and wipes its disk once the removal is committed."""
    if active.is_healed:
        return
    node = active.nodes[0]
    if has_left_cluster(ctx, node) and not ctx.down_reasons.setdefault(node, []):
        if ctx.hosts[node].up:
            kill_node(ctx, node, power_cut=True)
        replace_disk(ctx, node)
        launch_node(ctx, node)
        active.saved_state["wiped"].append(node)
        return
    for host in ctx.hosts.values():
        if is_leader(host):
            request_membership_change(ctx, host, [voter for voter in host.core.configuration.voters if voter != node])
    ctx.scheduler.call_at(ctx.scheduler.now_ns + ADMIN_RETRY_INTERVAL_NS, _replace_disk_once_removed, ctx, active)


def _heal_simulated_replacement(ctx: SimulatedFaultContext, active: SimulatedFault) -> Evidence:
    active.is_healed = True
    schedule_membership_restore(ctx)
    return {"wiped": active.saved_state["wiped"]}


REPLACE = FaultType(
    name="replace",
    description="a node leaves the cluster, loses its disk, and joins again",
    conditions=("members", "kill"),
    wipes_nodes=True,
    changes_membership=True,
    needs_spare_node=True,
    real=RealImplementation(
        _run_real_replacement,
        unsupported_reason=explain_why_membership_changes_are_unsupported,
        adapter_methods=MEMBERSHIP_METHODS | {"join"},
    ),
    simulated=SimulatedImplementation(_inject_simulated_replacement, _heal_simulated_replacement),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.5, 2.5), gap_seconds=(2.0, 3.0), first_delay_seconds=4.5, max_first_delay_share=0.35
        ),
        variants=("one", "leader"),
        opening_variants=("one",),
    ),
    needs_other_nodes=True,
    sequential=True,
    format_label=format_fault_type_and_targets,
    describe_start=lambda _fault, nodes, _resolved: (
        f"{format_nodes(nodes)} leaves the cluster, loses its disk and joins again"
    ),
)

"""Replacements: a node leaves the cluster, loses its disk, and is taken in again with an empty one.

An empty disk under an old name breaks every such protocol, unless the others have committed before that it has left (thesis 4.2;
docs/node.md). So what is wiped here is always the disk of a node that belongs to nobody.
"""

from __future__ import annotations

from typing import Any

from splitbrain.harness.adapters.cluster_operator import OPERATOR_TIMEOUT_SECONDS
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import format_nodes
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SchedulePolicy,
    SimulatedImplementation,
    format_kind_and_targets,
)
from splitbrain.harness.faults.lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.membership import MEMBERSHIP_METHODS, NOT_CHANGED, in_turn, refusal
from splitbrain.harness.nodes.cluster_node import JOINING_NODE
from splitbrain.harness.sim.env.admin import (
    ADMIN_RETRY_INTERVAL_NS,
    has_left_cluster,
    is_leader,
    request_membership_change,
    schedule_membership_restore,
)
from splitbrain.harness.sim.env.fault_context import (
    SimulatedFault,
    SimulatedFaultContext,
    kill_node,
    launch_node,
    replace_disk,
)


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """A configuration without the node, its empty folder and then another configuration with it are the evidence."""
    operator, each = stage.admin, stage.nodes[hit.nodes[0]]
    others = [node for node in operator.nodes if node != each.name]

    def left() -> Evidence | None:
        return operator.reconcile_membership(others, (), -1)

    def wipe() -> Evidence:
        program = stage.get_program(each.name, JOINING_NODE)
        with each.kill_then_restart():
            each.runtime.set_program(program)
            files = each.wipe_data()
        return {"files_gone": files}

    with in_turn(life, operator):
        life.report_phase(
            "installed", mechanism="it leaves by another configuration, and starts anew with an empty folder"
        )
        gone = life.poll_for_result(left, OPERATOR_TIMEOUT_SECONDS)
        if gone is None:
            life.report_phase("not-bitten", reason=NOT_CHANGED)
        else:
            life.report_phase("bitten", **gone, **wipe())
        life.wait_for_heal_request()


def _begin(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    done.saved_state["wiped"] = []
    scene.membership_change_count += 1
    _go_on(scene, done)


def _go_on(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    """Once it is committed that the node has left, its disk is another one; until then the leader is asked for that."""
    if done.is_healed:
        return
    node = done.nodes[0]
    host = scene.hosts[node]
    if has_left_cluster(scene, node) and not scene.down_reasons.setdefault(node, []):
        if host.up:
            kill_node(scene, node, power_cut=True)
        replace_disk(scene, node)
        launch_node(scene, node)
        done.saved_state["wiped"].append(node)
        return
    for each in scene.hosts.values():
        if is_leader(each):
            request_membership_change(scene, each, [voter for voter in each.core.configuration.voters if voter != node])
    scene.scheduler.call_at(scene.scheduler.now_ns + ADMIN_RETRY_INTERVAL_NS, _go_on, scene, done)


def _end(scene: SimulatedFaultContext, done: SimulatedFault) -> dict[str, Any]:
    done.is_healed = True
    schedule_membership_restore(scene)
    return {"wiped": done.saved_state["wiped"]}


REPLACE = FaultType(
    name="replace",
    description="a node leaves the cluster, loses its disk, and joins again",
    real=RealImplementation(_live, refusal, adapter_methods=MEMBERSHIP_METHODS | {"join"}),
    simulated=SimulatedImplementation(_begin, _end),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.5, 2.5), gap_seconds=(2.0, 3.0), first_delay_seconds=4.5, max_first_delay_share=0.35
        ),
        variants=("one", "leader"),
        opening_variants=("one",),
    ),
    needs_other_nodes=True,
    sequential=True,
    format_label=format_kind_and_targets,
    describe_start=lambda _fault, nodes, _resolved: (
        f"{format_nodes(nodes)} leaves the cluster, loses its disk and joins again"
    ),
)

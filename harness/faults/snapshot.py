"""Snapshots: nodes are asked for one of what they have applied.

Logs are kept short in such runs (`SHORT_LOGS`), so that a node that was away for a while needs the snapshot of its leader.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from splitbrain.harness.adapters.cluster_operator import OPERATOR_TIMEOUT_SECONDS
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import format_nodes, is_or_are
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SchedulePolicy,
    SimulatedImplementation,
    format_kind_and_targets,
)
from splitbrain.harness.faults.lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.sim.env.admin import latest_snapshot_index, request_snapshot
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext

SHORT_LOG_LIMITS = {"kept_entries": 100, "segment_bytes": 256 * 1024}  # limits of our own node
METHODS = frozenset({"take_snapshot", "position"})
NOT_TAKEN = "after take_snapshot, position must show a newer snapshot that includes all that was applied before"


def _refusal(stage: FaultContext) -> str:
    return stage.admin.find_unsupported_reason(
        "snapshot", METHODS, stage.admin.take_snapshot, "take_snapshot must return True"
    )


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """These nodes take a snapshot each, of all that they had applied: a newer one is durable."""
    operator = stage.admin
    before: dict[str, Mapping[str, Any]] = {}

    def told() -> dict[str, Any]:
        return {node: status for node, status in operator.call_on_all_nodes("position").items() if node in hit.nodes}

    def taken() -> Evidence | None:
        now = told()
        for node, status in now.items():
            before.setdefault(node, status)
        newer = [
            node
            for node in sorted(now)
            if now[node]["snapshot"] > before[node]["snapshot"] and now[node]["snapshot"] >= before[node]["applied"]
        ]
        for node in sorted(now):
            if node not in newer:
                operator.take_snapshot(node)
        # Who is out of the cluster, or cut off, may have nothing that its last snapshot lacks.
        idle = [node for node, status in now.items() if node not in newer and status["snapshot"] == status["applied"]]
        if not newer or len(newer) + len(idle) < len(hit.nodes):
            return None
        return {
            "snapshots_before": {node: before[node]["snapshot"] for node in newer},
            "snapshots": {node: now[node]["snapshot"] for node in newer},
            "logs_begin_at": {node: now[node]["first"] for node in newer},
        }

    life.report_phase("installed", mechanism="asked of the nodes")
    life.await_effect_and_heal_request(taken, OPERATOR_TIMEOUT_SECONDS, reason=NOT_TAKEN)

    def serve() -> Evidence | None:
        answering = sorted(told())
        return {"answering": answering} if len(answering) == len(hit.nodes) else None

    life.await_recovery(serve, lambda: {"answering": sorted(told())})


def _want(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    """Asks these nodes for a snapshot each, as `POST /snapshot` does."""
    for node in done.nodes:
        host = scene.hosts[node]
        if host.up:
            done.saved_state[node] = latest_snapshot_index(host)
            request_snapshot(host)


def _taken(scene: SimulatedFaultContext, done: SimulatedFault) -> dict[str, Any]:
    """The nodes whose newest snapshot is a later one now."""
    hosts = [scene.hosts[node] for node in done.saved_state]
    return {
        "snapshots": [host.id for host in hosts if host.up and latest_snapshot_index(host) > done.saved_state[host.id]]
    }


SNAPSHOT = FaultType(
    name="snapshot",
    description="nodes take snapshots every few seconds and keep short logs, so a node that was away needs the leader's snapshot",
    real=RealImplementation(_live, _refusal, adapter_methods=METHODS, external_methods=METHODS),
    simulated=SimulatedImplementation(_want, _taken),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.3, 0.8), gap_seconds=(1.5, 3.0), first_delay_seconds=4.0, max_first_delay_share=0.35
        ),
        variants=("leader", "all", "followers", "all"),
    ),
    sequential=True,
    format_label=format_kind_and_targets,
    describe_start=lambda _fault, nodes, _resolved: f"{format_nodes(nodes)} {is_or_are(nodes)} asked for a snapshot",
)

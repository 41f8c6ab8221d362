"""Snapshots: nodes are asked for one of what they have applied.

Logs are kept short in such runs (`SHORT_LOGS`), so that a node that was away for a while needs the snapshot of its leader.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from splitbrain.harness.adapters.admin import PATIENCE_SECONDS
from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import are, who
from splitbrain.harness.faults.family import Deck, Family, OnNodes, OnSimulatedNodes, Tempo, kind_and_targets
from splitbrain.harness.faults.lifecycle import Evidence, FaultLife
from splitbrain.harness.sim.env.admin import ask_for_snapshot, newest_snapshot
from splitbrain.harness.sim.env.fault_context import Installed, SimulatedFaultContext

SHORT_LOGS = {"kept_entries": 100, "segment_bytes": 256 * 1024}  # limits of our own node
METHODS = frozenset({"take_snapshot", "position"})
NOT_TAKEN = "after take_snapshot, position must show a newer snapshot that includes all that was applied before"


def _refusal(stage: FaultContext) -> str:
    return stage.operator.refusal("snapshot", METHODS, stage.operator.take_snapshot, "take_snapshot must return True")


def _live(life: FaultLife, stage: FaultContext, hit: Hit) -> None:
    """These nodes take a snapshot each, of all that they had applied: a newer one is durable."""
    operator = stage.operator
    before: dict[str, Mapping[str, Any]] = {}

    def told() -> dict[str, Any]:
        return {node: status for node, status in operator.everywhere("position").items() if node in hit.nodes}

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

    life.tell("installed", mechanism="asked of the nodes")
    life.until_ended(taken, PATIENCE_SECONDS, reason=NOT_TAKEN)

    def serve() -> Evidence | None:
        answering = sorted(told())
        return {"answering": answering} if len(answering) == len(hit.nodes) else None

    life.until_healed(serve, lambda: {"answering": sorted(told())})


def _want(scene: SimulatedFaultContext, done: Installed) -> None:
    """Asks these nodes for a snapshot each, as `POST /snapshot` does."""
    for node in done.nodes:
        host = scene.hosts[node]
        if host.up:
            done.before[node] = newest_snapshot(host)
            ask_for_snapshot(host)


def _taken(scene: SimulatedFaultContext, done: Installed) -> dict[str, Any]:
    """The nodes whose newest snapshot is a later one now."""
    hosts = [scene.hosts[node] for node in done.before]
    return {"snapshots": [host.id for host in hosts if host.up and newest_snapshot(host) > done.before[host.id]]}


SNAPSHOT = Family(
    name="snapshot",
    says="nodes take snapshots every few seconds and keep short logs, so a node that was away needs the leader's snapshot",
    on_nodes=OnNodes(_live, _refusal, methods=METHODS, elsewhere=METHODS),
    simulated=OnSimulatedNodes(_want, _taken),
    deck=Deck(
        Tempo(lasts=(0.3, 0.8), gap=(1.5, 3.0), lead=4.0, share=0.35), cards=("leader", "all", "followers", "all")
    ),
    in_turn=True,
    describe=kind_and_targets,
    begins=lambda _fault, nodes, _resolved: f"{who(nodes)} {are(nodes)} asked for a snapshot",
)

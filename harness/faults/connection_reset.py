"""Resets: connections break and lose the messages in flight; both ends hear of it and dial again."""

from __future__ import annotations

from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import format_nodes
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SchedulePolicy,
    SimulatedImplementation,
    format_kind_and_targets,
    sample_targets,
)
from splitbrain.harness.faults.lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.packet_impairment import edges, lossy
from splitbrain.harness.faults.partition import refusal
from splitbrain.harness.net.interface import LossyNetwork
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext, break_peer_connection
from splitbrain.harness.util.errors import HostError


def _refusal(stage: FaultContext) -> str:
    if no := refusal(stage):
        return no
    network = stage.partitions.network
    if not isinstance(network, LossyNetwork):
        return f"connections cannot be broken here ({network.mechanism})"
    network.reset_connections(
        sorted(stage.partitions.probeable_pairs)[:1]
    )  # raises `HostError` where the kernel cannot
    return ""


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """The kernel says how many connections there were to break; afterwards the nodes accept new ones."""
    network, pairs = lossy(stage), stage.partitions.edges_to_address_pairs(hit.edges)

    def broken() -> Evidence | None:
        try:
            count = network.reset_connections(pairs)
        except HostError:  # one of the nodes has just ended
            return None
        return {"connections": count} if count else None

    life.report_phase("installed", mechanism="connections are reset at both ends", pairs=len(pairs))
    life.await_effect_and_heal_request(broken)

    def listening() -> Evidence | None:
        serving = [node for node in hit.nodes if stage.nodes[node].is_serving]
        return {"listening": serving} if serving and all(map(stage.accepts_connections, serving)) else None

    def others_listening() -> Evidence | None:
        """Those that were hit may be down for a reason of their own."""
        if any(stage.nodes[node].is_serving for node in hit.nodes):
            return None
        serving = [name for name, node in stage.nodes.items() if node.is_serving]
        return {"listening": serving} if serving and all(map(stage.accepts_connections, serving)) else None

    life.await_recovery(listening, at_last=others_listening)


def _reset(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    for a, b in done.edges:
        for link in scene.network.links_between(a, b):
            link.reset_connection()
        if scene.hosts[a].up and scene.hosts[b].up and not scene.network.peers[a][b].is_disconnected:
            done.saved_state[f"{a}/{b}"] = True
        break_peer_connection(scene, a, b)
        for client in scene.clients:
            if client.break_connection(a, b, scene.hosts[b]):
                done.saved_state[f"client/{a}/{b}"] = True


RESET = FaultType(
    name="reset",
    description="connections break and lose the messages in flight",
    real=RealImplementation(_live, _refusal),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.3, 0.8), gap_seconds=(0.8, 1.6), first_delay_seconds=4.0, max_first_delay_share=0.35
        ),
        variants=("leader", "one", "all"),
    ),
    simulated=SimulatedImplementation(_reset, lambda _scene, done: {"connections": len(done.saved_state)}),
    sample_for_chaos=lambda draw, _ids: ("", sample_targets(draw), {}),
    select_edges=edges,
    format_label=format_kind_and_targets,
    describe_start=lambda _fault, nodes, _resolved: f"the connections of {format_nodes(nodes)} break",
)

"""Resets the TCP connections of some nodes. Messages in flight are lost, and both ends have to reconnect."""

from __future__ import annotations

from collections.abc import Iterable

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import format_nodes
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
    format_fault_type_and_targets,
    pick_random_fault_target,
)
from splitbrain.harness.faults.network.packets import require_network_supporting_packet_faults
from splitbrain.harness.faults.network.partition import explain_why_network_faults_are_unsupported
from splitbrain.harness.faults.targets import select_links_of_target_nodes
from splitbrain.harness.net.network_fault_interface import LossyNetwork
from splitbrain.harness.simenv.fault_injection_primitives import (
    SimulatedFault,
    SimulatedFaultContext,
    break_peer_connection,
)
from splitbrain.harness.util.errors import HostError


def _reset_unsupported_reason(ctx: FaultContext) -> str | None:
    """Returns why connections cannot be reset here, or None if they can.

    As a test, this resets the connections of one link. The test raises `HostError` if the kernel lacks support.
    """
    if reason := explain_why_network_faults_are_unsupported(ctx):
        return reason
    network = ctx.partitions.network
    if not isinstance(network, LossyNetwork):
        return f"connections cannot be broken here ({network.mechanism})"
    network.reset_connections(sorted(ctx.partitions.probeable_pairs)[:1])
    return None


def _run_real_reset(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Resets the connections once, and reports how many connections the kernel has closed."""
    network, pairs = require_network_supporting_packet_faults(ctx), ctx.partitions.edges_to_address_pairs(targets.edges)

    def try_to_reset_connections() -> Evidence | None:
        try:
            count = network.reset_connections(pairs)
        except HostError:
            # Resetting fails if one of the nodes has just exited. That is temporary, so return None to try again.
            return None
        return {"connections": count} if count else None

    def probe_nodes_listening(names: Iterable[str]) -> Evidence | None:
        serving = [name for name in names if ctx.nodes[name].is_serving]
        if not serving or not all(map(ctx.accepts_connections, serving)):
            return None
        return {"listening": serving}

    def probe_other_nodes_if_targets_down() -> Evidence | None:
        """Confirms recovery when all of the fault's target nodes are down, by connecting to the other nodes."""
        if any(ctx.nodes[name].is_serving for name in targets.nodes):
            return None
        return probe_nodes_listening(ctx.nodes)

    lifecycle.report_phase(FaultPhase.INSTALLED, mechanism="connections are reset at both ends", pairs=len(pairs))
    lifecycle.await_effect_and_heal_request(try_to_reset_connections)
    lifecycle.await_recovery(
        lambda: probe_nodes_listening(targets.nodes), fallback_probe=probe_other_nodes_if_targets_down
    )


def _inject_simulated_reset(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    """Resets the connections of nodes and clients. `saved_state` records which connections were open."""
    for source, target in active.edges:
        for link in ctx.network.links_between(source, target):
            link.reset_connection()
        if ctx.hosts[source].up and ctx.hosts[target].up and not ctx.network.peers[source][target].is_disconnected:
            active.saved_state[f"{source}/{target}"] = True
        break_peer_connection(ctx, source, target)
        for client in ctx.clients:
            if client.break_connection(source, target, ctx.hosts[target]):
                active.saved_state[f"client/{source}/{target}"] = True


def _count_simulated_resets(_ctx: SimulatedFaultContext, active: SimulatedFault) -> Evidence:
    """Returns how many connections were reset. There is nothing to heal, because nodes and clients reconnect."""
    return {"connections": len(active.saved_state)}


RESET = FaultType(
    name="reset",
    description="connections break and lose the messages in flight",
    real=RealImplementation(_run_real_reset, unsupported_reason=_reset_unsupported_reason),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(0.3, 0.8), gap_seconds=(0.8, 1.6), first_delay_seconds=4.0, max_first_delay_share=0.35
        ),
        variants=("leader", "one", "all"),
    ),
    simulated=SimulatedImplementation(_inject_simulated_reset, _count_simulated_resets),
    sample_for_chaos=lambda rng, _node_ids: SampledFault(None, pick_random_fault_target(rng), {}),
    select_edges=select_links_of_target_nodes,
    format_label=format_fault_type_and_targets,
    describe_start=lambda _fault, nodes, _resolved: f"the connections of {format_nodes(nodes)} break",
)

"""Hits some of the requests that the target nodes receive: from clients, and from the nodes of other roles.

| kind | what happens |
|---|---|
| `disconnect` | the connection is reset while the node works on the request |
| `lost-response` | the node responds, but the sender gets a reset or times out |
| `late` | the sender gets a reset, and the request arrives afterwards |
| `truncated` | the connection is reset after a part of the request |
| `slow-reader` | a connection takes no data from the node for a while |

With the parameter `between`, only the nodes of `order` that are no targets count as senders. The fault is healed only
when all held data has been released, so no late request meets the final reads. `harness/net/request_faults.py` has the
mechanism.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random
from typing import Any

from splitbrain.harness.cluster import Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    NumberParameter,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.network.packets import require_network_supporting_packet_faults
from splitbrain.harness.net.network_fault_interface import AddressPair, LossyNetwork
from splitbrain.harness.net.request_faults import Action, RequestFault, RequestFaultKind, RequestFaultSettings
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault, SimulatedFaultContext
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import MILLISECOND, SECOND

BETWEEN_PARAMETER = "between"
EFFECT_GRACE_SECONDS = 3.0
DRAIN_POLL_INTERVAL_NS = 20 * MILLISECOND
HOLD_CHOICES_MS = (300, 1500, 3000)
# Kinds that keep clients waiting hit fewer requests, or no client would be left to see the consequences.
SHARES_BY_KIND: dict[str, tuple[float, ...]] = {
    RequestFaultKind.DISCONNECT: (0.3, 0.5, 0.8),
    RequestFaultKind.LOST_RESPONSE: (0.1, 0.3),
    RequestFaultKind.LATE: (0.1, 0.3),
    RequestFaultKind.TRUNCATED: (0.1, 0.3),
    RequestFaultKind.SLOW_READER: (0.03, 0.1),
}
CLAUSES_BY_KIND: dict[str, str] = {
    RequestFaultKind.DISCONNECT: "requests {route} {are} disconnected before their responses",
    RequestFaultKind.LOST_RESPONSE: "responses to requests {route} {are} lost",
    RequestFaultKind.LATE: "requests {route} {are} delivered after their senders gave up",
    RequestFaultKind.TRUNCATED: "requests {route} {are} cut off halfway",
    RequestFaultKind.SLOW_READER: "responses to requests {route} {are} read slowly",
}
KINDS = tuple(kind.value for kind in RequestFaultKind)


def describe_faulty_requests(kind: str, nodes: Sequence[str], resolved: Mapping[str, Any], verb: str) -> str:
    """Returns a clause such as "some responses to requests to n1 were lost". `verb` is "are" or "were"."""
    route = f"to {join_with_and(sorted(nodes) or ['the nodes'])}"
    if senders := resolved.get("senders"):
        route = f"from {join_with_and(senders)} {route}"
    return f"some {CLAUSES_BY_KIND[kind].format(route=route, are=verb)}"


def _read_settings(fault: Fault, time_scale: float = 1.0) -> RequestFaultSettings:
    return RequestFaultSettings(fault.kind, fault.parameters["share"], fault.parameters["hold_ms"] / 1000 * time_scale)


def _list_named_senders(fault: Fault, servers: Sequence[str]) -> list[str]:
    if not fault.parameters.get(BETWEEN_PARAMETER):
        return []
    return sorted(node for node in fault.parameters["order"] if node not in servers)


def _list_address_pairs(ctx: FaultContext, named_senders: Sequence[str], servers: Sequence[str]) -> list[AddressPair]:
    addresses = ctx.partitions.node_addresses
    pairs: list[AddressPair] = []
    for server in servers:
        if named_senders:
            sources = [addresses[node] for node in named_senders]
        else:
            role = ctx.topology.role_of(server)
            sources = [address for node, address in addresses.items() if node not in role.nodes]
            if role.serves_clients:
                sources += ctx.partitions.client_addresses.values()
        pairs += [(source, addresses[server]) for source in sources]
    return pairs


def explain_why_request_faults_are_unsupported(ctx: FaultContext) -> str | None:
    """Raises `HostError` if the kernel cannot divert packets."""
    if ctx.optional_partitions is None or ctx.no_routes_reason:
        return ctx.no_network_reason or ctx.no_routes_reason
    network = ctx.partitions.network
    if not isinstance(network, LossyNetwork):
        return f"single requests cannot be intercepted here ({network.mechanism})"
    # Packets from a node to itself never reach the network, so this test hits nothing.
    address = min(ctx.partitions.node_addresses.values())
    network.start_request_fault([(address, address)], "test", RequestFaultSettings(KINDS[0], 0.0, 0.0))
    network.stop_request_fault("test")
    return None


def release_held_data(lifecycle: FaultLifecycle, network: LossyNetwork) -> dict[str, int]:
    """Ends the request fault with the id of this fault, and returns its final counts."""
    while (counts := network.stop_request_fault(lifecycle.fault.id)) is None:
        lifecycle.sleep_ns(DRAIN_POLL_INTERVAL_NS)
        lifecycle.raise_if_abandoned()
    return counts


def _run_real_request_fault(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    fault, network = lifecycle.fault, require_network_supporting_packet_faults(ctx)
    if senders := _list_named_senders(fault, targets.nodes):
        lifecycle.resolved["senders"] = senders
    final_counts: Evidence = {}

    def probe_requests_hit() -> Evidence | None:
        counts = network.count_faulty_requests(fault.id)
        return counts if counts["hit"] else None

    def stop_and_drain() -> None:
        final_counts.update(release_held_data(lifecycle, network))

    def probe_nodes_listening() -> Evidence | None:
        # The fault that has taken a node down confirms that node's recovery.
        serving = [name for name in targets.nodes if ctx.nodes[name].is_serving]
        return {"listening": serving} if all(map(ctx.accepts_connections, serving)) else None

    pairs = _list_address_pairs(ctx, senders, targets.nodes)
    network.start_request_fault(pairs, fault.id, _read_settings(fault, lifecycle.time_scale))
    with lifecycle.heal_on_exit(stop_and_drain):
        lifecycle.report_phase(FaultPhase.INSTALLED, mechanism="TCP connections are intercepted", pairs=len(pairs))
        reason = f"no request over TCP went from {join_with_and(senders or ['clients or other roles'])} to its nodes"
        lifecycle.await_effect_and_heal_request(
            probe_requests_hit, EFFECT_GRACE_SECONDS * lifecycle.time_scale, reason=reason
        )
    lifecycle.await_recovery(probe_nodes_listening, **final_counts)


def _inject_simulated_request_fault(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    scheduler = ctx.scheduler

    def call_later(seconds: float, action: Action) -> None:
        def run_action(_payload: object, _link: object) -> None:
            action()

        scheduler.call_at(scheduler.now_ns + round(seconds * SECOND), run_action)

    rng = scheduler.create_rng(f"request/{active.fault.id}")
    fault = RequestFault(_read_settings(active.fault), rng, lambda: scheduler.now_ns / SECOND, call_later)
    active.saved_state["fault"] = fault
    # Simulated nodes send each other messages, and no requests.
    ctx.network.request_faults[fault] = () if active.fault.parameters.get(BETWEEN_PARAMETER) else active.nodes


def _heal_simulated_request_fault(ctx: SimulatedFaultContext, active: SimulatedFault) -> Evidence:
    fault: RequestFault = active.saved_state["fault"]
    del ctx.network.request_faults[fault]
    fault.stop()
    return {"hit": fault.hit_count}


def _sample_variant(kind: str, rng: Random, _number: int) -> SampledFault:
    parameters = {"share": rng.choice(SHARES_BY_KIND[kind]), "hold_ms": rng.choice(HOLD_CHOICES_MS)}
    return SampledFault(kind, ("all",), parameters)


def _format_label(fault: Fault) -> str:
    if senders := _list_named_senders(fault, fault.targets):
        return f"request:{fault.kind} from {', '.join(senders)} to {', '.join(fault.targets)}"
    return f"request:{fault.kind} at {', '.join(fault.targets)}"


REQUEST = FaultType(
    name="request",
    description="clients disconnect during requests or read slowly, responses are lost, requests arrive late",
    hits_requests=True,
    long_name_kinds=KINDS,
    sequential=True,
    real=RealImplementation(_run_real_request_fault, unsupported_reason=explain_why_request_faults_are_unsupported),
    simulated=SimulatedImplementation(_inject_simulated_request_fault, _heal_simulated_request_fault),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(1.5, 3.0), gap_seconds=(0.5, 1.2), first_delay_seconds=4.0, max_first_delay_share=0.35
        ),
        variants=KINDS,
        opening_variants=KINDS[:1],
        leader_variant=KINDS[0],
        sample_variant=_sample_variant,
    ),
    valid_kinds=KINDS,
    parameters=(NumberParameter("share", 0, 1), NumberParameter("hold_ms", 1, 600_000)),
    format_label=_format_label,
    describe_start=lambda fault, nodes, resolved: describe_faulty_requests(fault.kind, nodes, resolved, "are"),
)

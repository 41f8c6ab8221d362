"""Partitions the network: blocks all traffic on a set of directed links, like a grudge in Jepsen.

Each client belongs to one node, and is on that node's side of the partition. The kind decides which links are blocked:

- `halves` separates a majority from a minority. The leader is usually in the minority, to force an election.
- `isolate-one` and `isolate-leader` cut one node off from all others.
- `majority-ring` lets every node receive from a majority, but each node from a different majority.
- `bridge` makes two halves that only one node connects. That node is never the leader.
- `one-way` blocks either all incoming or all outgoing traffic of one node.
- `leaders-apart` blocks only the link between the old and the new leader, as in Cloudflare's outage of November 2020.
  It is scheduled right after `isolate-leader`, so the old leader returns but cannot hear its successor.
- `isolate` cuts the target nodes, as a group, off from all others.
- `between` separates two given groups of nodes, as in `partition:app/cache`.

Longer runs also include these kinds:

- `majority-minority` is like `halves`, but with the leader in the majority.
- `leader-hears-not` blocks the leader's incoming traffic, and `leader-unheard` its outgoing traffic.
- `partial` blocks the link between the leader and one follower.
- `clients-cut` lets the nodes reach each other, but separates the leader from the clients of all other nodes.
- `flapping` isolates and reconnects one node repeatedly.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random
from typing import Any

from splitbrain.harness.cluster import Edge, Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.descriptions import choose_is_or_are_by_count
from splitbrain.harness.faults.fault_lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.fault_type import (
    ChoiceParameter,
    FaultKind,
    FaultTimeRanges,
    FaultType,
    NumberParameter,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
    copy_fault_without_parameters,
    shuffled_copy,
)
from splitbrain.harness.faults.targets import list_links_between_node_groups, resolve_targets
from splitbrain.harness.net.network_fault_interface import AddressPair
from splitbrain.harness.net.partitions import PartitionTracker
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault, SimulatedFaultContext
from splitbrain.harness.simenv.network import SimulatedLink
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import MILLISECOND

COMMON_PARTITION_KINDS = (
    "isolate-leader",
    "leaders-apart",
    "halves",
    "bridge",
    "one-way",
    "majority-ring",
    "isolate-one",
)
LONG_RUN_PARTITION_KINDS = (
    "majority-minority",
    "leader-hears-not",
    "leader-unheard",
    "partial",
    "clients-cut",
    "flapping",
)
BETWEEN_SIDES = "between"
KINDS_TARGETING_LEADER = frozenset({"isolate-leader", "leader-hears-not", "leader-unheard", "partial", "clients-cut"})
SYMMETRIC_PARTITION_KINDS = frozenset(
    {"halves", "majority-minority", "isolate-one", "isolate-leader", "isolate", "bridge", "leaders-apart"}
)
"""These kinds of partition block links in both directions, do not flap, and affect clients as well as nodes."""

# In a one-way partition, a "deaf" node receives nothing, and a "mute" node's messages reach no other node.
ONE_WAY_DIRECTIONS = ("deaf", "mute")
# A flapping link goes up and down at about the pace of election timeouts, so that it keeps interrupting elections.
FLAP_PERIOD_RANGE_MS = (150, 600)
# The probability that a `halves` partition puts the leader on the minority side.
LEADER_IN_MINORITY_SHARE = 0.75
DROPS_NOT_COUNTED = "not counted by this kernel: it is older than 5.7"
EXTERNAL_PARTITION_METHODS = frozenset({"cut", "heal", "can_receive_from"})


def _select_blocked_edges(fault: Fault, leader: str, order: Sequence[str], previous_leader: str) -> list[Edge]:
    half = len(order) // 2
    match fault.kind:
        case "halves" | "majority-minority":
            # Split the shuffled node list `order` in two: its first `half` nodes form the minority, and the rest form
            # the majority. Before the split, move the fault's target node (usually the leader) into the minority. If
            # the fault has no target, move the leader into the majority instead.
            if targets := resolve_targets(fault, leader, order):
                order = _swap_node_to_index(order, targets[0], 0)
            else:
                order = _swap_node_to_index(order, leader, half)
            return list_links_between_node_groups(order[:half], order[half:])
        case "isolate-one" | "flapping":
            return list_links_between_node_groups(order[:1], order[1:])
        case "leader-hears-not" | "leader-unheard" | "one-way":
            targets = resolve_targets(fault, leader, order)
            outgoing = [(target, other) for target in targets for other in order if other not in targets]
            if fault.kind == "leader-hears-not" or fault.parameters.get("direction") == "deaf":
                return [(other, target) for target, other in outgoing]
            return outgoing
        case "partial":
            target = next(iter(resolve_targets(fault, leader, order)), order[0])
            return list_links_between_node_groups([target], [node for node in order if node != target][:1])
        case "isolate-leader" | "isolate" | "clients-cut" | "between":
            isolated = resolve_targets(fault, leader, order)
            return list_links_between_node_groups(isolated, [node for node in order if node not in isolated])
        case "leaders-apart":
            if leader not in order:
                leader = order[0]
            if previous_leader not in order or previous_leader == leader:
                previous_leader = next(node for node in order if node != leader)
            return list_links_between_node_groups([leader], [previous_leader])
        case "bridge":
            # The middle node of the list is the bridge, which stays connected to both sides. It must not be the
            # leader, because the leader could then still reach every node.
            if order[half] == leader:
                order = _swap_node_to_index(order, leader, 0)
            return list_links_between_node_groups(order[:half], order[half + 1 :])
        case "majority-ring":
            return _select_majority_ring_edges(order)
        case _:
            kinds = ", ".join((*COMMON_PARTITION_KINDS, *LONG_RUN_PARTITION_KINDS))
            raise ValueError(f"no partition is called {fault.kind!r}; there are {kinds}")


def _swap_node_to_index(order: Sequence[str], node: str, index: int) -> list[str]:
    """Returns the node list with `node` swapped to position `index`. The list is unchanged if it lacks the node."""
    new_order = list(order)
    if node in new_order:
        old_index = new_order.index(node)
        new_order[index], new_order[old_index] = new_order[old_index], new_order[index]
    return new_order


def _select_majority_ring_edges(ring: Sequence[str]) -> list[Edge]:
    """Returns the links to block so that each node receives only from its nearest neighbours on the ring.

    Together with the node itself, these neighbours form a majority, and no two nodes have the same majority.
    """
    size = len(ring)
    neighbours_before = size // 2 // 2
    neighbours_after = size // 2 - neighbours_before
    blocked = []
    for index, node in enumerate(ring):
        majority = {ring[(index + step) % size] for step in range(-neighbours_before, neighbours_after + 1)}
        blocked += [(other, node) for other in ring if other not in majority]
    return blocked


def explain_why_network_faults_are_unsupported(ctx: FaultContext) -> str | None:
    """Returns why this cluster cannot have any network fault, or None if it can."""
    if len(ctx.nodes) < 2:
        return "there is no link in a cluster of one node"
    if ctx.optional_partitions is None:
        return ctx.no_network_reason
    return None


def explain_why_partitions_are_unsupported(ctx: FaultContext) -> str | None:
    """Returns why this cluster cannot be partitioned, or None if it can. Tests that by briefly blocking one link."""
    return explain_why_network_faults_are_unsupported(ctx) or ctx.partitions.check_partition_support()


def select_initially_reachable_pairs(partitions: PartitionTracker, pairs: Sequence[AddressPair]) -> list[AddressPair]:
    """Returns the address pairs that could reach each other before any fault was injected.

    On any other pair, a lost test packet would not prove that a fault is working.
    """
    return [pair for pair in pairs if pair in partitions.probeable_pairs]


def _run_real_partition(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Partitions the network until the fault ends, and uses test packets to confirm that the links are blocked."""
    partitions = ctx.partitions
    pairs = partitions.edges_to_address_pairs(targets.edges, clients_only=lifecycle.fault.kind == "clients-cut")
    probed_pairs = select_initially_reachable_pairs(partitions, pairs)
    notes = {}
    if not probed_pairs:
        pairs = partitions.edges_to_address_pairs(targets.edges)
        probed_pairs = select_initially_reachable_pairs(partitions, pairs)
        notes["clients"] = "they have no addresses of their own here, so the nodes are cut off as well"
    install_ms = lifecycle.measure_duration_ms(lambda: partitions.install_partition(pairs))
    blocked_pairs = list(pairs)
    heal_ms = 0.0

    def heal_blocked_pairs() -> None:
        nonlocal heal_ms
        heal_ms = lifecycle.measure_duration_ms(lambda: partitions.heal_partition(blocked_pairs))

    with lifecycle.heal_on_exit(heal_blocked_pairs):
        mechanism = partitions.network.mechanism
        lifecycle.report_phase(FaultPhase.INSTALLED, mechanism=mechanism, took_ms=install_ms, pairs=len(pairs), **notes)
        if lifecycle.await_effect(lambda: _probe_links_blocked(partitions, targets.edges, probed_pairs)):
            if "period_ms" in lifecycle.fault.parameters:
                _flap_real_partition(lifecycle, partitions, blocked_pairs)
            else:
                lifecycle.wait_for_heal_request()
        drop_counts = partitions.network.dropped_packet_counts()
    packets_dropped = sum(drop_counts.get(pair, 0) for pair in pairs) if drop_counts else DROPS_NOT_COUNTED
    _await_links_restored(lifecycle, partitions, probed_pairs, took_ms=heal_ms, packets_dropped=packets_dropped)


def _flap_real_partition(
    lifecycle: FaultLifecycle, partitions: PartitionTracker, blocked_pairs: list[AddressPair]
) -> None:
    """Alternately heals and installs the partition until the fault ends, and keeps `blocked_pairs` up to date."""
    pairs = tuple(blocked_pairs)
    while not lifecycle.wait_for_heal_request(lifecycle.fault.parameters["period_ms"] / 1000):
        if blocked_pairs:
            partitions.heal_partition(pairs)
            blocked_pairs.clear()
        else:
            partitions.install_partition(pairs)
            blocked_pairs.extend(pairs)


def _probe_links_blocked(
    partitions: PartitionTracker, edges: Sequence[Edge], probed_pairs: Sequence[AddressPair]
) -> Evidence | None:
    """Sends test packets across a partition. Returns the results if the links are blocked, and otherwise None.

    The links count as blocked if no test packet arrives. If the kernel counts dropped packets, that count must also be
    above 0. A one-way partition is tested in its open direction too, to show that test packets can get through at all.
    """
    network = partitions.network
    reverse_pairs = select_initially_reachable_pairs(
        partitions, [(b, a) for a, b in probed_pairs if (b, a) not in probed_pairs]
    )
    reverse_pairs = partitions.filter_unpartitioned(reverse_pairs)
    reachable = network.probe_reachability([*probed_pairs, *reverse_pairs])
    probe_results = [reachable[pair] for pair in probed_pairs if pair in reachable]
    drop_counts = network.dropped_packet_counts()
    drops_by_edge = {
        f"{a}>{b}": sum(drop_counts.get(pair, 0) for pair in partitions.edges_to_address_pairs([(a, b)]))
        for a, b in edges
    }
    if not probe_results or any(probe_results) or (drop_counts and not any(drops_by_edge.values())):
        return None
    evidence: Evidence = {
        "probes_blocked": len(probe_results),
        "packets_dropped": drops_by_edge if drop_counts else DROPS_NOT_COUNTED,
    }
    if reverse_pairs:
        evidence["probes_passed_the_other_way"] = sum(reachable.get(pair, False) for pair in reverse_pairs)
    source, target = edges[0]
    addresses, port = partitions.node_addresses, partitions.ports[target]
    # If only clients are cut off, the node would answer, and that would count as the store's own traffic.
    pair = addresses[source], addresses[target]
    if port and pair in probed_pairs and network.can_connect(*pair, port) is False:
        evidence["connect"] = f"{source} could not connect to {target}"
    return evidence


def _await_links_restored(
    lifecycle: FaultLifecycle, partitions: PartitionTracker, probed_pairs: Sequence[AddressPair], **heal_evidence: Any
) -> None:
    """Reports the end of the partition, and waits until test packets cross all of its links again.

    Links that another fault still blocks are ignored.

    A link cannot be tested while one of its nodes is down. If only such links are left at the timeout, the network
    still counts as restored, provided that some link has worked. The report then lists the untested links.
    """
    restored: set[AddressPair] = set()
    # `still_blocked` holds the links on which the last probe was lost, although both ends were running.
    still_blocked: list[AddressPair] = []

    def list_unconfirmed_pairs() -> list[AddressPair]:
        return sorted(pair for pair in partitions.filter_unpartitioned(probed_pairs) if pair not in restored)

    def probe_all_restored() -> Evidence | None:
        reachable = partitions.network.probe_reachability(list_unconfirmed_pairs())
        restored.update(pair for pair, is_reachable in reachable.items() if is_reachable)
        still_blocked[:] = [pair for pair in reachable if pair not in restored]
        if not restored or list_unconfirmed_pairs():
            return None
        return {"probes_passed": len(restored)}

    def describe_blocked_pairs() -> Evidence:
        return {"still_blocked": list_unconfirmed_pairs(), "probes_passed": len(restored)}

    def accept_if_only_down_endpoints_remain() -> Evidence | None:
        if not restored or still_blocked:
            return None
        return {"probes_passed": len(restored), "left_out_with_an_end_down": list_unconfirmed_pairs()}

    lifecycle.await_recovery(
        probe_all_restored, describe_blocked_pairs, accept_if_only_down_endpoints_remain, **heal_evidence
    )


def inject_simulated_partition(ctx: SimulatedFaultContext, active_fault: SimulatedFault) -> None:
    """Blocks the fault's links in the simulator.

    A TCP-like link delivers the blocked messages after the partition, and a UDP-like link loses them. With the
    parameter `hold`, both kinds of link keep the messages and deliver them when the partition ends.
    """
    active_fault.saved_state["lost_before"] = sum(link.lost_count for link in active_fault.links)
    for link in active_fault.links:
        _adjust_link_blocking(link, active_fault.fault, 1)
    if period_ms := active_fault.fault.parameters.get("period_ms"):
        ctx.scheduler.call_at(
            ctx.scheduler.now_ns + period_ms * MILLISECOND, _flap_simulated_partition, ctx, active_fault
        )


def _adjust_link_blocking(link: SimulatedLink, fault: Fault, delta: int) -> None:
    """Adds one block to a simulated link, or removes one. Blocks are counted, because partitions can overlap."""
    if fault.parameters.get("hold"):
        link.adjust_impairments(clogs=delta)
    else:
        link.adjust_impairments(partitions=delta)


def _flap_simulated_partition(ctx: SimulatedFaultContext, active_fault: SimulatedFault) -> None:
    """Switches a flapping partition on or off, and schedules the next switch."""
    if active_fault.is_healed:
        return
    active_fault.is_suspended = not active_fault.is_suspended
    for link in active_fault.links:
        _adjust_link_blocking(link, active_fault.fault, -1 if active_fault.is_suspended else 1)
        link.release_held_messages()
    period_ns = active_fault.fault.parameters["period_ms"] * MILLISECOND
    ctx.scheduler.call_at(ctx.scheduler.now_ns + period_ns, _flap_simulated_partition, ctx, active_fault)


def heal_simulated_partition(_ctx: SimulatedFaultContext, active_fault: SimulatedFault) -> Evidence:
    """Unblocks the fault's links, and returns how many messages the partition has blocked."""
    blocked_count = sum(link.lost_count for link in active_fault.links) - active_fault.saved_state["lost_before"]
    active_fault.is_healed = True
    for link in active_fault.links:
        if not active_fault.is_suspended:
            _adjust_link_blocking(link, active_fault.fault, -1)
        link.release_held_messages()
    return {"messages": blocked_count}


def _sample_partition_targets(rng: Random, kind: str, parameters: dict[str, Any], *, on_leader: bool) -> SampledFault:
    if kind == "one-way":
        parameters["direction"] = rng.choice(ONE_WAY_DIRECTIONS)
        return SampledFault(kind, (rng.choice(("leader", "one")),), parameters)
    return SampledFault(kind, ("leader",) if on_leader else (), parameters)


def _sample_partition_variant(kind: str, rng: Random, number: int) -> SampledFault:
    parameters = {}
    if kind == "flapping":
        parameters["period_ms"] = rng.randint(*FLAP_PERIOD_RANGE_MS)
    if kind == "halves":
        on_leader = number == 1 or rng.random() < LEADER_IN_MINORITY_SHARE
    else:
        on_leader = kind in KINDS_TARGETING_LEADER
    return _sample_partition_targets(rng, kind, parameters, on_leader=on_leader)


def _sample_partition_for_chaos(rng: Random, node_ids: tuple[str, ...]) -> SampledFault:
    kind = rng.choice(COMMON_PARTITION_KINDS)
    parameters = {"order": shuffled_copy(rng, node_ids), "hold": rng.random() < 0.3}
    return _sample_partition_targets(rng, kind, parameters, on_leader=kind in {"isolate-leader", "halves"})


def _translate_partition_for_real_nodes(fault: Fault) -> tuple[Fault | None, str | None]:
    """Removes the simulator-only parameter `hold` from a partition, so that it can run on real nodes.

    `hold` delivers blocked messages after the partition. On real nodes, TCP retransmits them anyway.
    """
    if fault.parameters.get("hold"):
        return copy_fault_without_parameters(fault, "hold"), "what the cut held back until its end is dropped"
    return fault, None


def _format_partition_label(fault: Fault) -> str:
    targets = ", ".join(fault.targets)
    match fault.kind:
        case "one-way":
            return f"one-way ({targets} {fault.parameters['direction']})"
        case "halves" if targets:
            return f"halves, {targets} in the minority"
        case "isolate":
            return f"isolate {targets}"
        case "between":
            others = [node for node in fault.parameters["order"] if node not in fault.targets]
            return f"{targets} cut off from {', '.join(others)}"
        case kind:
            return kind


def describe_blocked_links(links: Sequence[Sequence[str]]) -> str:
    """Describes blocked links in words: as two separated groups if possible, and otherwise for each receiving node."""
    sources_by_receiver: dict[str, set[str]] = {}
    for source, receiver in links:
        sources_by_receiver.setdefault(receiver, set()).add(source)
    receivers_by_sources: dict[tuple[str, ...], list[str]] = {}
    for receiver in sorted(sources_by_receiver):
        receivers_by_sources.setdefault(tuple(sorted(sources_by_receiver[receiver])), []).append(receiver)
    groups = [(tuple(receivers), sources) for sources, receivers in receivers_by_sources.items()]
    if len(groups) == 2 and groups[0] == groups[1][::-1]:
        smaller, larger = sorted(groups[0], key=lambda side: (len(side), side))
        return f"{join_with_and(smaller)} {choose_is_or_are_by_count(smaller)} cut off from {join_with_and(larger)}"
    clauses = []
    for receivers, sources in groups:
        verb = "hear" if len(receivers) > 1 else "hears"
        clauses.append(f"{join_with_and(receivers)} no longer {verb} {join_with_and(sources)}")
    return "; ".join(clauses)


def _describe_partition_start(fault: Fault, _nodes: Sequence[str], resolved: Mapping[str, Any]) -> str:
    description = describe_blocked_links(resolved["edges"])
    if fault.parameters.get("hold"):
        return f"{description}, and the messages are held back"
    return description


def _describe_partition_end(fault: Fault, _nodes: Sequence[str], _resolved: Mapping[str, Any]) -> str:
    if fault.parameters.get("hold"):
        return "the partition heals, and the held messages arrive"
    return "the partition heals"


PARTITION = FaultType(
    name="partition",
    description="cuts the network between nodes, and between clients and nodes",
    special_kinds=(FaultKind("flapping", is_partial=True), FaultKind("clients-cut", is_partial=True)),
    stops_messages=True,
    leader_isolating_kinds=("halves", "isolate-leader", "leader-unheard"),
    causes_failover=True,
    needs_spare_node=True,
    real=RealImplementation(
        _run_real_partition,
        unsupported_reason=explain_why_partitions_are_unsupported,
        external_methods=EXTERNAL_PARTITION_METHODS,
    ),
    simulated=SimulatedImplementation(inject_simulated_partition, heal_simulated_partition),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(duration_seconds=(2.2, 3.2), gap_seconds=(0.9, 1.5)),
        # These are the kinds of partition to schedule. `isolate-leader` is already among the common kinds, and is added
        # a second time to test two different endings. Once, the network heals completely. The other time,
        # `leaders-apart` follows at once, and keeps the link between the old and the new leader blocked.
        variants=(*COMMON_PARTITION_KINDS, "isolate-leader"),
        opening_variants=("halves", "isolate-leader", "leaders-apart", "isolate-one", "isolate-leader"),
        sample_variant=_sample_partition_variant,
        leader_variant="isolate-leader",
        long_run_variants=LONG_RUN_PARTITION_KINDS,
    ),
    sample_for_chaos=_sample_partition_for_chaos,
    select_edges=_select_blocked_edges,
    targets_nodes=False,
    valid_kinds=(*COMMON_PARTITION_KINDS, *LONG_RUN_PARTITION_KINDS, "isolate", BETWEEN_SIDES),
    parameters=(
        ChoiceParameter("direction", ONE_WAY_DIRECTIONS, kind="one-way"),
        NumberParameter("period_ms", 1, 60_000, kind="flapping"),
    ),
    to_real_fault=_translate_partition_for_real_nodes,
    format_label=_format_partition_label,
    describe_start=_describe_partition_start,
    describe_end=_describe_partition_end,
)

"""Partitions: sets of directed links over which nothing passes, like Jepsen's grudges.

Clients stand beside their home node and are cut off with it. A shape decides the links:

- `halves`: a majority and a minority, mostly with the leader; elsewhere few notice the cut.
- `isolate-one`, `isolate-leader`: one node can speak to nobody.
- `majority-ring`: every node hears a majority, no two the same one.
- `bridge`: two halves that only one node connects; never the leader, which could then still reach everybody.
- `one-way`: a node cannot hear, or cannot be heard.
- `leaders-apart`: a leader and its predecessor cannot speak to each other, all others speak to both, as in Cloudflare's outage of
  November 2020. In a schedule it follows the isolation of a leader without a gap: the deposed leader comes back to everybody except the
  node that could tell it first.
- `isolate`: its targets together, cut off from everybody else. Only chaos draws it.

Longer runs also see:

- `majority-minority`: as `halves`, with the leader among the many.
- `leader-hears-not`, `leader-unheard`: the leader sends and does not receive, or the reverse.
- `partial`: one link is cut, between the leader and one follower.
- `clients-cut`: nodes speak to each other, and the leader to no client but those beside it.
- `flapping`: one node is cut off and back, again and again.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any

from splitbrain.harness.cluster import Edge, Fault
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import is_or_are
from splitbrain.harness.faults.fault_type import (
    ChoiceParameter,
    FaultTimeRanges,
    FaultType,
    NumberParameter,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
    shuffled_copy,
    without_parameters,
)
from splitbrain.harness.faults.lifecycle import Evidence, FaultLifecycle
from splitbrain.harness.faults.targets import edges_between, resolve_targets
from splitbrain.harness.net.interface import AddressPair
from splitbrain.harness.net.partitions import PartitionTracker
from splitbrain.harness.sim.env.config import MILLISECOND
from splitbrain.harness.sim.env.fault_context import SimulatedFault, SimulatedFaultContext
from splitbrain.harness.util.text import join_with_and

PARTITIONS = ("isolate-leader", "leaders-apart", "halves", "bridge", "one-way", "majority-ring", "isolate-one")
MORE = ("majority-minority", "leader-hears-not", "leader-unheard", "partial", "clients-cut", "flapping")
OF_LEADER = frozenset({"isolate-leader", "leader-hears-not", "leader-unheard", "partial", "clients-cut"})
SYMMETRIC_PARTITION_KINDS = frozenset(
    {"halves", "majority-minority", "isolate-one", "isolate-leader", "isolate", "bridge", "leaders-apart"}
)
"""Those that cut links in both directions for as long as they last, for nodes and their clients alike."""

DIRECTIONS = ("deaf", "mute")
PERIOD_MS = (150, 600)  # of a link that flaps: about an election timeout, so that elections begin and come to nothing
LEADER_IN_MINORITY = 0.75  # of halves; elsewhere few notice the cut
NOT_COUNTED = "not counted by this kernel: it is older than 5.7"


def edges(fault: Fault, leader: str, order: Sequence[str], before: str) -> list[Edge]:
    """The links over which nothing passes."""
    half = len(order) // 2
    match fault.kind:
        case "halves" | "majority-minority":
            inside = resolve_targets(fault, leader, order)[:1]
            order = _placed(order, inside[0] if inside else leader, 0 if inside else half)
            return edges_between(order[:half], order[half:])
        case "isolate-one" | "flapping":
            return edges_between(order[:1], order[1:])
        case "leader-hears-not" | "leader-unheard" | "one-way":
            deaf = fault.kind == "leader-hears-not" or fault.parameters.get("direction") == "deaf"
            targets = resolve_targets(fault, leader, order)
            out = [(target, other) for target in targets for other in order if other not in targets]
            return [(other, target) for target, other in out] if deaf else out
        case "partial":
            first = next(iter(resolve_targets(fault, leader, order)), order[0])
            return edges_between([first], [node for node in order if node != first][:1])
        case "isolate-leader" | "isolate" | "clients-cut":
            alone = resolve_targets(fault, leader, order)
            return edges_between(alone, [node for node in order if node not in alone])
        case "leaders-apart":
            leader = leader if leader in order else order[0]
            other = before if before in order and before != leader else next(node for node in order if node != leader)
            return edges_between([leader], [other])
        case "bridge":
            order = _placed(order, leader, 0) if order[half] == leader else order
            return edges_between(order[:half], order[half + 1 :])
        case "majority-ring":
            return _majority_ring(order)
        case _:
            raise ValueError(f"no partition is called {fault.kind!r}; there are {', '.join((*PARTITIONS, *MORE))}")


def _placed(order: Sequence[str], node: str, place: int) -> list[str]:
    """The order with `node` in that place, and whoever had it in the node's; as it was where the node is not in it."""
    changed = list(order)
    if node in changed:
        other = changed.index(node)
        changed[place], changed[other] = changed[other], changed[place]
    return changed


def _majority_ring(order: Sequence[str]) -> list[Edge]:
    """Every node hears the nearest half of the others around a ring: with itself a majority, and no two the same one."""
    size = len(order)
    before = size // 2 // 2
    after = size // 2 - before
    found = []
    for place, node in enumerate(order):
        heard = {order[(place + step) % size] for step in range(-before, after + 1)}
        found += [(other, node) for other in order if other not in heard]
    return found


def _aimed(draw: Random, kind: str, parameters: dict[str, Any], *, at_leader: bool) -> SampledFault:
    if kind != "one-way":
        return kind, ("leader",) if at_leader else (), parameters
    parameters["direction"] = draw.choice(DIRECTIONS)
    return kind, (draw.choice(("leader", "one")),), parameters


def _card(kind: str, draw: Random, number: int) -> SampledFault:
    parameters = {"period_ms": draw.randint(*PERIOD_MS)} if kind == "flapping" else {}
    at_leader = kind in OF_LEADER or (kind == "halves" and (number == 1 or draw.random() < LEADER_IN_MINORITY))
    return _aimed(draw, kind, parameters, at_leader=at_leader)


def _at_random(draw: Random, ids: tuple[str, ...]) -> SampledFault:
    kind = draw.choice(PARTITIONS)
    parameters = {"order": shuffled_copy(draw, ids), "hold": draw.random() < 0.3}
    return _aimed(draw, kind, parameters, at_leader=kind in {"isolate-leader", "halves"})


def _describe(fault: Fault) -> str:
    targets = ", ".join(fault.targets)
    match fault.kind:
        case "one-way":
            return f"one-way ({targets} {fault.parameters['direction']})"
        case "halves":
            return f"halves, {targets} in the minority" if targets else "halves"
        case "isolate":
            return f"isolate {targets}"
        case kind:
            return kind


def describe_blocked_links(links: Sequence[Sequence[str]]) -> str:
    """A set of directed links in words: sides that do not hear each other, and whoever hears somebody no longer."""
    silent: dict[str, set[str]] = {}
    for source, to in links:
        silent.setdefault(to, set()).add(source)
    deaf: dict[tuple[str, ...], list[str]] = {}
    for node in sorted(silent):
        deaf.setdefault(tuple(sorted(silent[node])), []).append(node)
    sides = [(tuple(nodes), others) for others, nodes in deaf.items()]
    if len(sides) == 2 and sides[0][0] == sides[1][1] and sides[1][0] == sides[0][1]:
        small, large = sorted((sides[0][0], sides[1][0]), key=lambda side: (len(side), side))
        return f"{join_with_and(small)} {is_or_are(small)} cut off from {join_with_and(large)}"
    return "; ".join(
        f"{join_with_and(nodes)} no longer hear{'' if len(nodes) > 1 else 's'} {join_with_and(others)}"
        for nodes, others in sides
    )


def _stand_in(fault: Fault) -> tuple[Fault | None, str]:
    """TCP sends again after the heal what nobody acknowledged."""
    if fault.parameters.get("hold"):
        return without_parameters(fault, "hold"), "what the cut held back until its end is dropped"
    return fault, ""


def refusal(stage: FaultContext) -> str:
    """Why the network cannot be touched; "" if it can."""
    if len(stage.nodes) < 2:
        return "there is no link in a cluster of one node"
    return "" if stage.optional_partitions else stage.no_network_reason


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """Probes no longer arrive, and the kernel counts what it drops; at the end they arrive again."""
    cuts, healed = stage.partitions, []
    pairs = cuts.edges_to_address_pairs(hit.edges, clients_only=life.fault.kind == "clients-cut")
    probed = [pair for pair in pairs if pair in cuts.probeable_pairs]
    more = {}
    if not probed:
        pairs = cuts.edges_to_address_pairs(hit.edges)
        probed = [pair for pair in pairs if pair in cuts.probeable_pairs]
        more["clients"] = "they have no addresses of their own here, so the nodes are cut off as well"
    took = life.measure_duration_ms(lambda: cuts.install_partition(pairs))
    is_cut = list(pairs)
    with life.heal_on_exit(lambda: healed.append(life.measure_duration_ms(lambda: cuts.heal_partition(is_cut)))):
        life.report_phase("installed", mechanism=cuts.network.mechanism, took_ms=took, pairs=len(pairs), **more)
        if life.await_effect(lambda: _bite(cuts, hit.edges, probed)):
            _flap(life, cuts, is_cut) if "period_ms" in life.fault.parameters else life.wait_for_heal_request()
        dropped = cuts.network.dropped_packet_counts()
    packets = sum(dropped.get(pair, 0) for pair in pairs) if dropped else NOT_COUNTED
    _show_passing_again(life, cuts, probed, took_ms=healed[0], packets_dropped=packets)


def _flap(life: FaultLifecycle, cuts: PartitionTracker, is_cut: list[AddressPair]) -> None:
    """Heals and cuts in turns; the list says what is cut at the moment."""
    pairs = tuple(is_cut)
    while not life.wait_for_heal_request(life.fault.parameters["period_ms"] / 1000):
        if is_cut:
            cuts.heal_partition(pairs)
            is_cut.clear()
        else:
            cuts.install_partition(pairs)
            is_cut += pairs


def _bite(cuts: PartitionTracker, edges: Sequence[Edge], probed: Sequence[AddressPair]) -> Evidence | None:
    """Evidence that no probe arrives over any pair that can be probed now, and that the kernel drops packets, if it counts.

    The other way of a one-way cut is probed too, as a control.
    """
    other_way = cuts.filter_unpartitioned(
        [(b, a) for a, b in probed if (b, a) not in probed and (b, a) in cuts.probeable_pairs]
    )
    passing = cuts.network.probe_reachability([*probed, *other_way])
    over_cut = [passing[pair] for pair in probed if pair in passing]
    dropped = cuts.network.dropped_packet_counts()
    by_edge = {
        f"{a}>{b}": sum(dropped.get(pair, 0) for pair in cuts.edges_to_address_pairs([(a, b)])) for a, b in edges
    }
    if not over_cut or any(over_cut) or (dropped and not any(by_edge.values())):
        return None
    evidence: Evidence = {"probes_blocked": len(over_cut), "packets_dropped": by_edge if dropped else NOT_COUNTED}
    if other_way:
        evidence["probes_passed_the_other_way"] = sum(passing.get(pair, False) for pair in other_way)
    a, b = edges[0]
    if cuts.network.can_connect(cuts.node_addresses[a], cuts.node_addresses[b], cuts.port) is False:
        evidence["connect"] = f"{a} could not connect to {b}"
    return evidence


def _show_passing_again(
    life: FaultLifecycle, cuts: PartitionTracker, probed: Sequence[AddressPair], **healed: Any
) -> None:
    """Every pair that no other fault cuts must pass; those with an end that stays down are left out at last, and named."""
    passed: dict[AddressPair, bool] = {}
    blocked: list[AddressPair] = []  # though both ends exist

    def missing() -> list[AddressPair]:
        return sorted(pair for pair in cuts.filter_unpartitioned(probed) if pair not in passed)

    def passes_again() -> Evidence | None:
        passing = cuts.network.probe_reachability(missing())
        passed.update({pair: True for pair, passes in passing.items() if passes})
        blocked[:] = [pair for pair in passing if pair not in passed]
        return {"probes_passed": len(passed)} if passed and not missing() else None

    def but_for_ends_down() -> Evidence | None:
        if not passed or blocked:
            return None
        return {"probes_passed": len(passed), "left_out_with_an_end_down": missing()}

    life.await_recovery(
        passes_again, lambda: {"still_blocked": missing(), "probes_passed": len(passed)}, but_for_ends_down, **healed
    )


def cut(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    """Nothing passes. What is sent meanwhile waits or is lost, as the links have it, or (`hold`) is kept for the heal."""
    hold = done.fault.parameters.get("hold", False)
    for link in done.links:
        done.saved_state[str(len(done.saved_state))] = link.lost_count
        link.adjust_impairments(clogs=hold, partitions=not hold)
    if period := done.fault.parameters.get("period_ms"):
        scene.scheduler.call_at(scene.scheduler.now_ns + period * MILLISECOND, _flap_simulated, scene, done)


def _flap_simulated(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    if not done.is_healed:
        done.is_suspended = not done.is_suspended
        for link in done.links:
            hold, sign = done.fault.parameters.get("hold", False), -1 if done.is_suspended else 1
            link.adjust_impairments(clogs=sign * hold, partitions=sign * (not hold))
            link.release_held_messages()
        period = done.fault.parameters["period_ms"] * MILLISECOND
        scene.scheduler.call_at(scene.scheduler.now_ns + period, _flap_simulated, scene, done)


def heal(_scene: SimulatedFaultContext, done: SimulatedFault) -> dict[str, Any]:
    hold = done.fault.parameters.get("hold", False)
    lost = sum(link.lost_count for link in done.links) - sum(done.saved_state.values())
    done.is_healed = True
    for link in done.links:
        if not done.is_suspended:
            link.adjust_impairments(clogs=-hold, partitions=-(not hold))
        link.release_held_messages()
    return {"messages": lost}


PARTITION = FaultType(
    name="partition",
    description="cuts the network between nodes, and between clients and nodes",
    real=RealImplementation(
        _live,
        lambda stage: refusal(stage) or stage.partitions.check_partition_support(),
        external_methods=frozenset({"cut", "heal", "hears"}),
    ),
    simulated=SimulatedImplementation(cut, heal),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(duration_seconds=(2.2, 3.2), gap_seconds=(0.9, 1.5)),
        # A leader is isolated once with an end at once, and once with an end by and by.
        variants=(*PARTITIONS, "isolate-leader"),
        opening_variants=("halves", "isolate-leader", "leaders-apart", "isolate-one", "isolate-leader"),
        sample_variant=_card,
        leader_variant="isolate-leader",
        long_run_variants=MORE,
    ),
    sample_for_chaos=_at_random,
    select_edges=edges,
    targets_nodes=False,
    valid_kinds=(*PARTITIONS, *MORE, "isolate"),
    parameters=(
        ChoiceParameter("direction", DIRECTIONS, kind="one-way"),
        NumberParameter("period_ms", 1, 60_000, kind="flapping"),
    ),
    to_real_fault=_stand_in,
    format_label=_describe,
    describe_start=lambda fault, _nodes, resolved: (
        describe_blocked_links(resolved["edges"])
        + (", and what is sent is held" if fault.parameters.get("hold") else "")
    ),
    describe_end=lambda fault, _nodes, _resolved: (
        "the cut ends" + (", and what was held arrives" if fault.parameters.get("hold") else "")
    ),
)

"""Finds the times in which faults kept some nodes *out*, while a majority was up and fully connected.

That *majority* has more than half of each role's nodes, and none of them has a fault. A node that is being removed or
added is out. The time to recover counts anew whenever the majority changes.

| the other nodes are | the period is |
|---|---|
| down, paused, removed, or cut off from the majority in both directions | *clean* |
| anything else, such as cut off from only some nodes, slow, or damaged | not clean |

A fault of the requests and a custom fault may hit any node, so they leave no majority.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from itertools import pairwise
from typing import NamedTuple

from splitbrain.harness.analysis.fault_steps import list_logged_steps
from splitbrain.harness.cluster import Edge, Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.admin.members import MEMBERS
from splitbrain.harness.faults.admin.reconfiguration import LEAVING
from splitbrain.harness.faults.compound.catalog import makes_leader_sick, takes_steps
from splitbrain.harness.faults.step import Effect, FaultStep
from splitbrain.harness.record.calm_periods import RESTART_DELAY_NS, list_outage_exits
from splitbrain.harness.record.file_damage import list_file_damage_events
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.topology import Topology
from splitbrain.harness.util.units import NEVER_NS

UNBOUNDED_EFFECTS = frozenset({Effect.BAD_REQUESTS, Effect.CUSTOM})


class MajorityPeriod(NamedTuple):
    start_ns: int
    end_ns: int  # `NEVER_NS` if it has not ended
    majority: frozenset[str]
    is_clean: bool
    steps: tuple[FaultStep, ...]  # that keep the others out
    sick_fault: Fault | None  # the move that has made the leader sick, unless the period is clean

    def describe(self) -> str:
        return " and ".join(dict.fromkeys(step.text for step in self.steps))


class Stretch(NamedTuple):
    """A time in which there always was some majority: periods, and the times beside them in which no node was out."""

    periods: list[MajorityPeriod]
    follows_restart: bool  # which has brought the majority back


def list_majority_periods(log: RunLog) -> list[MajorityPeriod]:
    """Leaves out the times in which only its own exit has kept a node out. Those are calm."""
    steps = [*list_logged_steps(log), *_list_lasting_effects(log)]
    exits, periods = list(_list_exits(log)), list[MajorityPeriod]()
    for start_ns, end_ns, active in _iter_spans([*steps, *exits]):
        faulty = [step for step in active if step not in exits]
        if not faulty or not (majority := _find_majority(log.plan.topology, active)):
            continue
        # The exit of a node that is out anyway, such as a sick leader, begins no new period.
        unhit = {node for step in active for node in step.nodes} - {node for step in faulty for node in step.nodes}
        is_clean = all(node in unhit or _is_gone(node, majority, faulty) for node in {*log.plan.node_ids} - majority)
        last = periods[-1] if periods else None
        if last and (last.end_ns, last.majority, last.is_clean) == (start_ns, majority, is_clean):
            periods[-1] = last._replace(end_ns=end_ns)
            continue
        faults = [log.fault_by_id(fault_id) for fault_id in {step.fault_id for step in faulty}]
        sick_fault = faults[0] if len(faults) == 1 and makes_leader_sick(faults[0]) and not is_clean else None
        periods.append(MajorityPeriod(start_ns, end_ns, majority, is_clean, tuple(faulty), sick_fault))
    return periods


def list_stretches(log: RunLog, periods: Sequence[MajorityPeriod]) -> list[Stretch]:
    steps, everyone = [*list_logged_steps(log), *_list_lasting_effects(log), *_list_exits(log)], log.plan.node_ids
    whole = [
        MajorityPeriod(start_ns, end_ns, frozenset(everyone), is_clean=True, steps=(), sick_fault=None)
        for start_ns, end_ns, active in _iter_spans(steps)
        if not active
    ]
    starts_ns = [step.end_ns for step in steps if step.takes_nodes_down and step.end_ns is not None]
    stretches, last_end_ns = list[Stretch](), -1
    for period in sorted([*periods, *whole], key=lambda each: each.start_ns):
        if period.start_ns != last_end_ns:
            stretches.append(Stretch([], any(last_end_ns < at_ns <= period.start_ns for at_ns in starts_ns)))
        stretches[-1].periods.append(period)
        last_end_ns = period.end_ns
    return stretches


def list_absent_nodes(log: RunLog, period: MajorityPeriod) -> dict[str, str]:
    """Returns who was out, with the part that each node had then: "leader", "follower" or "node"."""
    parts = {}
    for node in sorted(set(log.plan.node_ids) - period.majority):
        role = log.plan.topology.role_of(node)
        since_ns = min((step.start_ns for step in period.steps if step.touches(node)), default=period.start_ns)
        is_leader = log.leader_before(since_ns, role)[1] == node
        parts[node] = "leader" if is_leader else "follower" if role.has_leader else "node"
    return parts


def name_absence(log: RunLog, period: MajorityPeriod) -> str:
    """Returns its key in the search history, such as "n1 leader, n3 follower"."""
    return ", ".join(f"{node} {part}" for node, part in list_absent_nodes(log, period).items())


def find_lost_data(log: RunLog, period: MajorityPeriod) -> str | None:
    """A node counts only if it is back with its data."""
    expected, topology = log.expected, log.plan.topology
    if expected.is_durable and expected.survives_power_cuts and all(role.durable for role in topology.roles):
        return None
    for step in list_logged_steps(log):
        for node in sorted(period.majority.intersection(step.nodes)) if step.start_ns < period.start_ns else ():
            is_volatile = step.takes_nodes_down and not (expected.is_durable and topology.role_of(node).durable)
            if is_volatile or (step.effect is Effect.POWER_CUT and not expected.survives_power_cuts):
                return f"{node} may have come back without its data"
    return None


def _list_lasting_effects(log: RunLog) -> Iterator[FaultStep]:
    """Yields the removals of members, until they are confirmed to be back, and the damage to files, for good."""
    for fault in log.schedule:
        records = [step for step in log.faults.steps if step.fault == fault.id and LEAVING in step.resolved]
        end_ns = next((step.at for step in records if step.phase == FaultPhase.HEAL_CONFIRMED), None)
        if takes_steps(fault):  # Until its end, its own steps say who has left.
            records = [step for step in records if step.phase == FaultPhase.HEALED]
        if records:
            nodes = tuple(records[-1].resolved[LEAVING])
            yield FaultStep(fault.id, Effect.ADMIN, nodes, records[0].at, end_ns, "the members were changing")
    for step in list_file_damage_events(log):
        nodes = tuple(step.resolved["nodes"])
        yield FaultStep(step.fault, Effect.DAMAGE, nodes, step.at, None, f"{nodes[0]} had damaged files")


def _list_exits(log: RunLog) -> Iterator[FaultStep]:
    for each in list_outage_exits(log):
        node = each.event.node
        end_ns = None if node in log.nodes.abandoned else each.at_ns + RESTART_DELAY_NS
        yield FaultStep("", Effect.KILL, (node,), each.began_ns, end_ns, f"{node} had exited")


def _iter_spans(steps: Sequence[FaultStep]) -> Iterator[tuple[int, int, list[FaultStep]]]:
    """Yields each time in which no step begins or ends, with the steps that are active in it."""
    upcoming = sorted(steps, key=lambda step: step.start_ns, reverse=True)
    times_ns = {0, *(at_ns for step in steps for at_ns in (step.start_ns, step.end_ns) if at_ns is not None)}
    active: list[FaultStep] = []
    for start_ns, end_ns in pairwise([*sorted(times_ns), NEVER_NS]):
        while upcoming and upcoming[-1].start_ns <= start_ns:
            active.append(upcoming.pop())
        active = [step for step in active if step.end_ns is None or step.end_ns > start_ns]
        yield start_ns, end_ns, list(active)


def _find_majority(topology: Topology, steps: Sequence[FaultStep]) -> frozenset[str]:
    """Returns no node if there is no majority, or if no node is out."""
    if any(step.effect in UNBOUNDED_EFFECTS or not (step.nodes or step.links) for step in steps):
        return frozenset()
    links = sorted({link for step in steps for link in step.links})

    @cache
    def find_largest(nodes: frozenset[str]) -> frozenset[str]:
        if any(2 * len(nodes.intersection(role.nodes)) <= len(role.nodes) for role in topology.roles):
            return frozenset()
        link = next((link for link in links if nodes.issuperset(link)), None)
        return nodes if link is None else max((find_largest(nodes - {node}) for node in link), key=len)

    faulty = {node for step in steps if not step.links for node in step.nodes}
    majority = find_largest(frozenset(topology.node_ids) - faulty)
    return majority if len(majority) < len(topology.node_ids) else frozenset()


def _is_gone(node: str, majority: Iterable[str], steps: Sequence[FaultStep]) -> bool:
    own = [step for step in steps if node in step.nodes]
    if any(step.takes_nodes_down or step.effect is Effect.PAUSE or step.fault_type == MEMBERS.name for step in own):
        return True
    cut: set[Edge] = {link for step in steps if step.effect is Effect.CUT_OFF for link in step.links}
    return all((node, peer) in cut and (peer, node) in cut for peer in majority)

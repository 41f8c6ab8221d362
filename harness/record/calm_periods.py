"""Finds the *calm periods* of a run: the times in which no fault was in force.

A fault is in force from its request until it has been undone, whether or not its nodes have opened their ports since.
One that changes the membership is undone only once that is confirmed, since the members are restored meanwhile.
The move `steps` is in force only while one of its steps is.

A node's crash also ends a calm period, and its exit begins a new one, because the store then has to recover again.

Liveness is judged only in these periods, since a correct store may refuse to serve under a fault. If an open port were
the end of a fault, a node that hangs before it opens its port would keep its fault in force, and never be blamed.

For example, one fault is in force from 10 s to 15 s, another from 12 s to 20 s, and a node exits at 30 s:

| calm period | the time to recover counts from |
|---|---|
| 0 s to 10 s | 0 s |
| 20 s to 30 s | 20 s |
| 30 s to the end | 35 s, when the supervisor has restarted the node at the latest |
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from splitbrain.harness.cluster import FINAL_PHASES, FaultProgress
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.admin.reconfiguration import LEAVING
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.compound.catalog import takes_steps
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import RecordedExit
from splitbrain.harness.util.units import NEVER_NS, SECOND

RESTART_DELAY_NS = 5 * SECOND  # the longest that the supervisor leaves a node down after its exit


class CalmPeriod(NamedTuple):
    start_ns: int
    end_ns: int  # `NEVER_NS` if it lasts until the end of the run
    restart_ns: int  # The store's time to recover counts from here.


def list_calm_periods(log: RunLog, without_fault: str = "") -> list[CalmPeriod]:
    gaps, start_ns = [], 0
    for since_ns, until_ns in sorted(_iter_times_in_force(log, without_fault)):
        if since_ns > start_ns:
            gaps.append((start_ns, since_ns))
        start_ns = max(start_ns, until_ns)
    if start_ns < NEVER_NS:
        gaps.append((start_ns, NEVER_NS))
    crashes_ns = {each.at_ns: each.began_ns for each in list_outage_exits(log)}  # by the time of the exit
    periods = []
    for start_ns, end_ns in gaps:
        bounds = [start_ns, *sorted(at_ns for at_ns in crashes_ns if start_ns < at_ns < end_ns), end_ns]
        for since_ns, next_ns in pairwise(bounds):
            until_ns = max(since_ns, crashes_ns.get(next_ns, next_ns))
            periods.append(CalmPeriod(since_ns, until_ns, since_ns + (RESTART_DELAY_NS if since_ns > start_ns else 0)))
    return periods


def find_longest_calm(log: RunLog, start_ns: int, end_ns: int, without_fault: str = "") -> tuple[int, int]:
    """Returns the start and end of the longest time between these two that the store had to recover undisturbed."""
    periods = list_calm_periods(log, without_fault)
    times = [(max(start_ns, each.restart_ns), min(end_ns, each.end_ns)) for each in periods]
    return max([(start_ns, start_ns), *times], key=lambda time: time[1] - time[0])


def measure_calm_ns(log: RunLog, start_ns: int, end_ns: int, without_fault: str = "") -> int:
    since_ns, until_ns = find_longest_calm(log, start_ns, end_ns, without_fault)
    return until_ns - since_ns


def has_fault_in_force(log: RunLog) -> bool:
    return any(until_ns == NEVER_NS for _, until_ns in _iter_times_in_force(log))


def find_exiting_nodes(log: RunLog, now_ns: int) -> set[str]:
    """Returns the nodes whose exits may still keep them down. The others have had their time to recover since."""
    since_ns = now_ns - RESTART_DELAY_NS - log.max_outage_ns
    return {*log.nodes.abandoned, *(each.event.node for each in list_outage_exits(log) if each.at_ns > since_ns)}


def find_nodes_down_by_exits(log: RunLog) -> set[str]:
    """An exit explains an outage only while its node is down, and not if the node has started and then hangs."""
    absent = {*log.nodes.down, *log.nodes.abandoned, *(node for _, node in log.final.unresponsive_nodes)}
    return absent & find_exiting_nodes(log, log.last_completion_ns)


def find_crash_loop_start_ns(log: RunLog, nodes: Collection[str]) -> int:
    """Returns since when exits have kept one of these nodes down. It had time to recover from any earlier one."""
    start_ns = NEVER_NS
    for node in nodes:
        since_ns = NEVER_NS
        for at_ns in sorted((each.at_ns for each in list_outage_exits(log) if each.event.node == node), reverse=True):
            if since_ns < NEVER_NS and measure_calm_ns(log, at_ns, since_ns) > log.max_outage_ns:
                break
            since_ns = at_ns
        start_ns = min(start_ns, since_ns)
    return start_ns


def has_lost_majority(log: RunLog, down: Collection[str]) -> bool:
    """Any role counts, since an adapter does not say whether the store can serve without it, as without a cache."""
    return any(2 * len(set(down).intersection(role.nodes)) >= len(role.nodes) for role in log.plan.topology.roles)


def list_times_without_majority(log: RunLog) -> list[tuple[int, int]]:
    """Returns when a single fault could keep a majority down: from its request until its nodes were back."""
    times = []
    for fault in log.schedule:
        fault_type, steps = FAULT_TYPES[fault.family], log.steps_by_phase(fault.id).values()
        nodes = {node for step in steps for node in step.resolved.get("nodes", ())}
        if fault_type.can_cause_outage and not fault_type.rolling and has_lost_majority(log, nodes):
            times.append((min(step.at for step in steps), max(step.at for step in steps)))
    return times


def list_outage_exits(log: RunLog) -> list[RecordedExit]:
    without_outage = {EventKind.WORKER_CRASHED, EventKind.CRASHED_AT_SHUTDOWN}
    return [each for each in log.nodes.recorded_exits if each.event.kind not in without_outage]


def _iter_times_in_force(log: RunLog, without_fault: str = "") -> Iterator[tuple[int, int]]:
    steps_by_fault: dict[str, list[FaultProgress]] = {}
    for step in log.faults.steps:
        steps_by_fault.setdefault(step.fault, []).append(step)
    for fault in log.schedule:
        steps = steps_by_fault.get(fault.id, [])
        phases = {step.phase for step in steps}
        if fault.id == without_fault or phases.isdisjoint({FaultPhase.REQUESTED, FaultPhase.INSTALLED}):
            continue
        if takes_steps(fault) and FaultPhase.HEAL_FAILED not in phases:
            yield from _iter_times_of_steps(steps)
            steps = [step for step in steps if step.phase != FaultPhase.STEP and LEAVING in step.resolved]
            if not steps:
                continue
        changes_membership = FAULT_TYPES[fault.family].changes_membership and FaultPhase.INSTALLED in phases
        if changes_membership or any(LEAVING in step.resolved for step in steps):
            ends = {FaultPhase.HEAL_CONFIRMED}
        else:
            ends = {FaultPhase.HEALED, *FINAL_PHASES} - {FaultPhase.HEAL_FAILED}
        yield steps[0].at, min((step.at for step in steps if step.phase in ends), default=NEVER_NS)


def _iter_times_of_steps(records: Sequence[FaultProgress]) -> Iterator[tuple[int, int]]:
    starts_ns: dict[tuple[int, str], int] = {}
    for record in records:
        evidence = record.evidence
        for node in evidence.get("nodes", ()) if record.phase == FaultPhase.STEP else ():
            if "step" in evidence:
                starts_ns[evidence["step"], node] = record.at - evidence.get("age_ns", 0)
            else:
                yield starts_ns.pop((evidence["undoes"], node)), record.at
    end_ns = next((record.at for record in records if record.phase in {FaultPhase.HEALED, *FINAL_PHASES}), NEVER_NS)
    yield from ((start_ns, end_ns) for start_ns in starts_ns.values())

"""Counts the faults that hit each kind of node (role), so that the report can say which kinds were not tested."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.network.partition import BETWEEN_SIDES
from splitbrain.harness.faults.targets import ROLE_PARAMETER, affected_nodes
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.topology import RoleLayout
from splitbrain.harness.util.text import join_with_and

FaultsByRole = dict[str, dict[str, int]]
"""For each role and each fault type of a run, the number of faults that took effect on nodes of that role."""


def count_faults_by_role(log: RunLog) -> FaultsByRole:
    """Counts how often each type of fault hit each kind of node (role), such as the database or the cache.

    Counts of zero are included. The result is empty if the store's adapter declares no roles.
    """
    counts = {role.name: dict.fromkeys(log.faults.types, 0) for role in log.plan.roles}
    for fault in log.schedule:
        step = log.steps_by_phase(fault.id).get(FaultPhase.TOOK_EFFECT)
        for role in log.plan.roles:
            if step and _has_hit_role(fault, step, role):
                counts[role.name][fault.family] = counts[role.name].get(fault.family, 0) + 1
    return counts


def _has_hit_role(fault: Fault, step: FaultProgress, role: RoleLayout) -> bool:
    """Returns whether a fault has hit at least one node of the given kind (role).

    A partition that isolates one node hits only that node, and not the nodes that lose contact with it.
    """
    if aimed_role := fault.parameters.get(ROLE_PARAMETER):
        return bool(aimed_role == role.name)
    if fault.kind == BETWEEN_SIDES:
        return any(node in role.nodes for link in step.resolved.get("edges", ()) for node in link)
    return any(node in role.nodes for node in affected_nodes(step.resolved))


def sum_faults_by_role(counts_of_runs: Sequence[FaultsByRole]) -> FaultsByRole:
    """Adds up, over several runs, how often each type of fault hit each kind of node (role).

    Every role gets a count for every fault type that occurred in any run, even if that count is 0.
    """
    entries = [(role, counts) for faults_by_role in counts_of_runs for role, counts in faults_by_role.items()]
    fault_types = [fault_type for _, counts in entries for fault_type in counts]
    totals = {role: dict.fromkeys(fault_types, 0) for role, _ in entries}
    for role, counts in entries:
        for fault_type, count in counts.items():
            totals[role][fault_type] += count
    return totals


def describe_roles_missed_by_faults(faults_by_role: FaultsByRole) -> list[str]:
    """Returns a report line for each kind of node (role), naming the run's fault types that never hit that kind.

    For example, the line "cache, by kill faults" means that no cache node was ever killed. A role that was hit by every
    fault type gets no line.
    """
    lines = []
    for role, counts in faults_by_role.items():
        missing_types = [fault_type for fault_type, count in counts.items() if not count]
        if missing_types and len(missing_types) == len(counts):
            lines.append(f"{role}, by any fault")
        elif missing_types:
            lines.append(f"{role}, by {join_with_and(missing_types)} faults")
    return lines

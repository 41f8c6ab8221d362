"""Answers questions about the faults in a run's log: which have started or healed, and what they have hit."""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from typing import Any

import msgspec

from splitbrain.harness.cluster import (
    Fault,
    FaultProgress,
    Trigger,
)
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.admin.reconfiguration import LEAVING
from splitbrain.harness.faults.catalog import (
    FAULT_TYPES,
    describe_fault,
)
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS
from splitbrain.harness.faults.compound.records import CompoundParameters
from splitbrain.harness.faults.crashes.crash import CRASH
from splitbrain.harness.faults.crashes.records import CrashEvidence
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.topology import RoleLayout

# How many recent operations to search when looking for the last successful one. The limit keeps the search fast.
RECENT_COMPLETIONS = 10_000


def build_fault_schedule_for_replay(log: RunLog) -> tuple[Fault, ...]:
    """Returns the fault schedule for replaying this run. Delayed faults get their actual start and end times."""
    if not log.faults.were_delayed:
        return log.schedule
    faults = []
    for fault in list_started_faults(log):
        times = {phase: step.at for phase, step in log.steps_by_phase(fault.id).items()}
        if isinstance(fault.at, Trigger) or isinstance(fault.until, Trigger):
            faults.append(fault)
        elif FaultPhase.REQUESTED in times:
            start_ns = times[FaultPhase.REQUESTED]
            end_ns = max(start_ns + 1, times.get(FaultPhase.HEALED, log.times.faults_end_ns))
            faults.append(msgspec.structs.replace(fault, at=start_ns, until=end_ns))
    return tuple(faults)


def is_node_killing_fault(fault: Fault) -> bool:
    """Returns whether a fault kills the processes of its target nodes."""
    fault_type = FAULT_TYPES[fault.family]
    return fault_type.kills_nodes and fault.kind not in fault_type.non_killing_kinds


def encode_fault_step(log: RunLog, step: FaultProgress) -> dict[str, Any]:
    """Returns its line in faults.jsonl."""
    fault = log.fault_by_id(step.fault)
    return {
        "fault": fault.id,
        "family": fault.family,
        "kind": fault.kind,
        "says": describe_fault_with_actual_target(log, fault),
        "phase": step.phase,
        "t": step.at,
        "resolved": step.resolved,
        "evidence": step.evidence,
    }


def describe_fault_with_actual_target(log: RunLog, fault: Fault) -> str:
    """Describes a fault. If it was aimed at the leader but hit another node, the description names that node."""
    resolved = next((step.resolved for step in reversed(log.faults.steps) if step.fault == fault.id), {})
    return describe_fault(fault, has_leader=log.plan.has_leader, leader_substitute=resolved.get("stands_in_for_leader"))


def find_last_crash_fault(log: RunLog, node: str, until_ns: float = math.inf) -> Fault | None:
    """Returns the latest `crash` fault that killed the node at a file system call.

    Returns None if there is none, or if another type of fault has affected the node since.
    """
    for step in reversed(log.faults.steps):
        if step.phase != FaultPhase.TOOK_EFFECT or step.at > until_ns or node not in step.resolved.get("nodes", ()):
            continue
        fault = log.fault_by_id(step.fault)
        if fault.family != CRASH.name:
            return None
        if CrashEvidence.from_step(fault, step):
            return fault
    return None


def has_op_succeeded_since_last_heal(log: RunLog, now_ns: int, grace_ns: int = 0) -> bool:
    """Returns whether an operation has succeeded since the last fault was healed.

    Also returns True during the first `grace_ns` after the heal, when it is too early to call the store stuck.
    """
    last_heal_ns = log.last_heal_ns
    recent_completions = log.operations.completions[-RECENT_COMPLETIONS:]
    last_success_ns = max((end_ns for end_ns, *_, type_ in recent_completions if type_ == "ok"), default=0)
    return last_success_ns > last_heal_ns or now_ns - last_heal_ns < grace_ns


def has_live_leader(log: RunLog) -> bool:
    """Returns whether the most recently elected leader is still alive, meaning that no fault has killed it.

    If the store has several leaders, such as one for each shard, all of them must be alive. The result is False before
    the first election, and True for a store that has no leaders.
    """
    return all(_has_live_leader_in_role(log, role) for role in log.plan.topology.roles_with_leader)


def _has_live_leader_in_role(log: RunLog, role: RoleLayout) -> bool:
    elections = log.elections_in(role)
    if not elections:
        return False
    elected_ns, leader, _ = max(elections, key=lambda election: (election[2], election[0]))
    killing_ids = {fault.id for fault in log.schedule if is_node_killing_fault(fault)}
    return not any(
        step.phase == FaultPhase.INSTALLED and step.at >= elected_ns and leader in step.resolved.get("nodes", ())
        for step in log.faults.steps
        if step.fault in killing_ids
    )


def list_started_faults(log: RunLog) -> list[Fault]:
    """Returns the scheduled faults, except those that never started, for example because their trigger never fired."""
    not_reached_ids = {step.fault for step in log.faults.steps if step.phase == FaultPhase.NOT_REACHED}
    return [fault for fault in log.schedule if fault.id not in not_reached_ids]


def find_nodes_with_unhealed_faults(log: RunLog, unrecovered_faults: Collection[str]) -> frozenset[str]:
    """Returns the nodes affected by faults that are still active, or whose healing has not been confirmed yet."""
    failed_phases = {FaultPhase.HEAL_FAILED, FaultPhase.HEAL_UNCONFIRMED}
    fault_ids = {*unrecovered_faults, *(step.fault for step in log.faults.steps if step.phase in failed_phases)}
    nodes: set[str] = set()
    for step in log.faults.steps:
        if step.fault in fault_ids:
            nodes.update(step.resolved.get("nodes", ()), *step.resolved.get("edges", ()))
    return frozenset(nodes)


def is_membership_restored(log: RunLog) -> bool:
    """Returns whether all nodes that faults removed from the cluster have rejoined it.

    Until then, it is unknown which nodes form a majority.
    """
    phases = phases_reached_by_each_fault(log)
    removing_faults = {step.fault for step in log.faults.steps if LEAVING in step.resolved}
    for fault in log.schedule:
        reached = phases.get(fault.id, set())
        was_installed = FAULT_TYPES[fault.family].changes_membership and FaultPhase.INSTALLED in reached
        if (was_installed or fault.id in removing_faults) and FaultPhase.HEAL_CONFIRMED not in reached:
            return False
    return True


def phases_reached_by_each_fault(log: RunLog) -> dict[str, set[FaultPhase]]:
    """Maps each fault's id to the phases that it has gone through, such as "took effect" and "healed"."""
    phases: dict[str, set[FaultPhase]] = {}
    for step in log.faults.steps:
        phases.setdefault(step.fault, set()).add(step.phase)
    return phases


def is_clock_fault(fault: Fault) -> bool:
    is_compound = fault.family == COMPOUND.name and fault.kind in COMPOUND_FAULTS
    if is_compound and COMPOUND_FAULTS[fault.kind].wants_stopped_clocks:
        return CompoundParameters.from_fault(fault).may_stop_clocks
    names = COMPOUND_FAULTS[fault.kind].fault_types if is_compound else (fault.family,)
    return any(FAULT_TYPES[name].skews_clocks for name in names)


def find_removed_nodes(steps: Sequence[FaultProgress]) -> set[str]:
    """Returns the nodes that a fault has begun to remove, and that have not been seen as voters since."""
    leaving = {step.fault: step.resolved[LEAVING] for step in steps if LEAVING in step.resolved}
    restored = {step.fault for step in steps if step.phase == FaultPhase.HEAL_CONFIRMED}
    return {node for fault, nodes in leaving.items() if fault not in restored for node in nodes}

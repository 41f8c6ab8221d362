"""The log of a run: what the loop saw of a cluster, in plain lists that only grow, and simple questions about it.

Times are nanoseconds by the cluster's clock, counted from the start of the run.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.analysis.client_errors import FailedOperation
from splitbrain.harness.analysis.findings import IN_THE_NODES, Finding
from splitbrain.harness.analysis.raft.events import EventSource
from splitbrain.harness.cluster import Fault, FaultProgress, Trigger
from splitbrain.harness.config.plan import CHAOS, Plan
from splitbrain.harness.disk.crash_coverage import CrashAttempt, PointSummary
from splitbrain.harness.faults.catalog import NODE_KILLING_TYPES, describe_fault, fault_type_of
from splitbrain.harness.faults.crash import CRASH
from splitbrain.harness.nodes.node_output import OutputSpan
from splitbrain.workloads.catalog import WORKLOADS

CHANGES_OF_MEMBERS = frozenset({"members", "replace"})
CRASH_LOOP_EXITS = 3
RECENT = 10_000  # completions among which the last answer is looked for


class NodeExit(msgspec.Struct, frozen=True):
    """A node ended by itself, and was started again."""

    at_ns: int
    fields: dict[str, Any]  # of the `process-exited` event


class NodeLogs(msgspec.Struct, frozen=True):
    """The output of real nodes at the end of a run, and the adapter's rules for it."""

    spans: dict[str, list[OutputSpan]]  # by node
    end_ns: int  # by the cluster's clock
    error_patterns: tuple[str, ...] = ()
    ignore_patterns: tuple[str, ...] = ()
    fails_fast: bool = False
    # For each node, the errors that its last process has logged. They are read only if a node does not serve.
    last_errors: dict[str, list[str]] = {}


class RunLog(msgspec.Struct):
    """What happened in a run of this plan."""

    plan: Plan
    schedule: tuple[Fault, ...]  # grows if the run goes on beyond its plan
    baseline_end_ns: int
    faults_end_ns: int
    planned_faults_end_ns: int = 0  # when the planned faults had ended, of a run that went on with further ones; else 0
    fault_types: tuple[str, ...] = ()  # of faults that a pass asks for
    completions: list[tuple[int, str, str, str]] = []  # (end, workload, f, type)
    failed: list[FailedOperation] = []
    fault_steps: list[FaultProgress] = []
    elections: list[tuple[int, str, int]] = []  # (at, node, term)
    failover_seconds: float = 0.0  # the longest that other nodes took to replace a leader who was kept away
    resignations: list[tuple[int, str]] = []  # (at, node): it says that it leads no longer
    refused_starts: list[str] = []  # nodes that rightly refuse to start on a damaged disk
    findings: list[Finding] = []  # what was found wrong while it ran
    crashes: dict[str, NodeExit] = {}  # node -> how it ended by itself while it served, and was started again
    crash_times: dict[str, list[int]] = {}  # node -> when it did so, each time
    failed_starts: dict[str, NodeExit] = {}  # the same of nodes that had not served anybody since their last start
    final_read_count: int = 0
    unread_keys: list[str] = []  # keys that no final read answered for
    unresponsive_nodes: list[tuple[str, str]] = []  # (workload, node) where the node answered none of the final reads
    final_adapter_error: str | None = None  # set if all missing final reads failed through programming errors
    interrupted: bool = False
    hurried: bool = False  # it was interrupted while it was judged: the rest stays undecided
    stopped_at_violation: bool = False  # somebody proved a violation while it ran
    completed: bool = False  # the load ran to its end
    faults_delayed: bool = False  # faults were held back to let the cluster recover
    extended_ns: int = 0  # nanoseconds that the load went on beyond the plan
    extended_for: list[str] = []  # the requirements for which it did
    unsupported_fault_types: tuple[str, ...] = ()  # families that chaos left out because this machine cannot do them
    restarts: int = 0  # of real nodes
    crash_visits: list[CrashAttempt] = []
    crash_points: list[PointSummary] = []  # all that are known of this store
    start_ns: int = 0  # the cluster's clock at the start of the run
    worst_stall_ns: int = 0
    simulated_ns: int = 0  # of the simulator: how much virtual time the run took, and a digest of the way it went
    trace_hash: str = ""
    # What there is to judge when it is over.
    history: list[dict[str, Any]] = []
    node_events: Mapping[str, EventSource] = {}  # node -> its protocol events, if they are to be judged
    node_logs: NodeLogs | None = None
    node_data_dir: Path | None = None  # the folder with the nodes' disks, if these can be compared
    resource_samples: list[
        dict[str, Any]
    ] = []  # lines of cluster.jsonl, of a run that must show that its nodes do not grow

    @property
    def simulated(self) -> bool:
        """Nothing can end a node there but faults and the node itself."""
        return self.plan.cluster == "sim"

    @property
    def time_scale(self) -> float:
        """How many times as long as ours the store may take: as its adapter says, else as long as its failovers took."""
        measured = self.plan.time_scale == 1 and not self.simulated
        return max(1.0, self.failover_seconds if measured else self.plan.time_scale)

    def leader_before(self, at: int) -> tuple[int, str]:
        """The term and the node that was elected last before a moment; (0, "") if none was."""
        return max(((term, node) for elected, node, term in self.elections if elected < at), default=(0, ""))

    @property
    def operation_kinds(self) -> tuple[tuple[str, str], ...]:
        """(workload, f) of all that the plan asks for."""
        return tuple((name, f) for name in self.plan.workloads for f in WORKLOADS[name].kinds)

    @property
    def has_node_failure(self) -> bool:
        """Whether a node ended by itself, or broke a rule; there is no point in going on."""
        return any(each.check in IN_THE_NODES for each in self.findings)

    def crash_looping_nodes(self, since_ns: int) -> set[str]:
        """Returns the nodes that have crashed again and again since then. Each of them is a violation already."""
        return {
            node for node, times in self.crash_times.items() if sum(at >= since_ns for at in times) >= CRASH_LOOP_EXITS
        }

    def findings_of_checks(self, *checks: str) -> list[Finding]:
        """What was found by these checks."""
        return [each for each in self.findings if each.check in checks]

    def add_infrastructure_error(self, says: str) -> None:
        """Something of the infrastructure failed, and not the store."""
        self.findings.append(Finding("infrastructure", "trouble", evidence=says))


def create_run_log(plan: Plan, faults: tuple[Fault, ...], periods: tuple[int, int, int] = (0, 0, 0)) -> RunLog:
    """The log of a run before anything was seen. `periods`: calibration_end, faults_end and planned_end of one that had gone on."""
    drawn = tuple(sorted({fault.family for fault in faults}))
    return RunLog(
        plan=plan,
        schedule=faults,
        baseline_end_ns=periods[0] or plan.baseline_ns,
        faults_end_ns=periods[1] or plan.faults_end_ns,
        planned_faults_end_ns=periods[2],
        fault_types=drawn if CHAOS in plan.faults else tuple(dict.fromkeys(map(fault_type_of, plan.faults))),
    )


def schedule_as_run(log: RunLog) -> tuple[Fault, ...]:
    """Returns the schedule that repeats the run. If faults were held back, it has the times that they really had."""
    if not log.faults_delayed:
        return log.schedule
    faults = []
    for fault in started_faults(log):
        times = {step.phase: step.at for step in log.fault_steps if step.fault == fault.id}
        if isinstance(fault.at, Trigger) or isinstance(fault.until, Trigger):
            faults.append(fault)
        elif "requested" in times:
            start = times["requested"]
            end = max(start + 1, times.get("healed", log.faults_end_ns))
            faults.append(msgspec.structs.replace(fault, at=start, until=end))
    return tuple(faults)


def ends_process(fault: Fault) -> bool:
    """Returns whether the nodes that a fault hits are killed."""
    return fault.family in NODE_KILLING_TYPES and (fault.family, fault.kind) != (CRASH.name, "stall")


def describe_fault_as_run(log: RunLog, fault: Fault) -> str:
    """Describes a fault with the node that it really hit in this run, if that was not the leader."""
    resolved = next((step.resolved for step in reversed(log.fault_steps) if step.fault == fault.id), {})
    return describe_fault(fault, has_leader=log.plan.has_leader, leader_substitute=resolved.get("stands_in_for_leader"))


def last_crash_fault(log: RunLog, node: str, until_ns: float = math.inf) -> Fault | None:
    """Returns the latest fault that crashed a node at a crash point, unless another fault has hit the node since."""
    hits = [step for step in log.fault_steps if step.phase == "bitten" and node in step.resolved.get("nodes", ())]
    for step in reversed(hits):
        if step.at > until_ns:
            continue
        fault = next(fault for fault in log.schedule if fault.id == step.fault)
        if fault.family != CRASH.name:
            return None
        if "point" in step.evidence:
            return fault
    return None


def is_responsive(log: RunLog, at: int, patience: int = 0) -> bool:
    """Whether the cluster has answered since the last fault ended, or may still take its time for that."""
    ended = max((step.at for step in log.fault_steps if step.phase == "healed"), default=0)
    answered = max((end for end, *_, type_ in log.completions[-RECENT:] if type_ == "ok"), default=0)
    return answered > ended or at - ended < patience


def has_live_leader(log: RunLog) -> bool:
    """Whether the node that was elected last has not been killed since. A store without leaders is led at any time."""
    if not log.plan.has_leader:
        return True
    at, leader, _ = max(log.elections, key=lambda election: (election[2], election[0]), default=(0, "", 0))
    killed = {fault.id for fault in log.schedule if ends_process(fault)}
    return bool(leader) and not any(
        step.phase == "installed" and step.at >= at and leader in step.resolved.get("nodes", ())
        for step in log.fault_steps
        if step.fault in killed
    )


def started_faults(log: RunLog) -> list[Fault]:
    """The faults but those that waited in vain for their moment."""
    passed_over = {step.fault for step in log.fault_steps if step.phase == "not-reached"}
    return [fault for fault in log.schedule if fault.id not in passed_over]


def unhealed_nodes(log: RunLog, healing: Collection[str]) -> frozenset[str]:
    """The nodes that faults still act on, as far as is known; `healing`: faults of whose heal nothing was heard yet."""
    faults = {*healing, *(step.fault for step in log.fault_steps if step.phase in {"heal-failed", "heal-not-shown"})}
    found: set[str] = set()
    for step in log.fault_steps:
        if step.fault in faults:
            found |= {
                *step.resolved.get("nodes", ()),
                *(node for edge in step.resolved.get("edges", ()) for node in edge),
            }
    return frozenset(found)


def is_membership_restored(log: RunLog) -> bool:
    """Whether every node that a fault has taken out of the cluster is in it again: else nobody knows what a majority is."""
    phases = phases_by_fault(log)
    away = [each.id for each in log.schedule if each.family in CHANGES_OF_MEMBERS]
    return all("installed" not in phases.get(each, ()) or "heal-shown" in phases[each] for each in away)


def phases_by_fault(log: RunLog) -> dict[str, set[str]]:
    """Fault -> the phases that it was seen in."""
    found: dict[str, set[str]] = {}
    for step in log.fault_steps:
        found.setdefault(step.fault, set()).add(step.phase)
    return found

"""Defines `RunLog`, which records everything that the harness observes during a run, and queries on that log.

The harness fills the log while it runs the test. The later analysis only reads the log.
`harness/runner/run_log_file.py` stores it, so the names of its fields are a format, and a new field needs a default.

The log owns the schedule of a run in progress. It starts as the scenario's faults, and changes only through the log's
methods.

Times are nanoseconds on the cluster's clock, counted from the start of the run.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.analysis.client_errors import FailedOperation
from splitbrain.harness.analysis.excused_crashes import ExcusedCrash
from splitbrain.harness.cluster import (
    ClusterCapabilities,
    Fault,
    FaultProgress,
    NodeEvent,
    Trigger,
    cluster_capabilities,
)
from splitbrain.harness.config.plan import CHAOS, Plan
from splitbrain.harness.diagnosis.findings import NODE_FAILURE_CHECKS, Finding
from splitbrain.harness.disk.crash_point_coverage import CrashAttempt, PointSummary
from splitbrain.harness.disk.disk_fault_interface import DiskObservations
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.admin.reconfiguration import LEAVING
from splitbrain.harness.faults.catalog import (
    FAULT_TYPES,
    describe_fault,
    parse_fault_type_from_name,
)
from splitbrain.harness.faults.crashes.crash import CRASH
from splitbrain.harness.faults.crashes.records import CrashEvidence
from splitbrain.harness.faults.process.hold_records import list_held_places
from splitbrain.harness.faults.scheduling.schedule import postpone_faults, update_fault_parameters
from splitbrain.harness.faults.targets import find_role_targeted_by_fault
from splitbrain.harness.holds.place_coverage import PlaceCounts
from splitbrain.harness.holds.places import Place
from splitbrain.harness.nodes.output import OutputSpan
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.topology import RoleLayout
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.workloads.catalog import WORKLOADS

CRASH_LOOP_EXITS = 3
OVERTIME_FACTOR = 6  # times the recovery timeout, or the adapter's if that is shorter
MAX_OVERTIME_NS = 120 * SECOND
MIN_BASELINE_NS = 1500 * MILLISECOND
# How many recent operations to search when looking for the last successful one. The limit keeps the search fast.
RECENT_COMPLETIONS = 10_000


class NodeExit(msgspec.Struct, frozen=True):
    """An unexpected exit of a node, meaning that no fault killed it. The harness restarted the node afterwards."""

    at_ns: int
    fields: dict[str, Any]  # `fields` holds the fields of the `process-exited` event.
    name: str = ""  # equal for exits with the same cause
    excuse: str | None = None


class RecordedExit(msgspec.Struct):
    """An exit event, and what the log knew at that moment. Exits are judged at once, since they steer the run."""

    event: NodeEvent
    at_ns: int
    step_count: int
    finding_count: int
    refused_starts: list[str]
    failover_seconds: float
    excuse: str | None = None

    @property
    def timeline_line(self) -> dict[str, Any]:
        line = {"t": self.at_ns, "node": self.event.node, "kind": self.event.kind, **self.event.fields}
        return {**line, "excuse": self.excuse} if self.excuse else line


class NodeLogs(msgspec.Struct, frozen=True):
    """The output of real nodes at the end of a run, and the adapter's rules for finding errors in it."""

    spans: dict[str, list[OutputSpan]]
    # When the run ended, in nanoseconds since the cluster was created. Most other times count from the run's start.
    end_ns: int
    error_patterns: tuple[str, ...] = ()
    ignore_patterns: tuple[str, ...] = ()
    fails_fast: bool = False
    # The errors that each node has logged since it was last started. They are collected only if some node is
    # unresponsive.
    last_errors: dict[str, list[str]] = {}


class Recovery(msgspec.Struct):
    """How the store came back after the last fault."""

    declared_timeout_seconds: float | None = None  # the adapter's `recovery_timeout_seconds`
    start_ns: int = 0  # when the harness began to wait, with all faults healed
    last_update_ns: dict[str, int] = {}  # by workload: when its last successful update was invoked
    last_failed_update_ns: dict[str, int] = {}
    served: set[tuple[str, str]] = set()  # (workload, "reads" or "updates") with a success since the last heal
    unserved_ns: dict[str, dict[str, int]] = {}  # when the last failure before that success was invoked
    stuck_workloads: list[str] | None = None  # those whose updates did not come back; None if that was not tested
    waited_ns: dict[str, int] = {}  # how long the harness waited for "reads" and "updates"
    outage_ns: dict[str, int] = {}  # for how long they were seen to fail, if they came back


class ClockStep(msgspec.Struct, frozen=True):
    """A step of the host's wall clock, at some moment between two times."""

    after_ns: int
    at_ns: int
    size_ns: int


class RunLog(msgspec.Struct):
    """Everything that was observed during one run."""

    plan: Plan
    schedule: tuple[Fault, ...]
    # The clients run without any faults until this time. It is 0 with chaos, or with a schedule that starts early.
    baseline_end_ns: int
    faults_end_ns: int
    # The harness may extend a run with extra faults, which moves `faults_end_ns`. This field then keeps the original
    # value. 0 means that the run has not been extended. Setting the field before the run forbids an extension, as
    # `splitbrain shrink` does.
    planned_faults_end_ns: int = 0
    fault_types: tuple[str, ...] = ()  # The fault types that must each occur at least once for the run to pass.
    # The fault types that `--faults chaos` has left out, and why each does not work here.
    unsupported_fault_types: dict[str, str] = {}
    stored_places: tuple[Place, ...] = ()  # to which the scenario restricts its holds
    start_ns: int = 0  # `start_ns` is the time on the cluster's clock at which the run started.
    clock_steps: list[ClockStep] = []

    # The following fields record the operations.
    # Each completed operation is stored as (end time, workload, f, type).
    completions: list[tuple[int, str, str, str]] = []
    failed: list[FailedOperation] = []
    final_read_count: int = 0
    unread_keys: list[str] = []  # The keys that could not be read from any node at the end of the run.
    # Each pair (workload, node) says that the node served none of that workload's reads at the end of the run.
    unresponsive_nodes: list[tuple[str, str]] = []
    final_readers: set[str] = set()  # the nodes that answered a final read themselves; "" stands for an unknown one
    final_redirectors: set[str] = set()  # those that refused one, which another node then answered
    compared_replicas: set[str] = set()
    # The exception that the adapter raised during the reads at the end of the run. It is set only if all the reads that
    # failed did so because of a bug in the adapter, rather than in the store.
    final_adapter_error: str | None = None

    # The following fields record the faults.
    fault_steps: list[FaultProgress] = []
    faults_delayed: bool = False  # Whether any fault was delayed to let the cluster recover.
    disks: DiskObservations = msgspec.field(default_factory=DiskObservations)
    crash_visits: list[CrashAttempt] = []
    # The store's file system calls at which a `crash` fault can kill a node. The list may include calls that were
    # discovered in earlier runs.
    crash_points: list[PointSummary] = []
    earlier_places: PlaceCounts = msgspec.field(default_factory=PlaceCounts)  # from the search history
    places: PlaceCounts = msgspec.field(default_factory=PlaceCounts)

    # The following fields record what happened to the nodes.
    elections: list[tuple[int, str, int]] = []  # Each election is stored as (time, node, term).
    resignations: list[tuple[int, str]] = []  # Each leader that stepped down is stored as (time, node).
    # `failover_seconds` is the longest time that the cluster took to replace an absent leader.
    failover_seconds: float = 0.0
    # The nodes that refused to start because their disk was corrupted. Such a refusal is not a violation.
    refused_starts: list[str] = []
    recorded_exits: list[RecordedExit] = []  # the source of `exits`, `excused_crashes` and `failed_starts`
    exits: dict[str, list[NodeExit]] = {}  # by node; without the excused ones that a fault or a removal deals with
    abandoned_nodes: dict[str, int] = {}  # when each was abandoned; see `failed_starts.py`
    expected_signatures: set[str] = set()  # of the store's earlier violations
    is_hurried: bool = False  # see `harness/driver/examination.py`
    excused_crashes: list[ExcusedCrash] = []
    failed_starts: dict[str, NodeExit] = {}  # each member's last excused exit, which counts if the node stays down
    down_nodes: list[str] = []  # at the end of the run
    restarts: int = 0
    inspections: int = 0  # completed ones; see `harness/driver/inspection.py`

    # The following fields record how the run went.
    # `findings` holds only what was found while the run was in progress. The later analysis does not add to it.
    findings: list[Finding] = []
    caveats: list[str] = []  # those that were noticed during the run; see `caveats.py`
    survives_power_cuts: bool = True  # as the adapter declares
    promised_moves: list[str] = []  # the compound faults under which the adapter forbids an outage
    recovery: Recovery = msgspec.field(default_factory=Recovery)
    interrupted: bool = False
    stopped_at_violation: bool = False
    completed: bool = False  # Whether the main loop has gone through all of its phases.
    load_end_ns: int | None = None  # None if the run broke off before
    extended_ns: int = 0  # How much longer than planned the clients ran, in order to meet the pass criteria.
    extended_for: list[str] = []  # `extended_for` holds the names of the pass criteria for which the run was extended.
    # The longest delay between a planned and an actual wake-up of the harness. An overloaded machine causes such
    # delays.
    worst_stall_ns: int = 0
    simulated_ns: int = 0  # `simulated_ns` is the virtual time that a simulated run took.
    trace_hash: str = ""  # `trace_hash` is a digest of all events of a simulated run.

    # The following fields are filled in after the run has ended, for the analysis to use.
    history: list[dict[str, Any]] = []
    was_disk_full: bool = False  # the machine's own disk, or nearly so, when the run ended
    # The history may name the wrong node for an operation, because a client library can reroute requests. This dict
    # maps the id of each such operation to the node that really responded, or to "" if that node is unknown.
    responders: dict[str, str] = {}
    # Each node's log of Raft events. It is empty if Raft's invariants are not checked in this run.
    node_events: Mapping[str, Any] = {}  # each an `EventSource`, a union that msgspec does not allow
    node_logs: NodeLogs | None = None
    node_data_dir: Path | None = None  # `node_data_dir` is the folder that contains `<node>/data` for each node.
    # The lines of cluster.jsonl, which include measurements of memory and disk usage. Only the check for leaks needs
    # them.
    resource_samples: list[dict[str, Any]] = []

    @property
    def capabilities(self) -> ClusterCapabilities:
        return cluster_capabilities(self.plan.cluster)

    @property
    def time_scale(self) -> float:
        """Returns the factor by which timeouts are multiplied for a slow store. It is at least 1.

        The adapter may declare the factor. Otherwise it is derived from this run's slowest leader failover. For
        example, a failover of 3 seconds gives a factor of 3.
        """
        if self.plan.time_scale != 1:
            return max(1.0, self.plan.time_scale)
        return max(1.0, self.failover_seconds)

    @property
    def recovery_timeout_ns(self) -> int:
        """Returns how long the harness waits for each step of the healed cluster's recovery."""
        seconds = self.plan.recovery_seconds * self.time_scale
        if self.plan.recovery_seconds == Plan().recovery_seconds:  # `shrink` sets a shorter one.
            seconds = max(seconds, self.recovery.declared_timeout_seconds or 0)
        return round(seconds * SECOND)

    @property
    def max_outage_ns(self) -> int:
        """Returns for how long reads or updates may still fail at the end of a run that passes."""
        return round((self.recovery.declared_timeout_seconds or 0) * SECOND) or self.recovery_timeout_ns

    @property
    def longest_wait_ns(self) -> int:
        """Returns the recovery timeout plus the overtime, which tells slow recovery from none."""
        timeout_ns = self.recovery_timeout_ns
        return timeout_ns + min(OVERTIME_FACTOR * min(timeout_ns, self.max_outage_ns), MAX_OVERTIME_NS)

    @property
    def last_heal_ns(self) -> int:
        return max((step.at for step in self.fault_steps if step.phase == FaultPhase.HEALED), default=0)

    @property
    def operation_kinds(self) -> tuple[tuple[str, str], ...]:
        """Returns (workload, f) for the operations that a pass requires. Optional ones may be too rare for that."""
        disabled = self.plan.disabled_requests
        return tuple(
            (name, f)
            for name in self.plan.workloads
            for f in WORKLOADS[name].kinds
            if f not in WORKLOADS[name].optional_operations and not (f in disabled and WORKLOADS[name].can_skip(f))
        )

    @property
    def crash_times(self) -> Mapping[str, list[int]]:
        """Returns the times of the exits without an excuse, for each node that has any."""
        times = {node: [each.at_ns for each in exits if each.excuse is None] for node, exits in self.exits.items()}
        return {node: times_ns for node, times_ns in times.items() if times_ns}

    @property
    def has_node_failure(self) -> bool:
        """Returns whether a node has exited permanently or has violated an invariant. Either ends the run."""
        return any(finding.check in NODE_FAILURE_CHECKS for finding in self.findings)

    def elections_in(self, role: RoleLayout) -> list[tuple[int, str, int]]:
        """Returns the elections among `role.nodes`, a group with its own leader and terms, such as a shard."""
        return [(at_ns, node, term) for at_ns, node, term in self.elections if node in role.nodes]

    def leader_before(self, at_ns: int, role: RoleLayout) -> tuple[int, str]:
        """Returns (term, node) for the newest leader that was elected before `at_ns`, or (0, "") if there is none.

        "Newest" means the highest term. Only elections among `role.nodes` count, such as the nodes of one shard.
        """
        elections = self.elections_in(role)
        return max(((term, node) for elected_ns, node, term in elections if elected_ns < at_ns), default=(0, ""))

    def role_of_fault(self, fault: Fault) -> RoleLayout:
        return find_role_targeted_by_fault(fault, self.plan.topology)

    def fault_by_id(self, fault_id: str) -> Fault:
        return next(fault for fault in self.schedule if fault.id == fault_id)

    def steps_by_phase(self, fault_id: str) -> dict[FaultPhase, FaultProgress]:
        """Maps each phase that the fault has reached, such as "healed", to the latest record of that phase."""
        return {step.phase: step for step in self.fault_steps if step.fault == fault_id}

    def crash_looping_nodes(self, since_ns: int) -> set[str]:
        """Returns the nodes that have crashed at least `CRASH_LOOP_EXITS` times since `since_ns`."""
        return {
            node
            for node, times in self.crash_times.items()
            if sum(at_ns >= since_ns for at_ns in times) >= CRASH_LOOP_EXITS
        }

    def findings_of_checks(self, *checks: Check) -> list[Finding]:
        return [finding for finding in self.findings if finding.check in checks]

    def add_infrastructure_error(self, message: str) -> None:
        """Records a failure of the host, the adapter or the harness, for which the store is not to blame."""
        self.findings.append(Finding(Outcome.INFRASTRUCTURE, Check.INFRASTRUCTURE_ERROR, evidence=message))

    # --- Changes to the schedule ---

    def replace_schedule(self, faults: Iterable[Fault], unsupported_types: dict[str, str]) -> None:
        """Schedules those of `faults` that work on this machine, and requires only their types for a pass."""
        self.unsupported_fault_types = unsupported_types
        self.schedule = tuple(fault for fault in faults if fault.family not in unsupported_types)
        self.fault_types = tuple(sorted({fault.family for fault in self.schedule}))

    def prepend_fault(self, fault: Fault) -> None:
        """Puts a fault first. It replaces a scheduled fault with the same id."""
        self.schedule = (fault, *(other for other in self.schedule if other.id != fault.id))

    def append_fault(self, fault: Fault) -> None:
        self.schedule = (*self.schedule, fault)

    def insert_fault(self, fault: Fault, before: str) -> None:
        index = self.schedule.index(self.fault_by_id(before))
        self.schedule = (*self.schedule[:index], fault, *self.schedule[index:])

    def extend_baseline(self, delay_ns: int) -> None:
        """Prolongs the baseline, and postpones the faults by as much."""
        self.baseline_end_ns += delay_ns
        self.faults_end_ns += delay_ns
        self.schedule = postpone_faults(self.schedule, delay_ns)

    def pin_fault_parameters(self, fault_id: str, chosen_parameters: Mapping[str, Any]) -> None:
        """Stores what a fault chose while it ran, such as its crash point, so that a replay does the same."""
        self.schedule = update_fault_parameters(self.schedule, fault_id, chosen_parameters)


def create_empty_run_log(plan: Plan, faults: tuple[Fault, ...], periods: tuple[int, int, int] = (0, 0, 0)) -> RunLog:
    """Creates the empty log of a new run.

    A replay passes the original run's timing in `periods`, which holds three timestamps:

    1. When the faults begin.
    2. When the faults end.
    3. The originally planned end of the faults, if the run was extended with extra faults.

    Pass 0 for any of these timestamps to use its default.
    """
    baseline_end_ns, faults_end_ns, planned_faults_end_ns = periods
    if CHAOS in plan.faults:
        fault_types = tuple(sorted({fault.family for fault in faults}))
    else:
        fault_types = tuple(dict.fromkeys(map(parse_fault_type_from_name, plan.faults)))
    return RunLog(
        plan=plan,
        schedule=faults,
        baseline_end_ns=baseline_end_ns or find_baseline_end_ns(plan),
        faults_end_ns=faults_end_ns or plan.faults_end_ns,
        planned_faults_end_ns=planned_faults_end_ns,
        fault_types=fault_types,
        stored_places=list_held_places(faults),
    )


def find_baseline_end_ns(plan: Plan) -> int:
    """Ends the baseline at the first fault of a schedule file. If too little of it is left, the run has none."""
    starts_ns = [fault.at for fault in plan.scheduled_faults if isinstance(fault.at, int)]
    if min(starts_ns, default=MIN_BASELINE_NS) < MIN_BASELINE_NS:
        return 0
    return min([plan.baseline_ns, *starts_ns])


def build_fault_schedule_for_replay(log: RunLog) -> tuple[Fault, ...]:
    """Returns the fault schedule for replaying this run. Delayed faults get their actual start and end times."""
    if not log.faults_delayed:
        return log.schedule
    faults = []
    for fault in list_started_faults(log):
        times = {phase: step.at for phase, step in log.steps_by_phase(fault.id).items()}
        if isinstance(fault.at, Trigger) or isinstance(fault.until, Trigger):
            faults.append(fault)
        elif FaultPhase.REQUESTED in times:
            start_ns = times[FaultPhase.REQUESTED]
            end_ns = max(start_ns + 1, times.get(FaultPhase.HEALED, log.faults_end_ns))
            faults.append(msgspec.structs.replace(fault, at=start_ns, until=end_ns))
    return tuple(faults)


def is_node_killing_fault(fault: Fault) -> bool:
    """Returns whether a fault kills the processes of its target nodes."""
    fault_type = FAULT_TYPES[fault.family]
    return fault_type.kills_nodes and fault.kind not in fault_type.non_killing_kinds


def describe_fault_with_actual_target(log: RunLog, fault: Fault) -> str:
    """Describes a fault. If it was aimed at the leader but hit another node, the description names that node."""
    resolved = next((step.resolved for step in reversed(log.fault_steps) if step.fault == fault.id), {})
    return describe_fault(fault, has_leader=log.plan.has_leader, leader_substitute=resolved.get("stands_in_for_leader"))


def find_last_crash_fault(log: RunLog, node: str, until_ns: float = math.inf) -> Fault | None:
    """Returns the latest `crash` fault that killed the node at a file system call.

    Returns None if there is none, or if another type of fault has affected the node since.
    """
    for step in reversed(log.fault_steps):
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
    recent_completions = log.completions[-RECENT_COMPLETIONS:]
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
        for step in log.fault_steps
        if step.fault in killing_ids
    )


def list_started_faults(log: RunLog) -> list[Fault]:
    """Returns the scheduled faults, except those that never started, for example because their trigger never fired."""
    not_reached_ids = {step.fault for step in log.fault_steps if step.phase == FaultPhase.NOT_REACHED}
    return [fault for fault in log.schedule if fault.id not in not_reached_ids]


def find_nodes_with_unhealed_faults(log: RunLog, unrecovered_faults: Collection[str]) -> frozenset[str]:
    """Returns the nodes affected by faults that are still active, or whose healing has not been confirmed yet."""
    failed_phases = {FaultPhase.HEAL_FAILED, FaultPhase.HEAL_UNCONFIRMED}
    fault_ids = {*unrecovered_faults, *(step.fault for step in log.fault_steps if step.phase in failed_phases)}
    nodes: set[str] = set()
    for step in log.fault_steps:
        if step.fault in fault_ids:
            nodes.update(step.resolved.get("nodes", ()), *step.resolved.get("edges", ()))
    return frozenset(nodes)


def is_membership_restored(log: RunLog) -> bool:
    """Returns whether all nodes that faults removed from the cluster have rejoined it.

    Until then, it is unknown which nodes form a majority.
    """
    phases = phases_reached_by_each_fault(log)
    removing_faults = {step.fault for step in log.fault_steps if LEAVING in step.resolved}
    for fault in log.schedule:
        reached = phases.get(fault.id, set())
        was_installed = FAULT_TYPES[fault.family].changes_membership and FaultPhase.INSTALLED in reached
        if (was_installed or fault.id in removing_faults) and FaultPhase.HEAL_CONFIRMED not in reached:
            return False
    return True


def phases_reached_by_each_fault(log: RunLog) -> dict[str, set[FaultPhase]]:
    """Maps each fault's id to the phases that it has gone through, such as "took effect" and "healed"."""
    phases: dict[str, set[FaultPhase]] = {}
    for step in log.fault_steps:
        phases.setdefault(step.fault, set()).add(step.phase)
    return phases

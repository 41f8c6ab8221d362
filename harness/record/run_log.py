"""Defines `RunLog`, which records everything that the harness observes during a run.

The harness fills the log while it runs the test. The later analysis only reads the log.
Its fields are grouped by subject (`subjects.py`).

The log owns the schedule of a run in progress. It starts as the scenario's faults, and changes only through the log's
methods.

Times are nanoseconds on the cluster's clock, counted from the start of the run.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from splitbrain.harness.cluster import (
    ClusterCapabilities,
    Fault,
    FaultProgress,
    NodeEvent,
    cluster_capabilities,
)
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.diagnosis.findings import NODE_FAILURE_CHECKS, Finding
from splitbrain.harness.diagnosis.lowered import SkippedCheck
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import (
    parse_fault_type_from_name,
)
from splitbrain.harness.faults.process.hold_records import list_held_places
from splitbrain.harness.faults.scheduling.schedule import postpone_faults, update_fault_parameters
from splitbrain.harness.faults.targets import find_role_targeted_by_fault
from splitbrain.harness.nodes.crashes.exit_reader import attach_crash
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.subjects import (
    Ending,
    Expectations,
    Faults,
    FinalReads,
    Machine,
    Nodes,
    Operations,
    RecordedExit,
    Recovery,
    Times,
)
from splitbrain.harness.topology import RoleLayout
from splitbrain.harness.util.build_blame import BuildBlame
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.workloads.catalog import WORKLOADS

CRASH_LOOP_EXITS = 3
OVERTIME_FACTOR = 6  # times the recovery timeout, or the adapter's if that is shorter
MAX_OVERTIME_NS = 120 * SECOND
ADVICE_RECOVERY_TIMEOUT = "if the store needs longer to recover, raise `recovery_timeout_seconds` in its adapter"
MIN_BASELINE_NS = 1500 * MILLISECOND


class RunLog(msgspec.Struct):
    """Everything that was observed during one run."""

    plan: Plan
    schedule: tuple[Fault, ...]
    times: Times
    faults: Faults = msgspec.field(default_factory=Faults)
    operations: Operations = msgspec.field(default_factory=Operations)
    nodes: Nodes = msgspec.field(default_factory=Nodes)
    recovery: Recovery = msgspec.field(default_factory=Recovery)
    final: FinalReads = msgspec.field(default_factory=FinalReads)
    machine: Machine = msgspec.field(default_factory=Machine)
    expected: Expectations = msgspec.field(default_factory=Expectations)
    ending: Ending = msgspec.field(default_factory=Ending)
    # What only the running cluster could show, such as a broken invariant in the simulator, or an error of the host.
    findings: list[Finding] = []
    skipped_checks: list[SkippedCheck] = []
    caveats: list[str] = []  # those that were noticed during the run; see `harness/analysis/caveats.py`
    history: list[dict[str, Any]] = []  # filled in after the run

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
        return max(1.0, self.nodes.failover_seconds)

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
        return max((step.at for step in self.faults.steps if step.phase == FaultPhase.HEALED), default=0)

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
    def last_completion_ns(self) -> int:
        return self.operations.completions[-1][0] if self.operations.completions else 0

    @property
    def has_node_failure(self) -> bool:
        """Returns whether a finding about a node has ended the run. Those for exits exist only in the analysis."""
        return any(finding.check in NODE_FAILURE_CHECKS for finding in self.findings)

    def elections_in(self, role: RoleLayout) -> list[tuple[int, str, int]]:
        """Returns the elections among `role.nodes`, a group with its own leader and terms, such as a shard."""
        return [(at_ns, node, term) for at_ns, node, term in self.nodes.elections if node in role.nodes]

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
        return {step.phase: step for step in self.faults.steps if step.fault == fault_id}

    def findings_of_checks(self, *checks: Check) -> list[Finding]:
        return [finding for finding in self.findings if finding.check in checks]

    def add_infrastructure_error(self, message: str, blame: BuildBlame | None = None) -> None:
        """Records a failure of the host, the adapter or the harness, for which the store is not to blame."""
        self.findings.append(
            Finding(Outcome.INFRASTRUCTURE, Check.INFRASTRUCTURE_ERROR, evidence=message, build_blame=blame)
        )

    def record_exit(self, event: NodeEvent, at_ns: int) -> RecordedExit:
        nodes = self.nodes
        if "crash" not in event.fields:  # Real clusters read it outside the loop.
            event = msgspec.structs.replace(event, fields=attach_crash(event.fields))
        recorded = RecordedExit(
            event, at_ns, len(self.faults.steps), len(self.findings), list(nodes.refused_starts), nodes.failover_seconds
        )
        nodes.recorded_exits.append(recorded)
        return recorded

    # --- Changes to the schedule ---

    def replace_schedule(self, faults: Iterable[Fault], unsupported_types: dict[str, str]) -> None:
        """Schedules those of `faults` that work on this machine, and requires only their types for a pass."""
        self.faults.unsupported_types = unsupported_types
        self.schedule = tuple(fault for fault in faults if fault.family not in unsupported_types)
        self.faults.types = tuple(sorted({fault.family for fault in self.schedule}))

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
        self.times.baseline_end_ns += delay_ns
        self.times.faults_end_ns += delay_ns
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
        times=Times(
            baseline_end_ns or find_baseline_end_ns(plan), faults_end_ns or plan.faults_end_ns, planned_faults_end_ns
        ),
        faults=Faults(fault_types, stored_places=list_held_places(faults)),
    )


def find_baseline_end_ns(plan: Plan) -> int:
    """Ends the baseline at the first fault of a schedule file. If too little of it is left, the run has none."""
    starts_ns = [fault.at for fault in plan.scheduled_faults if isinstance(fault.at, int)]
    if min(starts_ns, default=MIN_BASELINE_NS) < MIN_BASELINE_NS:
        return 0
    return min([plan.baseline_ns, *starts_ns])

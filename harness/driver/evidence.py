"""Tells the guards of the load (`workloads/evidence.py`) when data is at risk, and when it has been disturbed.

Data is at risk shortly before a fault starts or ends, until it has taken effect or the nodes are back, and while they
are inspected. It is at risk throughout a fault whose moments are unknown, such as a crash point, and while one waits
for its trigger. Mild faults risk nothing, and holds get the races that they are looking for.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from random import Random

from splitbrain.harness.cluster import FINAL_PHASES, Fault, FaultProgress, NodeEvent, Trigger
from splitbrain.harness.config.workload_reads import find_overwrites
from splitbrain.harness.driver.inspection import Inspector
from splitbrain.harness.event_kinds import EXIT_EVENTS, EventKind
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.scheduling.triggers import FaultScheduler, is_final_restart
from splitbrain.harness.faults.severity import MILD_EFFECTS, can_strike_at_any_time, is_mild
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import MILLISECOND, NEVER_NS, SECOND
from splitbrain.workloads.evidence import EvidenceGuard
from splitbrain.workloads.mix import WorkloadMix

FIRST_GUARDED_VERSION = 5  # of the generators
# The risk begins so early that the updates in flight are over when the fault starts, and that some have followed them.
MIN_LEAD_NS = 300 * MILLISECOND
LEAD_OPERATIONS = 20
MAX_LEAD_NS = SECOND  # If the store or the machine was too slow for that, the fault waits; times `time_scale`.
MAX_READ_WAIT_NS = 2 * SECOND  # times `time_scale`
MAX_RETEST_NS = 3 * SECOND  # after the last fault, times `time_scale`
ASSESSMENT_INTERVAL_NS = 20 * MILLISECOND
DISTURBING_EVENTS = frozenset({*EXIT_EVENTS, EventKind.SERVES_AGAIN, EventKind.LEADER_ELECTED})
DISTURBING_PHASES = frozenset({FaultPhase.REQUESTED, FaultPhase.INSTALLED, FaultPhase.HEALED})


class EvidenceKeeper:
    def __init__(self, log: RunLog, mix: WorkloadMix, inspector: Inspector) -> None:
        plan = log.plan
        self._log, self._mix, self._inspector = log, mix, inspector
        self._lead_ns = max(MIN_LEAD_NS, round(LEAD_OPERATIONS / plan.rate * SECOND) if plan.rate else 0)
        triggered = (fault for fault in log.schedule if isinstance(fault.at, Trigger) and not is_final_restart(fault))
        self._awaited_faults = {fault.id for fault in triggered if _is_destructive(fault)}
        self._steady_faults: set[str] = set()  # They have taken effect, and do nothing more until their end.
        self._next_assessment_ns = self._retest_deadline_ns = 0
        self._risk_since_ns = NEVER_NS
        for name in plan.workloads:
            if overwrites := find_overwrites(name):
                rng = Random(f"{plan.seed}/evidence/{name}")  # noqa: S311 - not used for security
                mix.guards[name] = EvidenceGuard(overwrites, rng, round(MAX_READ_WAIT_NS * plan.time_scale))

    def assess_risk(self, scheduler: FaultScheduler, unrecovered: Collection[str], now_ns: int) -> None:
        if now_ns < self._next_assessment_ns:
            return
        self._next_assessment_ns = now_ns + ASSESSMENT_INTERVAL_NS
        soon_ns = now_ns + self._lead_ns
        ending = (fault for fault in scheduler.active_faults.values() if scheduler.is_overdue(fault, soon_ns))
        striking = (self._log.fault_by_id(fault_id) for fault_id in unrecovered if fault_id not in self._steady_faults)
        is_fault_near = any(map(_is_destructive, (*_list_coming_faults(scheduler, soon_ns), *striking, *ending)))
        is_at_risk = is_fault_near or bool(self._awaited_faults) or self._inspector.is_reading(now_ns)
        self._inform_guards(is_at_risk=is_at_risk and not self._mix.has_hot_key, is_calm=not unrecovered)
        self._risk_since_ns = min(self._risk_since_ns, now_ns) if is_at_risk else NEVER_NS

    def must_hold(self, due: Sequence[Fault], now_ns: int) -> bool:
        """Returns whether these faults should wait for the guards."""
        is_overdue = now_ns - self._risk_since_ns >= MAX_LEAD_NS * self._log.plan.time_scale
        if is_overdue or not any(map(_is_destructive, due)):
            return False
        return not all(guard.is_ready_for_fault for guard in self._mix.guards.values())

    def end_faults(self, now_ns: int) -> None:
        self._inform_guards(is_at_risk=False, is_calm=True)
        self._retest_deadline_ns = now_ns + round(MAX_RETEST_NS * self._log.plan.time_scale)

    def awaits_retests(self, now_ns: int) -> bool:
        return now_ns < self._retest_deadline_ns and any(guard.has_retests for guard in self._mix.guards.values())

    def _inform_guards(self, *, is_at_risk: bool, is_calm: bool) -> None:
        for guard in self._mix.guards.values():
            guard.is_at_risk, guard.is_calm = is_at_risk, is_calm

    def record_fault_progress(self, progress: FaultProgress, now_ns: int) -> None:
        fault, phase = self._log.fault_by_id(progress.fault), progress.phase
        if phase == FaultPhase.STEP and _is_disturbing_step(fault, progress):
            self._record_disturbance(now_ns)
        elif phase in DISTURBING_PHASES and _is_destructive(fault):
            self._steady_faults.discard(fault.id)
            self._record_disturbance(now_ns)
        elif phase == FaultPhase.TOOK_EFFECT and not can_strike_at_any_time(fault):
            self._steady_faults.add(fault.id)
        if phase in FINAL_PHASES or phase == FaultPhase.REQUESTED:
            self._awaited_faults.discard(fault.id)

    def record_node_event(self, event: NodeEvent, now_ns: int) -> None:
        if event.kind in DISTURBING_EVENTS:
            self._record_disturbance(now_ns)

    def _record_disturbance(self, now_ns: int) -> None:
        self._next_assessment_ns = 0
        for guard in self._mix.guards.values():
            guard.record_disturbance(now_ns)


def _list_coming_faults(scheduler: FaultScheduler, soon_ns: int) -> list[Fault]:
    """Looks beyond a slowdown, since the last updates before a later fault may be those before the slowdown."""
    near = (*scheduler.timed_faults_due_by(soon_ns), *scheduler.active_faults.values())
    spans = [(fault.at, fault.until) for fault in near if FAULT_TYPES[fault.family].slows_nodes]
    lengths_ns = (until - at for at, until in spans if isinstance(at, int) and isinstance(until, int))
    return scheduler.timed_faults_due_by(soon_ns + max(lengths_ns, default=0))


def _is_disturbing_step(fault: Fault, step: FaultProgress) -> bool:
    """An undo does not name its effect, so its fault decides."""
    if "undoes" in step.evidence:
        return _is_destructive(fault)
    return "effect" in step.evidence and step.evidence["effect"] not in MILD_EFFECTS


def _is_destructive(fault: Fault) -> bool:
    return not is_mild(FAULT_TYPES[fault.family])

"""Adapts the timing of faults to the speed of the store, by delaying new faults and prolonging active ones.

- A fault that removes the leader is prolonged until another node is elected. The limit is normally half of the time
  that the run has planned for all faults.
- No new fault starts while such an election is pending.
- No new fault starts while the cluster is still recovering (`harness/faults/scheduling/pacer.py`).
- Some faults must run alone. Such a fault waits until all other faults are over, and later faults wait for it.
- In chaos, holds that accompany such a fault last until it is over.
- In chaos, a long absence (`harness/search/fault_strengths.py`) lasts until the node has missed many updates.
- Request faults and faults that call the store's administrative API wait for each other.

The cluster's `ClusterTiming` says which of these rules apply.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Set as AbstractSet

from splitbrain.harness.analysis.live_rules import has_missing_aimed_fault
from splitbrain.harness.cluster import FINAL_PHASES, REAL_TIME, ClusterTiming, Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import (
    FAULT_TYPES,
    NODE_KILLING_TYPES,
    can_faults_overlap,
    is_background_fault,
    is_exclusive_fault,
)
from splitbrain.harness.faults.crashes.phases import FEW_UPDATES, MANY_UPDATES, MAX_ABSENCE_SECONDS
from splitbrain.harness.faults.scheduling.pacer import ChaosPacer, FaultPacer
from splitbrain.harness.faults.scheduling.triggers import FaultScheduler
from splitbrain.harness.record.failover import find_leader_isolation_period
from splitbrain.harness.record.fault_history import find_removed_nodes
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.search.fault_strengths import LONG_ABSENCE_PARAMETER
from splitbrain.harness.util.units import SECOND

# How long the old leader stays isolated after a new leader has been elected. During this time, clients talk to both
# leaders, which reveals whether the old one still serves requests.
TWO_LEADERS_OVERLAP_NS = SECOND


class FaultTiming:
    """Delays and prolongs faults, so that a slow store has time to elect a leader and to recover.

    Times are nanoseconds from the start of the run. Several methods take `unrecovered`, which holds the ids of the
    started faults from which the cluster has not recovered yet.
    """

    def __init__(
        self, log: RunLog, latest_end_ns: int, *, is_replay: bool, cluster_timing: ClusterTiming = REAL_TIME
    ) -> None:
        """Sets up the timing of faults for one run. The clients must stop by `latest_end_ns`.

        Normally, a fault is delayed until the cluster has recovered from the previous one. Pass `is_replay=True` to
        turn that off when repeating a recorded run, whose fault times already include the delays.
        """
        self._log = log
        self.latest_end_ns = latest_end_ns
        self._is_replay = is_replay
        self._cluster_timing = cluster_timing
        self._pacer = FaultPacer()
        self._chaos_pacer = ChaosPacer(log.plan.rate, log.plan.time_scale)
        self._latest_updates_ns: deque[int] = deque(maxlen=MANY_UPDATES)

    def record_update(self, now_ns: int) -> None:
        """Records that the store has acknowledged a write. The pace of writes shows whether it has recovered."""
        self._pacer.record_update(now_ns, self._log.times.baseline_end_ns)
        self._chaos_pacer.record_update(now_ns)
        self._latest_updates_ns.append(now_ns)

    def must_hold(self, scheduler: FaultScheduler, unrecovered: AbstractSet[str], now_ns: int) -> bool:
        """Returns whether the next faults must be postponed, for example because the cluster is still recovering."""
        log, active = self._log, scheduler.active_faults
        if self._would_overlap_exclusive_fault(scheduler, unrecovered, now_ns):
            return True
        if any(self.would_exceed_outage_limit(fault, unrecovered) for fault in scheduler.timed_faults_due_by(now_ns)):
            return True
        overdue = (fault for fault in active.values() if scheduler.is_overdue(fault, now_ns))
        if self._paces_chaos() and any(self._is_falling_behind(fault, now_ns) for fault in overdue):
            return True
        # Chaos gets no extra time, so an aimed fault that is put off too long makes the run inconclusive.
        if self._paces_chaos() and self._chaos_pacer.needs_recovery(now_ns) and not has_missing_aimed_fault(log):
            return True
        # The checks below give the cluster time to recover between faults. Skip them if the run is being extended with
        # extra faults (`planned_faults_end_ns` is set). The code that adds an extra fault waits for recovery itself.
        if not self._paces_faults() or self._is_replay or log.times.planned_faults_end_ns:
            return False
        # Delay new faults while an earlier fault has not been applied yet. For example, a power cut may be waiting for
        # the node's next write.
        if any(not self._is_fault_installed(fault_id) for fault_id in unrecovered - active.keys()):
            return True
        if self._pacer.needs_recovery(now_ns, log.times.baseline_end_ns, log.times.faults_end_ns, log.plan.time_scale):
            return True
        # Delay new faults while the leader is cut off and no new one has been elected yet. Another fault could take out
        # more nodes, and leave too few for the election.
        for fault in active.values():
            if scheduler.is_overdue(fault, now_ns) and self.fault_to_prolong(fault.id, now_ns):
                absence = find_leader_isolation_period(fault, log)
                if absence is not None and absence.replaced_at_ns is None:
                    return True
        return False

    def fault_to_prolong(self, fault_id: str, now_ns: int) -> Fault | None:
        """Returns the fault if it must stay active past its planned end, or else None.

        A fault that cuts off the leader tests failover only if the other nodes have time to elect a new leader. So it
        is prolonged until they have done so, up to a time limit.
        """
        log = self._log
        if self._paces_chaos():
            fault = log.fault_by_id(fault_id)
            if self._is_falling_behind(fault, now_ns) or (is_background_fault(fault) and self._is_script_running()):
                return fault
        if not self._paces_faults() or not log.plan.has_leader:
            return None
        fault = log.fault_by_id(fault_id)
        if is_exclusive_fault(fault) or (absence := find_leader_isolation_period(fault, log)) is None:
            return None
        if absence.replaced_at_ns is None and find_removed_nodes(log.faults.steps):
            return None  # The remaining members may be too few to elect a leader.
        if log.times.planned_faults_end_ns:
            latest_ns = self.latest_end_ns
        else:
            latest_ns = absence.start_ns + (log.times.faults_end_ns - log.times.baseline_end_ns) // 2
        if absence.replaced_at_ns is not None:
            overlap_ns = 0 if fault.family in NODE_KILLING_TYPES else TWO_LEADERS_OVERLAP_NS
            latest_ns = min(latest_ns, absence.replaced_at_ns + overlap_ns)
        return fault if now_ns < latest_ns else None

    def _is_falling_behind(self, fault: Fault, now_ns: int) -> bool:
        """Returns whether the cluster serves during a long absence, which has not covered enough updates yet."""
        if not fault.parameters.get(LONG_ABSENCE_PARAMETER):
            return False
        if (installed := self._log.steps_by_phase(fault.id).get(FaultPhase.INSTALLED)) is None:
            return False
        missed_updates = sum(at_ns > installed.at for at_ns in self._latest_updates_ns)
        latest_ns = min(installed.at + MAX_ABSENCE_SECONDS * SECOND, self._log.times.faults_end_ns)
        return FEW_UPDATES <= missed_updates < MANY_UPDATES and now_ns < latest_ns

    def _is_script_running(self) -> bool:
        steps = self._log.faults.steps
        ended = {step.fault for step in steps if step.phase == FaultPhase.HEALED or step.phase in FINAL_PHASES}
        return bool(self.active_exclusive_faults({step.fault for step in steps} - ended))

    def active_exclusive_faults(self, unrecovered: AbstractSet[str]) -> list[Fault]:
        """Returns the exclusive faults that are in progress. An exclusive fault must not overlap with any other fault.

        A fault counts as in progress until the cluster has recovered from it, even long after its planned end.
        """
        if not self._cluster_timing.serializes_exclusive_faults:
            return []
        return [fault for fault in self._log.schedule if fault.id in unrecovered and is_exclusive_fault(fault)]

    def _would_overlap_exclusive_fault(
        self, scheduler: FaultScheduler, unrecovered: AbstractSet[str], now_ns: int
    ) -> bool:
        if not self._cluster_timing.serializes_exclusive_faults or not unrecovered:
            return False
        due_faults = scheduler.timed_faults_due_by(now_ns)
        if not due_faults:
            return False
        active = [fault for fault in self._log.schedule if fault.id in unrecovered]
        return not all(can_faults_overlap(fault, other) for fault in due_faults for other in active)

    def would_exceed_outage_limit(self, fault: Fault, unrecovered: AbstractSet[str]) -> bool:
        """Returns whether starting this fault now could take down too many nodes of one role (kind of node).

        For example, an adapter may say that only one of its three database nodes may be down at a time
        (`at_most_down`). Each fault obeys that limit on its own (`harness/faults/scheduling/aims.py`), but
        two faults together could take down two nodes. To be safe, a role with such a limit gets only one outage at a
        time.
        """
        log = self._log
        if not log.plan.roles or not FAULT_TYPES[fault.family].can_cause_outage:
            return False
        role = log.role_of_fault(fault)
        outages = [
            other for other in log.schedule if other.id in unrecovered and FAULT_TYPES[other.family].can_cause_outage
        ]
        return role.limits_outages and role in map(log.role_of_fault, outages)

    def _paces_faults(self) -> bool:
        """Returns whether faults may be delayed or prolonged to suit the speed of the store.

        That requires a fault-free period at the start of the run, in which the store's normal speed is measured. A
        schedule that the user has supplied is never changed.
        """
        log = self._log
        return self._cluster_timing.paces_faults and not log.plan.scheduled_faults and log.times.baseline_end_ns > 0

    def _paces_chaos(self) -> bool:
        plan = self._log.plan
        is_planned_by_chaos = plan.varies_settings and not plan.scheduled_faults and not self._is_replay
        return self._cluster_timing.paces_faults and is_planned_by_chaos

    def _is_fault_installed(self, fault_id: str) -> bool:
        """Returns whether the fault has been applied to the nodes or the network, even if it had no effect."""
        steps = self._log.steps_by_phase(fault_id)
        return FaultPhase.INSTALLED in steps or FaultPhase.NO_EFFECT in steps

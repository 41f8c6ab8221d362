"""Adapts a run's fault schedule to the pace of the store: holds new faults back, and prolongs active ones.

On real nodes, a fault that keeps the leader away lasts until another node leads, however long the store takes for that
(`harness/analysis/failover.py`), but at most for half of the fault period. No new fault starts meanwhile, nor while
the cluster needs time to recover (`harness/faults/pacing.py`).

A fault of an exclusive family waits until all others have recovered, and later faults wait for it.
"""

from __future__ import annotations

from collections.abc import Set as AbstractSet

from splitbrain.harness.analysis.failover import BESIDE_EACH_OTHER, leader_absence
from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.cluster import Fault
from splitbrain.harness.faults.catalog import FAULT_TYPES, NODE_KILLING_TYPES
from splitbrain.harness.faults.pacing import FaultPacer
from splitbrain.harness.faults.triggers import FaultScheduler


class FaultTiming:
    """Decides when faults deviate from their planned times. Times are nanoseconds from the start of the run."""

    def __init__(self, log: RunLog, latest_end_ns: int, *, is_replay: bool) -> None:
        """The load ends at `latest_end_ns` at the latest. A replay has the times that the faults really had."""
        self._log = log
        self._latest_end_ns = latest_end_ns
        self._is_replay = is_replay
        self._pacing = FaultPacer()

    def record_update(self, now_ns: int) -> None:
        """Records an acknowledged update."""
        self._pacing.record_update(now_ns, self._log.baseline_end_ns)

    def must_hold(self, triggers: FaultScheduler, healing: AbstractSet[str], now_ns: int) -> bool:
        """Returns whether new faults must wait, because they would keep the cluster from recovering.

        `healing` has the ids of the faults that have started and whose recovery is not confirmed yet.
        """
        log, active = self._log, triggers.active_faults
        if self._would_overlap_exclusive_fault(triggers, healing, now_ns):
            return True
        # Faults beyond the plan come one at a time anyway.
        if not self._adapts_schedule() or self._is_replay or log.planned_faults_end_ns:
            return False
        if any(not self._is_installed(fault_id) for fault_id in healing - active.keys()):
            return True  # a fault is past its end and still waits for its chance, such as a power cut for an update
        if self._pacing.needs_recovery(now_ns, log.baseline_end_ns, log.faults_end_ns, log.plan.time_scale):
            return True
        # A successor needs a quorum, which further faults could take away for as long as this fault is prolonged.
        for fault in active.values():
            if triggers.is_overdue(fault, now_ns) and self.fault_to_prolong(fault.id, now_ns):
                away = leader_absence(fault, log)
                if away is not None and away.replaced_at_ns is None:
                    return True
        return False

    def fault_to_prolong(self, fault_id: str, now_ns: int) -> Fault | None:
        """Returns the fault if it must outlast its planned end: it keeps away a leader that is not replaced yet."""
        log = self._log
        if not self._adapts_schedule() or not log.plan.has_leader:
            return None
        fault = next(fault for fault in log.schedule if fault.id == fault_id)
        if FAULT_TYPES[fault.family].exclusive or not (away := leader_absence(fault, log)):
            return None
        if log.planned_faults_end_ns:
            latest_ns = self._latest_end_ns
        else:
            latest_ns = away.start_ns + (log.faults_end_ns - log.baseline_end_ns) // 2
        if away.replaced_at_ns is not None:
            latest_ns = min(
                latest_ns, away.replaced_at_ns + (0 if fault.family in NODE_KILLING_TYPES else BESIDE_EACH_OTHER)
            )
        return fault if now_ns < latest_ns else None

    def has_exclusive_fault(self, healing: AbstractSet[str]) -> bool:
        """Returns whether a fault that runs alone is active on real nodes."""
        if self._log.simulated:
            return False
        return any(fault.id in healing and FAULT_TYPES[fault.family].exclusive for fault in self._log.schedule)

    def _would_overlap_exclusive_fault(self, triggers: FaultScheduler, healing: AbstractSet[str], now_ns: int) -> bool:
        if self._log.simulated or not healing or not (due := triggers.timed_faults_due_by(now_ns)):
            return False
        return any(FAULT_TYPES[fault.family].exclusive for fault in due) or self.has_exclusive_fault(healing)

    def _adapts_schedule(self) -> bool:
        """Returns whether faults follow the store's pace: on real nodes, if the run has measured a baseline.

        The faults of a given schedule do not.
        """
        log = self._log
        return not log.simulated and not log.plan.scheduled_faults and log.baseline_end_ns > 0

    def _is_installed(self, fault_id: str) -> bool:
        """Returns whether a fault has reached the nodes or the network."""
        return any(
            step.fault == fault_id and step.phase in {"installed", "not-bitten"} for step in self._log.fault_steps
        )

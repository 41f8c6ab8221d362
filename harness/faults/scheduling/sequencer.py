"""Keeps faults of one type from overlapping when the cluster recovers more slowly than planned.

A killed node usually restarts within a second, but may need ten on a busy machine. If each kill started on time anyway,
the cluster might never be up, and the run would test nothing.

So for fault types marked `sequential`, each fault waits until the cluster has recovered from the previous one. Later
faults of that type are postponed by the same time. Faults that no longer fit into the run are reported as not reached.

In the simulator, no fault ever has to wait. This module has no side effects.
"""

from __future__ import annotations

from collections import defaultdict

from splitbrain.harness.cluster import FINAL_PHASES, Fault, FaultProgress
from splitbrain.harness.faults.catalog import FAULT_TYPES


class FaultSequencer:
    """Delays a fault until the cluster has recovered from the previous fault of the same type.

    Tracks how far each fault type is behind its schedule. Only faults with fixed times are delayed, and not those that
    react to an event such as an election.
    """

    def __init__(self) -> None:
        # All faults have been postponed by this many nanoseconds. Individual fault types may be delayed further.
        self._common_delay_ns = 0
        self.delay_ns_by_type: dict[str, int] = defaultdict(lambda: self._common_delay_ns)
        self._unfinished_by_type: dict[str, Fault] = {}
        self._waiting_by_type: dict[str, list[Fault]] = {}

    def start_time_or_enqueue(self, fault: Fault, now_ns: int) -> int | None:
        """Returns when the fault should start: its planned time, plus the delay that earlier faults have caused.

        Returns None if the fault is due but has to wait, for example a kill while the cluster is still recovering from
        the previous kill. The fault is then put in a queue, and `record_progress` releases it after the recovery.
        """
        assert isinstance(fault.at, int)
        start_ns = fault.at + self.delay_ns_by_type[fault.family]
        previous = self._unfinished_by_type.get(fault.family)
        was_planned_after_previous = (
            previous is not None and isinstance(previous.until, int) and previous.until < fault.at
        )
        if start_ns <= now_ns and was_planned_after_previous:
            self._waiting_by_type.setdefault(fault.family, []).append(fault)
            return None
        return start_ns

    def postpone_all_types(self, duration_ns: int) -> None:
        """Postpones all faults that have not started yet."""
        self._common_delay_ns += duration_ns
        for fault_type in self.delay_ns_by_type:
            self.delay_ns_by_type[fault_type] += duration_ns

    def record_fault_start(self, fault: Fault) -> None:
        if FAULT_TYPES[fault.family].sequential:
            self._unfinished_by_type[fault.family] = fault

    def record_prolonged_fault(self, fault: Fault) -> None:
        """Records that a fault lasts longer than planned, so that the next fault of the same type waits for it."""
        self._unfinished_by_type[fault.family] = fault

    def record_progress(self, progress: FaultProgress) -> list[Fault]:
        """Records the progress of a fault. If the fault has finished, returns the faults that were waiting for it."""
        fault = next((fault for fault in self._unfinished_by_type.values() if fault.id == progress.fault), None)
        if fault is None or progress.phase not in FINAL_PHASES:
            return []
        del self._unfinished_by_type[fault.family]
        waiting = self._waiting_by_type.pop(fault.family, [])
        if waiting and isinstance(fault.until, int):
            overrun_ns = progress.at - fault.until
            self.delay_ns_by_type[fault.family] = max(self.delay_ns_by_type[fault.family], overrun_ns)
        return waiting

    def pop_waiting_faults(self) -> list[Fault]:
        """Removes and returns all faults that are still waiting."""
        faults = [fault for waiting in self._waiting_by_type.values() for fault in waiting]
        self._waiting_by_type.clear()
        return faults

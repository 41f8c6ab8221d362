"""Finds out when the nodes' clocks were last wrong. Timers are not judged across such a time."""

from __future__ import annotations

from collections.abc import Collection

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.record.fault_history import is_clock_fault
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import MILLISECOND


def measure_seconds_since_clock_fault(log: RunLog, active_faults: Collection[str], now_ns: int) -> float | None:
    """Returns 0 until the end of a clock fault is confirmed, and None if there has been none."""
    fault_ids = {fault.id for fault in log.schedule if is_clock_fault(fault)}
    ends_ns = dict.fromkeys(sorted(fault_ids.intersection(active_faults)), now_ns)
    for step in log.faults.steps:
        if step.fault in fault_ids and step.phase == FaultPhase.REQUESTED:
            ends_ns[step.fault] = now_ns
        elif step.fault in ends_ns and step.phase == FaultPhase.HEAL_CONFIRMED:
            ends_ns[step.fault] = min(step.at, now_ns)
    times_ns = [*ends_ns.values(), *(step.at_ns for step in log.machine.clock_steps[-1:])]
    return (now_ns - max(times_ns)) // MILLISECOND / 1000 if times_ns else None

"""Finds the user-defined faults that had no effect, possibly because another fault interrupted them.

Normally, a run is inconclusive if one of its faults had no effect. Interrupted user-defined faults are exempt. For
example, killing a node during a backup is a useful test, even though the backup then never completes.
"""

from __future__ import annotations

import math

from splitbrain.harness.cluster import FINAL_PHASES
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.record.run_log import RunLog


def find_interrupted_custom_faults(log: RunLog) -> set[str]:
    """Returns the ids of the user-defined faults that failed to take effect and overlapped with another fault."""
    custom_ids = {fault.id for fault in log.schedule if fault.family not in FAULT_TYPES}
    failures = [step for step in log.faults.steps if step.phase == FaultPhase.NO_EFFECT and step.fault in custom_ids]
    if not failures:
        return set()
    start_ns_by_id = {step.fault: step.at for step in log.faults.steps if step.phase == FaultPhase.INSTALLED}
    end_ns_by_id = {step.fault: step.at for step in log.faults.steps if step.phase in FINAL_PHASES}
    interrupted_ids = set()
    for failure in failures:
        for other_id, other_start_ns in start_ns_by_id.items():
            ended_before = end_ns_by_id.get(other_id, math.inf) < start_ns_by_id[failure.fault]
            if other_id != failure.fault and other_start_ns <= failure.at and not ended_before:
                interrupted_ids.add(failure.fault)
    return interrupted_ids


def count_effective_faults_of_interrupted_types(log: RunLog) -> dict[str, int]:
    """Returns {type of user-defined fault: number of faults of that type that took effect}.

    A type is included only if one of its faults had no effect and overlapped with another fault. For example, a kill
    may have interrupted a backup. That is acceptable, but the run can then pass only if another backup took effect.
    """
    interrupted_ids = find_interrupted_custom_faults(log)
    effective_ids = {step.fault for step in log.faults.steps if step.phase == FaultPhase.TOOK_EFFECT}
    counts = {fault.family: 0 for fault in log.schedule if fault.id in interrupted_ids}
    for fault in log.schedule:
        if fault.family in counts and fault.id in effective_ids:
            counts[fault.family] += 1
    return counts

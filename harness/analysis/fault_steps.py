"""Lists the steps of all faults in a run log."""

from __future__ import annotations

from splitbrain.harness.faults.crashes.records import is_first_start_crash
from splitbrain.harness.faults.recording.decoder import decode_steps
from splitbrain.harness.faults.recording.recorded_fault import FaultPhaseRecord, RecordedFault
from splitbrain.harness.faults.step import FaultStep
from splitbrain.harness.record.run_log import RunLog


def list_logged_steps(log: RunLog) -> list[FaultStep]:
    """Returns the steps in the order of their starts."""
    faults = {}
    for fault in log.schedule:
        faults[fault.id] = RecordedFault(fault.id, fault.family, fault.kind, fault.kind)
        if is_first_start_crash(fault):  # Up to release 1.4, only the schedule had its point if no load followed.
            faults[fault.id].resolved["parameters"] = fault.parameters
    for progress in log.faults.steps:
        if recorded := faults.get(progress.fault):
            recorded.resolved.update(progress.resolved)
            recorded.phases.append(FaultPhaseRecord(progress.phase, progress.at, progress.evidence))
    return decode_steps(faults.values())

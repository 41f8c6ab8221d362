"""Describes the user-defined faults that preceded a violation, using the details that each fault recorded."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.custom_fault import CUSTOM_FAULT_MECHANISM
from splitbrain.harness.reports.records import RecordedFault, RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.util.units import SECOND

MAX_DESCRIBED_FAULTS = 3


def explain_custom_fault(run: RunFiles, missing_updates: Sequence[RecordedOperation], violation_ns: int) -> list[str]:
    """Returns sentences about the user-defined faults that may have caused a violation.

    `missing_updates` are the writes that a client should have seen but did not. A fault may have destroyed them long
    before the client noticed. So this describes the first few faults that were active between the newest of these
    writes and the violation. If no fault was active then, it describes the last fault before the violation.
    """
    earlier_faults = [
        fault
        for fault in run.faults
        if fault.start_ns <= violation_ns
        and fault.phase_evidence(FaultPhase.INSTALLED).get("mechanism") == CUSTOM_FAULT_MECHANISM
    ]
    update_ns = max((update.start_ns for update in missing_updates), default=violation_ns)
    suspects = [fault for fault in earlier_faults if fault.overlaps_interval(update_ns, violation_ns)]
    return [_describe_custom_fault(fault) for fault in suspects[:MAX_DESCRIBED_FAULTS] or earlier_faults[-1:]]


def _describe_custom_fault(fault: RecordedFault) -> str:
    sentence = f"The fault {fault.family} had started on {', '.join(fault.nodes)} at {fault.start_ns / SECOND:.3f} s"
    if observed := fault.phase_evidence(FaultPhase.TOOK_EFFECT).get("observed"):
        return f"{sentence}: {observed.removesuffix('.')}."
    if reason := fault.phase_evidence(FaultPhase.NO_EFFECT).get("reason"):
        return f"{sentence}, and did not complete: {reason.removesuffix('.')}."
    return f"{sentence}."

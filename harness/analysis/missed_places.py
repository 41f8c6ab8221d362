"""Finds out whether a scenario has held a thread at its stored places. Otherwise it has not tested their race."""

from __future__ import annotations

import msgspec

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.process.hold_records import HOLD_TYPE_NAME, MAX_NAMED_PLACES, describe_places
from splitbrain.harness.faults.step import RecordedHold
from splitbrain.harness.record.run_log import RunLog


def explain_missed_places(log: RunLog) -> str | None:
    """A narrowed scenario needs each of its functions. One with many places may miss some, as any replay does."""
    ids = {fault.id for fault in log.schedule if fault.family == HOLD_TYPE_NAME}
    steps = [step for step in log.faults.steps if step.fault in ids]
    held = {
        hold.place.declared_function
        for step in steps
        if step.phase == FaultPhase.STEP
        for hold in msgspec.convert(step.evidence.get("holds", ()), list[RecordedHold])
    }
    missed = [place for place in log.faults.stored_places if place.declared_function not in held]
    is_narrowed = len(log.faults.stored_places) <= MAX_NAMED_PLACES
    if not missed or (held and not is_narrowed):
        return None
    reasons = [log.faults.unsupported_types.get(HOLD_TYPE_NAME), *(step.evidence.get("reason") for step in steps)]
    reason = next(filter(None, reasons), "that code did not run, or is gone from this build")
    return f"no thread was held {describe_places(missed)}: {reason}"

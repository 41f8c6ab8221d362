"""Lists the steps of all faults of a run, from faults.jsonl."""

from __future__ import annotations

from splitbrain.harness.faults.recording.decoder import decode_steps
from splitbrain.harness.faults.step import FaultStep
from splitbrain.harness.reports.run_loader import RunFiles


def list_fault_steps(run: RunFiles) -> list[FaultStep]:
    """Returns the steps in the order of their starts. A fault that was not reached may have some, from preparing."""
    return decode_steps((*run.faults, *run.unreached_faults))

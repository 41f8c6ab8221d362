"""Explains a wrong answer by the compound fault that led up to it."""

from __future__ import annotations

from splitbrain.harness.cluster import NANOSECONDS
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS
from splitbrain.harness.faults.compound.script import parse_script_step
from splitbrain.harness.reports.run_loader import RunFiles

MAX_STEPS = 8


def explain_compound_fault(run: RunFiles, at_ns: int) -> list[str]:
    """Returns sentences about the move that was under way at that time, or that was the last fault before it."""
    started = [fault for fault in run.faults if fault.took_effect and fault.start_ns <= at_ns]
    fault = max(started, key=lambda fault: fault.start_ns, default=None)
    if fault is None or fault.family != COMPOUND.name or fault.kind not in COMPOUND_FAULTS:
        return []
    move, elapsed_seconds = COMPOUND_FAULTS[fault.kind], (at_ns - fault.start_ns) / NANOSECONDS
    sentences = [f"{fault.id} ({move.name}) had begun {elapsed_seconds:.2f} s before: {move.summary}."]
    timed_steps = map(parse_script_step, fault.phase_evidence("healed").get("steps", []))
    steps = [step for seconds, step in timed_steps if seconds <= elapsed_seconds]
    if steps:
        which = "steps" if len(steps) <= MAX_STEPS else f"last {MAX_STEPS} steps"
        sentences.append(f"Its {which} until then: {'; '.join(steps[-MAX_STEPS:])}.")
    if move.caveat is not None:
        sentences.append(move.caveat)
    return sentences

"""Describes the compound fault (a scripted sequence of simple faults) that preceded a violation."""

from __future__ import annotations

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS
from splitbrain.harness.faults.compound.scenario_scripting_api import parse_script_step
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.util.units import SECOND

MAX_LISTED_STEPS = 8


def explain_compound_fault(run: RunFiles, at_ns: int) -> list[str]:
    """Returns sentences that describe the compound fault (a script of several steps) that preceded a violation.

    Only the last fault that started by `at_ns` is considered. If that is not a compound fault, the result is [].
    """
    started_faults = [fault for fault in run.faults if fault.took_effect and fault.start_ns <= at_ns]
    fault = max(started_faults, key=lambda fault: fault.start_ns, default=None)
    if fault is None or fault.family != COMPOUND.name or fault.kind not in COMPOUND_FAULTS:
        return []
    definition = COMPOUND_FAULTS[fault.kind]
    elapsed_seconds = (at_ns - fault.start_ns) / SECOND
    sentences = [f"{fault.id} ({definition.name}) had begun {elapsed_seconds:.2f} s before: {definition.summary}."]
    timed_steps = map(parse_script_step, fault.phase_evidence(FaultPhase.HEALED).get("steps", []))
    steps = [step for seconds, step in timed_steps if seconds <= elapsed_seconds]
    if steps:
        label = "steps" if len(steps) <= MAX_LISTED_STEPS else f"last {MAX_LISTED_STEPS} steps"
        sentences.append(f"Its {label} until then: {'; '.join(steps[-MAX_LISTED_STEPS:])}.")
    if definition.caveat is not None:
        sentences.append(definition.caveat)
    return sentences

"""Tells the search which fault the report of a failed run is going to name first."""

from __future__ import annotations

import logging

import msgspec

from splitbrain.harness.analysis.analyze import RunAnalysis
from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.causes.incident import find_incident
from splitbrain.harness.reports.causes.suspects import Reason, rank_suspects
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.steps.reader import list_fault_steps
from splitbrain.harness.run_dir import RunFolder
from splitbrain.harness.runner.result_files import list_violation_timeline_lines
from splitbrain.harness.search.run_record import SuspectFault

logger = logging.getLogger("splitbrain")


def find_suspect_fault(folder: RunFolder, log: RunLog, analysis: RunAnalysis) -> SuspectFault | None:
    """Returns None if no fault touched what went wrong. An error in a log counts only without other violations."""
    if analysis.outcome != Outcome.VIOLATION:
        return None
    try:
        return _find_first_suspect(folder, log, analysis)
    except Exception:  # The run's results have not been written yet, and a failed guess must not cost the violation.
        logger.exception("no suspect fault could be chosen")
        return None


def _find_first_suspect(folder: RunFolder, log: RunLog, analysis: RunAnalysis) -> SuspectFault | None:
    violations = [finding for finding in analysis.findings if finding.is_store_failure]
    violations = [finding for finding in violations if finding.check != Check.LOG] or violations
    # The results include the search's coverage, so they have not been written yet.
    run = read_run(folder.path)
    run.metadata.update(outcome=analysis.outcome, findings=msgspec.to_builtins(violations))
    run.checks = [{"workload": workload, **verdict.as_dict()} for workload, verdict in analysis.verdicts.items()]
    run.cluster_events += list_violation_timeline_lines(log, analysis)
    incident = find_incident(run)
    if incident is None:
        return None
    steps = [step for step in list_fault_steps(run) if step.start_ns <= incident.end_ns]
    suspects = rank_suspects(run, incident, steps)
    if not suspects or suspects[0].reason is Reason.EARLIER:
        return None
    fault = log.fault_by_id(suspects[0].step.fault_id)
    return SuspectFault(fault, sum(step.fault_id == fault.id and step.crash_point is not None for step in steps))

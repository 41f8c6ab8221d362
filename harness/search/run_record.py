"""Extracts from a run's log what the search has to remember."""

from __future__ import annotations

from collections.abc import Iterator

from splitbrain.harness.cluster import FINAL_PHASES, NANOSECONDS, Fault
from splitbrain.harness.ground.crash_coverage import Phase
from splitbrain.harness.judging.judge import Judgement
from splitbrain.harness.judging.run_log import RunLog, last_crash_of
from splitbrain.harness.search.kinds import kind_of
from splitbrain.harness.search.memory import Attempt, FailedPoint, RunRecord, Totals


def record_run(log: RunLog, judgement: Judgement) -> RunRecord:
    culprit = _last_fault_before_violation(log, judgement)
    attempts = list(_attempts(log, culprit))
    last_response_ns = log.completions[-1][0] if log.completions else 0
    totals = Totals(
        runs=1,
        seconds=round(min(last_response_ns, log.plan.end + log.extended) / NANOSECONDS, 3),
        faults=sum(attempt.took_effect for attempt in attempts),
        elections=sum(at > 0 for at, _, _ in log.elections),
        restarts=log.restarts,
    )
    failed_point = None
    if culprit is not None and {"phase", "point"} <= culprit.parameters.keys():
        failed_point = FailedPoint(Phase(culprit.parameters["phase"]), culprit.parameters["point"])
    return RunRecord(totals, attempts, log.crash_visits, failed_point)


def _attempts(log: RunLog, culprit: Fault | None) -> Iterator[Attempt]:
    for fault in log.schedule:
        times = {step.phase: step.at for step in log.progress if step.fault == fault.id}
        if "requested" not in times:
            continue
        end_ns = max(times.values()) if times.keys() & FINAL_PHASES else max(step.at for step in log.progress)
        seconds = round((end_ns - times["requested"]) / NANOSECONDS, 3)
        yield Attempt(kind_of(fault), seconds, took_effect="bitten" in times, failed=fault is culprit)


def _last_fault_before_violation(log: RunLog, judgement: Judgement) -> Fault | None:
    """Returns the best guess at a violation's cause. Only `shrink` can show that an earlier fault was not needed."""
    violations = [finding for finding in judgement.findings if finding.outcome == "violation"]
    if not violations:
        return None
    for finding in violations:
        if finding.check != "history" and finding.node and (crash := last_crash_of(log, finding.node)):
            return crash
    violation_ns = min(_impossible_operation_times(log, judgement), default=None)
    effective = {step.fault for step in log.progress if step.phase == "bitten"}
    started = [
        step.fault
        for step in log.progress
        if step.phase == "requested" and step.fault in effective and (violation_ns is None or step.at <= violation_ns)
    ]
    return next((fault for fault in log.schedule if started and fault.id == started[-1]), None)


def _impossible_operation_times(log: RunLog, judgement: Judgement) -> Iterator[int]:
    """Yields when the first impossible operation of each invalid history was invoked."""
    for verdict in judgement.verdicts.values():
        index = (verdict.as_dict().get("first_impossible") or {}).get("invoke_index")
        if index is not None:
            yield from (event["t"] for event in log.history if event["i"] == index)

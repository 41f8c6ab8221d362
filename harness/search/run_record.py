"""Extracts from a run's log what the search has to remember."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

import msgspec

from splitbrain.harness.analysis.analyze import RunAnalysis
from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.analysis.run_log import RunLog, last_crash_fault
from splitbrain.harness.cluster import FINAL_PHASES, NANOSECONDS, Fault
from splitbrain.harness.disk.crash_coverage import CrashAttempt, NodePhase
from splitbrain.harness.faults.describe_crash import crashes_from_parameters
from splitbrain.harness.search.fault_kinds import fault_kind_name
from splitbrain.harness.search.memory import FailedCrashPoint, FaultAttempt, SearchRunRecord, SearchTotals


def build_search_run_record(log: RunLog, judgement: RunAnalysis, fingerprint: str) -> SearchRunRecord:
    """Returns what the run has tried. `fingerprint` changes whenever the store is known to have changed."""
    # Without the final reads and checks, a run has not shown that the store survived its faults.
    is_checked = log.completed or judgement.outcome == "violation"
    violations = [finding for finding in judgement.findings if finding.outcome == "violation"]
    culprit = _last_fault_before(violations, log, judgement)
    attempts = list(_attempts(log, culprit, is_checked=is_checked))
    last_response_ns = log.completions[-1][0] if log.completions else 0
    totals = SearchTotals(
        runs=1,
        seconds=round(min(last_response_ns, log.plan.end_ns + log.extended_ns) / NANOSECONDS, 3),
        faults=sum(attempt.took_effect for attempt in attempts),
        elections=sum(at > 0 for at, _, _ in log.elections),
        restarts=log.restarts,
    )
    failed_point = None
    if culprit is not None and {"phase", "point"} <= culprit.parameters.keys():
        failed_point = FailedCrashPoint(NodePhase(culprit.parameters["phase"]), culprit.parameters["point"])
    # An error that was only logged costs the search nothing, and often has no connection with the last crash.
    costly = [finding for finding in violations if finding.check != "log"]
    if is_checked:
        visits = _mark_failed_visits(log.crash_visits, _last_fault_before(costly, log, judgement))
    else:
        visits = _last_crash_of_aborted_run(log)
    return SearchRunRecord(totals, attempts, visits, failed_point, fingerprint)


def _last_crash_of_aborted_run(log: RunLog) -> list[CrashAttempt]:
    """Returns the last crash as a failed visit. If it has ended the run, it would otherwise end every later run too."""
    if log.interrupted:
        return []
    crashes = [visit for visit in log.crash_visits if visit.fired_at is not None]
    return [msgspec.structs.replace(visit, failed=True) for visit in crashes[-1:]]


def _mark_failed_visits(visits: Sequence[CrashAttempt], culprit: Fault | None) -> list[CrashAttempt]:
    """Marks the latest visit to each of the culprit's crash points. Any of them may have done the damage."""
    crashes = crashes_from_parameters(culprit.parameters) if culprit else []
    indexes = {(visit.phase, visit.fired_at): index for index, visit in enumerate(visits)}
    failed = {indexes.get((crash.phase, crash.point)) for crash in crashes}
    return [msgspec.structs.replace(visit, failed=index in failed) for index, visit in enumerate(visits)]


def _attempts(log: RunLog, culprit: Fault | None, *, is_checked: bool) -> Iterator[FaultAttempt]:
    culprit_start_ns = next((step.at for step in log.fault_steps if culprit and step.fault == culprit.id), math.inf)
    for fault in log.schedule:
        times = {step.phase: step.at for step in log.fault_steps if step.fault == fault.id}
        if "requested" not in times:
            continue
        end_ns = max(times.values()) if times.keys() & FINAL_PHASES else max(step.at for step in log.fault_steps)
        duration_ns = end_ns - times["requested"]
        if isinstance(fault.at, int) and isinstance(fault.until, int):
            if times["requested"] >= culprit_start_ns:
                duration_ns = 0  # waiting for a broken store must not cost a family its share of the next runs
            duration_ns = max(duration_ns, fault.until - fault.at)  # the next fault does not come any earlier
        # A move that gave up early has not tested what it is for.
        gave_up = any(step.fault == fault.id and step.evidence.get("completed") is False for step in log.fault_steps)
        took_effect = is_checked and "bitten" in times and not gave_up
        yield FaultAttempt(
            fault_kind_name(fault), round(duration_ns / NANOSECONDS, 3), took_effect, failed=fault is culprit
        )


def _last_fault_before(violations: Sequence[Finding], log: RunLog, judgement: RunAnalysis) -> Fault | None:
    """Returns the best guess at a violation's cause. Only `shrink` can show that an earlier fault was not needed."""
    if not violations:
        return None
    times = [finding.at_ns for finding in violations if finding.at_ns is not None]
    violation_ns = min([*times, *_impossible_operation_times(log, judgement)], default=math.inf)
    for finding in violations:
        if finding.check != "history" and finding.node and (crash := last_crash_fault(log, finding.node, violation_ns)):
            return crash
    effective = {step.fault for step in log.fault_steps if step.phase == "bitten"}
    started = [
        step.fault
        for step in log.fault_steps
        if step.phase == "requested" and step.fault in effective and step.at <= violation_ns
    ]
    return next((fault for fault in log.schedule if started and fault.id == started[-1]), None)


def _impossible_operation_times(log: RunLog, judgement: RunAnalysis) -> Iterator[int]:
    """Yields when the first impossible operation of each invalid history was invoked."""
    for verdict in judgement.verdicts.values():
        index = (verdict.as_dict().get("first_impossible") or {}).get("invoke_index")
        if index is not None:
            yield from (event["t"] for event in log.history if event["i"] == index)

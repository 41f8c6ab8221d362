"""Extracts from a finished run which faults and crashes it has tried, so that later runs can prefer other ones."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

import msgspec

from splitbrain.harness.analysis.analyze import RunAnalysis
from splitbrain.harness.analysis.corrupted_nodes import list_file_damage_events
from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.analysis.run_log import RunLog, find_last_crash_fault
from splitbrain.harness.cluster import FINAL_PHASES, Fault
from splitbrain.harness.disk.crash_point_coverage import CrashAttempt, DamagedFile
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.crashes.records import CrashParameters, parse_crashes_from_fault_parameters
from splitbrain.harness.faults.storage.records import DamageParameters
from splitbrain.harness.faults.targets import ROLE_PARAMETER
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.search.allowed_faults import format_fault_type_and_variant
from splitbrain.harness.search.history import FailedCrashPoint, FaultAttempt, SearchRunRecord, SearchTotals
from splitbrain.harness.util.units import SECOND


def summarize_faults_tried_in_run(log: RunLog, analysis: RunAnalysis, fingerprint: str) -> SearchRunRecord:
    """Returns the faults and crashes that one run has tried. `fingerprint` identifies the version of the store."""
    # A run counts as a test of its faults only if it got through the final checks, or found a violation.
    is_checked = log.completed or analysis.outcome == Outcome.VIOLATION
    violations = [finding for finding in analysis.findings if finding.outcome == Outcome.VIOLATION]
    culprit = _guess_culprit_fault(violations, log, analysis)
    attempts = list(_list_fault_attempts(log, culprit, is_checked=is_checked))
    last_response_ns = log.completions[-1][0] if log.completions else 0
    totals = SearchTotals(
        runs=1,
        seconds=round(min(last_response_ns, log.plan.end_ns + log.extended_ns) / SECOND, 3),
        faults=sum(attempt.took_effect for attempt in attempts),
        elections=sum(at_ns > 0 for at_ns, _, _ in log.elections),
        restarts=log.restarts,
    )
    failed_point = None
    if culprit is not None and (crash := CrashParameters.from_fault(culprit)).phase and crash.point:
        role = log.role_of_fault(culprit).name
        failed_point = FailedCrashPoint(crash.phase, crash.point, role)
    if is_checked:
        # Find the injected crash that probably caused the violation. Later runs avoid that crash, so that they can find
        # other bugs. Ignore violations that are just error messages in a node's log, because they do not end a run and
        # are often unrelated to any crash.
        disruptive = [finding for finding in violations if finding.check != Check.LOG]
        crash_attempts = _mark_failed_crash_attempts(log, _guess_culprit_fault(disruptive, log, analysis))
    else:
        crash_attempts = _blame_last_crash_of_aborted_run(log)
    return SearchRunRecord(totals, attempts, crash_attempts, failed_point, fingerprint, _list_damaged_files(log))


def _list_damaged_files(log: RunLog) -> list[DamagedFile]:
    damaged_files = []
    for step in list_file_damage_events(log):
        fault = log.fault_by_id(step.fault)
        role, seen = fault.parameters.get(ROLE_PARAMETER, ""), tuple(step.resolved["kinds_of_file"])
        damaged_files.append(DamagedFile(fault.kind, DamageParameters.from_fault(fault).file, role, seen))
    return damaged_files


def _blame_last_crash_of_aborted_run(log: RunLog) -> list[CrashAttempt]:
    """Blames an aborted run on the last node crash that was injected, so that later runs avoid that crash.

    Returns a list that holds that crash with `failed=True`, or [] if no crash is to blame.
    """
    if log.interrupted:
        return []
    crashes = [attempt for attempt in log.crash_visits if attempt.fired_at is not None]
    return [msgspec.structs.replace(attempt, failed=True) for attempt in crashes[-1:]]


def _mark_failed_crash_attempts(log: RunLog, culprit: Fault | None) -> list[CrashAttempt]:
    """Returns the run's attempts to crash a node, and sets `failed` on those that probably caused a violation.

    `culprit` is the fault that is suspected of causing the violation. It may have crashed a node at several file system
    calls, such as an fsync and then a rename. Any of these crashes may be to blame, so all are marked. If the run
    crashed nodes at the same call more than once, only the last of those crashes is marked.
    """
    attempts = log.crash_visits
    crashes = parse_crashes_from_fault_parameters(culprit.parameters) if culprit else []
    role = log.role_of_fault(culprit).name if culprit else ""
    latest_indexes = {(attempt.role, attempt.phase, attempt.fired_at): index for index, attempt in enumerate(attempts)}
    failed_indexes = {latest_indexes.get((role, crash.phase, crash.point)) for crash in crashes}
    return [msgspec.structs.replace(attempt, failed=index in failed_indexes) for index, attempt in enumerate(attempts)]


def _list_fault_attempts(log: RunLog, culprit: Fault | None, *, is_checked: bool) -> Iterator[FaultAttempt]:
    """Yields a record for each fault that has started, which says how long it took and whether it took effect."""
    culprit_start_ns = next((step.at for step in log.fault_steps if culprit and step.fault == culprit.id), math.inf)
    for fault in log.schedule:
        steps = [step for step in log.fault_steps if step.fault == fault.id]
        time_ns_by_phase = {step.phase: step.at for step in steps}
        start_ns = time_ns_by_phase.get(FaultPhase.REQUESTED)
        if start_ns is None:
            continue
        if time_ns_by_phase.keys() & FINAL_PHASES:
            duration_ns = max(time_ns_by_phase.values()) - start_ns
        else:
            duration_ns = max(step.at for step in log.fault_steps) - start_ns
        if isinstance(fault.at, int) and isinstance(fault.until, int):
            if start_ns >= culprit_start_ns:
                # This fault either caused the violation or started later, so it may have waited a long time for a
                # broken store to recover. That wait must not count as testing time, or later runs would choose this
                # fault type less often. Discard the measured duration, so that the planned one is used below.
                duration_ns = 0
            # Later runs use this duration to divide the testing time fairly among the fault types. Record at least the
            # planned duration: even if a fault ends early, the next one does not start any sooner, so the time is used
            # up anyway.
            duration_ns = max(duration_ns, fault.until - fault.at)
        # A multi-step fault that was aborted did not reach the situation that it is meant to test. So it does not count
        # as tried.
        was_aborted = any(step.evidence.get("completed") is False for step in steps)
        took_effect = is_checked and FaultPhase.TOOK_EFFECT in time_ns_by_phase and not was_aborted
        yield FaultAttempt(
            format_fault_type_and_variant(fault), round(duration_ns / SECOND, 3), took_effect, failed=fault is culprit
        )


def _guess_culprit_fault(violations: Sequence[Finding], log: RunLog, analysis: RunAnalysis) -> Fault | None:
    """Returns the last fault before the first violation, as a guess at the cause.

    If a violation concerns one node, that node's last crash is preferred over later faults. Only `splitbrain shrink`
    can show which faults were really needed.
    """
    if not violations:
        return None
    times_ns = [finding.at_ns for finding in violations if finding.at_ns is not None]
    violation_ns = min([*times_ns, *_list_impossible_operation_times(log, analysis)], default=math.inf)
    for finding in violations:
        if finding.check == Check.HISTORY or not finding.node:
            continue
        if crash := find_last_crash_fault(log, finding.node, violation_ns):
            return crash
    effective_ids = {step.fault for step in log.fault_steps if step.phase == FaultPhase.TOOK_EFFECT}
    started_ids = [
        step.fault
        for step in log.fault_steps
        if step.phase == FaultPhase.REQUESTED and step.fault in effective_ids and step.at <= violation_ns
    ]
    if not started_ids:
        return None
    return next((fault for fault in log.schedule if fault.id == started_ids[-1]), None)


def _list_impossible_operation_times(log: RunLog, analysis: RunAnalysis) -> Iterator[int]:
    """Yields, for each invalid history, the start time of the first operation that the checker cannot explain."""
    for verdict in analysis.verdicts.values():
        index = (verdict.as_dict().get("first_impossible") or {}).get("invoke_index")
        if index is not None:
            yield from (event["t"] for event in log.history if event["i"] == index)

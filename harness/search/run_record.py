"""Extracts from a finished run which faults and crashes it has tried, so that later runs can prefer other ones."""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import pairwise
from typing import NamedTuple

import msgspec

from splitbrain.harness.analysis.analyze import RunAnalysis
from splitbrain.harness.analysis.review.majority_outages import NOT_JUDGED
from splitbrain.harness.cluster import FINAL_PHASES, Fault
from splitbrain.harness.diagnosis.lowered import Level
from splitbrain.harness.disk.crash_point_coverage import CrashAttempt, DamagedFile
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.compound.catalog import takes_steps
from splitbrain.harness.faults.compound.records import FAILOVERS_EVIDENCE
from splitbrain.harness.faults.crashes.records import Crash, parse_crashes_from_fault_parameters
from splitbrain.harness.faults.storage.records import DamageParameters
from splitbrain.harness.faults.targets import ROLE_PARAMETER
from splitbrain.harness.holds.place_coverage import PlaceCounts
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.file_damage import list_file_damage_events
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.sick_periods import list_outages
from splitbrain.harness.search.allowed_faults import format_fault_type_and_variant
from splitbrain.harness.search.basics import find_played_basics
from splitbrain.harness.search.follow_ups import is_inserted
from splitbrain.harness.search.history import FailedCrashPoint, FaultAttempt, SearchRunRecord, SearchTotals
from splitbrain.harness.search.request_coverage import count_request_tries, list_suspect_requests
from splitbrain.harness.util.units import SECOND

MAX_FAILOVER_NS = 10 * SECOND  # times the store's `time_scale`


class SuspectFault(NamedTuple):
    """The fault that the run's report names first."""

    fault: Fault
    crash_count: int  # how many of its crashes came before the violation

    @property
    def crashes(self) -> list[Crash]:
        return parse_crashes_from_fault_parameters(self.fault.parameters)[: self.crash_count]


def summarize_faults_tried_in_run(
    log: RunLog, analysis: RunAnalysis, fingerprint: str, suspect: SuspectFault | None = None
) -> SearchRunRecord:
    """Returns the faults and crashes that one run has tried. `fingerprint` identifies the version of the store."""
    # A run counts as a test of its faults only if it got through the final checks, or found a violation.
    is_checked = log.ending.completed or analysis.outcome == Outcome.VIOLATION
    attempts = list(_list_fault_attempts(log, suspect.fault if suspect else None, is_checked=is_checked))
    effective_ids = {step.fault for step in log.faults.steps if step.phase == FaultPhase.TOOK_EFFECT}
    totals = SearchTotals(
        runs=1,
        seconds=round(measure_load_ns(log) / SECOND, 3),
        faults=len(effective_ids) if is_checked else 0,
        elections=sum(at_ns > 0 for at_ns, _, _ in log.nodes.elections),
        restarts=log.nodes.restarts,
        inspections=log.operations.inspections if is_checked else 0,
    )
    failed_point = None
    if suspect and suspect.crashes:
        crash = suspect.crashes[0]
        failed_point = FailedCrashPoint(crash.phase, crash.point, log.role_of_fault(suspect.fault).name)
    if is_checked:
        # Later runs avoid the suspect crashes, so that they can find other bugs. An error in a node's log is no reason
        # for that, because it does not end a run.
        is_disrupted = any(finding.is_store_failure and finding.check != Check.LOG for finding in analysis.findings)
        crash_attempts = _mark_failed_crash_attempts(log, suspect if is_disrupted else None)
    else:
        crash_attempts = _blame_last_crash_of_aborted_run(log)
    # A request that only showed a symptom must not be avoided: a bug of its own would then never be reported.
    failed_workloads = {finding.subject for finding in analysis.findings_of_checks(Check.HISTORY)}
    wrong_operations = [
        verdict.first_impossible for name, verdict in analysis.verdicts.items() if name in failed_workloads
    ]
    return SearchRunRecord(
        totals,
        attempts,
        crash_attempts,
        failed_point,
        fingerprint,
        _list_damaged_files(log),
        request_tries=count_request_tries(log.history) if is_checked else {},
        failover_seconds=[each for step in log.faults.steps for each in step.evidence.get(FAILOVERS_EVIDENCE, ())],
        outages=_list_tolerated_outages(log, analysis),
        served_absences=analysis.served_absences,
        places=log.faults.places if is_checked else PlaceCounts(),
        properties=log.nodes.properties,
        played_basics=find_played_basics(log, analysis.findings),
        suspect_requests=list_suspect_requests(log.plan, log.history, wrong_operations),
    )


def _list_tolerated_outages(log: RunLog, analysis: RunAnalysis) -> list[str]:
    """Later runs may skip these sick leaders. If they skipped a violation too, they would pass."""
    tolerated = [each.signature for each in analysis.lowered if each.to is Level.EXCUSED and each.rule != NOT_JUDGED]
    faults = (outage.fault for outage in list_outages(log))
    return [format_fault_type_and_variant(fault) for fault in faults if f"liveness/outage/{fault.kind}" in tolerated]


def measure_load_ns(log: RunLog) -> int:
    """Returns the time under load: up to the last success, and without the outages that no failover explains."""
    end_ns = log.plan.end_ns + log.times.extended_ns
    if log.times.load_end_ns is not None:
        end_ns = min(end_ns, log.times.load_end_ns)
    successes_ns = [0, *(min(at_ns, end_ns) for at_ns, _, _, result in log.operations.completions if result == "ok")]
    max_gap_ns = MAX_FAILOVER_NS * max(1.0, log.plan.time_scale)
    return sum(later - earlier for earlier, later in pairwise(successes_ns) if later - earlier <= max_gap_ns)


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
    if log.ending.interrupted:
        return []
    crashes = [attempt for attempt in log.faults.crash_visits if attempt.fired_at is not None]
    return [msgspec.structs.replace(attempt, failed=True) for attempt in crashes[-1:]]


def _mark_failed_crash_attempts(log: RunLog, suspect: SuspectFault | None) -> list[CrashAttempt]:
    """Returns the run's attempts to crash a node, and sets `failed` on those that probably caused a violation.

    The suspect fault may have crashed a node at several file system
    calls, such as an fsync and then a rename. Any of these crashes may be to blame, so all are marked. If the run
    crashed nodes at the same call more than once, only the last of those crashes is marked.
    """
    attempts = log.faults.crash_visits
    crashes = suspect.crashes if suspect else []
    role = log.role_of_fault(suspect.fault).name if suspect else ""
    latest_indexes = {(attempt.role, attempt.phase, attempt.fired_at): index for index, attempt in enumerate(attempts)}
    failed_indexes = {latest_indexes.get((role, crash.phase, crash.point)) for crash in crashes}
    return [msgspec.structs.replace(attempt, failed=index in failed_indexes) for index, attempt in enumerate(attempts)]


def _list_fault_attempts(log: RunLog, culprit: Fault | None, *, is_checked: bool) -> Iterator[FaultAttempt]:
    """Yields a record for each fault that has started, which says how long it took and whether it took effect."""
    culprit_start_ns = next((step.at for step in log.faults.steps if culprit and step.fault == culprit.id), math.inf)
    outage_ids = {outage.fault.id for outage in list_outages(log)}
    for fault in log.schedule:
        steps = [step for step in log.faults.steps if step.fault == fault.id]
        time_ns_by_phase = {step.phase: step.at for step in steps}
        start_ns = time_ns_by_phase.get(FaultPhase.REQUESTED)
        # Inserted faults must not use up the time of the kills and the compound faults.
        if start_ns is None or is_inserted(fault):
            continue
        if time_ns_by_phase.keys() & FINAL_PHASES:
            duration_ns = max(time_ns_by_phase.values()) - start_ns
        else:
            duration_ns = max(step.at for step in log.faults.steps) - start_ns
        if isinstance(fault.at, int) and isinstance(fault.until, int):
            if (start_ns >= culprit_start_ns or fault.id in outage_ids) and not takes_steps(fault):
                # This fault caused an outage or the violation, or started later, so it may have waited long for a
                # broken store to recover. That wait must not count as testing time, or later runs would choose this
                # fault type less often. Discard the measured duration, so that the planned one is used below.
                # Simple steps pay for their waits, which keeps those within their share of a search.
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

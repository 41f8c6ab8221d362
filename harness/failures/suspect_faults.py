"""Finds the faults that probably caused a violation on real nodes, and builds short scenarios around those faults."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Any

from msgspec.structs import replace

from splitbrain.harness.analysis.findings import Finding, sort_root_causes_first
from splitbrain.harness.cluster import Fault
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.fault_times import fixed_end_ns, fixed_start_ns
from splitbrain.harness.failures.scripted_faults import (
    close_gaps_between_faults,
    is_scripted_fault,
    time_margin_for_slow_faults_ns,
)
from splitbrain.harness.faults.schedule import postpone_faults
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.counterexample import counterexample_rows
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.util.units import MILLISECOND, SECOND

LOAD_BEFORE_FAULTS_NS = 1_500 * MILLISECOND
LOAD_AT_END_NS = SECOND
# A wrong response may come up to this long after the fault that caused it. The limit is scaled up for slow stores.
MAX_VIOLATION_DELAY_NS = 4 * SECOND


def primary_violation(findings: Iterable[Finding]) -> Finding:
    """Returns the violation that best explains a failed run, which may have several violations."""
    return next(
        finding
        for finding in sort_root_causes_first(list(findings))
        if finding.outcome == Outcome.VIOLATION and finding.check != Check.CONTROL
    )


def violation_interval_ns(run: RunFiles) -> tuple[int, int]:
    """Returns the start and end of a violation: the span of the conflicting operations, or a single point in time."""
    if (at_ns := primary_violation(run.findings).at_ns) is not None:
        return at_ns, at_ns
    times_ms = [time_ms for row in counterexample_rows(run) for time_ms in (row.start_ms, row.end_ms)]
    times_ns = [round(time_ms * MILLISECOND) for time_ms in times_ms if time_ms is not None]
    fallback_ns = run.broken_invariant.at_ns if run.broken_invariant else run.end_ns
    return min(times_ns, default=fallback_ns), max(times_ns, default=fallback_ns)


def rank_suspect_faults(scenario: Scenario, run: RunFiles) -> list[Fault]:
    """Returns the faults that started before the violation ended, nearest first, with the times they had in the run."""
    spans = {span.id: span for span in run.faults}
    violation_start_ns, violation_end_ns = violation_interval_ns(run)
    suspects = []
    for fault in scenario.faults:
        span = spans.get(fault.id)
        if span is None or span.start_ns > violation_end_ns:
            continue
        end_ns = scenario.plan.faults_end_ns if span.end_ns is None else span.end_ns
        if is_scripted_fault(fault):
            # After the violation, this fault may have waited long for the broken cluster, so that time is cut off.
            # Cutting it off is safe, because the clients keep running until a scripted fault has finished anyway.
            end_ns = min(end_ns, max(violation_end_ns, span.start_ns + 1))
        targets = fault.targets
        if any(target == "actor" or target.startswith("$") for target in targets):
            # These targets refer to a trigger or to another fault that shrinking may remove, so use node names instead.
            targets = tuple(span.nodes)
        suspects.append(replace(fault, at=span.start_ns, until=end_ns, targets=targets))

    def nearest_then_latest_first(fault: Fault) -> tuple[int, int]:
        distance_ns = min(distance_to_fault_ns(fault, time_ns) for time_ns in (violation_start_ns, violation_end_ns))
        return distance_ns, -fixed_start_ns(fault)

    return sorted(suspects, key=nearest_then_latest_first)


def distance_to_fault_ns(fault: Fault, time_ns: int) -> int:
    """Returns how long before the fault's start or after its end the time is, or 0 if the fault was active then."""
    return max(0, fixed_start_ns(fault) - time_ns, time_ns - fixed_end_ns(fault))


def build_short_scenario(
    scenario: Scenario,
    faults: Sequence[Fault],
    violation_ns: int,
    first_fault_ns: int = LOAD_BEFORE_FAULTS_NS,
    **plan_changes: Any,
) -> Scenario:
    """Returns a short scenario with only these faults, of which the first starts at `first_fault_ns`.

    The faults stay as far apart as they were, except that long gaps next to scripted (never overlapping) faults are
    closed. The run lasts long enough for the violation, which originally happened at `violation_ns`, to happen again.
    """
    original_start_ns = min(map(fixed_start_ns, faults), default=LOAD_BEFORE_FAULTS_NS)
    original_end_ns = max(map(fixed_end_ns, faults), default=LOAD_BEFORE_FAULTS_NS)
    moved_faults = sorted(postpone_faults(faults, first_fault_ns - original_start_ns), key=fixed_start_ns)
    moved_faults = close_gaps_between_faults(moved_faults, LOAD_BEFORE_FAULTS_NS)
    moved_end_ns = max(map(fixed_end_ns, moved_faults), default=LOAD_BEFORE_FAULTS_NS)
    faults_end_ns = moved_end_ns + time_margin_for_slow_faults_ns(moved_faults)

    load_end_ns = faults_end_ns
    # A violation after the end of the load was found by the final reads, which every run makes in any case.
    if violation_ns < scenario.plan.end_ns:
        expected_violation_ns = violation_ns - (original_end_ns - moved_end_ns)
        latest_violation_ns = faults_end_ns + round(MAX_VIOLATION_DELAY_NS * max(1.0, scenario.plan.time_scale))
        load_end_ns = max(faults_end_ns, min(expected_violation_ns, latest_violation_ns))

    plan = replace(
        scenario.plan,
        faults=tuple(dict.fromkeys(fault.family for fault in moved_faults)),
        seconds=math.ceil((load_end_ns + LOAD_AT_END_NS) * 10 / SECOND) / 10,
        requested_workloads=(),
        requested_faults=(),
        explicit_fields=(),
        **plan_changes,
    )
    periods = LOAD_BEFORE_FAULTS_NS, faults_end_ns, faults_end_ns
    return replace(scenario, plan=plan, faults=tuple(moved_faults), periods=periods, operations=None)

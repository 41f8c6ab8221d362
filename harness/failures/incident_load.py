"""Fits the varied load of a failed run to the short runs that try to bring its failure back."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate, pairwise

from msgspec.structs import replace

from splitbrain.harness.config.load_variation import list_flexible_workloads
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.reports.causes.incident import Incident, find_incident
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.varied_load import LoadPeriod

# An idle period that ended longer than this before the incident is not repeated.
MAX_IDLE_DISTANCE_NS = SECOND
HEAVY_RATE_FACTOR = 3
MAX_HEAVY_RATE = 3000.0


def focus_load_on_incident(scenario: Scenario, run: RunFiles) -> Scenario:
    """Returns the scenario with a cycle that starts with the load of the incident, and has no opening."""
    plan = scenario.plan
    if not plan.load_periods or (incident := find_incident(run)) is None:
        return scenario
    opening = [period for period in plan.load_periods if period.is_opening]
    cycle = [period for period in plan.load_periods if not period.is_opening]
    if opening and incident.end_ns <= plan.opening_seconds * SECOND:
        periods = opening
    elif incident.start_ns < plan.opening_seconds * SECOND:
        periods = opening + cycle
    else:
        periods = _rotate_cycle(cycle, incident.start_ns / SECOND - plan.opening_seconds)
    keeps_idling = _has_idled_before(incident, plan, run)
    violated = {finding.subject for finding in run.findings if finding.is_violation}
    focused = tuple(
        replace(
            period,
            is_opening=False,
            idle_seconds=period.idle_seconds if keeps_idling else 0.0,
            resting_workloads=tuple(name for name in period.resting_workloads if name not in violated),
        )
        for period in periods
    )
    return replace(scenario, plan=replace(plan, load_periods=focused, vary_load=()))


def intensify_load(scenario: Scenario) -> Scenario:
    """More operations then meet each race, and an absent node falls further behind, such as behind a snapshot."""
    plan = scenario.plan
    periods = tuple(replace(period, clients=0) for period in plan.load_periods)
    rate = max(plan.rate, min(plan.rate * HEAVY_RATE_FACTOR, MAX_HEAVY_RATE))
    return replace(scenario, plan=replace(plan, rate=rate, load_periods=periods))


def _rotate_cycle(cycle: Sequence[LoadPeriod], seconds: float) -> list[LoadPeriod]:
    """Puts the period first that was planned for this time. Idle periods may have shifted it, so the others stay."""
    ends = list(accumulate(period.seconds for period in cycle))
    first = sum(end <= seconds % ends[-1] for end in ends)
    return [*cycle[first:], *cycle[:first]]


def _has_idled_before(incident: Incident, plan: Plan, run: RunFiles) -> bool:
    idle_ns = max(period.idle_seconds for period in plan.load_periods) * SECOND
    workloads = list_flexible_workloads(plan)
    times_ns = [event.t for event in run.events if event.type == "invoke" and event.workload in workloads]
    return any(
        end_ns - start_ns >= idle_ns
        for start_ns, end_ns in pairwise(times_ns)
        if start_ns <= incident.end_ns and end_ns >= incident.start_ns - MAX_IDLE_DISTANCE_NS
    )

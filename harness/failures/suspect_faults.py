"""Finds the faults that probably caused a violation on real nodes, and builds short scenarios around those faults."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Any

from msgspec.structs import replace

from splitbrain.harness.analysis.findings import Finding, sort_root_causes_first
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.episodes import Episode
from splitbrain.harness.failures.fault_times import scheduled_end_time_ns, scheduled_start_time_ns
from splitbrain.harness.failures.scripted_faults import (
    close_gaps_between_faults,
    extra_run_time_for_slow_faults_ns,
    is_scripted_fault,
)
from splitbrain.harness.faults.fault_type import VARIANT_PARAMETER
from splitbrain.harness.faults.scheduling.rounds import EPISODE_PARAMETER, FORMER_LEADER_PARAMETER, split_round_from_id
from splitbrain.harness.faults.scheduling.schedule import postpone_faults
from splitbrain.harness.faults.targets import find_role_targeted_by_fault
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.causes.backend_outages import find_fault_that_took_backend_down
from splitbrain.harness.reports.counterexample import build_counterexample_table_rows
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.util.units import MILLISECOND, SECOND

LOAD_BEFORE_FAULTS_NS = 1_500 * MILLISECOND
LOAD_AT_END_NS = SECOND
# The longest delay that is expected between a fault and a wrong response that it causes. It is scaled up for slow
# stores.
MAX_VIOLATION_DELAY_NS = 4 * SECOND


def select_primary_violation(findings: Iterable[Finding]) -> Finding:
    """Returns the violation that best explains a failed run, which may have several violations."""
    return next(
        finding
        for finding in sort_root_causes_first(list(findings))
        if finding.outcome == Outcome.VIOLATION and finding.check != Check.CONTROL
    )


def violation_interval_ns(run: RunFiles) -> tuple[int, int]:
    """Returns the start and end of a violation: the span of the conflicting operations, or a single point in time."""
    if (at_ns := select_primary_violation(run.findings).at_ns) is not None:
        return at_ns, at_ns
    times_ms = [time_ms for row in build_counterexample_table_rows(run) for time_ms in (row.start_ms, row.end_ms)]
    times_ns = [round(time_ms * MILLISECOND) for time_ms in times_ms if time_ms is not None]
    fallback_ns = run.broken_invariant.at_ns if run.broken_invariant else run.end_ns
    return min(times_ns, default=fallback_ns), max(times_ns, default=fallback_ns)


def rank_suspect_episodes(scenario: Scenario, run: RunFiles) -> list[Episode]:
    """Returns the episodes that began before the violation, the main suspect first.

    Each begins with its own main suspect. Of an episode that the run has repeated, only one round is returned.
    """
    suspects = _keep_one_round(rank_suspect_faults(scenario, run))
    episodes = []
    while suspects:
        episode = [fault for fault in suspects if _is_same_episode(suspects[0], fault)]
        suspects = [fault for fault in suspects if fault not in episode]
        episodes.append(_record_former_leaders(episode, scenario.plan, run))
    return episodes


def _keep_one_round(suspects: Sequence[Fault]) -> list[Fault]:
    """Keeps the earliest round of each fault, under the id and with the best rank of all its rounds."""
    earliest: dict[str, Fault] = {}
    for fault in suspects:
        first_id, _ = split_round_from_id(fault.id)
        earliest[first_id] = min(fault, earliest.get(first_id, fault), key=scheduled_start_time_ns)
    return [replace(fault, id=first_id) for first_id, fault in earliest.items()]


def _is_same_episode(first: Fault, second: Fault) -> bool:
    if first is second:
        return True
    if is_scripted_fault(first) or is_scripted_fault(second):
        return False
    return max(map(scheduled_start_time_ns, (first, second))) <= min(map(scheduled_end_time_ns, (first, second)))


def _record_former_leaders(episode: Sequence[Fault], plan: Plan, run: RunFiles) -> Episode:
    """Notes in each fault which node led its role when the episode began; see `faults/scheduling/rounds.py`."""
    leader_by_fault = {recorded.id: recorded.resolved.get("leader") for recorded in run.faults}
    role_by_fault = {fault.id: find_role_targeted_by_fault(fault, plan.topology).name for fault in episode}
    leader_by_role: dict[str, str | None] = {}
    for fault in sorted(episode, key=scheduled_start_time_ns):
        leader_by_role.setdefault(role_by_fault[fault.id], leader_by_fault.get(fault.id))
    faults = []
    for fault in episode:
        parameters = fault.parameters
        if leader := leader_by_role[role_by_fault[fault.id]]:
            parameters = {FORMER_LEADER_PARAMETER: leader, EPISODE_PARAMETER: episode[0].id, **parameters}
        faults.append(replace(fault, parameters=parameters))
    return tuple(faults)


def rank_suspect_faults(scenario: Scenario, run: RunFiles) -> list[Fault]:
    """Returns the faults that may have caused the violation, sorted by how close in time they were to it.

    Faults that started after the end of the violation are left out. Each returned fault has its actual times from the
    run.
    """
    spans = {span.id: span for span in run.faults}
    violation_start_ns, violation_end_ns = violation_interval_ns(run)
    suspects = []
    for fault in scenario.faults:
        span = spans.get(fault.id)
        if span is None or span.start_ns > violation_end_ns:
            continue
        end_ns = scenario.plan.faults_end_ns if span.end_ns is None else span.end_ns
        if is_scripted_fault(fault):
            # To keep reruns short, move the fault's planned end to the end of the violation at the latest. This fault
            # has several steps and waits for the cluster after each one, so it may have dragged on once the cluster was
            # broken. The earlier end drops no steps, because a rerun always lets such a fault finish.
            end_ns = min(end_ns, max(violation_end_ns, span.start_ns + 1))
        targets = fault.targets
        if any(target == "actor" or target.startswith("$") for target in targets):
            # This fault's targets are indirect. "actor" means the node whose event started the fault, and "$f3" means
            # the nodes that fault f3 hit. Shrinking may remove that event or f3, so use the names of the nodes that
            # were actually hit.
            targets = tuple(span.nodes)
        suspects.append(replace(fault, at=span.start_ns, until=end_ns, targets=targets))

    # In a system such as an application with a database behind it, the main suspect is a fault that took the database
    # down during the violation: for example, between a write and the read that missed it. Rank such a fault first.
    outage = find_fault_that_took_backend_down(run, violation_start_ns, violation_end_ns)

    def nearest_then_latest_first(fault: Fault) -> tuple[int, int]:
        if outage and fault.id == outage.fault.id:
            return -1, 0
        distance_ns = min(time_gap_to_fault_ns(fault, time_ns) for time_ns in (violation_start_ns, violation_end_ns))
        return distance_ns, -scheduled_start_time_ns(fault)

    return sorted(suspects, key=nearest_then_latest_first)


def time_gap_to_fault_ns(fault: Fault, time_ns: int) -> int:
    """Returns how long before the fault's start or after its end `time_ns` is, or 0 if the fault was active then."""
    return max(0, scheduled_start_time_ns(fault) - time_ns, time_ns - scheduled_end_time_ns(fault))


def shorten_scenario_around_faults(
    scenario: Scenario,
    faults: Sequence[Fault],
    violation_ns: int,
    first_fault_ns: int = LOAD_BEFORE_FAULTS_NS,
    **plan_changes: Any,
) -> Scenario:
    """Returns a short copy of the scenario that contains only `faults`, with the first one at `first_fault_ns`.

    The copy runs long enough for the violation to happen again. `violation_ns` is the time at which it happened in the
    original run.
    """
    original_start_ns = min(map(scheduled_start_time_ns, faults), default=LOAD_BEFORE_FAULTS_NS)
    original_end_ns = max(map(scheduled_end_time_ns, faults), default=LOAD_BEFORE_FAULTS_NS)
    moved_faults = sorted(postpone_faults(faults, first_fault_ns - original_start_ns), key=scheduled_start_time_ns)
    # Shorten long idle periods before and after multi-step faults, such as `crash`. The other gaps between faults stay
    # as they are.
    moved_faults = close_gaps_between_faults(moved_faults, LOAD_BEFORE_FAULTS_NS)
    moved_end_ns = max(map(scheduled_end_time_ns, moved_faults), default=LOAD_BEFORE_FAULTS_NS)
    faults_end_ns = moved_end_ns + extra_run_time_for_slow_faults_ns(moved_faults)

    load_end_ns = faults_end_ns
    # Keep the clients of the shortened run going until the violation is expected, which may be a few seconds after the
    # last fault. That is unnecessary if the original violation appeared in the reads at the very end of the run,
    # because every run performs those reads.
    if violation_ns < scenario.plan.end_ns:
        expected_violation_ns = violation_ns - (original_end_ns - moved_end_ns)
        latest_violation_ns = faults_end_ns + round(MAX_VIOLATION_DELAY_NS * max(1.0, scenario.plan.time_scale))
        load_end_ns = max(faults_end_ns, min(expected_violation_ns, latest_violation_ns))

    plan = replace(
        scenario.plan,
        faults=tuple(dict.fromkeys(_name_fault_in_plan(fault, scenario.plan) for fault in moved_faults)),
        seconds=math.ceil((load_end_ns + LOAD_AT_END_NS) * 10 / SECOND) / 10,
        requested_workloads=(),
        requested_faults=(),
        explicit_fields=(),
        **plan_changes,
    )
    periods = LOAD_BEFORE_FAULTS_NS, faults_end_ns, faults_end_ns
    return replace(scenario, plan=plan, faults=tuple(moved_faults), periods=periods, operations=None)


def _name_fault_in_plan(fault: Fault, plan: Plan) -> str:
    """Returns the `--faults` name for a fault, such as `kill`, or `kill:db:one` for killing one `db` node.

    If a run has tested too little by its planned end, the harness generates more faults from this name. The name
    includes the kind of node, so that those faults hit the same kind as the original fault.
    """
    variant = str(fault.parameters.get(VARIANT_PARAMETER, ""))
    return f"{fault.family}:{variant}" if plan.roles and ":" in variant else fault.family

"""Brings back a failure of real nodes within a time budget, for `replay --budget`.

An attempt is one run that stops at its first violation. The first attempt repeats the main suspect episode. But damage
may show only in a later episode, or need a state that earlier ones have built up. So later attempts add more suspects,
a heavier load and stand-ins, and end with the run as it was recorded. Then the series begins again, with longer runs
and the next suspect. If threads were held, two attempts of each series hold only the most suspect places.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.cluster import Fault
from splitbrain.harness.diagnosis.anomalies import get_anomaly_type
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.presence import Presence
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.episode_names import name_holds
from splitbrain.harness.failures.episodes import LOAD_BEFORE_FAULTS_NS, Episode, build_repeating_scenario
from splitbrain.harness.failures.held_places import FEW_PLACES, HeldPlaces
from splitbrain.harness.failures.incident_load import focus_load_on_incident, intensify_load
from splitbrain.harness.failures.replay import (
    ReplayStatistics,
    compute_replay_statistics,
    judge_replay,
    prepare_real_replay,
)
from splitbrain.harness.failures.replay_scenario_loader import ReplaySource
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields
from splitbrain.harness.failures.stand_ins import choose_stand_ins
from splitbrain.harness.failures.suspect_faults import rank_suspect_episodes
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import describe_fault
from splitbrain.harness.faults.crashes.records import CrashParameters
from splitbrain.harness.faults.process.pause import PAUSE
from splitbrain.harness.faults.scheduling.rounds import split_round_from_id
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.causes.incident import Symptom, find_incident
from splitbrain.harness.reports.run_loader import RunFiles, read_run
from splitbrain.harness.runner.real_cluster_session import CLUSTER_OPENERS
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.runner.series import RunSeries, open_series
from splitbrain.harness.search.allowed_faults import excluded_fault_types
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.text import format_count, join_with_and
from splitbrain.harness.util.units import SECOND

# An attempt has time for this many rounds, within about these limits. The limits are scaled up for slow stores.
WANTED_ROUNDS = 6
MIN_ATTEMPT_SECONDS = 15.0
MAX_ATTEMPT_SECONDS = 20.0
FEW_SUSPECTS = 3
MANY_SUSPECTS = 9
# The workload that shows these is a matter of chance, and another may show them better: a register overwrites a loss.
ANOMALIES_OF_ANY_WORKLOAD = frozenset({rules.LOST, *rules.GENERAL}) - {rules.STALE}
MAX_NAMED_FAULTS = 3
MAX_ERRORS_IN_A_ROW = 3
MIN_OVERHEAD_SECONDS = 3.0  # for the start, the recovery and the checks of a run
MAX_SKIPPED_ATTEMPTS = 8  # more than a series has


class Attempt(msgspec.Struct, frozen=True):
    """What one run has tried. The field names are keys of `replay --budget --json`."""

    faults: str
    rounds: int  # those in which a fault took effect
    same: bool
    possible: bool = False  # The failure is only possibly the same.


class Recurrence(NamedTuple):
    attempts: list[Attempt]  # one for each of `statistics.runs`
    statistics: ReplayStatistics
    seconds: float


def plan_attempts(scenario: Scenario, run: RunFiles) -> Iterator[list[Scenario]]:
    """Yields endless series of scenarios. The main suspect is usually right, so it gets two attempts in each."""
    usual = focus_load_on_incident(scenario, run)
    suspects = rank_suspect_episodes(usual, run)
    if PAUSE.name not in excluded_fault_types(usual.plan):  # A crash promotes its node by pausing others.
        suspects = _promote_crashed_nodes(suspects, run)
    # An external cluster gets nothing that the user did not ask for.
    is_own_cluster = scenario.plan.cluster in CLUSTER_OPENERS
    heavy = intensify_load(usual) if is_own_cluster else usual
    stand_ins = choose_stand_ins(usual.plan, run) if is_own_cluster else []
    places = HeldPlaces(run)
    for number in itertools.count():
        stretch = 2 if number else 1
        # A heavy load can also hide damage, for example by an early snapshot that replaces it.
        alternating = usual if number % 2 else heavy
        series = []
        if number and len(suspects) > 1:
            series.append(_build_attempt(usual, [suspects[1 + (number - 1) % (len(suspects) - 1)]], 1))
        series.append(_keep_violated_workloads(_build_attempt(usual, suspects[:1], stretch), run.findings))
        if stand_ins:
            series.append(_build_attempt(alternating, stand_ins, stretch))
        if len(suspects) > 1:
            series.append(_build_attempt(alternating, suspects[:FEW_SUSPECTS], stretch))
        series.append(_build_attempt(alternating, suspects[:1], stretch))
        if len(suspects) > FEW_SUSPECTS:
            series.append(_build_attempt(usual, suspects[: MANY_SUSPECTS * (number + 1)], stretch))
        if holds := places.build_episode(suspects, 1):
            wider = places.build_episode(suspects, FEW_PLACES ** (number + 1))
            first, second = (0, 1) if places.is_main_suspect(suspects) else (1, len(series) + 1)
            series.insert(first, _build_attempt(usual, [holds], stretch))
            series.insert(second, _build_attempt(alternating, [wider], stretch))
        yield series


def _promote_crashed_nodes(episodes: list[Episode], run: RunFiles) -> list[Episode]:
    """Wrong data may show only while its node leads. In the failed run, a lucky election may have seen to that."""
    incident = find_incident(run)
    if incident is None or incident.symptom is not Symptom.WRONG_STATE:
        return episodes

    def promote(fault: Fault) -> Fault:
        crash = CrashParameters.from_fault(fault)
        if crash.point is None or crash.spares_majority:
            return fault
        return replace(fault, parameters={**fault.parameters, "promote": True})

    return [tuple(map(promote, episode)) for episode in episodes]


def _build_attempt(scenario: Scenario, episodes: Sequence[Episode], stretch: int) -> Scenario:
    scale = max(1.0, scenario.plan.time_scale)
    round_seconds = build_repeating_scenario(scenario, episodes, 0).round_ns / SECOND
    seconds = stretch * min(
        max(WANTED_ROUNDS * round_seconds, scale * MIN_ATTEMPT_SECONDS), scale * MAX_ATTEMPT_SECONDS
    )
    if round_seconds:
        # Time for part of a round would pass without faults.
        seconds = round(seconds / round_seconds) * round_seconds + LOAD_BEFORE_FAULTS_NS / SECOND
    return build_repeating_scenario(scenario, episodes, seconds)


def _keep_violated_workloads(scenario: Scenario, findings: Sequence[Finding]) -> Scenario:
    """Gives the whole rate to the workloads that have shown a violation."""
    anomalies = [finding for finding in findings if finding.is_violation and finding.check == Check.HISTORY]
    if any(get_anomaly_type(finding.rule).canonical_name in ANOMALIES_OF_ANY_WORKLOAD for finding in anomalies):
        return scenario
    violated = {finding.subject for finding in anomalies}
    workloads = tuple(name for name in scenario.plan.workloads if name in violated)
    return replace_scenario_fields(scenario, workloads=workloads or scenario.plan.workloads)


def replay_until_failure_recurs(
    source: ReplaySource,
    cluster: str,
    budget_seconds: float,
    results_folder: Path,
    build: str,
    progress: ProgressReporter,
    argv: list[str],
    start_seconds: float | None = None,
) -> Recurrence:
    """Makes attempts until one shows the same failure. The first one starts even if it cannot fit the budget.

    A scenario file or a simulated run has no suspects, and is repeated as it is.
    """
    recorded, schedule, command = prepare_real_replay(source, cluster, results_folder, build, progress)
    command += f" --budget {budget_seconds:g}"
    scenarios: Iterator[Scenario] = itertools.repeat(recorded)
    if recorded.signature and source.run_folder and source.scenario.plan.cluster != "sim":
        last_resort = [recorded] if recorded.plan.seconds < budget_seconds / 2 else []
        all_series = plan_attempts(recorded, read_run(source.run_folder))
        scenarios = itertools.chain.from_iterable(planned + last_resort for planned in all_series)
    attempts: list[Attempt] = []

    def run_attempt(scenario: Scenario) -> RunResult:
        faults = "the recorded schedule" if scenario is recorded else _describe_faults(scenario)
        if scenario.plan.rate != recorded.plan.rate:
            faults += f" at --rate {scenario.plan.rate:g}"
        progress.print_message(f"try {len(attempts) + 1}: {faults}, for up to {scenario.plan.seconds:.0f} s")
        # Another bug that shows sooner would end every run too early.
        stops = all(result.outcome != Outcome.VIOLATION for result in series.results)
        scenario = replace_scenario_fields(scenario, stop_at_violation=stops)
        result = run_scenario(scenario, progress, argv, command, report="unless-pass")
        answer, rounds = judge_replay(recorded, result), _count_effective_rounds(Path(result.run))
        attempts.append(Attempt(faults, rounds, answer.is_same_or_related, answer.presence is Presence.RELATED))
        return result

    with open_series(budget_seconds, keep_interrupted=True, start_seconds=start_seconds) as series:
        for _ in series.run_each(fit_to_budget(scenarios, series), run_attempt):
            last_outcomes = [earlier.outcome for earlier in series.results[-MAX_ERRORS_IN_A_ROW:]]
            if attempts[-1].same or last_outcomes.count(Outcome.INFRASTRUCTURE) == MAX_ERRORS_IN_A_ROW:
                break
    statistics = compute_replay_statistics(cluster, recorded, series.results, schedule)
    return Recurrence(attempts, statistics, series.elapsed_seconds)


def fit_to_budget(scenarios: Iterator[Scenario], series: RunSeries) -> Iterator[Scenario]:
    """Shortens or skips the attempts that would outlast the budget, if their overhead is the largest so far."""
    overhead_seconds, skipped_count = MIN_OVERHEAD_SECONDS, 0
    for planned in scenarios:
        start_seconds = series.elapsed_seconds
        spare_seconds = math.floor(series.budget_seconds - start_seconds - overhead_seconds)
        scenario = planned
        if (
            planned.plan.seconds > spare_seconds
            and planned.operations is None
            and (planned.round_ns or not planned.faults)
        ):
            scenario = build_repeating_scenario(planned, [planned.faults], spare_seconds)
        if series.results and scenario.plan.seconds > spare_seconds:
            skipped_count += 1
            if skipped_count == MAX_SKIPPED_ATTEMPTS:
                return
            continue
        yield scenario
        overhead_seconds = max(overhead_seconds, series.elapsed_seconds - start_seconds - scenario.plan.seconds)


def _describe_faults(scenario: Scenario) -> str:
    if not scenario.faults:
        return "no faults"
    if len(scenario.faults) > MAX_NAMED_FAULTS:
        return f"{format_count(len(scenario.faults), 'fault')} from before the violation"
    has_leader = scenario.plan.has_leader
    labels = {fault.id: name_holds(fault) or describe_fault(fault, has_leader=has_leader) for fault in scenario.faults}
    return join_with_and([f"{fault_id} ({label})" for fault_id, label in labels.items()])


def _count_effective_rounds(run_folder: Path) -> int:
    steps = read_json_lines(run_folder / "faults.jsonl")
    return len({split_round_from_id(step["fault"])[1] for step in steps if step["phase"] == FaultPhase.TOOK_EFFECT})

"""Makes an experiment for each violation on real nodes whose conditions are open, after a campaign's last run."""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.harness.campaigns.campaign_outcome import CampaignReport
from splitbrain.harness.campaigns.sightings import GroupStatus, judge_sightings
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.failures.experiment import (
    EXPERIMENT_BUDGET_SHARE,
    MAX_EXPERIMENT_SECONDS,
    can_experiment_with,
    estimate_experiment_seconds,
    run_experiment,
)
from splitbrain.harness.reports.causes.experiment import read_experiment
from splitbrain.harness.util.progress import ProgressReporter

# Not every run of an experiment goes as hoped, and a second condition takes further runs.
RESERVE_FACTOR = 3
MIN_RESERVE_FACTOR = 1.5


class _Subject(NamedTuple):
    signature: str
    cell: int
    run: Path
    is_known: bool


def compute_reserved_seconds(results: CampaignResults, known: Sequence[KnownFailure], budget_seconds: float) -> float:
    """Returns how long before the end of its budget a campaign stops starting runs, given its failures so far."""
    if not any(can_experiment_with(results.cells[cell].plan) for cell, _ in results.buckets):
        return 0.0
    return _compute_reserved_seconds(
        results, tuple(_select_subjects(results, known)), budget_seconds, results.run_count
    )


@lru_cache(maxsize=1)  # The dispatcher asks several times a second, but the answer changes only with a run.
def _compute_reserved_seconds(
    results: CampaignResults, subjects: Sequence[_Subject], budget_seconds: float, _run_count: int
) -> float:
    share_seconds = EXPERIMENT_BUDGET_SHARE * budget_seconds
    limit_seconds = min(share_seconds, budget_seconds - results.elapsed_seconds, MAX_EXPERIMENT_SECONDS)
    estimates = [_estimate_seconds(results, subject) for subject in subjects]
    feasible = [seconds for seconds in estimates if seconds and seconds <= limit_seconds]
    if not feasible:
        return 0.0
    wanted_seconds = sum(min(RESERVE_FACTOR * seconds, MAX_EXPERIMENT_SECONDS) for seconds in feasible)
    # The last run ends within the reserve, and must leave enough of it.
    run_seconds = max(record.wall_seconds for each in subjects for record in results.records_by_cell[each.cell][-1:])
    return max(min(share_seconds, wanted_seconds), min(share_seconds, MIN_RESERVE_FACTOR * feasible[0]) + run_seconds)


def compute_total_budget_seconds(report: CampaignReport) -> float:
    """A campaign without a time budget goes on for at most half as long as its runs took."""
    return report.metadata.budget_seconds or report.results.elapsed_seconds / (1 - EXPERIMENT_BUDGET_SHARE)


def run_experiments_on_new_failures(
    report: CampaignReport, progress: ProgressReporter, seconds_since_runs: float = 0.0
) -> None:
    """Ctrl-C stops the experiments, but not the campaign. A campaign that was killed continues them when it resumes."""
    results = report.results
    subjects = _select_subjects(results, report.known)
    earlier_experiments = filter(None, (read_experiment(subject.run) for subject in subjects))
    spent_seconds = results.elapsed_seconds + sum(experiment.wall_seconds for experiment in earlier_experiments)
    deadline = time.monotonic() + compute_total_budget_seconds(report) - spent_seconds - seconds_since_runs
    try:
        subjects = [subject for subject in subjects if not subject.is_known or _estimate_seconds(results, subject)]
        for index, subject in enumerate(subjects):
            progress.print_message(f"experiment {index + 1} of {len(subjects)}: {subject.signature}")
            # If time is short, it is better to decide some experiments than to begin all of them.
            wanted_seconds = RESERVE_FACTOR * (_estimate_seconds(results, subject) or 0)
            remaining_seconds = deadline - time.monotonic()
            seconds = min(remaining_seconds, max(wanted_seconds, remaining_seconds / (len(subjects) - index)))
            run_experiment(subject.run, report.folder.parent, seconds, progress, _list_observations(results, subject))
    except KeyboardInterrupt:
        progress.print_message("interrupted: the remaining experiments are left out")


def add_violations_of_experiments(report: CampaignReport) -> CampaignReport:
    """Returns the report with a group for each violation that only an experiment has met."""
    results = report.results
    examples = (example for bucket in results.buckets.values() for example in bucket.examples.values())
    subjects = {example.run: example for example in examples if not example.is_unexplained}
    for run, example in subjects.items():
        if run and (experiment := read_experiment(Path(run))):
            results.add_experiment(example, experiment)
    results.apply_marks(report.known)
    return replace(report, groups=results.group_failures())


def _select_subjects(results: CampaignResults, known: Sequence[KnownFailure]) -> list[_Subject]:
    """Returns the new failures first. Chaos finds the conditions of known ones by itself, since it avoids them."""
    subjects = []
    for group in results.group_failures():
        bucket = group.best_bucket
        example, plan = bucket.example, results.cells[bucket.cell].plan
        if example.is_unexplained or not (example.run and example.is_primary and can_experiment_with(plan)):
            continue
        is_known = judge_sightings(known, bucket.examples) == GroupStatus.KNOWN
        marks = (mark for sighting in bucket.examples for mark in sighting.find_entries(known))
        if not is_known or (CHAOS not in plan.faults and any(mark.is_provisional for mark in marks)):
            subjects.append(_Subject(bucket.signature, bucket.cell, Path(example.run), is_known))
    return sorted(subjects, key=lambda subject: subject.is_known)


def _estimate_seconds(results: CampaignResults, subject: _Subject) -> float | None:
    observations = _list_observations(results, subject)
    return estimate_experiment_seconds(subject.run, results.folder.parent, observations, is_known=subject.is_known)


def _list_observations(results: CampaignResults, subject: _Subject) -> list[Observation]:
    return [record.observation for record in results.records_by_cell[subject.cell] if record.observation]

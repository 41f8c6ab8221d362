"""Makes an experiment for each new group of failures on real nodes, after a campaign's last run."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.campaigns.campaign_outcome import CampaignReport
from splitbrain.harness.campaigns.known_failures import KnownFailure
from splitbrain.harness.campaigns.sightings import GroupStatus, judge_sightings
from splitbrain.harness.campaigns.tallies import CampaignResults, FailureBucket
from splitbrain.harness.failures.experiment import (
    EXPERIMENT_BUDGET_SHARE,
    MAX_EXPERIMENT_SECONDS,
    can_experiment_with,
    run_experiment,
)
from splitbrain.harness.reports.causes.experiment import read_experiment
from splitbrain.harness.util.progress import ProgressReporter

# If time is short, it is better to decide some experiments than to begin all of them.
MIN_SECONDS_PER_GROUP = 180.0


def compute_reserved_seconds(results: CampaignResults, known: Sequence[KnownFailure], budget_seconds: float) -> float:
    """Returns how long before the end of its budget a campaign stops starting runs, given its failures so far."""
    signatures = {bucket.signature for bucket in results.buckets.values() if _needs_experiment(results, known, bucket)}
    return min(EXPERIMENT_BUDGET_SHARE * budget_seconds, MAX_EXPERIMENT_SECONDS * len(signatures))


def run_experiments_on_new_failures(report: CampaignReport, progress: ProgressReporter) -> None:
    """Ctrl-C stops the experiments, but not the campaign. A campaign that was killed continues them when it resumes."""
    results = report.results
    buckets = [
        group.best_bucket for group in report.groups if _needs_experiment(results, report.known, group.best_bucket)
    ]
    budget_seconds = report.metadata.budget_seconds or results.elapsed_seconds / (1 - EXPERIMENT_BUDGET_SHARE)
    earlier_experiments = filter(None, (read_experiment(Path(bucket.example.run)) for bucket in buckets))
    spent_seconds = results.elapsed_seconds + sum(experiment.wall_seconds for experiment in earlier_experiments)
    deadline = time.monotonic() + budget_seconds - spent_seconds
    try:
        for index, bucket in enumerate(buckets):
            progress.print_message(f"cause {index + 1} of {len(buckets)}: {bucket.signature}")
            remaining_seconds = deadline - time.monotonic()
            seconds = min(remaining_seconds, max(MIN_SECONDS_PER_GROUP, remaining_seconds / (len(buckets) - index)))
            run_experiment(Path(bucket.example.run), report.folder.parent, seconds, progress)
    except KeyboardInterrupt:
        progress.print_message("interrupted: the remaining experiments are left out")


def add_violations_of_experiments(report: CampaignReport) -> CampaignReport:
    """Returns the report with a group for each violation that only an experiment has met."""
    results = report.results
    subjects = {example.run: example for bucket in results.buckets.values() for example in bucket.examples.values()}
    for run, example in subjects.items():
        if run and (experiment := read_experiment(Path(run))):
            results.add_experiment(example, experiment)
    results.apply_marks(report.known)
    return replace(report, groups=results.group_failures())


def _needs_experiment(results: CampaignResults, known: Sequence[KnownFailure], bucket: FailureBucket) -> bool:
    example = bucket.example
    if not (example.run and example.is_primary and can_experiment_with(results.cells[bucket.cell].plan)):
        return False
    return judge_sightings(known, bucket.examples) != GroupStatus.KNOWN

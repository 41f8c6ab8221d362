"""Reduces one example of each newly found simulator failure to a minimal scenario, at the end of a campaign."""

from __future__ import annotations

import logging
from functools import lru_cache
from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.campaigns.campaign_outcome import CampaignReport
from splitbrain.harness.campaigns.sightings import GroupStatus, judge_sightings
from splitbrain.harness.campaigns.tallies import CampaignResults, FailureBucket, FailureGroup
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.driver.scenario import encode_scenario
from splitbrain.harness.failures.scenario_file import decode_scenario
from splitbrain.harness.failures.shrink.simulated import ShrinkEnd, shrink_simulated_run
from splitbrain.harness.failures.shrink.simulated_experiment import record_experiment_from_shrinking
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress

logger = logging.getLogger("splitbrain")

# The time that a campaign may spend on minimizing new failures after its last run, as a fraction of its running time.
# Each failure gets an equal share, clamped between MIN_SECONDS_PER_GROUP and MAX_SECONDS_PER_GROUP.
SHRINK_TIME_FRACTION = 0.1
MIN_SECONDS_PER_GROUP = 5.0
MAX_SECONDS_PER_GROUP = 60.0
SHRUNK_SCENARIO_FILE = "smallest.json"


@lru_cache(maxsize=1)  # The dispatcher asks several times a second, but the answer changes only with a run.
def estimate_shrink_seconds(results: CampaignResults, known: tuple[KnownFailure, ...], _run_count: int) -> float:
    buckets = (each for each in results.buckets.values() if results.cells[each.cell].plan.cluster == "sim")
    count = len({each.signature for each in buckets if judge_sightings(known, each.examples) != GroupStatus.KNOWN})
    return count and count * _compute_seconds_per_group(results, count)


def _compute_seconds_per_group(results: CampaignResults, group_count: int) -> float:
    seconds = SHRINK_TIME_FRACTION * results.elapsed_seconds / group_count
    return min(MAX_SECONDS_PER_GROUP, max(MIN_SECONDS_PER_GROUP, seconds))


def shrink_new_failures(report: CampaignReport, progress: ProgressReporter) -> None:
    """Shrinks one example of each new failure. Ctrl-C stops the shrinking, but not the campaign."""
    groups = [group for group in report.groups if _should_shrink_group(report, group)]
    for number, group in enumerate(groups, 1):
        progress.print_message(f"minimal scenario {number} of {len(groups)}: {group.signatures[0]}")
        try:
            _shrink_example(group.best_bucket, _compute_seconds_per_group(report.results, len(groups)))
        except KeyboardInterrupt:
            progress.print_message("interrupted: the remaining failures are not shrunk")
            return


def _should_shrink_group(report: CampaignReport, group: FailureGroup) -> bool:
    example = group.best_bucket.example
    is_simulated = report.metadata.cells[example.cell].plan.cluster == "sim"
    return bool(is_simulated and example.run and not example.is_unexplained and group.status != GroupStatus.KNOWN)


def _shrink_example(bucket: FailureBucket, budget_seconds: float) -> None:
    """Shrinks the bucket's example. At Ctrl-C, saves the smallest scenario so far and raises `KeyboardInterrupt`."""
    folder = Path(bucket.example.run)
    try:
        scenario = decode_scenario((folder / "scenario.json").read_bytes())
        if scenario.failure is None:
            return
        result = shrink_simulated_run(scenario, budget_seconds, SilentProgress())
    except (OSError, UsageError, ClusterError):
        # The scenario could not be reduced, for example because the failure rarely recurs, or because the run tested
        # another git revision. The report then shows the original, longer run as the example of this failure.
        return
    path = folder / SHRUNK_SCENARIO_FILE
    path.write_bytes(encode_scenario(result.scenario))
    bucket.example = replace(bucket.example, scenario=str(path), story=result.scenario.summary)
    try:
        record_experiment_from_shrinking(folder, result)
    except Exception:  # Nothing may keep the campaign from reporting the failure itself.
        logger.exception("the cause could not be added to %s", folder)
    if result.ended_by == ShrinkEnd.INTERRUPT:
        raise KeyboardInterrupt

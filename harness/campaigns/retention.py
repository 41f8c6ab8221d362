"""Frees the space that a campaign's runs take: as its `[keep]` table says, and whenever the disk is nearly full.

`[keep]` deletes whole runs, but never a failing one for its age alone. Without it, only the nodes' logs and data go.
Passing runs go first, and older runs before newer ones. The example of each failure stays, and so do a campaign's
summary, tables and pages.
"""

from __future__ import annotations

import datetime as dt
import shutil
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

import msgspec

from splitbrain.harness.campaigns.bisection.record import BISECTIONS_FOLDER
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport, derive_night_lives, summarize_failure_groups
from splitbrain.harness.campaigns.config import Campaign, Retention
from splitbrain.harness.campaigns.failure_groups import COMPARISONS_FOLDER, METADATA_FILE, list_campaign_folders
from splitbrain.harness.campaigns.history.lives import derive_lives
from splitbrain.harness.campaigns.history.nights import read_night
from splitbrain.harness.campaigns.killed_runs import limit_node_files
from splitbrain.harness.campaigns.output.failure_pages import list_example_runs
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata, read_campaign_metadata
from splitbrain.harness.campaigns.sightings import Target
from splitbrain.harness.clusters.output_masking import mask_folder
from splitbrain.harness.diagnosis.failure import name_failure
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.diagnosis.signatures import select_failures
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.run_index import FOLDER_TIME_FORMAT
from splitbrain.harness.reports.stored_run import try_read_stored_run
from splitbrain.harness.run_dir import MIN_FREE_BYTES
from splitbrain.harness.run_pruning import delete_node_files
from splitbrain.harness.util.files import lock_folder
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.secrets.references import list_known_secrets
from splitbrain.harness.util.text import format_count

GIGABYTE = 10**9
# A night should have this much space beyond what one run needs, or this share of a small disk.
WANTED_FREE_BYTES = 2 * GIGABYTE
WANTED_FREE_SHARE = 0.1
RUN_PATTERNS = ("*/run.json", f"{COMPARISONS_FOLDER}/*/*/run.json", f"{BISECTIONS_FOLDER}/*/*/run.json")


class _DeletableRun(msgspec.Struct, frozen=True):
    folder: Path
    started: dt.datetime
    size_bytes: int
    failure_signature: str | None  # A short label for the run's failures, or None if it had none.
    is_finished: bool
    may_be_pruned: bool

    @property
    def value(self) -> tuple[bool, bool]:
        """A run of a bisection has no report, and is no night's example."""
        return self.failure_signature is not None, self.folder.parents[1].name != BISECTIONS_FOLDER


def delete_expired_runs(report: CampaignReport, retention: Retention, progress: ProgressReporter) -> None:
    """Applies `[keep]` after a night, to its runs and to those of earlier campaigns with the same name."""
    prune_killed_runs(report.folder, report.metadata)
    if not retention.days and not retention.gigabytes:
        return
    results = report.folder.parent
    examples = {bucket.example.run for bucket in report.results.buckets.values()}
    lives = derive_night_lives(report, summarize_failure_groups(report)).values()
    examples.update(str(results / run) for run in list_example_runs(lives))
    runs = _list_deletable_runs(results, report.metadata.campaign, report.known, examples)
    for sentence in _apply_retention(runs, retention):
        progress.print_message(sentence)


def prune_killed_runs(night: Path, metadata: CampaignMetadata | None) -> int:
    """Returns the number of bytes removed. A run may also have been killed after it had stored its outcome."""
    mask_unfinished_runs(night)
    return sum(map(limit_node_files, _list_run_folders(night))) if metadata and metadata.may_be_pruned else 0


def mask_unfinished_runs(night: Path) -> None:
    """The process that does this after a kill may have died too, or may be on another machine."""
    for folder in _list_unfinished_runs(night) if list_known_secrets() else ():
        mask_folder(folder)


def _list_unfinished_runs(night: Path) -> list[Path]:
    stored = {folder: try_read_stored_run(folder) for folder in _list_run_folders(night)}
    return [folder for folder, run in stored.items() if not run or not run.outcome]


def make_room(results: Path, campaign: Campaign, known: Sequence[KnownFailure]) -> Iterator[str]:
    """Frees space before a night if there is little, and says what it has deleted."""
    if not _lacks_space(results):
        return
    if removed := sum(prune_killed_runs(*night) for night in _lock_idle_nights(results, campaign.name)):
        yield f"The disk was nearly full, so the nodes' files of killed runs were cut ({removed / GIGABYTE:.2g} GB)."
    nights = [night for night in map(read_night, list_campaign_folders(results, campaign.name)) if night]
    lives = derive_lives(results, [night for night in nights if night.ended], known).values()
    examples = {str(results / run) for run in list_example_runs(lives)}
    runs = _list_deletable_runs(results, campaign.name, known, examples)
    yield from _apply_retention(runs, campaign.keep)
    runs = [run for run in runs if run.folder.exists()]
    last_failures = {run.failure_signature: run for run in runs if run.failure_signature is not None}.values()
    removed_bytes = []
    for run in sorted(runs, key=lambda run: (run.failure_signature is not None, not run.is_finished)):
        if run.may_be_pruned and run not in last_failures and _lacks_space(results):
            removed_bytes.append(delete_node_files(run.folder))
    if count := sum(map(bool, removed_bytes)):
        yield (
            f"The disk was nearly full, so the nodes' logs and data of {format_count(count, 'run')} were deleted"
            f" ({sum(removed_bytes) / GIGABYTE:.2g} GB)."
        )


def _lacks_space(results: Path) -> bool:
    usage = shutil.disk_usage(results)
    return usage.free < MIN_FREE_BYTES + min(WANTED_FREE_BYTES, WANTED_FREE_SHARE * usage.total)


def _apply_retention(runs_oldest_first: list[_DeletableRun], retention: Retention) -> Iterator[str]:
    """An unfinished run stays, because it may be the only trace of a failure."""
    runs = [run for run in runs_oldest_first if run.is_finished]
    expired = []
    if retention.days:
        cutoff = dt.datetime.now(dt.UTC) - dt.timedelta(days=retention.days)
        expired = [run for run in runs if run.failure_signature is None and run.started < cutoff]
    if retention.gigabytes:
        remaining = [run for run in runs if run not in expired]
        expired += _select_runs_over_size_limit(remaining, retention.gigabytes * GIGABYTE)
    for run in expired:
        shutil.rmtree(run.folder, ignore_errors=True)
    if expired:
        gigabytes = sum(run.size_bytes for run in expired) / GIGABYTE
        yield (
            f"Removed the folders of {format_count(len(expired), 'run')} ({gigabytes:.2g} GB),"
            " as the campaign's [keep] table requests."
        )


def _select_runs_over_size_limit(runs_oldest_first: list[_DeletableRun], max_bytes: float) -> list[_DeletableRun]:
    """Chooses runs to delete so that the rest fit into `max_bytes`. Runs without a failure are chosen first.

    The last remaining run of each distinct failure is kept, even if the limit is then exceeded.
    """
    total_bytes = sum(run.size_bytes for run in runs_oldest_first)
    runs_per_signature = Counter(run.failure_signature for run in runs_oldest_first)
    selected = []
    for run in sorted(runs_oldest_first, key=lambda run: run.value):
        if total_bytes <= max_bytes:
            break
        if run.failure_signature is not None and runs_per_signature[run.failure_signature] == 1:
            continue
        runs_per_signature[run.failure_signature] -= 1
        total_bytes -= run.size_bytes
        selected.append(run)
    return selected


def _list_run_folders(night: Path) -> list[Path]:
    return [path.parent for pattern in RUN_PATTERNS for path in night.glob(pattern)]


def _lock_idle_nights(results: Path, campaign: str) -> Iterator[tuple[Path, CampaignMetadata | None]]:
    """Holds the lock of each night until the next is asked for."""
    for night in list_campaign_folders(results, campaign):
        if (night / METADATA_FILE).exists():
            with lock_folder(night, wait=False) as has_lock:
                if has_lock:
                    yield night, read_campaign_metadata(night)


def _list_deletable_runs(
    results: Path, campaign: str, known: Sequence[KnownFailure], examples: Collection[str]
) -> list[_DeletableRun]:
    """Returns the oldest first. Leaves out the examples, and the runs of nights that are in progress."""
    runs = []
    for night, metadata in _lock_idle_nights(results, campaign):
        may_be_pruned = bool(metadata and metadata.may_be_pruned)
        folders = (folder for folder in _list_run_folders(night) if str(folder) not in examples)
        runs += [_inspect_run_folder(folder, known, may_be_pruned=may_be_pruned) for folder in folders]
    return sorted(filter(None, runs), key=lambda run: run.started)


def _inspect_run_folder(folder: Path, known: Sequence[KnownFailure], *, may_be_pruned: bool) -> _DeletableRun | None:
    try:
        started = dt.datetime.strptime(folder.name.split("-", 1)[0], FOLDER_TIME_FORMAT).replace(tzinfo=dt.UTC)
        size_bytes = sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())
    except (OSError, ValueError):
        return None
    stored, signature = try_read_stored_run(folder), None
    if stored is None or not stored.outcome:
        return _DeletableRun(folder, started, size_bytes, signature, is_finished=False, may_be_pruned=may_be_pruned)
    failures = select_failures(stored.findings)
    if failures or stored.outcome == Outcome.VIOLATION:
        target = Target.of(stored.plan)
        sightings = [
            target.find_sighting(name, stored.observation, stored.findings, is_unexplained=finding.is_unexplained)
            for name, finding in failures.items()
        ]
        names = [name_failure(name, is_unexplained=finding.is_unexplained) for name, finding in failures.items()]
        differences = filter(None, (sighting.describe_difference(known) for sighting in sightings))
        signature = "; ".join([stored.plan.system, *names, *differences])
    return _DeletableRun(folder, started, size_bytes, signature, is_finished=True, may_be_pruned=may_be_pruned)

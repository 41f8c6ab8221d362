"""Deletes run folders that are too old or take too much disk space, according to a campaign's `[keep]` table.

A failing run is never deleted for its age alone. To free space, passing runs are deleted first, and older runs before
newer ones. At least one run is kept for each distinct failure. A campaign's summary, tables and pages are never
deleted.
"""

from __future__ import annotations

import datetime as dt
import shutil
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import msgspec

from splitbrain.harness.campaigns.bisection.record import BISECTIONS_FOLDER
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport, derive_night_lives, summarize_failure_groups
from splitbrain.harness.campaigns.config import Retention
from splitbrain.harness.campaigns.failure_groups import COMPARISONS_FOLDER, METADATA_FILE, list_campaign_folders
from splitbrain.harness.campaigns.known_failures import KnownFailure
from splitbrain.harness.campaigns.output.failure_pages import list_example_runs
from splitbrain.harness.campaigns.recovery import try_read_stored_run
from splitbrain.harness.campaigns.sightings import Target
from splitbrain.harness.diagnosis.failure import name_failure
from splitbrain.harness.diagnosis.signatures import select_failures
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.run_index import FOLDER_TIME_FORMAT
from splitbrain.harness.util.files import lock_folder
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.text import format_count

GIGABYTE = 10**9
RUN_PATTERNS = ("*/run.json", f"{COMPARISONS_FOLDER}/*/*/run.json", f"{BISECTIONS_FOLDER}/*/*/run.json")


class _DeletableRun(msgspec.Struct, frozen=True):
    folder: Path
    started: dt.datetime
    size_bytes: int
    failure_signature: str | None  # A short label for the run's failures, or None if it had none.

    @property
    def value(self) -> tuple[bool, bool]:
        """A run of a bisection has no report, and is no night's example."""
        return self.failure_signature is not None, self.folder.parents[1].name != BISECTIONS_FOLDER


def delete_expired_runs(report: CampaignReport, retention: Retention, progress: ProgressReporter) -> None:
    """Deletes the run folders that exceed the campaign's limits on age and disk space.

    Runs from earlier campaigns with the same name are included.
    """
    if not retention.days and not retention.gigabytes:
        return
    runs = sorted(_list_deletable_runs(report), key=lambda run: run.started)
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
        progress.print_message(
            f"removed the folders of {format_count(len(expired), 'run')} ({gigabytes:.2g} GB),"
            " as the campaign's [keep] table requests"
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


def _list_deletable_runs(report: CampaignReport) -> list[_DeletableRun]:
    """Lists the run folders that may be deleted to save space, from all campaigns with this campaign's name.

    The list leaves out the runs of campaigns that are still in progress. It also leaves out the runs that this
    night or the page of any failure shows as an example.
    """
    example_folders = {bucket.example.run for bucket in report.results.buckets.values()}
    lives = derive_night_lives(report, summarize_failure_groups(report)).values()
    example_folders.update(str(report.folder.parent / run) for run in list_example_runs(lives))
    runs = []
    for folder in list_campaign_folders(report.folder.parent, report.metadata.campaign):
        if not (folder / METADATA_FILE).exists():
            continue
        with lock_folder(folder, wait=False) as has_lock:
            if not has_lock:
                continue
            for path in (path for pattern in RUN_PATTERNS for path in folder.glob(pattern)):
                if str(path.parent) not in example_folders and (run := _inspect_run_folder(path.parent, report.known)):
                    runs.append(run)
    return runs


def _inspect_run_folder(folder: Path, known: Sequence[KnownFailure]) -> _DeletableRun | None:
    """Returns the start time, size and failure of a run, which decide whether its folder is deleted.

    Returns None if the run is unreadable or unfinished. Such a folder is never deleted, because it may be the only
    trace of a failure.
    """
    stored = try_read_stored_run(folder / "run.json")
    if stored is None or not stored.outcome:
        return None
    try:
        started = dt.datetime.strptime(folder.name.split("-", 1)[0], FOLDER_TIME_FORMAT).replace(tzinfo=dt.UTC)
        size_bytes = sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())
    except (OSError, ValueError):
        return None
    signature = None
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
    return _DeletableRun(folder, started, size_bytes, signature)

"""Repairs what an earlier night has left behind: files that were cut, and a night that nobody will continue.

The repair yields sentences for tonight's page, which say what it has found and what is lost.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.harness.campaigns.bisection.record import BISECTIONS_FILE
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport
from splitbrain.harness.campaigns.config import Campaign
from splitbrain.harness.campaigns.executors.local_process_pool import WorkerPool
from splitbrain.harness.campaigns.failure_groups import METADATA_FILE, SUMMARY_FILE, list_campaign_folders
from splitbrain.harness.campaigns.job_dispatcher import JobDispatcher
from splitbrain.harness.campaigns.output.writer import write_campaign_outputs, write_campaign_summary
from splitbrain.harness.campaigns.progress_journal import (
    CampaignMetadata,
    read_campaign_metadata,
    write_campaign_metadata,
)
from splitbrain.harness.campaigns.retention import prune_killed_runs
from splitbrain.harness.campaigns.sightings import GroupStatus
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.search.history_file import set_aside_damaged_histories
from splitbrain.harness.util.files import lock_folder, set_aside
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.text import format_count

LOSSES = {
    METADATA_FILE: "that night cannot be continued or marked; its runs still open",
    BISECTIONS_FILE: "that night's bisections are lost",
    SUMMARY_FILE: "that night's failures are missing from the history",
}
LOSS_AFTER_REBUILD = "it was rebuilt from that night's runs, without comparisons and shrunk scenarios"


class NightRepair:
    """Works on the nights of one campaign, except tonight's and any other that is running."""

    def __init__(
        self, campaign: Campaign, tonight: Path, known_file: str, pool: WorkerPool, progress: ProgressReporter
    ) -> None:
        self._campaign, self._tonight, self._known_file = campaign, tonight, known_file
        self._pool, self._progress = pool, progress

    def repair_all(self) -> Iterator[str]:
        yield from set_aside_damaged_histories(self._tonight.parent)
        for folder in list_campaign_folders(self._tonight.parent, self._campaign.name):
            if folder == self._tonight or not folder.is_dir():
                continue
            try:
                with lock_folder(folder, wait=False) as is_idle:
                    yield from self._repair_night(folder) if is_idle else ()
            except PermissionError:  # The night belongs to another user.
                continue
            except Exception as error:  # noqa: BLE001 - Nothing in an earlier night may stop tonight's.
                problem = f"{type(error).__name__}: {error}".partition("\n")[0]
                yield f"The night {folder.name} could not be closed or repaired ({problem})."

    def _repair_night(self, folder: Path) -> Iterator[str]:
        damaged = {name: set_aside(folder / name) for name in LOSSES if _is_cut(folder / name)}
        losses = dict(LOSSES)
        metadata = read_campaign_metadata(folder)
        if metadata and metadata.ended and SUMMARY_FILE in damaged:
            write_campaign_summary(self._read_report(folder, metadata))
            losses[SUMMARY_FILE] = LOSS_AFTER_REBUILD
        for name, kept in damaged.items():
            yield f"{folder.name}/{name} was damaged, and is kept as {kept.name}: {losses[name]}."
        if metadata and not metadata.ended:
            yield from self._close_night(folder, replace(metadata, is_abandoned=True))

    def _close_night(self, folder: Path, metadata: CampaignMetadata) -> Iterator[str]:
        report = self._read_report(folder, metadata)
        write_campaign_outputs(report)
        write_campaign_metadata(folder, replace(report.metadata, ended=True))
        prune_killed_runs(folder, metadata)
        if count := sum(group.status != GroupStatus.KNOWN for group in report.groups):
            yield (
                f"The interrupted night {folder.name} has {format_count(count, 'failure')} without a mark:"
                f" see `{PROGRAM} triage {relative_to_cwd(folder)}`."
            )

    def _read_report(self, folder: Path, metadata: CampaignMetadata) -> CampaignReport:
        """Judges by today's marks, since the results may have moved."""
        metadata = replace(metadata, known_failures_file=self._known_file)
        return JobDispatcher(self._campaign, folder, metadata, self._pool, self._progress).read_finished_jobs()


def _is_cut(path: Path) -> bool:
    """A file in a format of another release is still valid JSON."""
    try:
        msgspec.json.decode(path.read_bytes(), type=msgspec.Raw)
    except msgspec.DecodeError:
        return True
    except OSError:
        return False
    return False

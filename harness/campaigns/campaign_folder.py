"""Creates the results folder of a campaign, or resumes the folder of an interrupted campaign.

A campaign's folder is `<out>/<name>-<utc>`, and the symlink `<out>/<name>` points to the newest one. An interrupted
campaign is resumed only if its configurations, the code under test and the harness are all unchanged.
"""

from __future__ import annotations

import contextlib
import datetime as dt
from collections.abc import Iterator
from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.adapters.builtin.project import read_git_revision_and_dirty_flag
from splitbrain.harness.campaigns.config import Campaign
from splitbrain.harness.campaigns.failure_groups import METADATA_FILE
from splitbrain.harness.campaigns.matrix import expand_campaign
from splitbrain.harness.campaigns.progress_journal import (
    METADATA_VERSION,
    CampaignMetadata,
    read_campaign_metadata,
    write_campaign_metadata,
)
from splitbrain.harness.run_dir import create_unique_folder
from splitbrain.harness.util.durations import parse_duration_seconds
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import format_path_as_valid_unicode, lock_folder
from splitbrain.harness.util.program_name import VERSION
from splitbrain.harness.util.progress import ProgressReporter

LOCKS_FOLDER = ".locks"


@contextlib.contextmanager
def lock_campaign(name: str, out: Path, *, fresh: bool) -> Iterator[None]:
    """Raises `UsageError` if another process has this campaign, unless `fresh` is set. Comes before any build."""
    folder = out / LOCKS_FOLDER / name
    folder.mkdir(parents=True, exist_ok=True)
    with lock_folder(folder, wait=False) as has_lock:
        if not has_lock and not fresh:
            raise _make_refusal(name, out / name)
        yield


def _make_refusal(name: str, folder: Path) -> UsageError:
    return UsageError(
        f"the campaign {name} is already running in {folder}: wait until it has ended, or start a second one with"
        " --fresh"
    )


def create_or_resume_campaign_folder(
    campaign: Campaign,
    file: Path,
    out: Path,
    digest: str,
    progress: ProgressReporter,
    locks: contextlib.ExitStack,
    *,
    fresh: bool,
) -> tuple[Path, CampaignMetadata]:
    """Returns the folder and metadata of a resumed or new campaign. The folder stays locked until `locks` is closed."""
    link = out / campaign.name
    known_failures_file = format_path_as_valid_unicode((file.parent / campaign.known).absolute())
    budget_seconds = parse_duration_seconds(campaign.time, "time")
    with contextlib.ExitStack() as earlier_lock:
        metadata = None if fresh else _lock_resumable_campaign(link.resolve(), digest, progress, earlier_lock)
        if metadata:
            locks.enter_context(earlier_lock.pop_all())
    if metadata:
        for half_written in link.glob("*.new"):  # left by a kill or a full disk
            half_written.unlink()
        # The user may have changed two settings before resuming the campaign: the time budget and the path of the
        # known-failures file. Store their current values.
        metadata = replace(metadata, known_failures_file=known_failures_file, budget_seconds=budget_seconds)
        write_campaign_metadata(link.resolve(), metadata)
        return link.resolve(), metadata

    now = dt.datetime.now(dt.UTC)
    # The name includes microseconds, because several machines may start in the same second and upload to one place.
    folder = create_unique_folder(out / f"{campaign.name}-{now:%Y%m%dT%H%M%SZ-%f}")
    locks.enter_context(lock_folder(folder, wait=False))
    cells = expand_campaign(campaign, file, folder.name)
    working_tree = read_git_revision_and_dirty_flag()
    regressions_file = (file.parent / campaign.regressions).absolute()
    metadata = CampaignMetadata(
        version=METADATA_VERSION,
        campaign=campaign.name,
        file=format_path_as_valid_unicode(file),
        digest=digest,
        began=f"{now:%Y-%m-%d %H:%M:%S}",
        revision=working_tree["revision"] or "",
        dirty=bool(working_tree["dirty"]),
        splitbrain_version=VERSION,
        cells=cells,
        planned_jobs=sum(cell.job_count for cell in cells if not cell.unlimited),
        known_failures_file=known_failures_file,
        budget_seconds=budget_seconds,
        regressions_file=format_path_as_valid_unicode(regressions_file) if campaign.regressions else "",
        lacks_regressions_file=not regressions_file.exists(),
        may_be_pruned=True,
    )
    write_campaign_metadata(folder, metadata)
    _point_link_to_folder(link, folder, progress)
    return folder, metadata


def _point_link_to_folder(link: Path, folder: Path, progress: ProgressReporter) -> None:
    if link.exists() and not link.is_symlink():
        progress.print_message(f"{link} is a folder and not a link: this campaign cannot be continued if interrupted")
        return
    temporary_link = link.parent / f".{folder.name}.link"
    temporary_link.unlink(missing_ok=True)
    temporary_link.symlink_to(folder.name)
    temporary_link.replace(link)


def _lock_resumable_campaign(
    folder: Path, digest: str, progress: ProgressReporter, locks: contextlib.ExitStack
) -> CampaignMetadata | None:
    """Locks a campaign's folder, and returns the campaign's metadata if it can be resumed. Otherwise returns None.

    An unfinished campaign can be resumed if its settings, the builds under test and Splitbrain itself are all
    unchanged.

    Raises:
        UsageError: Another process is still running the campaign.
    """
    if not (folder / METADATA_FILE).exists():
        return None
    has_lock = locks.enter_context(lock_folder(folder, wait=False))
    metadata = read_campaign_metadata(folder)
    if metadata is None:
        progress.print_message(
            f"{folder / METADATA_FILE} is damaged, or from an earlier version: starting from the beginning"
        )
        return None
    if metadata.ended:
        return None
    if not has_lock:  # It was started with --fresh.
        raise _make_refusal(metadata.campaign, folder)
    if metadata.digest != digest:
        progress.print_message(
            f"{folder.name} is unfinished, but the campaign, a build or Splitbrain itself has changed since:"
            " starting from the beginning"
        )
        return None
    progress.print_message(f"continuing {folder}")
    return metadata

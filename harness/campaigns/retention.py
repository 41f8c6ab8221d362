"""Makes room: folders of runs that passed go when they are old, or when results take too much of the disk.

Failures stay. Only if there are no passes left to remove, repeated failures of a group go, oldest first, and never the last one of a group. What a campaign
has found stays in any case: its summary, its tables and its pages.
"""

from __future__ import annotations

import datetime as dt
import shutil
from collections import Counter
from pathlib import Path

import msgspec

from splitbrain.harness.analysis.failure_signature import violation_signatures
from splitbrain.harness.analysis.legacy import load_stored_findings
from splitbrain.harness.campaigns.config import Retention
from splitbrain.harness.campaigns.failure_groups import COMPARISONS_FOLDER, folders_of
from splitbrain.harness.campaigns.journal import read_kept
from splitbrain.harness.campaigns.report import CampaignReport
from splitbrain.harness.reports.run_index import FOLDER_TIME_FORMAT
from splitbrain.harness.util.files import lock_folder
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.text import format_count

GIGABYTE = 10**9


class _Folder(msgspec.Struct, frozen=True):
    path: Path
    began: dt.datetime
    size: int
    signature: str  # "": it passed, or proved nothing


def thin_out(night: CampaignReport, keep: Retention, progress: ProgressReporter) -> None:
    """Removes what the campaign's file says is not kept, from all campaigns of its name."""
    if not keep.days and not keep.gigabytes:
        return
    runs = sorted(_runs(night), key=lambda run: run.began)
    oldest = dt.datetime.now(dt.UTC) - dt.timedelta(days=keep.days) if keep.days else None
    gone = [run for run in runs if oldest is not None and not run.signature and run.began < oldest]
    left = [run for run in runs if run not in gone]
    size = sum(run.size for run in left)
    witnesses = Counter(run.signature for run in left)
    for run in sorted(left, key=lambda run: bool(run.signature)):  # passes first; both the oldest first
        if not keep.gigabytes or size <= keep.gigabytes * GIGABYTE:
            break
        if run.signature and witnesses[run.signature] == 1:
            continue
        witnesses[run.signature] -= 1
        size -= run.size
        gone.append(run)
    for run in gone:
        shutil.rmtree(run.path, ignore_errors=True)
    if gone:
        progress.print_message(
            f"removed the folders of {format_count(len(gone), 'run')} ({sum(run.size for run in gone) / GIGABYTE:.2g} GB), as the campaign's file says"
        )


def _runs(night: CampaignReport) -> list[_Folder]:
    """The runs of all campaigns of this name, but for those that go on now and what this one shows as examples."""
    shown = {strain.example.run for strain in night.results.buckets.values()}
    found = []
    for campaign in folders_of(night.folder.parent, night.metadata.campaign):
        if not (campaign / "campaign.json").exists():
            continue
        with lock_folder(campaign, wait=False) as alone:
            if alone:
                paths = [*campaign.glob("*/run.json"), *campaign.glob(f"{COMPARISONS_FOLDER}/*/*/run.json")]
                found += [run for path in paths if str(path.parent) not in shown and (run := _read(path))]
    return found


def _read(path: Path) -> _Folder | None:
    run = read_kept(path)
    if run is None or not run.outcome:
        return None  # what cannot be read may be all that there is of a failure
    try:
        began = dt.datetime.strptime(path.parent.name.split("-", 1)[0], FOLDER_TIME_FORMAT).replace(tzinfo=dt.UTC)
        size = sum(each.stat().st_size for each in path.parent.rglob("*") if each.is_file())
    except (OSError, ValueError):
        return None
    signature = (
        f"{run.plan.system}: {'; '.join(violation_signatures(load_stored_findings(run)))}"
        if run.outcome == "violation"
        else ""
    )
    return _Folder(path.parent, began, size, signature)

"""Tests which run folders a campaign's `[keep]` table deletes."""

from __future__ import annotations

import shutil
from pathlib import Path

from splitbrain.harness.campaigns.campaign_outcome import CampaignReport
from splitbrain.harness.campaigns.config import Retention
from tests.support.harness.fake_campaign import run_nightly_campaign


def count_run_folders(report: CampaignReport) -> int:
    return len(list(report.folder.glob("*/run.json")))


def test_old_passes_are_deleted_but_never_the_last_run_of_a_failure(tmp_path: Path) -> None:
    old = run_nightly_campaign(tmp_path, "bug:vote-twice")
    for record in old.results.records:
        folder = Path(record.run)
        folder.rename(folder.with_name(f"20200101{folder.name[8:]}"))
    run_of_other_campaign = tmp_path / "results" / "nightly-long-20200101T000000Z" / "20200101T000000.000Z-current-1"
    shutil.copytree(next(old.folder.glob("*/run.json")).parent, run_of_other_campaign)

    recent = run_nightly_campaign(tmp_path, keep=Retention(days=30))
    assert run_of_other_campaign.exists()
    assert count_run_folders(recent) == 3
    assert count_run_folders(old) == 3, "only the three violations remain"
    assert (old.folder / "summary.md").exists()

    newest_of_bisection = old.folder / "bisected" / "runs" / "20210101T000000.000Z-git-1"
    shutil.copytree(next(old.folder.glob("*/run.json")).parent, newest_of_bisection)
    run_nightly_campaign(tmp_path, keep=Retention(gigabytes=1e-9))
    assert count_run_folders(old) == 1
    assert not newest_of_bisection.exists()

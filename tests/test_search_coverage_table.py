"""Tests the table in which `benchmarks.search_coverage` adds up the runs of campaigns."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from benchmarks.search_coverage import format_table
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.disk.crash_point_coverage import NodePhase, PointSummary
from splitbrain.harness.search.fault_coverage import FaultKindSummary, SearchCoverage
from splitbrain.harness.search.history import SearchTotals
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.fake_campaign import GENERIC_VIOLATION, FakeRunner, run_fake_campaign

KINDS = ("kill:one", "compound:swizzle", "pause:one", "compound:relapse")
POINTS = ("write log", "fsync log", "rename snapshot")


def run_search(out: Path, version_output: str) -> Path:
    """Makes two runs. Each tries one kind and one crash point, and earlier searches have already tried all of them."""
    runner = FakeRunner(lambda plan: GENERIC_VIOLATION if plan.seed == 1 else None)

    def run_with_coverage(plan, progress, argv):
        record = runner(plan, progress, argv)
        file = Path(record.run, "run.json")
        file.write_text(json.dumps({**json.loads(file.read_text()), "system": {"version": version_output}}))
        totals = SearchTotals(runs=1, seconds=10, faults=2)
        kinds = [FaultKindSummary(kind, int(kind == KINDS[plan.seed]), 9, 0) for kind in KINDS]
        points = [PointSummary(NodePhase.FIRST_START, point, int(point == POINTS[plan.seed]), 9) for point in POINTS]
        return replace(record, coverage=SearchCoverage(totals, totals + totals + totals, kinds), crash_points=points)

    return run_fake_campaign(out, run_with_coverage, Campaign("hunt", (Matrix(seeds=(0, 1)),))).folder


def test_a_row_counts_only_what_the_campaign_has_tried(tmp_path: Path) -> None:
    folder = run_search(tmp_path, "store: v2.15.1")
    assert format_table([folder, tmp_path / "hunt"]).splitlines()[2:] == [
        "| current | 2.15.1 | defaults | 31 s | 20 s | 1 | 1 | 0 | 0 | 4 | 2 of 3 | 2 of 3 | 1 of 2 |"
    ]


def test_campaigns_are_added_up_for_each_version(tmp_path: Path) -> None:
    folders = [run_search(tmp_path, version) for version in ("1.0", "2.0", "1.0")]
    rows = [row.split(" | ") for row in format_table(folders).splitlines()[2:]]
    assert [(row[1], row[3]) for row in rows] == [("1.0", "62 s"), ("2.0", "31 s")]


def test_a_folder_without_a_campaign_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="is not the folder of a campaign"):
        format_table([tmp_path])

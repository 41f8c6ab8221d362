"""Tests over recorded runs that no statement of a report contradicts another one, or the run's files."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from benchmarks.bugs import chaos_plan_for_bug
from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.campaigns.bug_detection_stats import read_bug_detection_stats
from splitbrain.harness.reports.run_report import render_report
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.report_statements import find_false_statements
from tests.support.source_tree import ROOT

THOROUGH_RUNS = (
    "--cluster sim --build bug:vote-for-stale-log --rate 100 --seed 1",
    "--cluster sim --build bug:read-without-quorum --rate 100 --seed 2",
    "--cluster sim --build bug:no-dedup --rate 100 --seed 2",
    "--cluster sim --build bug:compacts-before-durable --faults chaos --seed 17",
    "--build bug:ack-before-fsync --faults power --nodes 3 --time 12 --rate 100 --stop-at-violation",
    "--build bug:read-without-quorum --faults crash,compound --nodes 3 --time 20 --rate 60",
)


def test_report_of_the_stored_sample_is_true() -> None:
    folder = ROOT / "results" / "sample"
    page = render_report(folder)
    assert '<table class="picture"' in page
    assert find_false_statements(page, folder) == []


@pytest.mark.slow
def test_report_of_a_broken_invariant_is_true(tmp_path: Path) -> None:
    detection = next(row for row in read_bug_detection_stats() if row.bug == "vote-for-stale-log")
    plan = replace(chaos_plan_for_bug(detection.bug, detection.seed), out=str(tmp_path))
    assert run_plan(plan, SilentProgress()).outcome == "violation"
    folder = tmp_path / "latest"
    assert find_false_statements((folder / "report.html").read_text(), folder) == []


@pytest.mark.thorough
@pytest.mark.parametrize("options", THOROUGH_RUNS)
def test_report_of_a_planted_bug_is_true(tmp_path: Path, options: str) -> None:
    run_command_line(["run", *options.split(), "--out", str(tmp_path)])
    folder = tmp_path / "latest"
    assert find_false_statements((folder / "report.html").read_text(), folder) == []

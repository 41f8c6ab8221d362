"""Tests over recorded runs that no statement of a report contradicts another one, or the run's files."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.reports.run_report import render_report
from tests.support.harness.report_statements import find_false_statements
from tests.support.source_tree import ROOT

THOROUGH_RUNS = (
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
@pytest.mark.parametrize(
    "options",
    [
        "--cluster sim --build bug:vote-for-stale-log --rate 100 --seed 1",
        *(pytest.param(options, marks=pytest.mark.thorough) for options in THOROUGH_RUNS),
    ],
)
def test_report_of_a_planted_bug_is_true(tmp_path: Path, options: str) -> None:
    run_command_line(["run", *options.split(), "--out", str(tmp_path)])
    folder = tmp_path / "latest"
    assert find_false_statements((folder / "report.html").read_text(), folder) == []

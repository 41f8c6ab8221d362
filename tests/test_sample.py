"""Checks the run in results/sample, which the README and the manual show."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

from splitbrain.harness.reports.counterexample import build_counterexample_table_rows
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import write_counterexample, write_report
from tests.support.source_tree import ROOT

SAMPLE = ROOT / "results" / "sample"


def test_report_and_counterexample_can_be_rendered_again_from_the_sample(tmp_path: Path) -> None:
    folder = shutil.copytree(SAMPLE, tmp_path / "sample")
    run = read_run(folder)
    assert (run.stored.outcome, run.stored.build.name) == ("violation", "bug:read-without-quorum")
    assert run.warnings == []
    assert [row.impossible for row in build_counterexample_table_rows(run)].count(True) == 1
    assert (folder / "report.png").read_bytes().startswith(b"\x89PNG")
    report = write_report(folder).read_text()
    assert run.stored.explanation.split(",")[0] in report
    stored_core = (SAMPLE / "counterexample" / "core.jsonl").read_bytes()
    assert write_counterexample(folder) is not None
    assert (folder / "counterexample" / "core.jsonl").read_bytes() == stored_core


def test_sample_contains_no_absolute_paths() -> None:
    absolute_path = re.compile(rb"/(?:home|root|tmp|Users|var|work)/")
    files = [path for path in SAMPLE.rglob("*") if path.is_file() and path.suffix != ".png"]
    assert [path.name for path in files if absolute_path.search(path.read_bytes())] == []
    assert len(files) > 5

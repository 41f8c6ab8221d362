"""The run in results/sample, which the documents show: a real one that can be drawn anew, and that names no machine."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

from splitbrain.harness.reports.counterexample import counterexample_rows
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import write_counterexample, write_report
from tests.support.source_tree import ROOT

SAMPLE = ROOT / "results" / "sample"


def test_the_sample_is_of_a_real_run_and_can_be_drawn_anew(tmp_path: Path) -> None:
    """The sample that the README shows is from a real run."""
    folder = shutil.copytree(SAMPLE, tmp_path / "sample")
    run = read_run(folder)
    assert (run.metadata["outcome"], run.metadata["build"]["name"]) == ("violation", "bug:read-without-quorum")
    assert run.warnings == []
    assert [row.impossible for row in counterexample_rows(run)].count(True) == 1
    assert (folder / "report.png").read_bytes().startswith(b"\x89PNG")
    drawn = write_report(folder).read_text()
    assert run.metadata["explanation"].split(",")[0] in drawn
    before = (SAMPLE / "counterexample" / "core.jsonl").read_bytes()
    assert write_counterexample(folder) is not None
    assert (folder / "counterexample" / "core.jsonl").read_bytes() == before


def test_the_sample_names_no_folder_of_the_machine_that_made_it() -> None:
    homes = re.compile(rb"/(?:home|root|tmp|Users|var|work)/")
    texts = [path for path in SAMPLE.rglob("*") if path.is_file() and path.suffix != ".png"]
    assert [path.name for path in texts if homes.search(path.read_bytes())] == []
    assert len(texts) > 5

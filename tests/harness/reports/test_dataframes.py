"""Tests the data frames of `splitbrain.runs`, including the notebook example in docs/reference/results.md."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.runs import run, runs
from tests.support.harness.run_file_edits import read_jsonl
from tests.support.harness.sample_run_folder import write_run_folder
from tests.support.source_tree import ROOT


@pytest.mark.thorough
def test_documented_notebook_example_draws_a_chart() -> None:
    blocks = re.findall(r"(?s)```python\n(.*?)```", (ROOT / "docs/reference/results.md").read_text(encoding="utf-8"))
    (example,) = [block for block in blocks if "alt.Chart" in block]
    *setup_lines, chart_expression = example.strip().splitlines()
    assert len([line for line in [*setup_lines, chart_expression] if line]) <= 6
    script = "\n".join([*setup_lines, f"print({chart_expression}.to_json())"])
    process = subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, check=False)
    assert process.returncode == 0, process.stderr
    chart_rows = next(iter(json.loads(process.stdout)["datasets"].values()))
    assert {row["type"] for row in chart_rows} >= {"ok", "info"}


def test_data_frames_agree_with_the_files_of_the_run(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path / "results" / "runs" / "one", violation=True)
    loaded = run(folder)
    assert loaded.outcome == loaded.facts["outcome"] == "violation"
    assert len(loaded.operations) == sum(event["type"] == "invoke" for event in read_jsonl(folder / "history.jsonl"))
    assert (loaded.operations["latency"].dropna() >= 0).all()
    assert set(loaded.faults["family"]) <= {line["family"] for line in read_jsonl(folder / "faults.jsonl")}
    assert len(loaded.cluster) == len(read_jsonl(folder / "cluster.jsonl"))
    assert "invalid" in set(loaded.checks["verdict"])
    all_runs = runs(tmp_path / "results")
    assert list(all_runs["outcome"]) == ["violation"]
    assert run(tmp_path / "results" / all_runs["run"][0]).outcome == "violation"


def test_empty_run_has_empty_data_frames_with_columns(tmp_path: Path) -> None:
    (tmp_path / "run.json").write_text("{}")
    loaded = run(tmp_path)
    assert loaded.outcome == ""
    for table in (loaded.operations, loaded.faults, loaded.cluster, loaded.checks):
        assert len(table) == 0
        assert len(table.columns) > 2


def test_missing_or_corrupt_run_raises_value_error(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match=r"not the folder of a run: it has no run\.json"):
        run(tmp_path)
    (tmp_path / "run.json").write_text("{")
    with pytest.raises(ValueError, match=r"run\.json is damaged"):
        run(tmp_path)
    with pytest.raises(ValueError, match="there is no folder"):
        runs(tmp_path / "nowhere")

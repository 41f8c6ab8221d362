"""Runs as data frames: what docs/runs.md shows in a notebook, and that each figure agrees with the files."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from splitbrain.runs import run, runs
from tests.support.harness.sample_run_folder import write_run_folder

ROOT = Path(__file__).parents[3]


def test_the_notebook_of_the_documents_draws_a_chart() -> None:
    blocks = re.findall(r"(?s)```python\n(.*?)```", (ROOT / "docs" / "runs.md").read_text(encoding="utf-8"))
    (block,) = [each for each in blocks if "alt.Chart" in each]
    *lines, chart = block.strip().splitlines()
    assert len([line for line in [*lines, chart] if line]) <= 6
    script = "\n".join([*lines, f"print({chart}.to_json())"])
    done = subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    values = next(iter(json.loads(done.stdout)["datasets"].values()))
    assert {row["type"] for row in values} >= {"ok", "info"}


def test_a_run_opens_as_tables_that_agree_with_its_files(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path / "results" / "runs" / "one", violation=True)
    found = run(folder)
    assert found.outcome == found.facts["outcome"] == "violation"
    events = [msgspec.json.decode(line) for line in (folder / "history.jsonl").read_bytes().splitlines()]
    assert len(found.operations) == sum(event["type"] == "invoke" for event in events)
    assert (found.operations["latency"].dropna() >= 0).all()
    assert set(found.faults["family"]) <= {line["family"] for line in _lines(folder / "faults.jsonl")}
    assert len(found.cluster) == len(_lines(folder / "cluster.jsonl"))
    assert "invalid" in set(found.checks["verdict"])
    listed = runs(tmp_path / "results")
    assert list(listed["outcome"]) == ["violation"]
    assert run(tmp_path / "results" / listed["run"][0]).outcome == "violation"


def _lines(path: Path) -> list[dict[str, object]]:
    return [msgspec.json.decode(line) for line in path.read_bytes().splitlines()]


def test_a_run_that_recorded_nothing_has_empty_tables_with_the_same_columns(tmp_path: Path) -> None:
    (tmp_path / "run.json").write_text("{}")
    found = run(tmp_path)
    assert found.outcome == ""
    for table in (found.operations, found.faults, found.cluster, found.checks):
        assert len(table) == 0
        assert len(table.columns) > 2


def test_what_is_no_run_is_said(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match=r"no folder of a run: it has no run\.json"):
        run(tmp_path)
    (tmp_path / "run.json").write_text("{")
    with pytest.raises(ValueError, match=r"run\.json is damaged"):
        run(tmp_path)
    with pytest.raises(ValueError, match="there is no folder"):
        runs(tmp_path / "nowhere")

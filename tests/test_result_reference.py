"""Keeps the manual's tables of keys and columns in step with what a run writes."""

import re
from pathlib import Path

import msgspec
import pandas as pd
import pytest

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check
from splitbrain.harness.runner.run_metadata import RunMetadata
from splitbrain.runs import run, runs
from tests.support.document_steps import PAGES


def documented_names(page: str) -> dict[str, set[str]]:
    """Returns the names in the first column of each section's table, by the section's heading."""
    sections = {}
    for section in PAGES[page].split("\n## ")[1:]:
        if cells := re.findall(r"(?m)^\| (`.*?) \|", section):
            sections[section.partition("\n")[0].strip("`")] = set(re.findall(r"\w+", " ".join(cells)))
    return sections


@pytest.mark.slow
def test_keys_and_columns_are_those_of_a_new_run(tmp_path: Path) -> None:
    options = ["--cluster", "sim", "--nodes", "3", "--time", "10", "--rate", "40", "--seed", "1"]
    run_command_line(["run", *options, "--out", str(tmp_path)])
    result = run(tmp_path / "latest")

    keys = documented_names("docs/reference/run-json.md")
    assert keys["What was tested"] == {*RunMetadata.__annotations__, "phase"}
    assert keys["The result"] == result.facts.keys() - keys["What was tested"]
    assert keys["A finding"] == {field.encode_name for field in msgspec.structs.fields(Finding)}
    assert keys["Checks"] == set(Check)

    frames = {name: frame for name in dir(result) if isinstance(frame := getattr(result, name), pd.DataFrame)}
    frames |= {f"tables/{path.name}": pd.read_csv(path) for path in result.folder.glob("tables/*.csv")}
    frames |= {"runs()": runs(tmp_path), "history.parquet": pd.read_parquet(result.folder / "history.parquet")}
    columns = documented_names("docs/reference/results.md")
    assert columns.pop("cluster") <= set(frames.pop("cluster"))
    assert columns == {name: set(frame) for name, frame in frames.items()}

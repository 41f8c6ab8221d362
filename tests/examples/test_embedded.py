"""Runs each adapter for an embedded database, and tests the encoding of values that they share."""

from __future__ import annotations

import runpy
import shutil
from pathlib import Path

import pytest

from splitbrain.harness.adapters.api import Node
from splitbrain.harness.adapters.container_commands import CONTAINER_PREFIX_VARIABLE
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress
from tests.support.source_tree import ROOT

FOLDER = ROOT / "examples" / "embedded"


def test_damaged_padding_does_not_decode_to_the_written_element() -> None:
    store = runpy.run_path(str(FOLDER / "embedded.py"))["EmbeddedStore"]()
    store.settings = {"padding": 8}
    stored = store.encode("a, b:\tc") + store.encode("2")
    assert store.decode(stored) == ["a, b:\tc", "2"]
    assert store.decode(stored[:-3] + "\0\0,") == ["a, b:\tc", "damaged 2"]
    assert store.decode("") == []


def test_temporary_files_go_beside_the_data_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = runpy.run_path(str(FOLDER / "embedded.py"))["PythonStore"]()
    node = Node("n1", 1, "127.0.0.1", 1, tmp_path / "data")
    assert Path(store.environment(node)["TMPDIR"]).samefile(tmp_path / "tmp")
    monkeypatch.setenv(CONTAINER_PREFIX_VARIABLE, "run-")  # A container cannot write there.
    assert "TMPDIR" not in store.environment(node)


@pytest.mark.extra("embedded")
@pytest.mark.slow
@pytest.mark.parametrize("adapter", sorted(FOLDER.glob("*_store.py")), ids=lambda path: path.stem)
def test_store_keeps_its_data_through_restarts(adapter: Path, tmp_path: Path) -> None:
    if "RustStore" in adapter.read_text() and not shutil.which("cargo"):
        pytest.skip("cargo is not installed")
    # A single client has no concurrent transactions, so the isolation bugs in docs/findings.md cannot fail this test.
    plan = Plan(system=str(adapter), nodes=1, faults=("kill",), seconds=10, rate=50, concurrency=1, out=str(tmp_path))
    result = run_plan(plan, SilentProgress(), report=False)
    # How many operations succeed depends on the speed of the machine. Nothing else may prevent a pass.
    problems = [item for item in result.findings if item.outcome != Outcome.PASS and "answered" not in item.subject]
    assert problems == [], result.reasons

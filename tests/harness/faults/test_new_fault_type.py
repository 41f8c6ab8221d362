"""Tests that a new fault type needs only its own file and an entry in the catalog."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from tests.support.harness import eviction_fault
from tests.support.harness.report_html import decode_embedded_json
from tests.support.source_tree import ROOT

pytestmark = pytest.mark.slow

SIMULATION_WITH_COVERAGE = """
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.run import simulate

coverage = Coverage()
plan = Plan(cluster="sim", faults=("evict",), nodes=3, seed=1, seconds=10, rate=20)
simulate(generate_scenario(plan), coverage=coverage)
print(coverage.runs_by_probe["fault-evict"])
"""


@pytest.fixture(scope="module")
def extended_source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns a folder with a copy of the package, to which the fault type `evict` was added."""
    folder = tmp_path_factory.mktemp("source")
    shutil.copytree(ROOT / "packaging/splitbrain", folder / "splitbrain", ignore=shutil.ignore_patterns("*.pyc.*"))
    faults = folder / "splitbrain/harness/faults"
    shutil.copy(eviction_fault.__file__, faults / "evict.py")
    catalog = (faults / "catalog.py").read_text()
    catalog = catalog.replace("\nFAULT_TYPES =", "from .evict import EVICT\n\nFAULT_TYPES =")
    (faults / "catalog.py").write_text(catalog.replace("    STOP,\n", "    STOP,\n        EVICT,\n"))
    return folder


def run_python(source: Path, *arguments: str) -> str:
    environment = {**os.environ, "PYTHONPATH": str(source)}
    result = subprocess.run(
        [sys.executable, *arguments], cwd=source, env=environment, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.mark.thorough
def test_report_shows_the_downtime_of_a_new_fault_type(extended_source: Path, tmp_path: Path) -> None:
    options = ["--cluster=sim", "--faults=evict", "--nodes=3", "--seed=1", "--time=10", "--rate=60"]
    options += [f"--out={tmp_path}", "--json"]
    run = Path(json.loads(run_python(extended_source, "-m", "splitbrain", "run", *options))["run"])

    steps = [json.loads(line) for line in (run / "faults.jsonl").read_text().splitlines()]
    evicted = [step["resolved"]["nodes"][0] for step in steps if step["phase"] == FaultPhase.INSTALLED]
    timeline = decode_embedded_json((run / "report.html").read_text(), "timeline-data")
    assert {fault["family"] for fault in timeline["faults"]} == {"evict"}
    assert [(outage["node"], outage["start"], outage["end"]) for outage in timeline["outages"]] == [
        (node, fault["start"], fault["end"]) for node, fault in zip(evicted, timeline["faults"], strict=True)
    ]


@pytest.mark.thorough
def test_simulator_coverage_counts_a_new_fault_type(extended_source: Path) -> None:
    assert run_python(extended_source, "-c", SIMULATION_WITH_COVERAGE) == "1\n"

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
from tests.support.harness import descriptor_fault, eviction_fault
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
    """Returns a folder with a copy of the package, to which the fault types of two support modules were added."""
    folder = tmp_path_factory.mktemp("source")
    shutil.copytree(ROOT / "packaging/splitbrain", folder / "splitbrain", ignore=shutil.ignore_patterns("*.pyc.*"))
    faults = folder / "splitbrain/harness/faults"
    shutil.copy(eviction_fault.__file__, faults / "evict.py")
    shutil.copy(descriptor_fault.__file__, faults / "descriptors.py")
    catalog = (faults / "catalog.py").read_text()
    imports = "from .descriptors import DECLARED, UNDECLARED\nfrom .evict import EVICT\n"
    catalog = catalog.replace("\nFAULT_TYPES =", f"{imports}\nFAULT_TYPES =")
    (faults / "catalog.py").write_text(catalog.replace("    STOP,\n", "    STOP, EVICT, DECLARED, UNDECLARED,\n"))
    return folder


def run_python(source: Path, *arguments: str) -> str:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join((str(source), str(ROOT)))}
    result = subprocess.run(
        [sys.executable, *arguments], cwd=source, env=environment, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.fixture(scope="module")
def treatments(extended_source: Path) -> list[dict[str, object]]:
    """Returns how Splitbrain treats the fault type with declarations, and the same type without them."""
    names = descriptor_fault.DECLARED.name, descriptor_fault.UNDECLARED.name
    return json.loads(run_python(extended_source, "-m", "tests.support.harness.fault_treatment", *names))


def test_new_fault_type_is_treated_as_it_declares(treatments: list[dict[str, object]]) -> None:
    assert treatments[0] == {
        "is avoided with pauses": True,
        "fatal kind gives a kill": True,
        "crash that quotes its error": "explained",
        "crash that quotes a full disk": "unexplained",
        "fatal kind in the simulator": "descriptors:fatal faults need real nodes: the simulator does not have them",
        "other kind in the simulator": None,
        "fatal kind in chaos": True,
        "fatal kind in chaos without kills": False,
        "fatal kind may overlap others": False,
        "fatal kind's description": descriptor_fault.FATAL.description,
    }


def test_new_fault_type_without_declarations_gets_no_special_treatment(treatments: list[dict[str, object]]) -> None:
    assert treatments[1] == {
        "is avoided with pauses": False,
        "fatal kind gives a kill": False,
        "crash that quotes its error": "unexplained",
        "crash that quotes a full disk": "explained",
        "fatal kind in the simulator": None,
        "other kind in the simulator": None,
        "fatal kind in chaos": False,
        "fatal kind in chaos without kills": False,
        "fatal kind may overlap others": True,
        "fatal kind's description": descriptor_fault.UNDECLARED.description,
    }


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

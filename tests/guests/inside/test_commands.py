"""Runs `doctor`, which must agree with `test_mechanisms.py`, and one small `run`."""

import json
import platform
import subprocess
import sys
from pathlib import Path

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.outcome import Outcome
from tests.guests.inside.store_cluster import ADAPTERS, FAULT_TYPES


def run_splitbrain(*arguments):
    command = [sys.executable, "-m", "splitbrain", *arguments, "--json"]
    process = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    assert process.returncode == 0, process.stdout
    return json.loads(process.stdout)


def test_doctor():
    checks = [check for check in run_splitbrain("doctor")["findings"] if check["what"].startswith("local ")]
    assert {check["what"] for check in checks} >= {f"local {name}" for name in (*FAULT_TYPES, "crash stacks")}
    refusals = {check["what"]: check["says"] for check in checks if not check["works"]}
    expected = set() if platform.machine() == "x86_64" else {"local clock", "local hold"}
    assert set(refusals) == expected, refusals
    assert all("processor" in reason for reason in refusals.values()), refusals


def test_small_run(tmp_path):
    schedule = tmp_path / "schedule.json"
    schedule.write_text(json.dumps([{"fault": "power:n1", "at_seconds": 2, "duration_seconds": 0.5}]))
    result = run_splitbrain(
        *("run", f"--system={ADAPTERS}:GoStore", f"--schedule={schedule}", f"--out={tmp_path}", "--nodes=1"),
        *("--time=10", "--rate=20", "--concurrency=3", "--seed=1", "--skip-adapter-check"),
    )
    assert result["outcome"] == Outcome.PASS
    phases = {json.loads(line)["phase"] for line in Path(result["run"], "faults.jsonl").read_text().splitlines()}
    assert phases >= {FaultPhase.TOOK_EFFECT, FaultPhase.HEAL_CONFIRMED}
    assert Path(result["run"], "report.html").exists()

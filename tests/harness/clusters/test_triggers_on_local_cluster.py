"""Tests faults that are triggered by protocol events, on a cluster of real processes."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.harness.cluster import Fault, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import MILLISECOND, SECOND

# A trigger must act before another node could be elected.
MAX_LATENESS_NS = 300 * MILLISECOND
NODES = ("n1", "n2", "n3")


def make_triggered_fault(name: str, fault_type: str, target: str, at: int | Trigger, seconds: float) -> Fault:
    until = Trigger(on="installed", after=round(seconds * SECOND))
    return Fault(name, fault_type, fault_type, (target,), {"order": NODES}, at, until)


@pytest.mark.thorough
def test_fault_kills_the_second_elected_leader_three_milliseconds_after_its_election(tmp_path: Path) -> None:
    schedule = (
        make_triggered_fault("f1", "kill", "leader", 2 * SECOND, 0.5),
        make_triggered_fault("f2", "pause", "leader", 4 * SECOND, 1.0),
        make_triggered_fault("f3", "kill", "actor", Trigger(on="leader-elected", nth=2, after=3 * MILLISECOND), 0.5),
        make_triggered_fault("f4", "pause", "$f3", Trigger(on="f3:healed", after=500 * MILLISECOND), 0.5),
        make_triggered_fault("f5", "pause", "actor", Trigger(on="appended", nth=100), 0.5),
    )
    plan = Plan(nodes=3, seconds=10.0, rate=100.0, concurrency=6, faults=("kill", "pause"), out=str(tmp_path))
    result = run_scenario(msgspec.structs.replace(generate_scenario(plan), faults=schedule), SilentProgress())
    steps = {(step["fault"], step["phase"]): step for step in read_run_file(result.run, "faults.jsonl")}
    elections = [event for event in read_run_file(result.run, "cluster.jsonl") if event["kind"] == "leader-elected"]
    second_election = [event for event in elections if event["t"] >= 0][1]
    assert steps["f3", FaultPhase.TRIGGERED]["t"] == second_election["t"]
    assert steps["f3", FaultPhase.TOOK_EFFECT]["resolved"]["nodes"] == [second_election["node"]]
    lateness_ns = steps["f3", FaultPhase.INSTALLED]["t"] - second_election["t"] - 3 * MILLISECOND
    print(f"late by {lateness_ns / MILLISECOND:.2f} ms")
    assert 0 <= lateness_ns < MAX_LATENESS_NS
    assert steps["f4", FaultPhase.TOOK_EFFECT]["resolved"]["nodes"] == [second_election["node"]]
    assert ("f5", FaultPhase.TOOK_EFFECT) in steps
    problems = [finding for finding in result.findings if finding.outcome != Outcome.PASS]
    assert all(finding.check == Check.PASS_CRITERION for finding in problems), result.reasons


def read_run_file(folder: str, name: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (Path(folder) / name).read_text().splitlines()]

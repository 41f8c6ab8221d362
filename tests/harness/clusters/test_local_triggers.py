"""Faults that wait for events of the protocol, on real processes."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.harness.cluster import NANOSECONDS, Fault, Trigger
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.util.progress import SilentProgress

MILLISECOND = 1_000_000
MOST_LATE = 300 * MILLISECOND  # sooner than anybody else could be elected
NODES = ("n1", "n2", "n3")


def fault(name: str, family: str, target: str, at: int | Trigger, seconds: float) -> Fault:
    until = Trigger(on="installed", after=round(seconds * NANOSECONDS))
    return Fault(name, family, family, (target,), {"order": NODES}, at, until)


@pytest.mark.thorough
def test_whoever_is_elected_second_is_killed_three_milliseconds_later(tmp_path: Path) -> None:
    """Faults follow moments of the protocol on every cluster: just elected, between append and commit."""
    schedule = (
        fault("f1", "kill", "leader", 2 * NANOSECONDS, 0.5),
        fault("f2", "pause", "leader", 4 * NANOSECONDS, 1.0),
        fault("f3", "kill", "actor", Trigger(on="leader-elected", nth=2, after=3 * MILLISECOND), 0.5),
        fault("f4", "pause", "$f3", Trigger(on="f3:healed", after=500 * MILLISECOND), 0.5),
        fault("f5", "pause", "actor", Trigger(on="appended", nth=100), 0.5),
    )
    plan = Plan(nodes=3, seconds=10.0, rate=100.0, concurrency=6, faults=("kill", "pause"), out=str(tmp_path))
    record = run_scenario(msgspec.structs.replace(generate_scenario(plan), faults=schedule), SilentProgress())
    steps = {(each["fault"], each["phase"]): each for each in lines(record.run, "faults.jsonl")}
    elections = [each for each in lines(record.run, "cluster.jsonl") if each["kind"] == "leader-elected"]
    second = [each for each in elections if each["t"] >= 0][1]
    assert steps["f3", "triggered"]["t"] == second["t"]
    assert steps["f3", "bitten"]["resolved"]["nodes"] == [second["node"]]
    late = steps["f3", "installed"]["t"] - second["t"] - 3 * MILLISECOND
    print(f"late by {late / MILLISECOND:.2f} ms")
    assert 0 <= late < MOST_LATE
    assert steps["f4", "bitten"]["resolved"]["nodes"] == [second["node"]]
    assert ("f5", "bitten") in steps
    assert record.outcome == "pass" or all(reason.startswith("not earned: ") for reason in record.reasons), (
        record.reasons
    )


def lines(folder: str, name: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (Path(folder) / name).read_text().splitlines()]

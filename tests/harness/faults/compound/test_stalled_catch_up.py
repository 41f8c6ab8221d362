"""Tests the move that lets a node lose its leader while it installs a snapshot."""

from pathlib import Path

import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.history import SearchHistory
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.yardstick.runs import ADAPTER
from tests.support.source_tree import ROOT


@pytest.mark.parametrize("faults, is_planned", [(("chaos",), True), (("chaos", "-stall"), False)])
def test_chaos_plays_it_unless_stalls_are_left_out(faults, is_planned):
    schedule = plan_chaos_schedule(Plan(nodes=3, faults=faults, seconds=120.0), SearchHistory())
    assert any(fault.kind == "stalled-catch-up" for fault in schedule) == is_planned


def run_move(behaviour, seed, out):
    plan = Plan(
        system=str(ROOT / ADAPTER),
        build=behaviour,
        nodes=3,
        workloads=("register",),
        faults=("compound:stalled-catch-up",),
        seconds=18.0,
        rate=60.0,
        seed=seed,
        skip_adapter_check=True,
        out=str(out),
    )
    return run_plan(plan, SilentProgress(), report=False)


@pytest.mark.slow
@pytest.mark.thorough
def test_node_that_campaigns_during_an_installation_is_found(tmp_path):
    results = (run_move("campaigns-during-install", seed, tmp_path) for seed in range(1, 5))
    assert any(result.outcome == "violation" and "state == FOLLOWER" in str(result.findings) for result in results)


@pytest.mark.slow
@pytest.mark.thorough
def test_node_that_survives_it_is_not_accused(tmp_path):
    result = run_move("installs-snapshot", 1, tmp_path)
    assert not any(finding.is_violation for finding in result.findings), result.reasons
    assert "waits before `rename snapshot`" in Path(result.run, "faults.jsonl").read_text(encoding="utf-8")

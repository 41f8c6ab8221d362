"""Tests the move that resets a connection between peers and delivers its data afterwards."""

from pathlib import Path

import pytest

from splitbrain.harness.analysis.fault_steps import list_logged_steps
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import Condition, ConditionKind
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_log_file import read_run_log
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.history import SearchHistory
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.yardstick.runs import ADAPTER
from tests.support.source_tree import ROOT


@pytest.mark.parametrize("faults, is_planned", [(("chaos",), True), (("chaos", "-request"), False)])
def test_chaos_plays_it_unless_request_faults_are_left_out(faults, is_planned):
    schedule = plan_chaos_schedule(Plan(nodes=3, faults=faults, seconds=120.0), SearchHistory())
    assert any(fault.kind == "late-data" for fault in schedule) == is_planned


def run_move(behaviour, seed, out):
    plan = Plan(
        system=str(ROOT / ADAPTER),
        build=behaviour,
        nodes=3,
        workloads=("txn-list-append",),  # Later writes would hide the loss in a register.
        faults=("compound:late-data",),
        seconds=15.0,
        rate=40.0,
        seed=seed,
        skip_adapter_check=True,
        out=str(out),
    )
    return run_plan(plan, SilentProgress(), report=False)


@pytest.mark.slow
@pytest.mark.thorough
def test_store_that_reconnects_only_after_errors_and_truncates_its_log_is_found(tmp_path):
    results = (run_move("late-append-truncates", seed, tmp_path) for seed in range(1, 7))
    failed = next(result for result in results if result.outcome == "violation")
    assert Condition(ConditionKind.FAULT, "request") in failed.observation.conditions


@pytest.mark.slow
@pytest.mark.thorough
def test_store_that_ignores_the_late_data_is_not_accused(tmp_path):
    result = run_move("reconnects-after-errors", 1, tmp_path)
    assert not any(finding.is_violation for finding in result.findings), result.reasons
    steps = [step for step in list_logged_steps(read_run_log(Path(result.run))) if step.effect is Effect.BAD_REQUESTS]
    assert steps
    assert all(step.end_ns for step in steps)

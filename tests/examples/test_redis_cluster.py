"""Runs the example for Redis Cluster, with the correct and with the broken resharding."""

from __future__ import annotations

import ast
import shutil
from pathlib import Path

import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.causes.story import tell_story
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import SilentProgress
from tests.support.source_tree import ROOT

ADAPTER = ROOT / "examples" / "redis_cluster" / "redis_cluster.py"
MAX_FAULT_LINES = 30

needs_redis = pytest.mark.skipif(not shutil.which("redis-server"), reason="redis-server is not installed")


def run_example(out: Path, *options: str) -> RunResult:
    plan = Plan(system=str(ADAPTER), options=options, seconds=15, rate=100, concurrency=12, out=str(out))
    return run_plan(plan, SilentProgress(), report=False)


def test_resharding_is_a_short_fault() -> None:
    (fault,) = (node for node in ast.parse(ADAPTER.read_text()).body if getattr(node, "name", "") == "Reshard")
    assert fault.end_lineno - fault.lineno + 1 <= MAX_FAULT_LINES


@needs_redis
@pytest.mark.slow
@pytest.mark.thorough
def test_correct_resharding_passes(tmp_path: Path) -> None:
    result = run_example(tmp_path)
    # How many operations succeed depends on the speed of the machine. Nothing else may prevent a pass.
    problems = [item for item in result.findings if item.outcome != Outcome.PASS and "answered" not in item.subject]
    assert problems == [], result.reasons
    assert any(fault.family == "reshard" and fault.is_confirmed for fault in read_run(Path(result.run)).faults)


@needs_redis
@pytest.mark.slow
@pytest.mark.thorough
def test_resharding_without_the_keys_is_found_and_explained(tmp_path: Path) -> None:
    result = run_example(tmp_path, "move_keys=false")
    assert result.outcome == Outcome.VIOLATION, result.reasons
    assert "the fault reshard started" in " ".join(tell_story(read_run(Path(result.run))).lines)

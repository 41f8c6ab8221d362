"""Tests that the loop keeps idle periods and faults apart."""

import itertools
from pathlib import Path

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.varied_load import LoadPeriod


def test_no_fault_is_active_while_the_clients_are_idle(tmp_path):
    periods = (LoadPeriod(8.2), LoadPeriod(60, idle_seconds=5))  # due during the first kill
    plan = Plan(cluster="sim", nodes=3, faults=("kill",), seconds=26, rate=25, load_periods=periods, out=str(tmp_path))
    result = run_plan(plan, SilentProgress(), report=False)
    times = [event["t"] for event in read_json_lines(Path(result.run, "history.jsonl")) if event["type"] == "invoke"]
    start, end = max(itertools.pairwise(times), key=lambda pair: pair[1] - pair[0])
    assert end - start >= 5 * SECOND
    steps = list(read_json_lines(Path(result.run, "faults.jsonl")))
    before = {step["fault"] for step in steps if step["t"] < end - SECOND}
    after = {step["fault"] for step in steps if step["t"] > start + SECOND}
    assert before
    assert after
    assert before.isdisjoint(after)
    assert result.outcome == Outcome.PASS

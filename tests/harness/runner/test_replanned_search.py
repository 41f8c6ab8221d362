"""Tests a search that plans its faults again, because the running cluster lacks one of the types."""

import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver import scenario
from splitbrain.harness.runner import cluster_lifecycle
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress


@pytest.mark.thorough
@pytest.mark.slow
def test_second_plan_may_have_disk_faults_that_the_first_lacked(tmp_path, monkeypatch):
    for module, fault in ((scenario, "pause"), (cluster_lifecycle, "power")):
        faults = scenario.generate_scenario(Plan(nodes=3, seconds=10, faults=(fault,))).faults
        monkeypatch.setattr(module, "plan_chaos_schedule", lambda *_, faults=faults: faults)
    result = run_plan(Plan(nodes=3, seconds=10, rate=50, faults=("chaos",), out=str(tmp_path)), SilentProgress())
    assert result.outcome in {"pass", "inconclusive"}, result.headline

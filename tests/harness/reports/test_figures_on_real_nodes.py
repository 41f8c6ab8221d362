"""Tests that a real run gives a plausible value for each figure and each kind of row in its tables."""

import json

import msgspec
import pandas as pd
import pytest

from splitbrain.harness.campaigns.compare.metric_catalog import METRICS
from splitbrain.harness.campaigns.compare.metrics import compute_run_performance_metrics
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.runs import run

pytestmark = pytest.mark.slow

KILLS = [{"fault": "kill:leader", "at_seconds": 3, "duration_seconds": 2}]
MAY_BE_ZERO = {"fail", "info", "faults_not_reached"}


@pytest.mark.parametrize("cluster", ["local", pytest.param("docker", marks=[pytest.mark.docker, pytest.mark.thorough])])
def test_each_figure_is_measured(tmp_path, splitbrain, cluster):
    (tmp_path / "faults.json").write_text(json.dumps(KILLS))
    options = f"--cluster={cluster}", "--nodes=3", "--rate=100", "--time=10", "--schedule=faults.json", "--json"
    result = msgspec.json.decode(splitbrain("run", *options, cwd=tmp_path).stdout, type=RunResult)
    summary, gaps, latency, availability = (
        pd.read_csv(f"{result.run}/tables/{name}.csv")
        for name in ("summary", "unavailability", "latency", "availability")
    )

    figures = summary.set_index("name")["value"]
    assert [name for name, value in figures.items() if not (value > 0 or (value == 0 and name in MAY_BE_ZERO))] == []
    assert (figures["faults"], figures["faults_shown_to_bite"]) == (1, 1)

    kill = gaps.set_index("kind").loc[["leader-kill"]].iloc[0]
    assert set(gaps["kind"]) == {"longest", "leader-kill"}
    assert kill["nodes_killed"] == 1
    assert kill["start_s"] >= 3
    # No election is faster. The leader's last acknowledgment may arrive after its kill, and split the gap in two.
    assert 0.05 < kill["seconds"] <= 2 * figures["longest_without_ok_write"] + 0.001

    assert set(latency["phase"]) == {"all", "before", "during", "after"}
    assert (latency["p50_ms"] > 0).all()
    assert availability.query("f == 'all'")["ok"].sum() == figures["ok"]
    assert list(run(result.run).faults["description"]) == ["kill leader"]

    metrics = compute_run_performance_metrics(result, Plan()).metrics
    assert [each.key for each in METRICS if not metrics[each.key] > 0] == []

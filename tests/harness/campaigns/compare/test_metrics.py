"""Tests how the metrics of a comparison are computed from the tables of a run."""

from __future__ import annotations

import json
import math
from pathlib import Path

import pandas as pd
import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.compare.metric_catalog import METRICS
from splitbrain.harness.campaigns.compare.metrics import (
    _busy_time_ns,
    _resource_use_per_operation,
    compute_run_performance_metrics,
)
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.record.subjects import CpuWait
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_log_file import RUN_LOG_FILE, read_run_log, write_run_log
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.fake_campaign import make_result_with_findings


def write_resource_samples(folder: Path, samples: list[tuple[float, float, int]], nodes: tuple[str, ...]) -> None:
    """Writes cluster.jsonl with the same samples of time, CPU seconds and written bytes for each node."""
    events = [
        {"t": at_ns, "node": node, "kind": "resources", "cpu_seconds": cpu_seconds, "written_bytes": written_bytes}
        for at_ns, cpu_seconds, written_bytes in samples
        for node in nodes
    ]
    (folder / "cluster.jsonl").write_text("".join(json.dumps(event) + "\n" for event in events))


@pytest.mark.parametrize("side, read_latency_ms", [("", 4.0), ("a", 2.0)], ids=["without turns", "with turns"])
def test_speed_is_measured_only_before_the_faults_if_the_builds_take_turns(
    tmp_path: Path, side: str, read_latency_ms: float
) -> None:
    (tmp_path / "tables").mkdir()
    operations = [
        ("read", "ok", "", 2e6, 2e9, 2e9),
        ("write", "ok", "", 8e6, 3e9, 3e9),
        # This failure counts as a response. It is the only operation of the throughput phase, which starts at 4 s.
        ("cas", "fail", "cas-mismatch", 2e6, 4.5e9, 4.75e9),
        ("read", "ok", "", 4e6, 7e9, 7e9),
        ("read", "ok", "", 6e6, 8e9, 8e9),
        ("write", "fail", "no-leader", 1e6, 8e9, 8e9),
        ("write", "info", "timeout", None, 8e9, None),
        ("write", "info", "timeout", None, 9e9, 10e9),
    ]
    columns = ["f", "type", "error", "latency", "start", "end"]
    pd.DataFrame(operations, columns=columns).to_parquet(tmp_path / "tables" / "operations.parquet")
    outages = [("longest", 2.0), ("leader-kill", 0.7), ("leader-kill", None)]
    pd.DataFrame(outages, columns=["kind", "seconds"]).to_csv(tmp_path / "tables" / "unavailability.csv")
    # The last resource sample is from the time of the faults.
    write_resource_samples(tmp_path, [(1.5e9, 1.0, 4096), (5.5e9, 1.3, 16384), (9e9, 99.0, 10**9)], ("n1", "n2"))

    record = replace(make_result_with_findings(Plan()), run=str(tmp_path))
    metrics = compute_run_performance_metrics(record, Plan(seconds=10.0, side=side)).metrics
    assert metrics.keys() == {metric.key for metric in METRICS}
    assert (metrics["availability"], metrics["failover"]) == (2 / 5 if side else 5 / 8, 0.7)
    assert (metrics["reads"], metrics["updates"]) == (read_latency_ms, 8.0)
    assert metrics["p50"] == pytest.approx(math.sqrt(read_latency_ms * 8)), "the geometric mean of reads and updates"
    if side:
        assert metrics["throughput"] == pytest.approx(4), "one response in a quarter of a second"
        assert (metrics["cpu"], metrics["written"]) == (pytest.approx(200), 8.0)


def test_counter_reset_by_a_node_restart_does_not_reduce_the_cpu_time(tmp_path: Path) -> None:
    write_resource_samples(tmp_path, [(1, 1.0, 0), (2, 1.5, 0), (3, 0.1, 0), (4, 0.6, 0)], ("n1",))
    assert _resource_use_per_operation(tmp_path, pd.Series([2, 3]), 0, 5) == (pytest.approx(500), 0)


def test_busy_time_includes_operations_that_run_past_the_end_of_a_turn() -> None:
    """Two rounds of 66 ms start within a turn of 100 ms. So do two rounds of 50 ms, which must count as faster."""
    spans = [(turn + start, turn + start + 66) for turn in (0, 200) for start in (0, 0, 66, 66)]
    assert _busy_time_ns(pd.DataFrame(spans, columns=["start", "end"])) == 4 * 66


def test_run_that_ended_before_any_response_has_no_speed(tmp_path: Path) -> None:
    (tmp_path / "tables").mkdir()
    operations = pd.DataFrame([{"f": "cas", "type": "info", "error": "", "latency": None, "start": 0, "end": None}])
    operations.astype({"end": "Int64"}).to_parquet(tmp_path / "tables" / "operations.parquet")
    (tmp_path / "tables" / "unavailability.csv").write_text("kind,seconds\n")
    record = replace(make_result_with_findings(Plan()), run=str(tmp_path))
    metrics = compute_run_performance_metrics(record, Plan()).metrics
    assert metrics["availability"] == 0
    assert math.isnan(metrics["p50"])


@pytest.mark.thorough
@pytest.mark.slow
def test_wait_for_a_processor_comes_from_the_log_of_a_real_run(tmp_path: Path) -> None:
    plan = Plan(nodes=1, faults=(), seconds=10.0, rate=20.0, out=str(tmp_path))
    record = run_plan(plan, SilentProgress())
    log = read_run_log(Path(record.run))
    log.machine.cpu_waits = [CpuWait(0, plan.end_ns // 2, {"n1": 0.8, "": 0.2})]
    write_run_log(Path(record.run), log)
    assert compute_run_performance_metrics(record, plan).cpu_wait_share == pytest.approx(0.4)
    Path(record.run, RUN_LOG_FILE).unlink()
    assert compute_run_performance_metrics(record, plan).cpu_wait_share is None

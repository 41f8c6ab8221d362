"""Builds runs with made-up metrics for the tests of comparisons between two builds."""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.campaigns.compare.comparison_result import Comparison, PairedRuns
from splitbrain.harness.campaigns.compare.metric_catalog import METRICS
from splitbrain.harness.campaigns.compare.metrics import RunMetrics
from splitbrain.harness.campaigns.compare.verdict import decide_build_comparison_verdict
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from tests.support.harness.fake_campaign import make_result_with_findings

BUGGY_BUILD = "bug:no-dedup"


def make_measured_run(*findings: Finding, seed: int = 1, latency_ms: float = 2.0) -> RunMetrics:
    """Returns a run with the given findings, which passes if there are none."""
    metrics = {metric.key: 2.0 for metric in METRICS}
    metrics |= {"availability": 0.75, "throughput": 0.3, "p50": latency_ms, "p99": 3.0, "failover": 0.5}
    return RunMetrics(replace(make_result_with_findings(Plan(seed=seed), *findings), wall_seconds=1.0), metrics)


def make_runs_with_slowdown(slowdown: float, pairs: int = 10) -> tuple[list[RunMetrics], list[RunMetrics]]:
    """Returns passing runs of A and B, where the median latency of B is `slowdown` times that of A, with 1 % noise."""
    runs_a, runs_b = [], []
    for seed in range(pairs):
        noise = (1.01, 0.99)[seed % 2]
        runs_a.append(make_measured_run(seed=seed, latency_ms=2.0 + seed))
        runs_b.append(make_measured_run(seed=seed, latency_ms=slowdown * (2.0 + seed) * noise))
    return runs_a, runs_b


def pair_up_runs(runs_a: Sequence[RunMetrics], runs_b: Sequence[RunMetrics]) -> PairedRuns:
    return PairedRuns("current", BUGGY_BUILD, [*(("a", run) for run in runs_a), *(("b", run) for run in runs_b)])


def compare_measured_runs(
    runs_a: Sequence[RunMetrics], runs_b: Sequence[RunMetrics], target_difference: float = math.inf, **limits: float
) -> Comparison:
    pairs = pair_up_runs(runs_a, runs_b)
    return decide_build_comparison_verdict(pairs, Path("/nowhere"), limits, target_difference=target_difference)

"""What one run contributes to a comparison: a few figures, taken from its tables."""

from __future__ import annotations

from pathlib import Path

import msgspec
import numpy as np
import pandas as pd

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.workloads.generator import READS
from splitbrain.workloads.turns import LATENCY_PHASE_FRACTION

MILLISECOND, SECOND = 1e6, 1e9  # in nanoseconds
KIBIBYTE = 1024
UNKNOWN = float("nan")
WARM = SECOND / 2  # at the beginning: caches are still cold, and connections are made


class ComparisonMetric(msgspec.Struct, frozen=True):
    """Something that is compared. `key` is its name in --limit and in `Sample`."""

    key: str
    name: str
    unit: str
    more_is_better: bool = False


METRICS = (
    ComparisonMetric("availability", "availability", "share of operations answered", more_is_better=True),
    ComparisonMetric("throughput", "answered per second", "1/s", more_is_better=True),
    ComparisonMetric("reads", "latency of reads, median", "ms"),
    ComparisonMetric("updates", "latency of updates, median", "ms"),
    ComparisonMetric("p50", "latency p50", "ms"),
    ComparisonMetric("p90", "latency p90", "ms"),
    ComparisonMetric("p99", "latency p99", "ms"),
    ComparisonMetric("cpu", "processor time per operation", "ms"),
    ComparisonMetric("written", "written to disk per operation", "KiB"),
    ComparisonMetric("failover", "without an answered write after a killed leader, median", "s"),
)


class RunMetrics(msgspec.Struct, frozen=True):
    """One run and its figures, by their keys; nan where it has none."""

    record: RunResult
    metrics: dict[str, float]


def measure_run(record: RunResult, plan: Plan) -> RunMetrics:
    """The figures of a run. One whose cluster never came up has no tables, and contributes none.

    Speed is measured before the faults, where the builds take turns; simulated time has no moods, and counts whole.
    """
    tables = Path(record.run) / "tables"
    figures = {figure.key: UNKNOWN for figure in METRICS}
    try:
        operations = pd.read_parquet(
            tables / "operations.parquet", columns=["f", "type", "error", "latency", "start", "end"]
        )
        gaps = pd.read_csv(tables / "unavailability.csv")
    except FileNotFoundError:
        return RunMetrics(record, figures)
    # A comparison that did not hold was refused: the store did answer.
    refused = (operations["type"] == "fail") & operations["error"].isin(["cas-mismatch", "cas-refused"])
    answered = (operations["type"] == "ok") | refused
    outages = gaps.loc[gaps["kind"] == "leader-kill", "seconds"].astype("float64")
    troubled = operations["start"] >= (plan.baseline_ns if plan.side and plan.faults else 0)
    figures["availability"] = answered[troubled].mean() if troubled.any() else answered.mean()
    figures["failover"] = outages.median()
    since, until = (WARM, float(plan.baseline_ns)) if plan.side else (0.0, float(operations["end"].max()))
    calm = operations[answered & operations["start"].between(since, until)]
    if not len(calm):
        return RunMetrics(record, figures)
    alone = LATENCY_PHASE_FRACTION * until if plan.side else until
    together = calm[calm["start"] >= alone] if plan.side else calm
    figures["throughput"] = len(together) / (_busy_time_ns(together) if plan.side else until) * SECOND
    ok = calm[(calm["type"] == "ok") & (calm["start"] <= alone)]
    latencies = (ok["latency"].astype("float64") / MILLISECOND).groupby(ok["f"].isin(READS))
    for percent in (50, 90, 99):
        # Reads and updates may take times of their own: a quantile of both together would lie anywhere between them.
        figures[f"p{percent}"] = float(np.exp(np.log(latencies.quantile(percent / 100)).mean()))
    medians = latencies.median()
    figures["reads"], figures["updates"] = medians.get(True, UNKNOWN), medians.get(False, UNKNOWN)
    figures["cpu"], figures["written"] = _resource_use_per_operation(Path(record.run), calm["start"], since, until)
    return RunMetrics(record, figures)


def _busy_time_ns(operations: pd.DataFrame) -> float:
    """For how long any of them was under way: a build's turns, and what its last operations took of the other one's."""
    spans = operations[["start", "end"]].astype("float64").sort_values("start")
    reached = spans["end"].cummax()
    return float((reached - np.fmax(spans["start"], reached.shift())).sum()) or UNKNOWN


def _resource_use_per_operation(run: Path, starts: pd.Series[int], since: float, until: float) -> tuple[float, float]:
    """Milliseconds of processor time and KiB written, of all nodes together, for each operation that began meanwhile."""
    lines = [line for line in read_json_lines(run / "cluster.jsonl") if line["kind"] == "resources"]
    seen = pd.DataFrame(lines, columns=["t", "node", "cpu_seconds", "written_bytes"])
    nodes = seen[seen["t"].between(since, until)].groupby("node")
    if not len(seen) or (nodes.size() < 2).any():
        return UNKNOWN, UNKNOWN
    taken = nodes.diff().clip(lower=0).sum()  # a node that restarts counts from nothing again
    count = starts.between(nodes["t"].first().mean(), nodes["t"].last().mean()).sum()
    return taken["cpu_seconds"] * 1000 / count, taken["written_bytes"] / KIBIBYTE / count

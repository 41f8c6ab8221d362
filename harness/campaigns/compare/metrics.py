"""Computes the metrics of one run, such as latency and throughput, for a comparison of two builds."""

from __future__ import annotations

import math
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import numpy as np

from splitbrain.harness.analysis.review.slowdowns import measure_wait_ns
from splitbrain.harness.campaigns.compare.metric_catalog import METRICS
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.record.client_errors import CAS_REJECTIONS
from splitbrain.harness.runner.run_log_file import read_run_log
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.workloads.alternating_load import LATENCY_PHASE_FRACTION
from splitbrain.workloads.generator import READS

if TYPE_CHECKING:  # Every campaign imports this module, but only comparisons need pandas.
    import pandas as pd

KIBIBYTE = 1024
# The length of the warm-up at the start of a run. Its operations are not measured, because caches are still cold and
# connections are still being opened.
WARM_UP_NS = SECOND / 2


class RunMetrics(msgspec.Struct, frozen=True):
    """A run's result with the value of each metric. A metric that could not be measured is NaN."""

    record: RunResult
    metrics: dict[str, float]
    known_signatures: frozenset[str] = frozenset()  # those of its failures that the marks of `--known` cover
    cpu_wait_share: float | None = None  # of the measured time, in which a node or a client waited for a processor


def compute_run_performance_metrics(record: RunResult, plan: Plan) -> RunMetrics:
    """Computes a run's performance metrics from its result files. If the cluster never started, each metric is NaN."""
    import pandas as pd

    tables = Path(record.run) / "tables"
    metrics = {metric.key: math.nan for metric in METRICS}
    try:
        operations = pd.read_parquet(
            tables / "operations.parquet", columns=["f", "type", "error", "latency", "start", "end"]
        )
        outages = pd.read_csv(tables / "unavailability.csv")
    except FileNotFoundError:
        return RunMetrics(record, metrics)
    # A compare-and-set that was rejected because the value did not match still counts as a response.
    is_cas_mismatch = (operations["type"] == "fail") & operations["error"].isin(CAS_REJECTIONS)
    has_response = (operations["type"] == "ok") | is_cas_mismatch
    is_during_faults = operations["start"] >= (plan.baseline_ns if plan.side and plan.faults else 0)
    metrics["availability"] = has_response[is_during_faults].mean() if is_during_faults.any() else has_response.mean()
    metrics["failover"] = outages.loc[outages["kind"] == "leader-kill", "seconds"].astype("float64").median()
    if has_response.any():
        metrics |= _measure_speed(operations[has_response], float(operations["end"].max()), Path(record.run), plan)
    return RunMetrics(record, metrics, cpu_wait_share=_measure_cpu_wait_share(Path(record.run), plan))


def _measure_cpu_wait_share(folder: Path, plan: Plan) -> float | None:
    end_ns = plan.baseline_ns if plan.side else plan.end_ns
    try:
        return None if plan.cluster == "sim" else measure_wait_ns(read_run_log(folder), 0, end_ns) / end_ns
    except UsageError:
        return None


def _measure_speed(completed: pd.DataFrame, run_end_ns: float, folder: Path, plan: Plan) -> dict[str, float]:
    """Returns a run's throughput, latencies and resource use, based on the operations that got a response.

    A run on real nodes usually starts with a period without faults, and only that period is measured. During it, the
    two compared builds take turns to receive load, so that noise from the machine affects both alike. The first part of
    the period gives the latencies, and the rest gives the throughput.

    Other runs, such as simulated ones, are measured as a whole.
    """
    start_ns, end_ns = (WARM_UP_NS, float(plan.baseline_ns)) if plan.side else (0.0, run_end_ns)
    measured = completed[completed["start"].between(start_ns, end_ns)]
    if measured.empty:
        return {}
    metrics = {}
    if plan.side:
        latency_phase_end_ns = LATENCY_PHASE_FRACTION * end_ns
        throughput_phase = measured[measured["start"] >= latency_phase_end_ns]
        metrics["throughput"] = len(throughput_phase) / _busy_time_ns(throughput_phase) * SECOND
    else:
        latency_phase_end_ns = end_ns
        metrics["throughput"] = len(measured) / end_ns * SECOND
    ok = measured[(measured["type"] == "ok") & (measured["start"] <= latency_phase_end_ns)]
    latencies_ms = (ok["latency"].astype("float64") / MILLISECOND).groupby(ok["f"].isin(READS))
    for percent in (50, 90, 99):
        # Reads and updates can have very different latencies. If reads take 1 ms and updates 10 ms, the median of all
        # operations could be anything from 1 to 10 ms, depending on the exact mix. So the quantile is computed
        # separately for reads and for updates, and the metric is the geometric mean of the two.
        metrics[f"p{percent}"] = float(np.exp(np.log(latencies_ms.quantile(percent / 100)).mean()))
    median_by_is_read = latencies_ms.median()
    metrics["reads"] = median_by_is_read.get(True, math.nan)
    metrics["updates"] = median_by_is_read.get(False, math.nan)
    metrics["cpu"], metrics["written"] = _resource_use_per_operation(folder, measured["start"], start_ns, end_ns)
    return metrics


def _busy_time_ns(operations: pd.DataFrame) -> float:
    """Returns the time during which at least one of the operations was in progress, or NaN if that time is zero.

    Throughput is computed from this time, and not from the elapsed time. That is because two builds under comparison
    take turns to receive load, so each is idle for about half of the elapsed time.
    """
    spans = operations[["start", "end"]].astype("float64").sort_values("start")
    latest_end = spans["end"].cummax()
    return float((latest_end - np.fmax(spans["start"], latest_end.shift())).sum()) or math.nan


def _resource_use_per_operation(
    folder: Path, operation_starts_ns: pd.Series[int], start_ns: float, end_ns: float
) -> tuple[float, float]:
    """Returns the nodes' combined CPU time (ms) and data written (KiB) per operation, during the given period."""
    import pandas as pd

    events = [event for event in read_json_lines(folder / "cluster.jsonl") if event["kind"] == EventKind.RESOURCES]
    samples = pd.DataFrame(events, columns=["t", "node", "cpu_seconds", "written_bytes"])
    by_node = samples[samples["t"].between(start_ns, end_ns)].groupby("node")
    if samples.empty or (by_node.size() < 2).any():
        return math.nan, math.nan
    # A node's counters go back to zero when it restarts, so negative differences are ignored.
    used = by_node.diff().clip(lower=0).sum()
    count = operation_starts_ns.between(by_node["t"].first().mean(), by_node["t"].last().mean()).sum()
    return used["cpu_seconds"] * 1000 / count, used["written_bytes"] / KIBIBYTE / count

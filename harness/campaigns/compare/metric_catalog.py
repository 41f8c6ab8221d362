"""Lists the metrics by which two builds are compared."""

from __future__ import annotations

import msgspec

from splitbrain.harness.util.stats import Estimate


class ComparisonMetric(msgspec.Struct, frozen=True):
    """Describes a metric. Its `key` identifies it in the option `--limit` and in `RunMetrics`."""

    key: str
    name: str
    unit: str
    more_is_better: bool = False

    def convert_to_loss(self, ratio: Estimate) -> Estimate:
        """Returns how much worse B is than A, as limits count it: 0.25 for a throughput of four fifths."""
        value, low, high = (
            (1 / each if self.more_is_better else each) - 1 if each else None
            for each in (ratio.value, ratio.low, ratio.high)
        )
        return Estimate(value, high, low) if self.more_is_better else Estimate(value, low, high)

    def convert_to_ratio(self, loss: float) -> float:
        return 1 / (1 + loss) if self.more_is_better else 1 + loss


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
    ComparisonMetric("failover", "failover time, median", "s"),
)
METRIC_KEYS = [metric.key for metric in METRICS]

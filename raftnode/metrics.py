"""Keeps the node's metrics, and renders them in the Prometheus text format.

The counters are plain integers and dictionaries. The official Prometheus client library is not used, because updating
its metrics would take longer than handling a request does. The text format needs only a few lines of code anyway.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field

NODE_PREFIX = "raft_"
PROCESS_PREFIX = "process_"  # Prometheus' standard process metrics use this prefix instead of NODE_PREFIX.
BUCKET_BOUNDS_SECONDS = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)


@dataclass(frozen=True, slots=True)
class MetricSample:
    """One value of a metric. A name that ends in `_total` marks a counter.

    `family` is set only for the samples of a histogram. It is the name used in their HELP and TYPE lines.
    """

    name: str
    help: str
    value: float
    labels: tuple[tuple[str, str], ...] = ()
    family: str = ""


def build_labeled_metric_samples(
    name: str, description: str, label: str, values: Mapping[str, float]
) -> list[MetricSample]:
    """Builds one Prometheus sample per item of `values`. For example, {"a": 3} gives `name{label="a"} 3`."""
    return [MetricSample(name, description, value, ((label, key),)) for key, value in values.items()]


class Histogram:
    """Counts durations in the buckets of BUCKET_BOUNDS_SECONDS."""

    __slots__ = ("_counts", "_sum")

    def __init__(self) -> None:
        self._counts = [0] * (len(BUCKET_BOUNDS_SECONDS) + 1)
        self._sum = 0.0

    def add(self, seconds: float) -> None:
        self._counts[bisect_left(BUCKET_BOUNDS_SECONDS, seconds)] += 1
        self._sum += seconds

    def samples(self, name: str, description: str, *labels: tuple[str, str]) -> list[MetricSample]:
        """Returns the histogram's Prometheus samples: the cumulative buckets, `_sum` and `_count`."""
        samples = []
        cumulative_count = 0
        for bound, count in zip((*map(str, BUCKET_BOUNDS_SECONDS), "+Inf"), self._counts, strict=True):
            cumulative_count += count
            samples.append(
                MetricSample(f"{name}_bucket", description, cumulative_count, (*labels, ("le", bound)), name)
            )
        samples.append(MetricSample(f"{name}_sum", description, self._sum, labels, name))
        samples.append(MetricSample(f"{name}_count", description, cumulative_count, labels, name))
        return samples


@dataclass(slots=True)
class Metrics:
    """The counters that the server increments while it runs."""

    requests: Counter[tuple[str, int]] = field(default_factory=Counter)  # counts by (route, HTTP status)
    # This holds one latency histogram for each route.
    request_seconds: defaultdict[str, Histogram] = field(default_factory=lambda: defaultdict(Histogram))
    events: Counter[str] = field(default_factory=Counter)  # protocol events, by kind
    # The number of dropped peer messages by reason: "not-connected", "buffer-full", "no-address" or a frame error.
    frames_dropped: Counter[str] = field(default_factory=Counter)
    frames_sent: int = 0
    frames_received: int = 0
    steps: int = 0  # the number of calls to `step`, the entry point of the Raft logic
    turns: int = 0  # batches of input that the server has processed
    internal_errors: int = 0


def _collect_counter_samples(metrics: Metrics) -> list[MetricSample]:
    samples = []
    for (route, status), count in sorted(metrics.requests.items()):
        labels = (("route", route), ("status", str(status)))
        samples.append(MetricSample("requests_total", "Answers to clients.", count, labels))
    for route, histogram in sorted(metrics.request_seconds.items()):
        samples += histogram.samples(
            "request_seconds", "From a request's first byte to its response.", ("route", route)
        )
    events = dict(sorted(metrics.events.items()))
    dropped = dict(sorted(metrics.frames_dropped.items()))
    return [
        *samples,
        *build_labeled_metric_samples("events_total", "Events of the protocol.", "kind", events),
        *build_labeled_metric_samples(
            "frames_dropped_total", "Frames between peers that were dropped.", "reason", dropped
        ),
        MetricSample("frames_sent_total", "Frames sent to peers.", metrics.frames_sent),
        MetricSample("frames_received_total", "Messages received from peers.", metrics.frames_received),
        MetricSample("steps_total", "Steps of the Raft core.", metrics.steps),
        MetricSample("turns_total", "Turns of the event loop that had work to do.", metrics.turns),
        MetricSample("internal_errors_total", "Internal errors that closed a connection.", metrics.internal_errors),
    ]


def render_metrics(metrics: Metrics, other_samples: list[MetricSample]) -> bytes:
    """Renders metrics in the Prometheus text format (version 0.0.4), with HELP and TYPE lines for each metric."""
    lines: list[str] = []
    described_families: set[str] = set()
    for sample in (*other_samples, *_collect_counter_samples(metrics)):
        name = _add_metric_prefix(sample.name)
        family = _add_metric_prefix(sample.family or sample.name)
        if family not in described_families:
            described_families.add(family)
            lines.append(f"# HELP {family} {sample.help}")
            lines.append(f"# TYPE {family} {_get_metric_type(sample)}")
        lines.append(f"{name}{_format_labels(sample.labels)} {sample.value}")
    return ("\n".join(lines) + "\n").encode()


def _add_metric_prefix(name: str) -> str:
    if name.startswith(PROCESS_PREFIX):
        return name
    return NODE_PREFIX + name


def _get_metric_type(sample: MetricSample) -> str:
    if sample.family:
        return "histogram"
    if sample.name.endswith("_total"):
        return "counter"
    return "gauge"


def _format_labels(labels: tuple[tuple[str, str], ...]) -> str:
    if not labels:
        return ""
    pairs = ",".join(f'{label}="{_escape_label_value(value)}"' for label, value in labels)
    return "{" + pairs + "}"


def _escape_label_value(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")

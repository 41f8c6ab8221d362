"""The node's counters, and their text as a Prometheus page.

Plain dictionaries are counted up where things happen. The page is a dozen lines of text, and the usual client library would
cost more per request than the request does.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field

PREFIX = "raft_"
OTHERS = "process_"  # names that all programs share have no prefix of ours
BUCKET_BOUNDS_SECONDS = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)  # seconds


@dataclass(frozen=True, slots=True)
class MetricSample:
    """A value of this moment with its labels; under a name that ends in `_total` one that only grows.

    `family`: of a histogram's samples, the name that help and type stand under.
    """

    name: str
    help: str
    value: float
    labels: tuple[tuple[str, str], ...] = ()
    family: str = ""


def samples_by_label(name: str, help: str, label: str, values: Mapping[str, float]) -> list[MetricSample]:  # noqa: A002 - Prometheus' word
    """A sample for each value of a label."""
    return [MetricSample(name, help, value, ((label, which),)) for which, value in values.items()]


class Histogram:
    """Times in seconds, counted by how long they are."""

    __slots__ = ("_counts", "_sum")

    def __init__(self) -> None:
        self._counts = [0] * (len(BUCKET_BOUNDS_SECONDS) + 1)
        self._sum = 0.0

    def add(self, seconds: float) -> None:
        self._counts[bisect_left(BUCKET_BOUNDS_SECONDS, seconds)] += 1
        self._sum += seconds

    def samples(self, name: str, help: str, *labels: tuple[str, str]) -> list[MetricSample]:  # noqa: A002 - Prometheus' word
        """How many took at most so long, how long all took together, and how many there are."""
        found = []
        below = 0
        for bound, count in zip((*map(str, BUCKET_BOUNDS_SECONDS), "+Inf"), self._counts, strict=True):
            below += count
            found.append(MetricSample(f"{name}_bucket", help, below, (*labels, ("le", bound)), name))
        found.append(MetricSample(f"{name}_sum", help, self._sum, labels, name))
        found.append(MetricSample(f"{name}_count", help, below, labels, name))
        return found


@dataclass(slots=True)
class Metrics:
    """What only ever grows."""

    requests: Counter[tuple[str, int]] = field(default_factory=Counter)  # (route, status)
    times: defaultdict[str, Histogram] = field(default_factory=lambda: defaultdict(Histogram))  # by route
    events: Counter[str] = field(default_factory=Counter)  # of the protocol, by kind
    # By reason: those of wire.py, and "not-connected", "buffer-full".
    frames_dropped: Counter[str] = field(default_factory=Counter)
    frames_sent: int = 0
    frames_received: int = 0
    steps: int = 0  # of the core
    turns: int = 0  # of the loop
    internal_errors: int = 0


def render_metrics(metrics: Metrics, gauges: list[MetricSample]) -> bytes:
    """The text exposition format, version 0.0.4: each name once, with its help and type before its samples."""
    samples = [
        *gauges,
        *(
            MetricSample("requests_total", "Answers to clients.", count, (("route", route), ("status", str(status))))
            for (route, status), count in sorted(metrics.requests.items())
        ),
    ]
    for route, times in sorted(metrics.times.items()):
        samples += times.samples("request_seconds", "From a request's first byte to its answer.", ("route", route))
    dropped = dict(sorted(metrics.frames_dropped.items()))
    samples += [
        *samples_by_label("events_total", "Events of the protocol.", "kind", dict(sorted(metrics.events.items()))),
        *samples_by_label("frames_dropped_total", "Frames between peers that were dropped.", "reason", dropped),
        MetricSample("frames_sent_total", "Frames sent to peers.", metrics.frames_sent),
        MetricSample("frames_received_total", "Messages received from peers.", metrics.frames_received),
        MetricSample("steps_total", "Steps of the Raft core.", metrics.steps),
        MetricSample("turns_total", "Turns of the event loop that had work to do.", metrics.turns),
        MetricSample("internal_errors_total", "Internal errors that closed a connection.", metrics.internal_errors),
    ]
    lines: list[str] = []
    described: set[str] = set()
    for sample in samples:
        prefix = "" if sample.name.startswith(OTHERS) else PREFIX
        name, family = prefix + sample.name, prefix + (sample.family or sample.name)
        if family not in described:
            described.add(family)
            kind = "histogram" if sample.family else "counter" if family.endswith("_total") else "gauge"
            lines += [f"# HELP {family} {sample.help}", f"# TYPE {family} {kind}"]
        labels = ",".join(f'{label}="{_escaped(text)}"' for label, text in sample.labels)
        lines.append(f"{name}{{{labels}}} {sample.value}" if labels else f"{name} {sample.value}")
    return ("\n".join(lines) + "\n").encode()


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")

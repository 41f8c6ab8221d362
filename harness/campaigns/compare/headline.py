"""Writes the first line of a comparison in which B has no failure of its own.

It is about the figures that have a limit, or else about latency and throughput. A gain elsewhere, as in the bytes
written, must not make a slower build look better.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from splitbrain.harness.campaigns.compare.comparison_result import (
    AVAILABLE_RUNS,
    MIN_PAIRS,
    PRIMARY_METRIC,
    LimitStatus,
)
from splitbrain.harness.campaigns.compare.confidence_intervals import Ratio
from splitbrain.harness.campaigns.compare.metrics import METRICS, ComparisonMetric

STEADY_SPEED_KEYS = ("throughput", "reads", "updates", "p50")  # The tails are too noisy to raise a suspicion.
SPEED_KEYS = (*STEADY_SPEED_KEYS, "p90", "p99")
MIN_SUSPICIOUS_LOSS = 0.1
MAX_FIGURES = 3


class _Figure(NamedTuple):
    metric: ComparisonMetric
    ratio: Ratio
    limit: float | None

    @property
    def loss(self) -> float:
        """Returns how much worse B is, as limits count it: 0.25 for a throughput of four fifths."""
        value = self.ratio.value or 1
        return (1 / value if self.metric.more_is_better else value) - 1

    @property
    def is_speed(self) -> bool:
        return self.metric.key in {*SPEED_KEYS, "failover"}

    @property
    def is_slower(self) -> bool:
        return self.metric.key in SPEED_KEYS and self.ratio.differs and self.loss > 0

    def describe(self) -> str:
        if not self.ratio.value:
            return f"{self.metric.key} (one build had none)"
        if self.metric.more_is_better and self.limit is not None and self.loss > 0:
            return f"{self.metric.key} {100 * self.loss:.0f} % worse"  # The limit is on this, and not on the fall.
        return f"{self.metric.key} {100 * (self.ratio.value - 1):+.0f} %"

    def describe_suspicion(self) -> str:
        if round(100 * self.loss) <= 0:
            return f"{self.metric.key} was no worse, but the runs are too few"
        return f"{self.metric.key} may be {100 * self.loss:.0f} % {'slower' if self.is_speed else 'worse'}"


def describe_limits(
    ratios: Mapping[str, Ratio], limits: Mapping[str, float], statuses: Mapping[str, LimitStatus]
) -> str:
    def select(status: LimitStatus) -> list[_Figure]:
        return [figure for figure in _list_figures(ratios, limits) if statuses.get(figure.metric.name) == status]

    if exceeded := select(LimitStatus.EXCEEDED):
        return f"{'Slower' if exceeded[0].is_speed else 'Worse'}: {_join_with_limits(exceeded)}"
    if statuses.get(AVAILABLE_RUNS) == LimitStatus.EXCEEDED:
        return "Worse: more runs were mostly unavailable"
    if undecided := select(LimitStatus.UNDECIDED):
        return f"Undecided: {undecided[0].describe_suspicion()}, {_describe_limit(undecided[0])}"
    if AVAILABLE_RUNS in statuses:
        return "Undecided: more runs may be mostly unavailable"
    if kept := select(LimitStatus.KEPT):
        return f"Within the limit: {_join_with_limits(kept)}"
    return "Undecided: no run has a figure for a limit"


def describe_speed(ratios: Mapping[str, Ratio]) -> str:
    figures = [figure for figure in _list_figures(ratios, {}) if figure.metric.key in SPEED_KEYS]
    slower = [figure for figure in figures if figure.is_slower]
    faster = [figure for figure in reversed(figures) if figure.ratio.differs and figure.loss < 0]
    if slower:
        return f"Slower: {_join(slower)}; faster: {_join(faster[:1])}" if faster else f"Slower: {_join(slower)}"
    for figure in figures:
        if figure.metric.key in STEADY_SPEED_KEYS and figure.loss >= MIN_SUSPICIOUS_LOSS:
            return f"Undecided: {figure.describe_suspicion()}"
    if faster:
        return f"Faster: {_join(faster)}"
    if any(ratio.differs for ratio in ratios.values()):
        return "no difference shown in latency or throughput"
    return "no difference shown" if 0 < ratios[PRIMARY_METRIC].pairs < MIN_PAIRS else "no difference"


def has_lost_speed(ratios: Mapping[str, Ratio]) -> bool:
    return any(figure.is_slower for figure in _list_figures(ratios, {}))


def _list_figures(ratios: Mapping[str, Ratio], limits: Mapping[str, float]) -> list[_Figure]:
    """Returns the worst first."""
    figures = [_Figure(metric, ratios[metric.key], limits.get(metric.key)) for metric in METRICS]
    return sorted(figures, key=lambda figure: -figure.loss)


def _join(figures: Sequence[_Figure]) -> str:
    return ", ".join(figure.describe() for figure in figures[:MAX_FIGURES])


def _join_with_limits(figures: Sequence[_Figure]) -> str:
    shown = figures[:MAX_FIGURES]
    if len({figure.limit for figure in shown}) == 1:
        return f"{_join(shown)}, {_describe_limit(shown[0])}"
    return "; ".join(f"{figure.describe()}, {_describe_limit(figure)}" for figure in shown)


def _describe_limit(figure: _Figure) -> str:
    return f"limit {100 * (figure.limit or 0):g} %"

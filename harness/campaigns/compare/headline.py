"""Writes the first line of a comparison in which B has no failure of its own.

It gives the interval of the worst figure that has a limit, or else of latency or throughput. A gain elsewhere, as in
the bytes written, must not make a slower build look better.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from splitbrain.harness.campaigns.compare.comparison_result import (
    AVAILABLE_RUNS,
    MIN_PAIRS,
    PRIMARY_METRIC,
    LimitStatus,
    is_vague,
)
from splitbrain.harness.campaigns.compare.confidence_intervals import Ratio
from splitbrain.harness.campaigns.compare.metric_catalog import METRICS, ComparisonMetric

STEADY_SPEED_KEYS = ("throughput", "reads", "updates", "p50")  # The tails are too noisy to raise a suspicion.
SPEED_KEYS = (*STEADY_SPEED_KEYS, "p90", "p99")
MIN_SUSPICIOUS_LOSS = 0.1


class _Figure(NamedTuple):
    metric: ComparisonMetric
    ratio: Ratio
    limit: float | None

    @property
    def loss(self) -> float:
        return self.metric.convert_to_loss(self.ratio).value or 0

    @property
    def is_speed(self) -> bool:
        return self.metric.key in {*SPEED_KEYS, "failover"}

    @property
    def is_slower(self) -> bool:
        return self.metric.key in SPEED_KEYS and self.ratio.differs and self.loss > 0

    def describe(self) -> str:
        key, loss = self.metric.key, self.metric.convert_to_loss(self.ratio)
        if loss.value is None:
            return f"one build had no {key}"
        is_plural = key in {"reads", "updates"}
        if loss.low is None or loss.high is None or is_vague(self.ratio):
            return f"{key} {'were' if is_plural else 'was'} {self._describe_loss(loss.value)} in too few runs"
        low, high = self._describe_loss(loss.low), self._describe_loss(loss.high)
        if loss.low * loss.high > 0:
            low, high = (low, high) if loss.low > 0 else (high, low)
            low = low.rpartition(" ")[0]
        return f"{key} {'are' if is_plural else 'is'} between {low} and {high}"

    def describe_with_limit(self) -> str:
        return f"{self.describe()}; the limit is {100 * (self.limit or 0):g} %"

    def _describe_loss(self, loss: float) -> str:
        better, worse = ("faster", "slower") if self.is_speed else ("better", "worse")
        return f"{100 * abs(loss):,.0f} % {worse if loss >= 0 else better}"


def describe_limits(
    ratios: Mapping[str, Ratio], limits: Mapping[str, float], statuses: Mapping[str, LimitStatus]
) -> str:
    def select(status: LimitStatus) -> list[_Figure]:
        return [figure for figure in _list_figures(ratios, limits) if statuses.get(figure.metric.name) == status]

    if exceeded := select(LimitStatus.EXCEEDED):
        return f"{'Slower' if exceeded[0].is_speed else 'Worse'}: {exceeded[0].describe_with_limit()}"
    if statuses.get(AVAILABLE_RUNS) == LimitStatus.EXCEEDED:
        return "Worse: more runs were mostly unavailable"
    if undecided := select(LimitStatus.UNDECIDED):
        return f"Undecided: {undecided[0].describe_with_limit()}"
    if AVAILABLE_RUNS in statuses:
        return "Undecided: more runs may be mostly unavailable"
    if kept := select(LimitStatus.KEPT):
        return f"Within the limit: {kept[0].describe_with_limit()}"
    return "Undecided: no run has a figure for a limit"


def describe_speed(ratios: Mapping[str, Ratio]) -> str:
    figures = [figure for figure in _list_figures(ratios, {}) if figure.metric.key in SPEED_KEYS]
    slower = [figure for figure in figures if figure.is_slower]
    faster = [figure for figure in reversed(figures) if figure.ratio.differs and figure.loss < 0]
    if slower:
        return f"Slower: {', but '.join(figure.describe() for figure in (slower[0], *faster[:1]))}"
    if suspicious := _list_suspicious_figures(ratios):
        return f"Undecided: {suspicious[0].describe()}"
    if faster:
        return f"Faster: {faster[0].describe()}"
    if any(ratio.differs for ratio in ratios.values()):
        return "no difference shown in latency or throughput"
    return "no difference shown" if 0 < ratios[PRIMARY_METRIC].pairs < MIN_PAIRS else "no difference"


def find_open_bounds(
    ratios: Mapping[str, Ratio], limits: Mapping[str, float], statuses: Mapping[str, LimitStatus]
) -> dict[str, float]:
    """Returns, for each figure that leaves the line undecided, the ratio that its interval has yet to exclude."""
    if not limits:
        return {} if has_lost_speed(ratios) else {each.metric.key: 1.0 for each in _list_suspicious_figures(ratios)[:1]}
    if LimitStatus.EXCEEDED in statuses.values():
        return {}
    undecided = (metric for metric in METRICS if statuses.get(metric.name) == LimitStatus.UNDECIDED)
    return {metric.key: metric.convert_to_ratio(limits[metric.key]) for metric in undecided}


def _list_suspicious_figures(ratios: Mapping[str, Ratio]) -> list[_Figure]:
    steady = (figure for figure in _list_figures(ratios, {}) if figure.metric.key in STEADY_SPEED_KEYS)
    return [figure for figure in steady if figure.loss >= MIN_SUSPICIOUS_LOSS]


def has_lost_speed(ratios: Mapping[str, Ratio]) -> bool:
    return any(figure.is_slower for figure in _list_figures(ratios, {}))


def _list_figures(ratios: Mapping[str, Ratio], limits: Mapping[str, float]) -> list[_Figure]:
    """Returns the worst first."""
    figures = [_Figure(metric, ratios[metric.key], limits.get(metric.key)) for metric in METRICS]
    return sorted(figures, key=lambda figure: -figure.loss)

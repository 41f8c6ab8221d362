"""Computes the charts of failure rates and compared speed by build. page/trends.html draws them.

A chart is about one combination, and has only the nights that ran it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.compare.metric_catalog import METRICS, ComparisonMetric
from splitbrain.harness.campaigns.compare.paired_runs import parse_performance_limits
from splitbrain.harness.campaigns.failure_groups import CampaignSummary
from splitbrain.harness.campaigns.history.lives import Life
from splitbrain.harness.campaigns.history.records import CombinationRuns, ComparedBuilds
from splitbrain.harness.util.stats import Estimate, wilson_interval
from splitbrain.harness.util.text import format_count

MAX_BUILDS = 14
LABEL_LENGTH = 7
MAX_DIGITS = 5  # above a bar
METRICS_WITHOUT_LIMIT = ("p50", "throughput")


class _Count(NamedTuple):
    began: str
    runs: CombinationRuns
    failed: int


class Bar(NamedTuple):
    build: str  # short enough to stand below the bar
    text: str  # the figure above it
    share: Estimate  # of the runs that failed, or by which the build is worse
    tooltip: str


class Trend(NamedTuple):
    caption: str
    bars: list[Bar]  # the oldest first
    limit: float | None = None

    def is_bad(self, bar: Bar) -> bool:
        return (bar.share.value or 0) > 0 if self.limit is None else (bar.share.low or 0) > self.limit

    @property
    def axis(self) -> tuple[float, float]:
        """An interval is cut off at twice the largest value, so that a vague one does not flatten the others."""
        values = [0.0, self.limit or 0.0, *(bar.share.value or 0.0 for bar in self.bars)]
        bounds = [bound for bar in self.bars for bound in (bar.share.low, bar.share.high) if bound is not None]
        reach = 2 * max(map(abs, values)) or 1.0
        low, high = max(min(values + bounds), -reach), min(max(values + bounds), reach)
        return low, high if high > low else low + 1


def trace_failure_rate(combination: str, nights: Iterable[CampaignSummary]) -> Trend:
    """`nights` begins with the newest."""
    runs = ((night.began, runs) for night in nights for runs in reversed(night.combinations))
    return _trace(combination, [_Count(began, each, each.failed) for began, each in runs])


def trace_life(life: Life) -> list[Trend]:
    """Returns a chart for each combination that has shown the failure, the one with the most builds first."""
    counts: dict[tuple[int, str, BuildIdentity], _Count] = {}
    for timeline in {id(period.timeline): period.timeline for period in life.periods}.values():
        for each in timeline:
            key = each.number, each.combination, each.build
            failed = each.failed + (counts[key].failed if key in counts else 0)
            counts[key] = _Count(each.night.began, each.runs, min(failed, each.runs.judged))
    combinations = dict.fromkeys(name for period in life.periods for name in period.combinations)
    trends = (_trace(name, list(reversed(counts.values())), "Runs with this failure") for name in combinations)
    return sorted((trend for trend in trends if trend.bars), key=lambda trend: -len(trend.bars))


def _trace(combination: str, counts: Iterable[_Count], title: str = "Failed runs") -> Trend:
    """`counts` begins with the newest night. Those of one build share a bar, unless there is no other build."""
    entries = [each for each in counts if each.runs.combination == combination and each.runs.judged]
    is_by_build = len({each.runs.identity for each in entries}) > 1 or len(entries) == 1
    builds: list[list[_Count]] = []
    for each in entries:
        identity = each.runs.identity
        if is_by_build and builds and builds[-1][0].runs.identity == identity and not identity.dirty:
            builds[-1].append(each)
        else:
            builds.append([each])
    bars = []
    for own in reversed(builds[:MAX_BUILDS]):
        began, identity = own[-1].began, own[-1].runs.identity
        failed, judged = sum(each.failed for each in own), sum(each.runs.judged for each in own)
        label = _shorten(identity if is_by_build else BuildIdentity(), began)
        tooltip = f"{identity.label or 'unknown build'}, from {began}: {failed:,} of {format_count(judged, 'run')}"
        # An interval that stands alone would look like a bar.
        share = wilson_interval(failed, judged) if failed else Estimate(0.0)
        text = f"{failed} of {judged}" if len(f"{failed}{judged}") <= MAX_DIGITS else _format_percent(failed / judged)
        bars.append(Bar(label, text, share, tooltip))
    return Trend(f"{title}, by {'build' if is_by_build else 'night'}: {combination}", bars)


def trace_speed(latest: ComparedBuilds, nights: Sequence[CampaignSummary]) -> list[Trend]:
    """Returns a chart for each figure with a limit, or else for latency and throughput, the worst one first."""
    limits = parse_performance_limits(latest.limit)
    entries = [
        (night.began, compared)
        for night in nights
        for compared in night.comparisons
        if (compared.combination, compared.baseline) == (latest.combination, latest.baseline)
    ][:MAX_BUILDS]
    trends = [
        Trend(
            f"{metric.name.capitalize()}: how much worse than {latest.baseline}, by build",
            [_make_speed_bar(metric, *entry) for entry in reversed(entries) if metric.key in entry[1].ratios],
            limits.get(metric.key),
        )
        for metric in METRICS
        if metric.key in (limits or METRICS_WITHOUT_LIMIT) and metric.key in latest.ratios
    ]
    return sorted(trends, key=lambda trend: (trend.limit or 0) - (trend.bars[-1].share.value or 0))


def _make_speed_bar(metric: ComparisonMetric, began: str, compared: ComparedBuilds) -> Bar:
    share = metric.convert_to_loss(compared.ratios[metric.key])
    change = metric.convert_to_ratio(share.value or 0) - 1
    text = f"{100 * change:+.0f} %"
    if metric.more_is_better:  # Its sign would contradict the bar, which points up for worse.
        text = f"{100 * abs(change):.0f} % {'less' if change < 0 else 'more'}"
    baseline = compared.baseline_identity.describe(compared.baseline)
    tooltip = f"{compared.identity.label or 'unknown build'}, on {began}: {text} against {baseline}"
    return Bar(_shorten(compared.identity, began), text, share, tooltip)


def _format_percent(share: float) -> str:
    return f"{100 * share:.0f} %" if share >= 0.1 else f"{100 * share:.2g} %"


def _shorten(identity: BuildIdentity, began: str) -> str:
    if identity.commit:
        return identity.commit[:LABEL_LENGTH] + "+" * identity.dirty
    if identity.image:
        return identity.label.removeprefix("image ")[:LABEL_LENGTH]
    numbers = (word for word in identity.version.split() if any(map(str.isdigit, word)))
    return next(numbers, began[len("2027-") : len("2027-01-03")])[: LABEL_LENGTH + 1]

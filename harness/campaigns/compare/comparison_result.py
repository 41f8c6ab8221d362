"""Defines the result of a comparison of two builds, computes its statistics, and renders it as a table or a page.

The 95 % confidence level applies to all metrics together: the chance that any interval is wrong is at most 5 %.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from pathlib import Path
from urllib.parse import quote

import msgspec

from splitbrain.harness.analysis.findings import label_broken_guarantees
from splitbrain.harness.campaigns.compare.confidence_intervals import ALPHA, Ratio, estimate_paired_ratio
from splitbrain.harness.campaigns.compare.metrics import METRICS, ComparisonMetric, RunMetrics
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.templates import render_html_page, render_markdown_document
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.stats import Estimate, fisher_exact_p_value

METRIC_KEYS = [metric.key for metric in METRICS]
# A comparison keeps adding runs until its measurement of this metric, the median latency, is precise enough.
PRIMARY_METRIC = "p50"
MIN_PAIRS = 8  # With fewer pairs of runs than this, the measurements may agree by chance.
# Timings on real clusters vary by about 2.5 % between runs. If a few runs agree more closely than that, it is only
# luck. So the statistics assume at least this relative standard deviation.
MIN_REAL_CLUSTER_SPREAD = 0.025
# One build may fail more runs than the other by chance alone. So a difference in the number of failed runs counts only
# if Fisher's exact test gives a p-value below this level. This applies to runs with a violation, and to runs in which
# the store hardly responded.
SIGNIFICANCE_LEVEL = 0.01
# A run counts as unavailable if less than this fraction of its operations got a response.
# The timings of such a run are meaningless, and are ignored.
MIN_AVAILABILITY = 0.1
MAX_BUILD_NAME_LENGTH = 40
# The plot of the ratios between two builds has an axis from 1/x to x. These constants are the bounds for x.
MIN_PLOT_FACTOR = 1.25
MAX_PLOT_FACTOR = 10.0
MAX_PRINTED_DETECTABLE_RATIO = 10.0


class ComparisonRow(msgspec.Struct, frozen=True):
    """One row of the comparison table. `ratio` is B divided by A, or None for rows that count runs."""

    name: str
    unit: str
    a: Estimate
    b: Estimate
    ratio: Ratio | None = None


class Comparison(msgspec.Struct, frozen=True):
    """The result of a comparison of build B with build A. `compare --json` prints it."""

    outcome: Outcome
    message: str = msgspec.field(name="sentence")
    a: str
    b: str
    seeds: list[int]
    broken_by_a: list[str]
    broken_by_b: list[str]
    same_schedules: bool
    interrupted: bool
    rows: list[ComparisonRow]
    runs: list[RunResult]
    folder: str
    wall_seconds: float
    # The operations per second that clients send during the faults. 0 means that the rate is chosen automatically, as a
    # quarter of the throughput that each build reached before the faults.
    rate: float = 0.0


class BuildRuns:
    """The runs of one of the two builds, with counts of their outcomes."""

    def __init__(self, name: str, runs: Sequence[RunMetrics]) -> None:
        self.name = name
        self.runs = runs
        self.run_count = len(runs)
        violations = [run.record for run in runs if run.record.outcome == Outcome.VIOLATION]
        self.broken_guarantees = sorted(
            {name for record in violations for name in label_broken_guarantees(record.findings)}
        )
        self.violation_count = len(violations)
        self.conclusive_count = sum(map(is_run_conclusive, runs))
        self.unavailable_count = sum(map(_was_mostly_unavailable, runs))


NewSignatureFinder = Callable[[RunResult], Sequence[str]]
"""Returns the failure signatures of a run that are not in a campaign's list of known failures."""


class PairedRuns(msgspec.Struct, frozen=True):
    """The names of builds A and B, and their runs so far."""

    a: str
    b: str
    runs: Sequence[tuple[str, RunMetrics]]  # Each run is tagged with its side, "a" or "b".
    # An optional function that lists the failures of a run, except those that the user has marked as known. If the
    # function lists any failure for the tested build, the comparison fails. Whether the baseline build has the same
    # failure does not matter.
    find_new_signatures: NewSignatureFinder | None = None

    def select_runs_of_side(self, side: str) -> list[RunMetrics]:
        return [run for run_side, run in self.runs if run_side == side]

    def split_by_build(self) -> tuple[BuildRuns, BuildRuns]:
        """Returns the runs of the baseline build and the runs of the tested build, each with a name to display.

        If the builds' own names are equal or too long, the names "A" and "B" are used instead.
        """
        name_a, name_b = self.a, self.b
        if name_a == name_b or max(len(name_a), len(name_b)) > MAX_BUILD_NAME_LENGTH:
            name_a, name_b = "A", "B"
        return BuildRuns(name_a, self.select_runs_of_side("a")), BuildRuns(name_b, self.select_runs_of_side("b"))

    @property
    def complete_pairs(self) -> list[tuple[RunMetrics, RunMetrics]]:
        """Returns the runs of A and B with the same seed. After an interrupt, the last run may have no partner."""
        b_by_seed = {run.record.seed: run for run in self.select_runs_of_side("b")}
        return [(a, b_by_seed[a.record.seed]) for a in self.select_runs_of_side("a") if a.record.seed in b_by_seed]


class LimitStatus(StrEnum):
    """Says whether a metric of the tested build, such as its latency, is within the limit that the user has set."""

    KEPT = "kept"
    EXCEEDED = "exceeded"
    UNDECIDED = "undecided"


def is_run_conclusive(run: RunMetrics) -> bool:
    return run.record.outcome in {Outcome.PASS, Outcome.VIOLATION}


def _was_mostly_unavailable(run: RunMetrics) -> bool:
    """Returns whether almost no operation of a run got a response, or the run has no metrics at all."""
    availability = run.metrics["availability"]
    return math.isnan(availability) or availability < MIN_AVAILABILITY


def estimate_metric_ratios_between_builds(pairs: PairedRuns) -> dict[str, Ratio]:
    """Estimates the ratio of build B to build A for each metric, with a confidence interval.

    The intervals are wide enough that the chance of any one of them being wrong is at most `ALPHA`.
    """
    usable_pairs = [pair for pair in pairs.complete_pairs if not any(map(_was_mostly_unavailable, pair))]
    is_real_cluster = any(run.record.cluster != "sim" for _, run in pairs.runs)
    ratios = {}
    for key in METRIC_KEYS:
        # The chance that any of the confidence intervals is wrong must stay below `ALPHA`, so the metrics share that
        # error budget. Median latency matters most and gets 1/3 of the budget. The other metrics together get 1/2.
        #
        # The last 1/6 is left unused, which widens the intervals a little. This makes up for stopping as soon as the
        # results look precise: the runs may have agreed by luck, which makes the intervals too narrow.
        alpha = ALPHA / 3 if key == PRIMARY_METRIC else ALPHA / 2 / (len(METRIC_KEYS) - 1)
        is_timing = key not in {"availability", "written"}
        min_spread = MIN_REAL_CLUSTER_SPREAD if is_real_cluster and is_timing else 0.0
        values_a = [a.metrics[key] for a, _ in usable_pairs]
        values_b = [b.metrics[key] for _, b in usable_pairs]
        ratios[key] = estimate_paired_ratio(values_a, values_b, alpha, min_spread)
    return ratios


def is_comparison_decided(pairs: PairedRuns, limits: Mapping[str, float], target_difference: float) -> bool:
    """Returns whether a comparison of two builds has enough runs to stop.

    The runs must be able to detect a latency difference as small as `target_difference`. They do not have to find one.

    The user may also have set limits, such as "at most 20 % slower". The runs must then show whether each limit is met.
    """
    if len(pairs.complete_pairs) < MIN_PAIRS:
        return False
    ratios = estimate_metric_ratios_between_builds(pairs)
    if (ratios[PRIMARY_METRIC].min_detectable or math.inf) > 1 + target_difference:
        return False
    return LimitStatus.UNDECIDED not in check_performance_limits(*pairs.split_by_build(), ratios, limits).values()


def check_performance_limits(
    a: BuildRuns, b: BuildRuns, ratios: Mapping[str, Ratio], limits: Mapping[str, float]
) -> dict[str, LimitStatus]:
    """Checks each metric against the user's limit, such as "B's p99 may be 20 % worse than A's".

    Returns the status by metric name. Metrics that no run measured are left out, such as the failover time if no leader
    was killed.
    """
    statuses: dict[str, LimitStatus] = {}
    for metric in METRICS:
        if metric.key not in limits:
            continue
        values_a = {run.metrics[metric.key] for run in a.runs}
        values_b = {run.metrics[metric.key] for run in b.runs}
        if not any(value > 0 for value in values_a | values_b):
            continue
        if {0} in (values_a, values_b):
            # A limit such as "at most 20 % worse" cannot be applied, because one build measured zero in every run. So
            # the tested build (B) exceeds the limit if it is the worse of the two builds, by any amount.
            is_b_better = (values_a == {0}) == metric.more_is_better
            statuses[metric.name] = LimitStatus.KEPT if is_b_better else LimitStatus.EXCEEDED
        else:
            statuses[metric.name] = _check_ratio_against_limit(metric, ratios[metric.key], limits[metric.key])
    if limits and b.unavailable_count > a.unavailable_count:
        p_value = fisher_exact_p_value((a.unavailable_count, b.unavailable_count), (a.run_count, b.run_count))
        statuses["runs that answer"] = LimitStatus.EXCEEDED if p_value < SIGNIFICANCE_LEVEL else LimitStatus.UNDECIDED
    return statuses


def _check_ratio_against_limit(metric: ComparisonMetric, ratio: Ratio, limit: float) -> LimitStatus:
    if ratio.low is None or ratio.high is None:
        return LimitStatus.UNDECIDED
    # `ratio` is the tested build's value divided by the baseline's. For latency, a higher ratio is worse. For
    # throughput, a higher ratio is better, so the ratio is inverted. After that, higher always means worse.
    best_case, worst_case = (1 / ratio.high, 1 / ratio.low) if metric.more_is_better else (ratio.low, ratio.high)
    if best_case > 1 + limit:
        return LimitStatus.EXCEEDED
    if worst_case <= 1 + limit:
        return LimitStatus.KEPT
    return LimitStatus.UNDECIDED


def format_comparison_table(comparison: Comparison, *, brief: bool = False) -> list[tuple[str, str, str, str, str]]:
    """Returns a table that compares the metrics of two builds, as rows of strings. The first row has the headings.

    With `brief`, confidence intervals are shown only in the column "B / A".
    """
    table = [("", f"A: {comparison.a}", f"B: {comparison.b}", "B / A", "visible from")]
    for row in comparison.rows:
        name = f"{row.name} ({row.unit})" if row.unit else row.name
        a, b = (Estimate(row.a.value), Estimate(row.b.value)) if brief else (row.a, row.b)
        estimates = _format_estimate(a), _format_estimate(b), _format_estimate(row.ratio)
        table.append((name, *estimates, format_min_detectable_difference(row.ratio)))
    return table


def format_min_detectable_difference(ratio: Ratio | None) -> str:
    if ratio is None or ratio.min_detectable is None:
        return ""
    # With only two or three pairs of runs, the smallest detectable difference is huge. The exact number would not be
    # useful, so it is not printed.
    if ratio.min_detectable >= MAX_PRINTED_DETECTABLE_RATIO:
        return "over tenfold"
    return format_fraction_as_percent(ratio.min_detectable - 1)


def format_fraction_as_percent(fraction: float) -> str:
    return f"{100 * fraction:.2g} %" if fraction < 1 else f"{100 * fraction:.0f} %"


def _format_estimate(estimate: Estimate | None) -> str:
    if estimate is None or estimate.value is None:
        return "-"
    if estimate.low is None or estimate.high is None:
        return f"{estimate.value:.4g}"
    return f"{estimate.value:.4g}  [{estimate.low:.4g}, {estimate.high:.4g}]"


def render_comparison_markdown(comparison: Comparison) -> str:
    table = format_comparison_table(comparison)
    return render_markdown_document("comparison.markdown", comparison=comparison, table=table)


def render_comparison_page(comparison: Comparison, runs_url: str = "") -> str:
    """Returns the comparison as an HTML page.

    `runs_url` is the prefix under which `splitbrain serve` shows the runs' folders. By default, they are next to the
    page.
    """
    plotted_rows = [row for row in comparison.rows if row.ratio and row.ratio.value]
    bounds = [bound for row in plotted_rows if row.ratio for bound in (row.ratio.low, row.ratio.high) if bound]
    log_range = max([math.log(MIN_PLOT_FACTOR), *(abs(math.log(bound)) for bound in bounds)])
    log_range = min(log_range, math.log(MAX_PLOT_FACTOR))

    def ratio_to_x_position(ratio: float) -> float:
        """Maps a ratio to a logarithmic axis from 0 to 100, on which the ratio 1 is at 50."""
        return 50 + 50 * max(-1.0, min(1.0, math.log(ratio) / log_range))

    return render_html_page(
        "comparison.html",
        comparison.outcome,
        ["serve.css"],
        title=f"{comparison.a} and {comparison.b}",
        comparison=comparison,
        plotted_rows=plotted_rows,
        x_position=ratio_to_x_position,
        max_factor=math.exp(log_range),
        more_is_worse={metric.name: not metric.more_is_better for metric in METRICS},
        table=format_comparison_table(comparison),
        format_estimate=_format_estimate,
        served=bool(runs_url),
        runs=[(run, f"{runs_url}{quote(Path(run.run).name)}/report.html") for run in comparison.runs],
    )

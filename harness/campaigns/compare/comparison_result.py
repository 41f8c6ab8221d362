"""Defines the result of a comparison of two builds, computes its statistics, and lays it out as a table.

The 95 % confidence level applies to all metrics together: the chance that any interval is wrong is at most 5 %.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum

import msgspec

from splitbrain.harness.campaigns.compare.confidence_intervals import ALPHA, Ratio, estimate_paired_ratio
from splitbrain.harness.campaigns.compare.metric_catalog import METRIC_KEYS, METRICS, ComparisonMetric
from splitbrain.harness.campaigns.compare.metrics import RunMetrics
from splitbrain.harness.campaigns.compare.violations import BuildFailures, FailureCount
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.stats import Estimate, fisher_exact_p_value

# The main metric of a comparison: the median latency. Runs are added until it has been measured precisely enough.
PRIMARY_METRIC = "p50"
# The minimum number of runs per build. With fewer runs, the measurements could look consistent by chance.
MIN_PAIRS = 8
# The smallest relative standard deviation that the statistics assume for timings on real clusters. Such timings vary by
# about 2.5 % between runs, so if a few runs agree more closely than that, it is only luck.
MIN_REAL_CLUSTER_SPREAD = 0.025
# One build counts as unavailable more often than the other if Fisher's exact test gives a p-value below this level.
SIGNIFICANCE_LEVEL = 0.01
# The minimum fraction of a run's operations that must get a response. Below this fraction, the store counts as
# unavailable in that run, and the run's timings are ignored because they are meaningless.
MIN_AVAILABILITY = 0.1
AVAILABLE_RUNS = "runs that answer"  # Any limit covers their number too.
MAX_BUILD_NAME_LENGTH = 40
MAX_PRINTED_DETECTABLE_RATIO = 10.0
MAX_PRINTED_INTERVAL_FACTOR = 10.0
BROKEN_GUARANTEE_BY_CHECK = {
    Check.LIVENESS: "not live",
    Check.ASSERTION: "own assertion failed",
    Check.LOG: "error in a log",
    Check.PROPERTY: "own property broken",
    Check.REPLICAS: "replicas differ",
}

COMPARISON_VERSION = 2


class ComparisonRow(msgspec.Struct, frozen=True):
    """One row of the table that compares two builds.

    `ratio` is the tested build's value (B) divided by the baseline's (A). It is None if the row shows a number of runs
    rather than a metric.
    """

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
    broken_by_a: list[str]  # guarantees, such as "not linearizable"; the verdict goes by `failures`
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
    failures: list[FailureCount] = []
    lines: list[str] = []  # the parts of `message`: the headline, and then one fact each
    is_slowdown: bool = False  # The outcome is `violation` only because a limit is exceeded.
    limits: dict[str, float] = {}  # by figure, such as 0.1 for `reads=10%`
    version: int = COMPARISON_VERSION

    @property
    def headline(self) -> str:
        return next(iter(self.lines), self.message)

    @property
    def verdict(self) -> str:
        """Returns the outcome as people are told it."""
        return "failed" if self.is_slowdown else self.outcome


class BuildRuns:
    """The runs of one of the two builds, with counts of their outcomes."""

    def __init__(self, name: str, runs: Sequence[RunMetrics]) -> None:
        self.name = name
        self.runs = runs
        self.measured_runs = list(_select_first_runs(runs).values())
        self.run_count = len(runs)
        violations = [run.record for run in runs if run.record.outcome == Outcome.VIOLATION]
        self.broken_guarantees = sorted(
            {_name_guarantee(each) for record in violations for each in record.findings if each.is_store_failure}
        )
        records, known_by_run = [run.record for run in runs], [run.known_signatures for run in runs]
        self.violations = BuildFailures(records, known_by_run)
        self.has_unexplained = any(each.is_unexplained for run in records for each in (*run.findings, *run.symptoms))
        self.failures = self.violations
        if self.has_unexplained:
            self.failures = BuildFailures(records, known_by_run, with_unexplained=True)
        self.violation_count = len(violations)
        self.conclusive_count = sum(map(is_run_conclusive, runs))
        self.unavailable_count = sum(map(_was_mostly_unavailable, runs))


def _select_first_runs(runs: Sequence[RunMetrics]) -> dict[int, RunMetrics]:
    """Returns the first run of each seed. Repeats have the faults under which B failed, and would bias the figures."""
    by_seed: dict[int, RunMetrics] = {}
    for run in runs:
        by_seed.setdefault(run.record.seed, run)
    return by_seed


def _name_guarantee(finding: Finding) -> str:
    if finding.check != Check.HISTORY:
        return BROKEN_GUARANTEE_BY_CHECK.get(finding.check, "protocol invariant broken")
    if finding.is_broken_user_invariant:
        return finding.part
    if finding.promise in {"linearizable", "eventually consistent"}:
        return f"not {finding.promise}"
    return "not as promised"


NewFailureFinder = Callable[[RunResult], Sequence[Failure]]
"""A function that returns a run's failures, except those that are marked as known."""


class PairedRuns(msgspec.Struct, frozen=True):
    """The names of builds A and B, and their runs so far."""

    a: str
    b: str
    runs: Sequence[tuple[str, RunMetrics]]  # Pairs of ("a" or "b", run). The letter says which build was run.
    # An optional function that returns those failures of a run that the user has not marked as known. If the tested
    # build has such a failure, it fails the comparison, even if the baseline build has the same failure.
    find_new_failures: NewFailureFinder | None = None
    tests_suspicions: bool = False  # whether further runs are made while a failure of B may be chance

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
        """Pairs up the first runs of each seed. Skips a run that has no counterpart, as can happen after Ctrl-C."""
        a, b = (_select_first_runs(self.select_runs_of_side(side)) for side in "ab")
        return [(run, b[seed]) for seed, run in a.items() if seed in b]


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


def estimate_metric_ratios_between_builds(pairs: PairedRuns, total_alpha: float = ALPHA) -> dict[str, Ratio]:
    """Estimates the ratio of build B to build A for each metric, with a confidence interval.

    The intervals are wide enough that the chance of any one of them being wrong is at most `total_alpha`.
    """
    usable_pairs = [pair for pair in pairs.complete_pairs if not any(map(_was_mostly_unavailable, pair))]
    is_real_cluster = any(run.record.cluster != "sim" for _, run in pairs.runs)
    ratios = {}
    for key in METRIC_KEYS:
        is_timing = key not in {"availability", "written"}
        min_spread = MIN_REAL_CLUSTER_SPREAD if is_real_cluster and is_timing else 0.0
        values_a = [a.metrics[key] for a, _ in usable_pairs]
        values_b = [b.metrics[key] for _, b in usable_pairs]
        ratios[key] = estimate_paired_ratio(values_a, values_b, share_alpha(key, total_alpha), min_spread)
    return ratios


def share_alpha(key: str, total_alpha: float = ALPHA) -> float:
    """Returns a metric's share. Median latency matters most and gets 1/3. The others share 1/2.

    The remaining 1/6 is left unused, which widens the intervals a little. That offsets a bias: runs are added until the
    results look precise, so a comparison tends to stop when the runs agree by luck.
    """
    return total_alpha / 3 if key == PRIMARY_METRIC else total_alpha / 2 / (len(METRIC_KEYS) - 1)


def is_comparison_decided(pairs: PairedRuns, limits: Mapping[str, float], target_difference: float) -> bool:
    """Returns whether a comparison of two builds has done enough runs and can stop.

    The measurements must be precise enough that a latency difference of `target_difference` would be detected, if there
    were one. If the user has set limits, such as "at most 20 % slower", it must also be clear whether each limit is
    met.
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
            # This metric was zero in every run of one build, so the difference cannot be expressed as a percentage.
            # Treat the limit as exceeded if the tested build (B) is worse than the baseline by any amount.
            is_b_better = (values_a == {0}) == metric.more_is_better
            statuses[metric.name] = LimitStatus.KEPT if is_b_better else LimitStatus.EXCEEDED
        else:
            statuses[metric.name] = check_ratio_against_limit(metric, ratios[metric.key], limits[metric.key])
    if limits and b.unavailable_count > a.unavailable_count:
        p_value = fisher_exact_p_value((a.unavailable_count, b.unavailable_count), (a.run_count, b.run_count))
        statuses[AVAILABLE_RUNS] = LimitStatus.EXCEEDED if p_value < SIGNIFICANCE_LEVEL else LimitStatus.UNDECIDED
    return statuses


def check_ratio_against_limit(metric: ComparisonMetric, ratio: Estimate, limit: float) -> LimitStatus:
    loss = metric.convert_to_loss(ratio)
    if loss.low is None or loss.high is None:
        return LimitStatus.UNDECIDED
    if loss.low > limit:
        return LimitStatus.EXCEEDED
    return LimitStatus.KEPT if loss.high <= limit else LimitStatus.UNDECIDED


def format_comparison_table(comparison: Comparison, *, brief: bool = False) -> list[tuple[str, ...]]:
    """Returns a table that compares the metrics of two builds, as rows of strings. The first row has the headings.

    With `brief`, confidence intervals are shown only in the column "B / A". The column "detectable" is left out
    if the runs are too few for it.
    """
    table: list[tuple[str, ...]] = [("", f"A: {comparison.a}", f"B: {comparison.b}", "B / A", "detectable")]
    for row in comparison.rows:
        name = f"{row.name} ({row.unit})" if row.unit else row.name
        a, b = (Estimate(row.a.value), Estimate(row.b.value)) if brief else (row.a, row.b)
        text_a, text_b, ratio = (_format_estimate(each, is_share=row.ratio is None) for each in (a, b, row.ratio))
        table.append((name, text_a, text_b, ratio, format_min_detectable_difference(row.ratio)))
    if not any(cells[-1] for cells in table[1:]):
        return [cells[:-1] for cells in table]
    return table


def format_min_detectable_difference(ratio: Ratio | None) -> str:
    if ratio is None or ratio.min_detectable is None or ratio.pairs < MIN_PAIRS:
        return ""
    if ratio.min_detectable >= MAX_PRINTED_DETECTABLE_RATIO:
        return "over tenfold"
    return format_fraction_as_percent(ratio.min_detectable - 1)


def format_fraction_as_percent(fraction: float) -> str:
    return f"{100 * fraction:.2g} %" if fraction < 1 else f"{100 * fraction:.0f} %"


def is_vague(estimate: Estimate) -> bool:
    """Returns whether the interval spans more than an order of magnitude, and so is not worth printing."""
    return (estimate.high or 0) > MAX_PRINTED_INTERVAL_FACTOR * (estimate.low or 0)


def _format_estimate(estimate: Estimate | None, *, is_share: bool = False) -> str:
    if estimate is None or estimate.value is None:
        return "-"
    if estimate.low is None or estimate.high is None:
        return f"{estimate.value:.4g}"
    if is_vague(estimate) and not is_share:
        return f"{estimate.value:.4g}  (too few runs)"
    return f"{estimate.value:.4g}  [{estimate.low:.4g}, {estimate.high:.4g}]"

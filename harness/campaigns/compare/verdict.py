"""Decides whether a tested build (B) passes its comparison with a baseline build (A), and explains why.

B fails if it has an exclusive failure (see `violations.py`), or a failure far more often than A, and chance is ruled
out. If the user has fixed the seeds and A has no failure, one exclusive failure is enough. B also fails if it exceeds a
limit that the user has set, such as "at most 20 % slower". Without one, a slower build passes.

An unexplained failure that only B has, or has suspiciously often, leaves the comparison inconclusive.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import fmean

from splitbrain.harness.analysis.review.slowdowns import BUSY_SHARE
from splitbrain.harness.campaigns.compare.comparison_result import (
    MIN_PAIRS,
    PRIMARY_METRIC,
    SIGNIFICANCE_LEVEL,
    BuildRuns,
    Comparison,
    ComparisonRow,
    LimitStatus,
    PairedRuns,
    check_performance_limits,
    estimate_metric_ratios_between_builds,
    format_fraction_as_percent,
    format_min_detectable_difference,
    is_run_conclusive,
    is_vague,
    share_alpha,
)
from splitbrain.harness.campaigns.compare.confidence_intervals import (
    ALPHA,
    MAX_ESTIMATED_PAIRS,
    Ratio,
    estimate_geometric_mean,
    estimate_pairs_to_exclude,
)
from splitbrain.harness.campaigns.compare.headline import (
    describe_limits,
    describe_speed,
    find_open_bounds,
    has_lost_speed,
)
from splitbrain.harness.campaigns.compare.metric_catalog import METRICS, ComparisonMetric
from splitbrain.harness.campaigns.compare.metrics import RunMetrics
from splitbrain.harness.campaigns.compare.violations import (
    BLAME_LEVEL,
    Excess,
    count_failures,
    list_more_frequent_forms,
)
from splitbrain.harness.diagnosis.failure import name_failure
from splitbrain.harness.diagnosis.findings import worst_outcome
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.classification import (
    Classification,
    RunCounts,
    Tolerance,
    are_unjudged_tolerated,
    count_unjudged,
    decide_outcome,
    judge_failure,
)
from splitbrain.harness.util.stats import Estimate, fisher_exact_p_value, wilson_interval
from splitbrain.harness.util.text import format_count, join_with_and

MAX_DIFFERENCES_IN_MESSAGE = 3
MAX_FAILURES_IN_MESSAGE = 8
# Beside violations, a figure must differ this surely to be the headline.
ALPHA_BESIDE_VIOLATIONS = ALPHA / 10


def decide_build_comparison_verdict(
    pairs: PairedRuns, folder: Path, limits: Mapping[str, float], rate: float = 0.0, target_difference: float = math.inf
) -> Comparison:
    """Compares the runs of a tested build (B) with those of a baseline (A), and returns the verdict with its figures.

    `limits` says how much worse each metric of B may be, such as 0.2 for 20 %. `target_difference` is the relative
    difference that the comparison was supposed to detect.
    """
    records = [run.record for _, run in pairs.runs]
    a, b = pairs.split_by_build()
    ratios = estimate_metric_ratios_between_builds(pairs)
    outcome, (headline, *details) = _decide_outcome_and_lines(pairs, ratios, limits, target_difference)
    interrupted = any(record.is_interrupted for record in records)
    if interrupted:
        details.append("it was interrupted")
    return Comparison(
        outcome=outcome,
        message=f"{headline}: {'; '.join(details)}" if details else headline,
        a=pairs.a,
        b=pairs.b,
        seeds=list(dict.fromkeys(record.seed for record in records)),
        broken_by_a=a.broken_guarantees,
        broken_by_b=b.broken_guarantees,
        same_schedules=all(_read_schedule(run_a) == _read_schedule(run_b) for run_a, run_b in pairs.complete_pairs),
        interrupted=interrupted,
        rows=_build_table_rows(a, b, ratios),
        runs=records,
        folder=str(folder),
        wall_seconds=round(sum(record.wall_seconds for record in records), 3),
        rate=rate,
        failures=count_failures(a.failures, b.failures),
        lines=[headline, *details],
        is_slowdown=outcome == Outcome.VIOLATION and _judge_violations(pairs)[0] != Outcome.VIOLATION,
        limits=dict(limits),
    )


def _decide_outcome_and_lines(
    pairs: PairedRuns, ratios: Mapping[str, Ratio], limits: Mapping[str, float], target_difference: float
) -> tuple[Outcome, list[str]]:
    a, b = pairs.split_by_build()
    safety, headline, details = _judge_violations(pairs)
    if safety == Outcome.PASS and b.has_unexplained and (doubt := _describe_unexplained_excess(pairs)):
        safety, headline = judge_failure(is_unexplained=True), doubt
        details = [*details, "the store may be the reason, but nothing proves it: fix it, or mark it in `known.toml`"]
    pair_counts = _classify_pairs(pairs)
    outcome = decide_outcome(pair_counts, [safety], Tolerance.ALL)
    if safety != Outcome.VIOLATION and not are_unjudged_tolerated(pair_counts, Tolerance.ALL):
        reasons = [*_explain_too_few_conclusive_pairs(pairs, pair_counts), *_describe_saturation(pairs)]
        return outcome, [*reasons, *_describe_failures(a, b)]

    limit_statuses = check_performance_limits(a, b, ratios, limits)
    if LimitStatus.EXCEEDED in limit_statuses.values():
        outcome = Outcome.VIOLATION
    elif LimitStatus.UNDECIDED in limit_statuses.values() or (limits and not limit_statuses):
        outcome = worst_outcome([safety, Outcome.INCONCLUSIVE])

    differing = [metric for metric in METRICS if ratios[metric.key].differs]
    differing.sort(key=lambda metric: metric.key != PRIMARY_METRIC)
    about_limits = describe_limits(ratios, limits, limit_statuses) if limits else None
    failures = [_describe_violation_counts(a, b), *_describe_failures(a, b), *_describe_repeats(b), *details]
    figures = [
        *_describe_metric_differences(a, b, ratios, differing),
        *_describe_limit_statuses(limit_statuses, limits),
    ]
    if bounds := find_open_bounds(ratios, limits, limit_statuses) if safety == Outcome.PASS else {}:
        figures.append(_describe_missing_pairs(pairs, ratios, bounds))
    if bounds or outcome == Outcome.INCONCLUSIVE:
        figures += _describe_saturation(pairs)
    if not limits or PRIMARY_METRIC in limits:  # Otherwise it would seem to be about the figure that has a limit.
        figures += _describe_detectable_difference(pairs, ratios[PRIMARY_METRIC], target_difference)
    if safety == Outcome.PASS and outcome != Outcome.PASS:  # Only a limit has decided.
        return outcome, list(filter(None, [about_limits, *figures, headline, *failures]))
    if outcome == Outcome.PASS:
        headline = headline or _compare_violations(pairs)
    return outcome, [*(list(filter(None, [headline, about_limits])) or [describe_speed(ratios)]), *failures, *figures]


def _judge_violations(pairs: PairedRuns) -> tuple[Outcome, str | None, list[str]]:
    """Returns the outcome apart from limits, a headline if B has a violation of its own, and further lines."""
    a, b = pairs.split_by_build()
    excess = Excess(b.violations, a.violations, tests_suspicions=pairs.tests_suspicions)
    first = next((each.describe() for each in excess.significant or excess.failures), None)
    headline = first and f"only {b.name} had {first}"
    if pairs.find_new_failures and b.violation_count:
        if new := _list_new_signatures(pairs, is_unexplained=False):
            return Outcome.VIOLATION, f"{b.name} has a new failure", [f"not marked as known: {', '.join(new)}"]
        return Outcome.PASS, headline and f"{headline}, which is known", [f"the violations of {b.name} are known"]
    if excess.significant:
        return Outcome.VIOLATION, headline, []
    advice = "try more --seeds, or other --faults"
    if pairs.tests_suspicions:
        advice = "try a longer --time, or other --faults"
    doubt = f"these runs are too few to rule out that {a.name} has it too: {advice}"
    if excess.failures and not a.violation_count and not pairs.tests_suspicions:
        return Outcome.VIOLATION, headline, [doubt]
    if excess.more_frequent:
        return Outcome.VIOLATION, f"{b.name} had {excess.more_frequent[0]} far more often", []
    if forms := list_more_frequent_forms(b.violations, a.violations):
        headline = f"undecided whether {forms[0]} is a new failure of {b.name}"
        return Outcome.INCONCLUSIVE, headline, [f"it may be another form of a failure of {a.name}"]
    if excess.failures:
        return Outcome.INCONCLUSIVE, f"undecided whether only {b.name} has {first}", [doubt]
    if names := excess.maybe_more_frequent:
        return Outcome.INCONCLUSIVE, f"undecided whether {b.name} has {names[0]} more often", [advice]
    return Outcome.PASS, None, []


def _describe_unexplained_excess(pairs: PairedRuns) -> str | None:
    """Returns a headline if B's unexplained failures keep it from passing."""
    a, b = pairs.split_by_build()
    if pairs.find_new_failures:
        new = _list_new_signatures(pairs, is_unexplained=True)
        return f"{b.name} has a new unexplained failure: {', '.join(new)}" if new else None
    excess = Excess(b.failures, a.failures)
    if excess.failures:
        return f"only {b.name} had {name_failure(excess.failures[0].describe(), is_unexplained=True)}"
    if names := [*list_more_frequent_forms(b.failures, a.failures), *excess.maybe_more_frequent]:
        return f"undecided whether {b.name} has {name_failure(names[0], is_unexplained=True)} more often"
    return None


def _list_new_signatures(pairs: PairedRuns, *, is_unexplained: bool) -> list[str]:
    find, runs = pairs.find_new_failures, pairs.select_runs_of_side("b")
    new = (failure for run in runs for failure in find(run.record)) if find else ()
    return sorted({failure.signature for failure in new if failure.is_unexplained == is_unexplained})


def _classify_pairs(pairs: PairedRuns) -> RunCounts:
    """A pair compares the builds only if both runs have a verdict. Their failures are judged separately."""
    counts = RunCounts()
    for pair in pairs.complete_pairs:
        outcomes = [run.record.outcome for run in pair if not is_run_conclusive(run)]
        counts[Classification.of(worst_outcome([*outcomes, Outcome.PASS]))] += 1
    planned_pairs = max(len({run.record.seed for run in pairs.select_runs_of_side(side)}) for side in "ab")
    return counts + RunCounts({Classification.of(Outcome.INCONCLUSIVE): planned_pairs - counts.total()})


def _explain_too_few_conclusive_pairs(pairs: PairedRuns, pair_counts: RunCounts) -> list[str]:
    a, b = pairs.split_by_build()
    for build in (a, b):
        if not build.conclusive_count:
            return [f"no run of {build.name} was conclusive", *(run.record.reasons[0] for run in build.runs[:1])]
    conclusive_pairs = pair_counts.total() - count_unjudged(pair_counts)
    prefix = f"only {conclusive_pairs} of {format_count(pair_counts.total(), 'pair')} of runs were"
    without_result = [run.record for run in (*a.runs, *b.runs) if not is_run_conclusive(run)]
    if not without_result:
        return [f"{prefix} made on both sides", "too few to compare"]
    counts = f"{a.conclusive_count} of {format_count(a.run_count, 'run')} of {a.name}"
    counts += f", {b.conclusive_count} of {b.run_count} of {b.name}"
    return [
        f"{prefix} conclusive on both sides ({counts})",
        "too few to compare",
        f"one of the reasons: {without_result[0].reasons[0]}",
    ]


def _compare_violations(pairs: PairedRuns) -> str | None:
    """Returns the headline of a pass, if failures say more about the builds than speed does."""
    a, b = pairs.split_by_build()
    ratios = estimate_metric_ratios_between_builds(pairs, ALPHA_BESIDE_VIOLATIONS if b.violation_count else ALPHA)
    speed, is_slower, excess_of_a = describe_speed(ratios), has_lost_speed(ratios), Excess(a.violations, b.violations)
    if _has_significantly_more_bad_runs(b, a):
        return (
            f"{b.name} is worse in one way and better in another" if excess_of_a.significant else f"{b.name} is worse"
        )
    if excess_of_a.significant or _has_significantly_more_bad_runs(a, b):
        return f"{speed}, but {b.name} fails less often" if is_slower else f"{b.name} is better"
    if excess_of_a.failures and not b.violation_count:
        return f"{speed}, but {b.name} may fail less often" if is_slower else f"{b.name} may be better"
    if not b.violation_count or is_slower:
        return None
    return "both fail, and neither is clearly worse" if a.violation_count else f"{b.name} had only known failures"


def _has_significantly_more_bad_runs(build: BuildRuns, other: BuildRuns) -> bool:
    """Returns whether `build` had some failure, or was unavailable, in significantly more runs than the `other`."""
    hits, tries = (other.violation_count, build.violation_count), (other.conclusive_count, build.conclusive_count)
    if fisher_exact_p_value(hits, tries) < BLAME_LEVEL or list_more_frequent_forms(build.violations, other.violations):
        return True
    run_counts = other.run_count, build.run_count
    return fisher_exact_p_value((other.unavailable_count, build.unavailable_count), run_counts) < SIGNIFICANCE_LEVEL


def _describe_violation_counts(a: BuildRuns, b: BuildRuns) -> str:
    runs_a, runs_b = (f"{build.violation_count} of {format_count(build.run_count, 'run')}" for build in (a, b))
    if not a.violation_count and not b.violation_count:
        return f"neither {a.name} nor {b.name} had a violation"
    if not b.violation_count:
        return f"only {a.name} had violations, in {runs_a}"
    if not a.violation_count:
        return f"only {b.name} had violations, in {runs_b}"
    description = f"both had violations, {a.name} in {runs_a}, {b.name} in {runs_b}"
    p_value = fisher_exact_p_value((a.violation_count, b.violation_count), (a.conclusive_count, b.conclusive_count))
    if p_value < BLAME_LEVEL:
        description += f", a difference that chance alone makes in {format_fraction_as_percent(p_value)} of comparisons"
    return description


def _describe_failures(a: BuildRuns, b: BuildRuns) -> Iterator[str]:
    counts = sorted(count_failures(a.failures, b.failures), key=lambda count: (count.a > 0, count.a - count.b))
    for count in counts[:MAX_FAILURES_IN_MESSAGE]:
        mark = " (known)" if all(build.failures.is_known(count.signature) for build in (a, b)) else ""
        name = name_failure(count.signature, is_unexplained=count.is_unexplained)
        yield f"{name}{mark} in {format_count(count.a, 'run')} of A and {count.b} of B"
    if omitted := counts[MAX_FAILURES_IN_MESSAGE:]:
        yield f"compare.json has {format_count(len(omitted), 'more failure')}"


def _describe_repeats(b: BuildRuns) -> Iterator[str]:
    if repeats := b.run_count - len(b.measured_runs):
        yield f"{format_count(repeats, 'pair')} of runs repeated faults under which {b.name} had failed"


def _describe_metric_differences(
    a: BuildRuns, b: BuildRuns, ratios: Mapping[str, Ratio], differing: Sequence[ComparisonMetric]
) -> Iterator[str]:
    if a.unavailable_count or b.unavailable_count:
        yield (
            f"{a.name} was mostly unavailable in {a.unavailable_count} of {format_count(a.run_count, 'run')},"
            f" {b.name} in {b.unavailable_count} of {b.run_count}"
        )
    for metric in differing[:MAX_DIFFERENCES_IN_MESSAGE]:
        ratio = ratios[metric.key]
        interval = "(a rough estimate)" if is_vague(ratio) else f"[{ratio.low:.3g}, {ratio.high:.3g}]"
        yield f"{metric.name} is {ratio.value:.3g} times that of {a.name} {interval}"
    if omitted := differing[MAX_DIFFERENCES_IN_MESSAGE:]:
        yield f"the table has {format_count(len(omitted), 'more difference')}"
    elif differing:
        yield "nothing else differs"
    elif ratios[PRIMARY_METRIC].pairs >= MIN_PAIRS:
        yield "no figure differs"
    else:
        yield "too few runs to tell whether a figure differs"


def _describe_limit_statuses(statuses: Mapping[str, LimitStatus], limits: Mapping[str, float]) -> Iterator[str]:
    if exceeded := [name for name, status in statuses.items() if status == LimitStatus.EXCEEDED]:
        yield f"beyond the limit: {join_with_and(exceeded)}"
    if undecided := [name for name, status in statuses.items() if status == LimitStatus.UNDECIDED]:
        yield f"more seeds are needed to decide the limit of {join_with_and(undecided)}"
    unmeasured = [metric.key for metric in METRICS if metric.key in limits and metric.name not in statuses]
    # Warn about limits that could not be checked because no run measured their metric. For a blanket limit on all
    # metrics, such as `--limit 20%`, warn only if nothing was measured at all.
    if unmeasured and (not statuses or len(limits) < len(METRICS)):
        yield f"no run has a figure for the limit of {join_with_and(unmeasured)}"


def _describe_missing_pairs(pairs: PairedRuns, ratios: Mapping[str, Ratio], bounds: Mapping[str, float]) -> str:
    """A figure may lack some pairs, so its own count is scaled to those that were made."""
    made, needed = len(pairs.complete_pairs), 0
    for key, bound in bounds.items():
        ratio = ratios[key]
        if ratio.pairs <= 1:
            return f"too few pairs of runs have measured {key} to tell how many more it needs"
        if (count := estimate_pairs_to_exclude(ratio, bound, share_alpha(key))) is None:
            return f"if the estimate of {key} holds, even {MAX_ESTIMATED_PAIRS:,} pairs of runs would not decide"
        needed = max(needed, made + 1, math.ceil(count * made / ratio.pairs))
    text = f"if the estimates hold, a decision takes about {format_count(needed - made, 'more pair')} of runs"
    return text if pairs.find_new_failures else f"{text}: --seeds {needed}"  # A campaign has no such option.


def _describe_saturation(pairs: PairedRuns) -> Iterator[str]:
    if shares := [run.cpu_wait_share for _, run in pairs.runs if run.cpu_wait_share is not None]:
        share = fmean(shares)
        state = "saturated" if share > BUSY_SHARE else "not saturated"
        yield f"the machine was {state}: the runs waited for a processor for {100 * share:.0f} % of the measured time"


def _describe_detectable_difference(pairs: PairedRuns, ratio: Ratio, target_difference: float) -> Iterator[str]:
    """Yields notes on how precise a comparison is, such as the smallest latency difference that it could detect.

    If that is larger than `target_difference`, a note also says how many runs would be needed to reach the target.
    """
    if ratio.value and ratio.pairs < MIN_PAIRS and not ratio.differs:
        yield (
            f"the median latency was {ratio.value:.3g} times that of A, but a verdict needs {MIN_PAIRS} pairs of runs"
        )
    if ratio.min_detectable is None or ratio.pairs < MIN_PAIRS:
        return
    yield f"a difference of less than {format_min_detectable_difference(ratio)} in the median latency would not show"
    is_in_campaign = pairs.find_new_failures is not None
    # The advice to run more seeds is omitted in a campaign, which has no --seeds option.
    if ratio.min_detectable > 1 + target_difference and not is_in_campaign:
        # Estimate how many pairs of runs would reach the target precision. Halving the detectable difference takes four
        # times as many pairs.
        needed_pairs = math.ceil(ratio.pairs * (math.log(ratio.min_detectable) / math.log1p(target_difference)) ** 2)
        seconds_per_pair = fmean(max(a.record.wall_seconds, b.record.wall_seconds) for a, b in pairs.complete_pairs)
        minutes = format_count(math.ceil(needed_pairs * seconds_per_pair / 60), "minute")
        yield (
            f"{format_fraction_as_percent(target_difference)} would show after {needed_pairs} pairs of runs,"
            f" in about {minutes}: --seeds {needed_pairs}"
        )


def _read_schedule(run: RunMetrics) -> bytes:
    try:
        return (Path(run.record.run) / "schedule.json").read_bytes()
    except OSError:
        return b""


def _build_table_rows(a: BuildRuns, b: BuildRuns, ratios: Mapping[str, Ratio]) -> list[ComparisonRow]:
    rows = [ComparisonRow("runs", "", Estimate(a.run_count), Estimate(b.run_count))]
    for outcome in Outcome:
        share_a, share_b = (
            wilson_interval(sum(run.record.outcome == outcome for run in build.runs), build.run_count)
            for build in (a, b)
        )
        rows.append(ComparisonRow(outcome.value, "share of runs", share_a, share_b))
    for metric in METRICS:
        mean_a, mean_b = (
            estimate_geometric_mean([run.metrics[metric.key] for run in build.measured_runs]) for build in (a, b)
        )
        rows.append(ComparisonRow(metric.name, metric.unit, mean_a, mean_b, ratios[metric.key]))
    return rows

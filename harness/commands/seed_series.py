"""Runs one seed after another on real nodes, for `run --seeds` and `run --budget`."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import fmean

from msgspec.structs import replace

from splitbrain.harness.commands.run_groups import is_mainly_about, summarize_groups
from splitbrain.harness.config.plan import EXTERNAL_CLUSTER, Plan
from splitbrain.harness.failures.experiment import EXPERIMENT_BUDGET_SHARE, can_experiment_with, run_experiment
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.causes.experiment import read_experiment
from splitbrain.harness.runner.run import ReportPolicy, run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.runner.series import RunSeries, open_series
from splitbrain.harness.util.progress import make_progress_reporter

# The overhead of a run is the time that it takes beyond its planned length. Chaos lengthens runs to make up for that.
LOAD_PER_OVERHEAD = 5
MAX_RUN_SECONDS = 120.0
MIN_RUNS_PER_BUDGET = 15  # Only new runs vary the settings, and show what a failure needs.
RUN_DURATION_MARGIN = 1.2  # for predicting whether a run is the last one
# The runs of chaos vary the conditions too, and the more so the longer it searches.
EXPERIMENT_SHARE_OF_CHAOS = 1 / 6
EXPERIMENT_SHARE_OF_LONG_CHAOS = 1 / 10
LONG_CHAOS_SECONDS = 720


def run_seeds_sequentially(
    plan: Plan,
    seeds: range,
    budget_seconds: float | None,
    *,
    keep_going: bool = False,
    with_experiments: bool = True,
    after_run: Callable[[Sequence[RunResult]], None] | None = None,
    start_seconds: float | None = None,
) -> list[RunResult]:
    """Runs one seed after another, and returns the results. `after_run` gets the results so far.

    Stops when the time budget is spent, or when the user interrupts. Without `keep_going`, also stops at a violation.
    The runs of experiments are not among the results.
    """
    experiment_seconds = 0.0
    overheads_seconds: list[float] = []
    with open_series(budget_seconds, keep_interrupted=True, start_seconds=start_seconds) as series:
        for result in series.run_each(seeds, partial(_run_seed, series, plan, seeds, overheads_seconds)):
            if after_run:
                after_run(series.results)
            if series.is_store_full:
                break
            if with_experiments and can_experiment_with(plan) and _needs_experiment(series.results):
                before_seconds = series.elapsed_seconds
                is_over = not keep_going or result.seed == seeds[-1]
                _find_cause(
                    plan,
                    series.results,
                    _compute_spare_seconds(series, plan, seeds, experiment_seconds, is_over=is_over),
                )
                experiment_seconds += series.elapsed_seconds - before_seconds
            if result.outcome == Outcome.VIOLATION and not keep_going:
                break
            if budget_seconds is None or result.is_interrupted:
                continue
            has_operations = any(sum(run.operations.values()) for run in series.results)
            if result.outcome == Outcome.INFRASTRUCTURE and not has_operations:
                # The store probably cannot start, so more runs would not help.
                break
            spent = f"{series.elapsed_seconds:.0f} of {budget_seconds:g} s are spent"
            make_progress_reporter().print_message(f"run {len(series.results)}: {result.outcome}; {spent}")
    return series.results


def _needs_experiment(results: Sequence[RunResult]) -> bool:
    """Returns whether the latest run is the first one with its primary violation."""
    latest = results[-1]
    if latest.is_interrupted or latest.outcome != Outcome.VIOLATION:
        return False
    groups = summarize_groups(results)
    return any(group.run == latest.run and is_mainly_about(latest, group.signature) for group in groups)


def _compute_spare_seconds(
    series: RunSeries, plan: Plan, seeds: range, experiment_seconds: float, *, is_over: bool
) -> float:
    """Returns the time for the next experiment. `experiment_seconds` is the time that the earlier ones took."""
    if math.isinf(series.budget_seconds):
        run_seconds = max(plan.seconds, (series.elapsed_seconds - experiment_seconds) / len(series.results))
        total_seconds = (seeds.stop - seeds.start) * run_seconds / (1 - EXPERIMENT_BUDGET_SHARE)
    else:
        total_seconds = series.budget_seconds
    remaining_seconds = total_seconds - series.elapsed_seconds
    if is_over:
        return remaining_seconds
    allowed_seconds = EXPERIMENT_BUDGET_SHARE * total_seconds
    if plan.varies_settings:
        allowed_seconds = max(
            EXPERIMENT_SHARE_OF_CHAOS * min(total_seconds, LONG_CHAOS_SECONDS),
            EXPERIMENT_SHARE_OF_LONG_CHAOS * total_seconds,
        )
    return min(remaining_seconds, allowed_seconds - experiment_seconds)


def _find_cause(plan: Plan, results: Sequence[RunResult], budget_seconds: float) -> None:
    result = results[-1]
    observations = [each.observation for each in results if each.observation]
    progress = make_progress_reporter()
    run_experiment(Path(result.run), Path(plan.out), budget_seconds, progress, observations)
    if experiment := read_experiment(Path(result.run)):
        progress.print_message("\n".join(experiment.lines))


def _run_seed(series: RunSeries, plan: Plan, seeds: range, overheads_seconds: list[float], seed: int) -> RunResult:
    overhead_seconds = fmean(overheads_seconds or [0])
    plan = replace(plan, seed=seed, seconds=_choose_run_seconds(series, plan, overhead_seconds))
    # To save time, most passing runs of a budget get no HTML report. The last run needs one, because its report shows
    # which faults all the runs together have tried.
    may_be_last = seed == seeds[-1] or not series.has_time_for(RUN_DURATION_MARGIN * (plan.seconds + overhead_seconds))
    report: ReportPolicy = True if may_be_last or math.isinf(series.budget_seconds) else "unless-pass"
    start_seconds = series.elapsed_seconds
    result = run_plan(plan, make_progress_reporter(), sys.argv[1:], report=report, earlier_results=series.results)
    overheads_seconds.append(series.elapsed_seconds - start_seconds - plan.seconds)
    return result


def _choose_run_seconds(series: RunSeries, plan: Plan, overhead_seconds: float) -> float:
    """An external store would get more data than its first run has announced."""
    is_fixed = "seconds" in plan.explicit_fields or not plan.varies_settings or plan.cluster == EXTERNAL_CLUSTER
    if is_fixed or math.isinf(series.budget_seconds):
        return plan.seconds
    remaining_seconds = series.budget_seconds - series.elapsed_seconds
    limit_seconds = min(MAX_RUN_SECONDS, series.budget_seconds / MIN_RUNS_PER_BUDGET, remaining_seconds)
    return max(plan.seconds, round(min(LOAD_PER_OVERHEAD * overhead_seconds, limit_seconds), 0))

"""Runs one seed after another on real nodes, for `run --seeds` and `run --budget`."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.commands.run_groups import is_mainly_about, summarize_groups
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.failures.experiment import EXPERIMENT_BUDGET_SHARE, can_experiment_with, run_experiment
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.causes.experiment import read_experiment
from splitbrain.harness.runner.run import ReportPolicy, run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.runner.series import RunSeries, open_series
from splitbrain.harness.util.progress import make_progress_reporter

# With a time budget, Splitbrain must predict whether the next run is the last one that fits, because the last run has
# to write an HTML report. To be safe, it assumes that a run takes this many times as long as the average so far.
RUN_DURATION_MARGIN = 1.2
EXPERIMENT_SHARE_OF_CHAOS = 1 / 6  # Its own runs vary the conditions too.


def run_seeds_sequentially(
    plan: Plan,
    seeds: range,
    budget_seconds: float | None,
    *,
    keep_going: bool = False,
    with_experiments: bool = True,
    after_run: Callable[[Sequence[RunResult]], None] | None = None,
) -> list[RunResult]:
    """Runs one seed after another, and returns the results. `after_run` gets the results so far.

    Stops when the time budget is spent, or when the user interrupts. Without `keep_going`, also stops at a violation.
    The runs of experiments are not among the results.
    """
    experiment_seconds = 0.0
    with open_series(budget_seconds, keep_interrupted=True) as series:
        for result in series.run_each(seeds, partial(_run_seed, series, plan, seeds)):
            if after_run:
                after_run(series.results)
            if series.is_store_full:
                break
            if with_experiments and can_experiment_with(plan) and _needs_experiment(series.results):
                start_seconds = series.elapsed_seconds
                is_over = not keep_going or result.seed == seeds[-1]
                _find_cause(
                    plan,
                    series.results,
                    _compute_spare_seconds(series, plan, seeds, experiment_seconds, is_over=is_over),
                )
                experiment_seconds += series.elapsed_seconds - start_seconds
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
    share = EXPERIMENT_SHARE_OF_CHAOS if plan.varies_settings else EXPERIMENT_BUDGET_SHARE
    return min(remaining_seconds, share * total_seconds - experiment_seconds)


def _find_cause(plan: Plan, results: Sequence[RunResult], budget_seconds: float) -> None:
    result = results[-1]
    observations = [each.observation for each in results if each.observation]
    progress = make_progress_reporter()
    run_experiment(Path(result.run), Path(plan.out), budget_seconds, progress, observations)
    if experiment := read_experiment(Path(result.run)):
        progress.print_message("\n".join(experiment.lines))


def _run_seed(series: RunSeries, plan: Plan, seeds: range, seed: int) -> RunResult:
    # To save time, most passing runs of a budget get no HTML report. The last run needs one, because its report shows
    # which faults all the runs together have tried.
    expected_seconds = series.elapsed_seconds / len(series.results) if series.results else plan.seconds
    may_be_last = seed == seeds[-1] or not series.has_time_for(RUN_DURATION_MARGIN * expected_seconds)
    report: ReportPolicy = True if may_be_last or math.isinf(series.budget_seconds) else "unless-pass"
    return run_plan(
        replace(plan, seed=seed), make_progress_reporter(), sys.argv[1:], report=report, earlier_results=series.results
    )

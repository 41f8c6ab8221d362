"""Runs one seed after another on real nodes, for `run --seeds` and `run --budget`."""

from __future__ import annotations

import math
import sys
from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from splitbrain.harness.analysis.failure_signature import compute_violation_signatures
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run import ReportPolicy, run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.runner.series import RunSeries, open_series
from splitbrain.harness.util.progress import make_progress_reporter

# With a time budget, Splitbrain must predict whether the next run is the last one that fits, because the last run has
# to write an HTML report. To be safe, it assumes that a run takes this many times as long as the average so far.
RUN_DURATION_MARGIN = 1.2


def run_seeds_sequentially(
    plan: Plan, seeds: range, budget_seconds: float | None, *, keep_going: bool = False
) -> list[RunResult]:
    """Runs one seed after another, and returns the results.

    Stops when the time budget is spent, or when the user interrupts. Without `keep_going`, also stops at a violation.
    """
    with open_series(budget_seconds, keep_interrupted=True) as series:
        for result in series.run_each(seeds, partial(_run_seed, series, plan, seeds)):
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


def _run_seed(series: RunSeries, plan: Plan, seeds: range, seed: int) -> RunResult:
    # To save time, most passing runs of a budget get no HTML report. The last run needs one, because its report shows
    # which faults all the runs together have tried.
    expected_seconds = series.elapsed_seconds / len(series.results) if series.results else plan.seconds
    may_be_last = seed == seeds[-1] or not series.has_time_for(RUN_DURATION_MARGIN * expected_seconds)
    report: ReportPolicy = True if may_be_last or math.isinf(series.budget_seconds) else "unless-pass"
    return run_plan(replace(plan, seed=seed), make_progress_reporter(), sys.argv[1:], report=report)


def group_runs_by_violation_type(results: Sequence[RunResult]) -> dict[str, list[int]]:
    """Returns which runs had which type of violation, such as {"stale-read/follower": [1, 4]}. Runs count from 1."""
    groups: dict[str, list[int]] = {}
    for number, result in enumerate(results, 1):
        for signature in compute_violation_signatures(result.findings):
            groups.setdefault(signature, []).append(number)
    return groups

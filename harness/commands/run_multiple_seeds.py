"""Runs one seed after another on real nodes, for `run --seeds` and `run --budget`."""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.harness.analysis.failure_signature import compute_violation_signatures
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.process.fork_server_client import FORK_SERVER
from splitbrain.harness.runner.run import ReportPolicy, run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import make_progress_reporter

# With a time budget, Splitbrain must predict whether the next run is the last one that fits, because the last run has
# to write an HTML report. To be safe, it assumes that a run takes this many times as long as the average so far.
RUN_DURATION_MARGIN = 1.2


@FORK_SERVER.keep_alive()
def run_seeds_sequentially(
    plan: Plan, seeds: range, budget_seconds: float | None, *, keep_going: bool = False
) -> list[RunResult]:
    """Runs one seed after another, and returns the results.

    Stops when the time budget is spent, or when the user interrupts. Without `keep_going`, also stops at a violation.
    """
    started = time.monotonic()
    results: list[RunResult] = []
    for seed in seeds:
        elapsed_seconds = time.monotonic() - started
        if budget_seconds is not None and results and elapsed_seconds >= budget_seconds:
            break
        # To save time, most passing runs get no HTML report. The last run needs one, because its report shows which
        # faults all the runs together have tried. So a report is written whenever a run might turn out to be the last.
        expected_seconds = elapsed_seconds / len(results) if results else plan.seconds
        expected_end = elapsed_seconds + RUN_DURATION_MARGIN * expected_seconds
        may_be_last = budget_seconds is None or seed == seeds[-1] or expected_end >= budget_seconds
        report: ReportPolicy = True if may_be_last else "unless-pass"
        progress = make_progress_reporter()
        result = run_plan(replace(plan, seed=seed), progress, sys.argv[1:], report=report)
        results.append(result)
        if result.is_interrupted or (result.outcome == Outcome.VIOLATION and not keep_going):
            break
        if budget_seconds is None:
            continue
        if result.outcome == Outcome.INFRASTRUCTURE and not any(sum(run.operations.values()) for run in results):
            # No run so far has completed an operation, so the store probably cannot start. More runs would not help.
            break
        spent = f"{time.monotonic() - started:.0f} of {budget_seconds:g} s are spent"
        progress.print_message(f"run {len(results)}: {result.outcome}; {spent}")
    return results


def group_runs_by_violation_type(results: Sequence[RunResult]) -> dict[str, list[int]]:
    """Returns which runs had which type of violation, such as {"stale-read/follower": [1, 4]}. Runs count from 1."""
    groups: dict[str, list[int]] = {}
    for number, result in enumerate(results, 1):
        for signature in compute_violation_signatures(result.findings):
            groups.setdefault(signature, []).append(number)
    return groups

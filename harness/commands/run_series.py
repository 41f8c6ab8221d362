"""Makes the runs of `run --seeds` and `run --budget` on real nodes, one after the other."""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence

import msgspec

from splitbrain.harness.analysis.failure_signature import violation_signatures
from splitbrain.harness.analysis.legacy import is_interrupted
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.process.fork_client import FORK_SERVER
from splitbrain.harness.runner.run import ReportPolicy, run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import make_progress_reporter

LAST_RUN_MARGIN = 1.2  # a run may take longer than those before it


@FORK_SERVER.keep_alive()
def run_series(plan: Plan, seeds: range, budget_s: float | None, *, keep_going: bool = False) -> list[RunResult]:
    """Runs each seed until the budget is spent, the user interrupts, or, unless `keep_going`, a run has a violation."""
    started = time.monotonic()
    results: list[RunResult] = []
    for seed in seeds:
        elapsed_s = time.monotonic() - started
        if budget_s is not None and results and elapsed_s >= budget_s:
            break
        # Reports take time from the search. Of the passes only the last needs one, which shows the whole coverage.
        expected_s = elapsed_s / len(results) if results else plan.seconds
        may_be_last = budget_s is None or seed == seeds[-1] or elapsed_s + LAST_RUN_MARGIN * expected_s >= budget_s
        draw: ReportPolicy = True if may_be_last else "unless-pass"
        progress = make_progress_reporter()
        result = run_plan(msgspec.structs.replace(plan, seed=seed), progress, sys.argv[1:], report=draw)
        results.append(result)
        if is_interrupted(result) or (result.outcome == "violation" and not keep_going):
            break
        if budget_s is None:
            continue
        if result.outcome == "infrastructure" and not any(sum(other.operations.values()) for other in results):
            break  # the store does not even start, and further runs would fail in the same way
        spent_s = time.monotonic() - started
        progress.print_message(f"run {len(results)}: {result.outcome}; {spent_s:.0f} of {budget_s:g} s are spent")
    return results


def group_violations(results: Sequence[RunResult]) -> dict[str, list[int]]:
    """Maps each signature to the numbers of the runs that show it. The first run has the number 1."""
    groups: dict[str, list[int]] = {}
    for number, result in enumerate(results, 1):
        for signature in violation_signatures(result.findings):
            groups.setdefault(signature, []).append(number)
    return groups

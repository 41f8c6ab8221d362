"""Prints a search on real nodes: each new group of failures as soon as it is found, and a summary at the end."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from splitbrain.harness.commands.run_output import print_limits_of_passes, print_run_result
from splitbrain.harness.commands.seed_series import group_runs_by_violation_type, summarize_groups
from splitbrain.harness.commands.terminal_output import print_lines_with_label, print_plain, print_verdict
from splitbrain.harness.diagnosis.findings import format_outcome_counts, worst_outcome
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.coverage.summary import format_fault_coverage_lines
from splitbrain.harness.reports.text.findings import describe_failure_signature
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.text import format_count, join_with_and

MAX_LISTED_RUNS = 8


def print_latest_run(results: Sequence[RunResult], *, with_passes: bool) -> None:
    """Explains the run that has just ended. A run that only repeats earlier violations gets one line."""
    number, result = len(results), results[-1]
    if result.outcome == Outcome.PASS and not with_passes:
        return
    signatures = [name for name, numbers in group_runs_by_violation_type(results).items() if number in numbers]
    earlier_runs = group_runs_by_violation_type(results[:-1])
    new_groups = [describe_failure_signature(name) for name in signatures if name not in earlier_runs]
    if signatures and not new_groups:
        groups = [f"{describe_failure_signature(name)}, as in run {earlier_runs[name][0]}" for name in signatures]
        print_verdict(result.outcome, f"run {number}: {'; '.join(groups)}; {relative_to_cwd(Path(result.run))}")
    else:
        _explain_run(number, result, new_groups if earlier_runs else ())


def _explain_run(number: int, result: RunResult, new_groups: Sequence[str] = ()) -> None:
    print_plain(f"run {number}, seed {result.seed}")
    print_lines_with_label("new", *new_groups)
    print_run_result(result, with_coverage=False, with_limits=False)
    print_plain()


def print_results_of_runs(results: Sequence[RunResult], *, has_printed_passes: bool = False) -> None:
    """Prints what the runs have covered, their overall outcome, and their groups of failures with the worst first."""
    outcomes = [result.outcome for result in results]
    last = results[-1]
    if last.outcome == Outcome.PASS and Outcome.VIOLATION not in outcomes and not has_printed_passes:
        _explain_run(len(results), last)
    if last.coverage:
        coverage_lines = format_fault_coverage_lines(last.coverage, last.crash_points)
        print_lines_with_label("coverage", *(coverage_lines[:1] if Outcome.VIOLATION in outcomes else coverage_lines))
    details = []
    for group in summarize_groups(results):
        runs = _format_run_numbers(group.runs) if group.runs else "in an experiment"
        details.append(f"{runs}: {describe_failure_signature(group.signature)}")
        if group.experiment:
            details += [f"    {line}" for line in group.experiment.lines]
        page = Path(group.run, "report.html")
        details.append(f"    {relative_to_cwd(page if page.is_file() else page.parent)}")
    headline = f"{format_count(len(results), 'run')}: {format_outcome_counts(outcomes)}"
    print_verdict(worst_outcome(outcomes), headline, details)
    print_limits_of_passes(results)


def _format_run_numbers(numbers: Sequence[int]) -> str:
    listed = [str(number) for number in numbers[:MAX_LISTED_RUNS]]
    if len(numbers) > MAX_LISTED_RUNS:
        listed.append(f"{len(numbers) - MAX_LISTED_RUNS} more")
    return f"{'run' if len(numbers) == 1 else 'runs'} {join_with_and(listed)}"

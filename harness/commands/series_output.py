"""Prints a search on real nodes: each new group of failures as soon as it is found, and a summary at the end."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from splitbrain.harness.commands.run_groups import summarize_groups
from splitbrain.harness.commands.run_output import print_limits_of_passes, print_run_result
from splitbrain.harness.commands.terminal_output import print_lines_with_label, print_plain, print_verdict
from splitbrain.harness.diagnosis.findings import format_outcome_counts
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.coverage.grid import build_fault_coverage_grid
from splitbrain.harness.reports.coverage.properties import format_property_lines, summarize_properties
from splitbrain.harness.reports.coverage.summary import (
    describe_avoidance,
    format_fault_coverage_headline,
    summarize_faults_tried_so_far,
)
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.runner.classification import classify_run, decide_unmarked_outcome
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.text import format_count, join_with_and

MAX_LISTED_RUNS = 8


def print_latest_run(results: Sequence[RunResult], *, with_passes: bool) -> None:
    """Explains the run that has just ended. A run that only repeats earlier failures gets one line."""
    number, result = len(results), results[-1]
    if result.outcome == Outcome.PASS and not with_passes:
        return
    groups = summarize_groups(results) if classify_run(result).has_failure else []
    own_groups = [group for group in groups if number in group.runs]
    earlier_titles = {group.title for group in summarize_groups(results[:-1]) if group.runs} if groups else set()
    new_titles = [group.title for group in own_groups if group.title not in earlier_titles]
    if own_groups and not new_titles:
        repeats = [
            f"{group.title}, {'perhaps ' if number in group.unproved_runs else ''}as in run {group.runs[0]}"
            for group in own_groups
        ]
        print_verdict(result.outcome, f"run {number}: {'; '.join(repeats)}; {relative_to_cwd(Path(result.run))}")
    else:
        _explain_run(number, result, new_titles if earlier_titles else ())


def _explain_run(number: int, result: RunResult, new_groups: Sequence[str] = ()) -> None:
    print_plain(f"run {number}, seed {result.seed}")
    print_lines_with_label("new", *new_groups)
    print_run_result(result, with_coverage=False, with_limits=False)
    print_plain()


def print_results_of_runs(results: Sequence[RunResult], *, has_printed_passes: bool = False) -> None:
    """Prints what the runs have covered, their overall outcome, and their groups of failures with the worst first."""
    outcomes = [result.outcome for result in results]
    last = results[-1]
    has_failure = any(classify_run(result).has_failure for result in results)
    if last.outcome == Outcome.PASS and not has_failure and not has_printed_passes:
        _explain_run(len(results), last)
    # Simultaneous runs do not end in the order in which they add to the search history.
    fullest = max(reversed(results), key=lambda result: result.coverage.so_far.runs if result.coverage else 0)
    faults: list[str] = []
    if fullest.coverage:
        grid = build_fault_coverage_grid(fullest.coverage, fullest.crash_points)
        if Outcome.VIOLATION in outcomes:
            faults = [format_fault_coverage_headline(grid), *describe_avoidance(grid)]
        else:
            faults = summarize_faults_tried_so_far(grid)
    properties = summarize_properties(result.properties_so_far for result in results)
    print_lines_with_label("coverage", *faults, *format_property_lines(properties))
    details = []
    for group in summarize_groups(results):
        runs = _format_run_numbers(group.runs) if group.runs else "in an experiment"
        details.append(f"{runs}: {group.title}")
        if group.unproved_runs:
            details.append(f"    not proved in {_format_run_numbers(group.unproved_runs)}; the cause may differ there")
        details += [f"    {line}" for line in (*group.evidence, *group.leads)]
        if group.experiment:
            details += [f"    {line}" for line in group.experiment.list_lines_without(group.needs)]
        if not group.is_primary:
            details.append('    the report begins with another failure, and has this one under "Other failures":')
        page = Path(group.run, "report.html")
        details.append(f"    {relative_to_cwd(page if page.is_file() else page.parent)}")
    headline = f"{format_count(len(results), 'run')}: {format_outcome_counts(outcomes)}"
    print_verdict(decide_unmarked_outcome(results), headline, details)
    print_limits_of_passes(results)


def _format_run_numbers(numbers: Sequence[int]) -> str:
    listed = [str(number) for number in numbers[:MAX_LISTED_RUNS]]
    if len(numbers) > MAX_LISTED_RUNS:
        listed.append(f"{len(numbers) - MAX_LISTED_RUNS} more")
    return f"{'run' if len(numbers) == 1 else 'runs'} {join_with_and(listed)}"

"""Implements `splitbrain run --seeds` and `--budget` in the simulator."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import NoReturn

import typer
from msgspec.structs import replace
from rich.markup import escape
from rich.table import Column, Table

from splitbrain.harness.campaigns.seed_search import keep_violation_if_rerun_passed, search_for_failing_seed
from splitbrain.harness.commands.run_output import print_run_result
from splitbrain.harness.commands.terminal_output import (
    make_stdout_console,
    print_json,
    print_lines_with_label,
    print_plain,
    print_verdict,
)
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import EXIT_STATUS
from splitbrain.harness.run_dir import ResultsWriteError, require_writable_results_dir
from splitbrain.harness.runner.revision_simulator import (
    is_build_from_other_git_revision,
    run_cli_on_git_revision,
)
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.sim.coverage.counters import Coverage, build_coverage_table_rows
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.harness.util.text import format_count


def search_seeds_and_exit(
    plan: Plan, seeds: range, budget_seconds: float | None, *, json: bool, list_probes: bool
) -> NoReturn:
    """Simulates many seeds without writing files, and then reruns the first failing seed to save its results."""
    if is_build_from_other_git_revision(plan.build):
        raise typer.Exit(run_cli_on_git_revision(plan.build, sys.argv[1:]))
    require_writable_results_dir(Path(plan.out))
    search = search_for_failing_seed(plan, seeds, budget_seconds, make_progress_reporter())
    failed, unexplained = search.failed_run, search.find_unexplained_seeds()
    runs = [record for record in search.runs if record is not failed]
    if failed is not None:
        runs.append(_rerun_failing_seed(plan, failed))
    if json:
        print_json(
            {
                "outcome": search.outcome,
                "runs": runs,
                "seeds": len(runs),
                "unexplained": unexplained,
                "simulated_seconds": search.simulated_seconds,
                "wall_seconds": search.wall_seconds,
                "interrupted": search.interrupted,
                "trouble": search.infrastructure_error or "",
                "coverage": search.coverage.as_dict(),
            }
        )
    else:
        print_verdict(search.outcome, search.summary)
        print_lines_with_label("unexplained", *(f"{name}, first in seed {seed}" for name, seed in unexplained.items()))
        if failed is not None:
            print_run_result(runs[-1])
        print_simulator_coverage(search.coverage, list_probes=list_probes)
    raise typer.Exit(EXIT_STATUS[search.outcome])


def _rerun_failing_seed(plan: Plan, failed: RunResult) -> RunResult:
    """Reruns a failing seed to save its results. The failure is reported even if they cannot be saved."""
    progress = make_progress_reporter()
    try:
        rerun = run_plan(replace(plan, seed=failed.seed), progress, sys.argv[1:])
    except ResultsWriteError as error:
        progress.print_message(f"seed {failed.seed} fails, but its run could not be saved: {error}")
        return failed
    return keep_violation_if_rerun_passed(failed, rerun)


def print_simulator_coverage(coverage: Coverage, *, list_probes: bool) -> None:
    """Prints how many of the Raft corner cases that the simulator tracks were reached in these runs.

    With `list_probes`, also prints a table that shows how often each case occurred.
    """
    rows = build_coverage_table_rows(coverage)
    hit_rows = [row for row in rows if row.hits]
    summary = f"{len(hit_rows)} of {len(rows)} situations of the protocol were reached"
    if not list_probes:
        print_lines_with_label("coverage", f"{summary}; --situations lists them")
        return
    print_lines_with_label("coverage", summary)
    columns = Column("situation"), Column("runs", justify="right"), Column("times", justify="right"), Column("")
    table = Table(*columns, box=None, pad_edge=False, padding=(0, 2, 0, 0))
    for row in hit_rows:
        table.add_row(row.name, str(row.runs), str(row.hits), f"[dim]{escape(row.description)}[/]")
    for row in rows:
        if not row.hits:
            table.add_row(
                f"[yellow]{row.name}[/]", "", "[yellow]never reached[/]", f"[dim]{escape(row.description)}[/]"
            )
    make_stdout_console().print(table)
    states = format_count(len(coverage.states), "abstract state")
    print_plain(f"{states}, {format_count(len(coverage.transitions), 'transition')} between them")

"""Implements `splitbrain run --seeds` and `--budget` on real nodes."""

from __future__ import annotations

from functools import partial
from typing import NoReturn

import typer

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.commands.run_groups import summarize_groups
from splitbrain.harness.commands.seed_series import SeedSeries, run_seeds_sequentially
from splitbrain.harness.commands.series_output import print_latest_run, print_results_of_runs
from splitbrain.harness.commands.terminal_output import (
    print_json,
    print_plain,
)
from splitbrain.harness.diagnosis.findings import EXIT_STATUS
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.process.fork_server_client import FORK_SERVER
from splitbrain.harness.run_dir import ResultsWriteError
from splitbrain.harness.runner.classification import decide_unmarked_outcome
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import make_progress_reporter


def run_series_and_exit(series: SeedSeries, *, json: bool) -> NoReturn:
    """Runs many seeds on real nodes."""
    with_passes = not series.has_budget and not series.keep_going
    series.after_run = None if json else partial(print_latest_run, with_passes=with_passes)
    try:
        if series.jobs == 1:
            with FORK_SERVER.keep_alive():
                run_seeds_sequentially(series)
        else:
            from splitbrain.harness.commands.parallel_series import ParallelSeries  # It imports the campaigns.

            ParallelSeries(series).run_seeds()
    except (KeyboardInterrupt, ClusterError, UsageError, ResultsWriteError, OSError) as error:
        # This must neither hide a violation nor look like a pass.
        if not series.runs.has_violation:
            raise
        make_progress_reporter().print_message(f"the search has ended early: {str(error) or 'interrupted'}")
    records = series.runs.results
    outcome = decide_unmarked_outcome(records)
    if json:
        print_json({"outcome": outcome, "runs": records, "groups": summarize_groups(records)})
    else:
        print_results_of_runs(records, has_printed_passes=with_passes)
    if outcome == Outcome.VIOLATION and series.has_budget and not (series.keep_going or json):
        print_plain("To look for further bugs after a violation, add --keep-going.")
    raise typer.Exit(EXIT_STATUS[outcome])

"""Implements `splitbrain report`, which regenerates the tables and the HTML report of a run from its files."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Annotated

import typer

from splitbrain.harness.commands.terminal_output import (
    JsonOption,
    ResultsOption,
    RunArgument,
    TrustOption,
    print_json,
    print_notice,
    print_plain,
)
from splitbrain.harness.diagnosis.findings import EXIT_STATUS
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.run_index import write_run_index_page
from splitbrain.harness.reports.run_report import write_counterexample, write_report
from splitbrain.harness.reports.stored_run import read_stored_run
from splitbrain.harness.reports.tables import write_csv_and_parquet_tables
from splitbrain.harness.run_dir import find_run_folder
from splitbrain.harness.runner.reanalysis import reanalyze_run
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import JSON_DECODE_ERRORS

HELP = """Regenerate the report of a run from its files, and print the path of the page.

This is useful after an update of Splitbrain, or if the first report could not be written.

With --reanalyze, this version of Splitbrain judges the run again, without a cluster, and shows what differs from the
stored outcome. That changes no file. The exit status is then that of the new outcome.

Examples:
  splitbrain report latest
  splitbrain report results/sample
  splitbrain report latest-violation --reanalyze
"""


def regenerate_run_report(
    run: RunArgument = "latest",
    out: ResultsOption = "results",
    json: JsonOption = False,
    reanalyze: Annotated[
        bool, typer.Option("--reanalyze", help="Judge the run again, and show what differs from its stored outcome.")
    ] = False,
    trust: TrustOption = None,
) -> None:
    folder = find_run_folder(Path(out), run)
    if reanalyze:
        raise typer.Exit(EXIT_STATUS[_print_reanalysis(folder, trust or [], as_json=json)])
    if not (folder / "history.jsonl").exists() and (folder / "report.html").exists():
        raise UsageError(
            f"the history of {folder.name} was deleted: its report.html stays as it is, since a new one would show less"
        )
    try:
        outcome = read_stored_run(folder).outcome or Outcome.INCONCLUSIVE
        write_csv_and_parquet_tables(folder)
    except JSON_DECODE_ERRORS as error:
        raise UsageError(f"{folder / 'run.json'} is damaged, so no report can be written: {error}") from error
    if outcome == Outcome.VIOLATION:
        write_counterexample(folder)
    page = write_report(folder)
    with contextlib.suppress(OSError):
        os.utime(folder.parent)  # The index looks into a night that has ended only if its folder has changed.
    if folder.parent.parent == Path(out).resolve():
        write_run_index_page(folder.parent.parent)
    if json:
        print_json({"run": str(folder), "outcome": outcome, "report": str(page)})
    else:
        print_plain(str(page))


def _print_reanalysis(folder: Path, trusted: list[Path], *, as_json: bool) -> str:
    """Returns the new outcome."""
    try:
        result = reanalyze_run(folder, print_notice, trusted)
    except JSON_DECODE_ERRORS as error:
        raise UsageError(f"{folder / 'run.json'} is damaged: {error}") from error
    verdict, differences = result.current.stored, result.list_differences()
    outcome, stored_outcome = str(verdict.outcome), result.original.stored.outcome
    if as_json:
        keys = "outcome", "findings", "symptoms", "excused_crashes", "lowered", "skipped_checks", "caveats"
        current = {key: getattr(verdict, key) for key in keys}
        comparison = {"stored_outcome": stored_outcome, "differences": differences, "gaps": result.gaps}
        print_json({"run": str(folder), **current, **comparison})
        return outcome
    if outcome != stored_outcome:
        print_plain(f"{outcome} now; the stored outcome stays {stored_outcome or 'missing'}")
    else:
        print_plain(f"{outcome}, as stored; {'some details differ' if differences else 'nothing differs'}")
    for line in (*differences, *(f"note: {gap}" for gap in result.gaps)):
        print_plain(line)
    return outcome

"""Implements `splitbrain report`, which regenerates the tables and the HTML report of a run from its files."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import typer

from splitbrain.harness.commands.declarations.report import ReportArgs
from splitbrain.harness.commands.terminal_output import (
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
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import JSON_DECODE_ERRORS


def regenerate_run_report(args: ReportArgs) -> None:
    folder = find_run_folder(Path(args.out), args.run)
    if args.reanalyze:
        raise typer.Exit(EXIT_STATUS[_print_reanalysis(folder, args.trust or [], as_json=args.json)])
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
    if folder.parent.parent == Path(args.out).resolve():
        write_run_index_page(folder.parent.parent)
    if args.json:
        print_json({"run": str(folder), "outcome": outcome, "report": str(page)})
    else:
        print_plain(str(page))


def _print_reanalysis(folder: Path, trusted: list[Path], *, as_json: bool) -> str:
    """Returns the new outcome."""
    try:
        from splitbrain.harness.runner.reanalysis import reanalyze_run  # It imports the whole analysis.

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

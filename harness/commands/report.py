"""Implements `splitbrain report`, which regenerates the tables and the HTML report of a run from its files."""

from __future__ import annotations

from pathlib import Path

import msgspec

from splitbrain.harness.commands.terminal_output import JsonOption, ResultsOption, RunArgument, print_json, print_plain
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.run_index import write_run_index_page
from splitbrain.harness.reports.run_report import write_counterexample, write_report
from splitbrain.harness.reports.tables import write_csv_and_parquet_tables
from splitbrain.harness.run_dir import find_run_folder
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import JSON_DECODE_ERRORS

HELP = """Regenerate the report of a run from its files, and print the path of the page.

This is useful after an update of Splitbrain, or if the first report could not be written.

Examples:
  splitbrain report latest
  splitbrain report results/sample
"""


def regenerate_run_report(
    run: RunArgument = "latest", out: ResultsOption = "results", json: JsonOption = False
) -> None:
    folder = find_run_folder(Path(out), run)
    if not (folder / "history.jsonl").exists() and (folder / "report.html").exists():
        raise UsageError(
            f"the history of {folder.name} was deleted: its report.html stays as it is, since a new one would show less"
        )
    try:
        metadata = msgspec.json.decode((folder / "run.json").read_bytes(), type=dict[str, object])
        write_csv_and_parquet_tables(folder)
    except JSON_DECODE_ERRORS as error:
        raise UsageError(f"{folder / 'run.json'} is damaged, so no report can be written: {error}") from error
    outcome = metadata.get("outcome", Outcome.INCONCLUSIVE)
    if outcome == Outcome.VIOLATION:
        write_counterexample(folder)
    page = write_report(folder)
    if folder.parent.parent == Path(out).resolve():
        write_run_index_page(folder.parent.parent)
    if json:
        print_json({"run": str(folder), "outcome": outcome, "report": str(page)})
    else:
        print_plain(str(page))

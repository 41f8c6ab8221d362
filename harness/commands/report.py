"""`splitbrain report RUN`: the tables and the page of a run, drawn again from its files."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.commands.output import AnyRun, Json, Results, as_json, console
from splitbrain.harness.reports.run_index import write_index
from splitbrain.harness.reports.run_report import write_counterexample, write_report
from splitbrain.harness.reports.tables import write_tables
from splitbrain.harness.run_dir import find_run_folder
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import JSON_DECODE_ERRORS

HELP = """Draw the report of a run again from its files.

This helps after an update of Splitbrain, or if the first report could not be drawn. It prints the path of the page.

Examples:
  splitbrain report latest
  splitbrain report results/sample
"""


def command(run: AnyRun = "latest", out: Results = "results", json: Json = False) -> None:
    folder = find_run_folder(Path(out), run)
    if not (folder / "history.jsonl").exists() and (folder / "report.html").exists():
        stays = "its report.html stays as it is, since a new one would show less"
        raise UsageError(f"the history of {folder.name} was deleted: {stays}")
    try:
        facts = msgspec.json.decode((folder / "run.json").read_bytes(), type=dict[str, Any])
        write_tables(folder)
    except JSON_DECODE_ERRORS as error:
        raise UsageError(f"{folder / 'run.json'} is damaged, so no report can be drawn: {error}") from error
    outcome = facts.get("outcome", "inconclusive")
    if outcome == "violation":
        write_counterexample(folder)
    page = write_report(folder)
    if folder.parent.parent == Path(out).resolve():
        write_index(folder.parent.parent)
    if json:
        as_json({"run": str(folder), "outcome": outcome, "report": str(page)})
    else:
        console().print(str(page), markup=False)

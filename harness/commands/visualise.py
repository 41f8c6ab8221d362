"""`splitbrain visualise RUN`: a page that plays a run step by step."""

from __future__ import annotations

from pathlib import Path

from splitbrain.harness.commands.output import AnyRun, Json, Results, as_json, console, say
from splitbrain.harness.reports.run_report import VISUALISER_FILE
from splitbrain.harness.reports.visualiser import write_visualiser
from splitbrain.harness.run_dir import find_run_folder
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import JSON_DECODE_ERRORS

HELP = """Write a page that plays a run step by step, forward and back.

Each step shows what the nodes knew, which messages they sent, and one sentence: how a leader was elected, what became of an entry, where a rule was broken. The page of a
violation opens at the step that broke the rule.

Examples:
  splitbrain visualise
  splitbrain visualise latest-violation
  splitbrain visualise results/sample
"""


def command(run: AnyRun = "latest", out: Results = "results", json: Json = False) -> None:
    folder = find_run_folder(Path(out), run)
    page = folder / VISUALISER_FILE
    try:
        if any(folder.glob("nodes/*/*")) or not page.is_file():
            page = write_visualiser(folder)
        else:  # a new one would show less
            say(f"the files of the nodes were deleted, so {page.name} stays as it is")
    except JSON_DECODE_ERRORS as error:
        raise UsageError(f"{folder / 'run.json'} is damaged, so nothing can be played: {error}") from error
    as_json({"run": str(folder), "page": str(page)}) if json else console().print(str(page), markup=False)

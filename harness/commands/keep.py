"""`splitbrain keep RUN`: a failure that campaigns try again first."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer
from rich.markup import escape

from splitbrain.harness.campaigns.regressions import add_regression, choose_regressions_file
from splitbrain.harness.commands.output import Json, Results, as_json, console
from splitbrain.harness.failures.replay import SCENARIO_FILE
from splitbrain.harness.run_dir import find_run_folder, relative_to_cwd

HELP = """Keep a failure as a regression test.

It adds the run to a campaign file: its seed and settings, or its scenario. Campaigns that name this file run it first. What `shrink` has written is
repeated as often as it takes to see the failure again.

The test has the build of the run. For a failure of your own tree that is `current`: the tree as it is when the campaign runs.

Examples:
  splitbrain keep my_store-stale-read
  splitbrain keep latest-violation
  splitbrain campaign regressions.toml
"""


def command(
    run: Annotated[
        str,
        typer.Argument(
            metavar="RUN", help="The run's folder or name, `latest-violation`, or what `shrink` has written."
        ),
    ],
    to: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="The campaign file to add it to. Default: regressions.toml beside the file of the run's campaign; without one, in the folder `campaigns` if there is one, else here.",
        ),
    ] = None,
    results: Results = "results",
    json: Json = False,
) -> None:
    written = (place := Path(run)).is_file() or (
        (place / SCENARIO_FILE).is_file() and not (place / "run.json").is_file()
    )
    found = place if written else find_run_folder(Path(results), run)
    to = to or choose_regressions_file(found)
    entry = add_regression(found, to)
    if json:
        as_json({"file": str(to), "added": entry})
        return
    screen = console()
    shown = relative_to_cwd(to)
    screen.print(escape(f"added to {shown}:\n\n{entry}" if entry else f"{shown} has it already"))
    line = f'regressions = "{to.name}"'
    screen.print(escape(f"campaigns in the same folder run it first if their file has this line: {line}"))

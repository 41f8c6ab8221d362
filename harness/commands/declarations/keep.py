"""Declares the help text and the options of `splitbrain keep`."""

from pathlib import Path
from typing import Annotated, NamedTuple

import typer

from splitbrain.harness.commands.terminal_output import JsonOption, ResultsOption

HELP = """Keep a failure as a regression test.

The command adds the run to a campaign file, either as its seed and settings or as its scenario. Campaigns that name
this file run it first. A scenario from `shrink` is repeated often enough to show the failure again.

The test uses the build of the run. For a failure in your own working tree, that build is `current`, which means the
tree as it is when the campaign runs.

Examples:
  splitbrain keep my_store-stale-read
  splitbrain keep latest-violation
  splitbrain campaign regressions.toml
"""


class KeepArgs(NamedTuple):
    run: Annotated[
        str,
        typer.Argument(metavar="RUN", help="The run's folder or name, `latest-violation`, or the output of `shrink`."),
    ]
    to: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="The campaign file to add the test to. Default: the one that the failure's campaign reads,"
            " otherwise regressions.toml in the folder `campaigns` if it exists, otherwise in the working directory.",
        ),
    ] = None
    results: ResultsOption = "results"
    json: JsonOption = False

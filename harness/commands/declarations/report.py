"""Declares the help text and the options of `splitbrain report`."""

from typing import Annotated, NamedTuple

import typer

from splitbrain.harness.commands.terminal_output import JsonOption, ResultsOption, RunArgument, TrustOption

HELP = """Regenerate the report of a run from its files, and print the path of the page.

This is useful after an update of Splitbrain, or if the first report could not be written.

With --reanalyze, this version of Splitbrain judges the run again, without a cluster, and shows what differs from the
stored outcome. That changes no file. The exit status is then that of the new outcome.

Examples:
  splitbrain report latest
  splitbrain report results/sample
  splitbrain report latest-violation --reanalyze
"""


class ReportArgs(NamedTuple):
    run: RunArgument = "latest"
    out: ResultsOption = "results"
    json: JsonOption = False
    reanalyze: Annotated[
        bool, typer.Option("--reanalyze", help="Judge the run again, and show what differs from its stored outcome.")
    ] = False
    trust: TrustOption = None

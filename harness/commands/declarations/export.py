"""Declares the help text and the options of `splitbrain export`."""

from typing import Annotated, NamedTuple

import typer

from splitbrain.harness.commands.terminal_output import FailingRunArgument, JsonOption, ResultsOption

HELP = """Export a failing run, so that others can reproduce it on real nodes.

A run on real nodes becomes a folder that you can share, like the one that `shrink` writes. It has a scenario for
`replay`, a test for pytest, a report, and the text for an issue. A few runs first measure how often the failure occurs.

A simulated run becomes a scenario for --cluster local or docker, in which faults are triggered by events instead of
times. Faults that the cluster does not support are translated or left out, and listed. Simulations that resemble the
cluster then measure how often the failure occurs. Run the scenario with `replay`. To get a smaller one, shrink the
result and export it again.

Exit status: 0 written, 2 usage error or the run does not fail, 3 interrupted, or written although the failure did not
occur in any of those simulations.

Examples:
  splitbrain export latest-violation tests/lost-update
  splitbrain export latest-violation figure-8.json --cluster docker
  splitbrain shrink figure-8.json --out small.json
  splitbrain export small.json final.json --cluster docker
  splitbrain replay final.json --cluster docker --times 10
"""


class ExportArgs(NamedTuple):
    run: FailingRunArgument
    file: Annotated[
        str,
        typer.Argument(
            metavar="PLACE",
            help="The folder or scenario file to write. Default: a new folder next to the adapter or, for a simulated"
            " run, a file in the run's folder.",
        ),
    ] = ""
    cluster: Annotated[str, typer.Option(metavar="docker|local", help="The cluster that will run the scenario.")] = ""
    out: ResultsOption = "results"
    json: JsonOption = False

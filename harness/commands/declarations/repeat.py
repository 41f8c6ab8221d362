"""Declares the help text and the options of `splitbrain repeat`."""

from typing import Annotated, NamedTuple

import typer

from splitbrain.harness.commands.declarations.run_options import ClusterOption, SeedsOption, SetOption
from splitbrain.harness.commands.terminal_output import JsonOption, ResultsOption

HELP = """Try to reproduce the claims of a published report, with your version of the store and your settings.

Each claim is a `splitbrain run` that is repeated with different seeds until the claimed failure occurs. Without a name,
the command lists the available reports. You can describe another report in a TOML file: see harness/published/ for
examples.

Exit status: 0 no claim was reproduced, 1 a claim was reproduced, 3 all runs of a claim were inconclusive, or
interrupted, 4 the store is not installed or cannot be started.

Examples:
  splitbrain repeat
  splitbrain repeat jepsen:mariadb-galera-12.1.2
  splitbrain repeat jepsen:mariadb-galera-12.1.2 --set sync=1
"""


class RepeatArgs(NamedTuple):
    report: Annotated[
        str, typer.Argument(metavar="REPORT", help="The name of a report, or a TOML file.", show_default=False)
    ] = ""
    options: SetOption = []
    cluster: ClusterOption = ""
    seeds: SeedsOption = None
    out: ResultsOption = "results"
    json: JsonOption = False

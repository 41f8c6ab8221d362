"""Declares the help text and the options of `splitbrain replay`."""

from typing import Annotated, NamedTuple

import typer

from splitbrain.harness.commands.declarations.run_options import OwnedHostsOption, SetOption, SkipAdapterCheckOption
from splitbrain.harness.commands.terminal_output import JsonOption, ResultsOption

HELP = """Repeat a run or a scenario file, once or many times.

In the simulator, every event is identical as long as the node, the simulator and Python are the same. On real nodes,
the run gets the same operations, and the same faults after the same events. With crash, compound or maintenance faults
it gets new operations, because the steps of those faults take a different time in each run. The command first lists
what the cluster does not support, and at the end prints how often the failure occurred.

On real nodes, one such run often misses the failure. With --budget, the command instead takes the faults that most
likely caused it, and repeats them many times in each run. It adds more faults from run to run, and stops as soon as the
same failure is back. To test a fix, add --build or --set.

Exit status: as for `run`, by the worst outcome of all runs. It is also 4 if a simulated replay of the same build
diverged.

Examples:
  splitbrain replay latest-violation
  splitbrain replay latest-violation --budget 2m
  splitbrain replay latest-violation --times 50
  splitbrain replay latest-violation --cluster local --times 10
  splitbrain replay latest-violation --build current --times 3
"""


class ReplayArgs(NamedTuple):
    context: typer.Context
    run: Annotated[
        str,
        typer.Argument(
            metavar="RUN", help="The run's folder or name, `latest`, `latest-violation`, or a scenario file."
        ),
    ]
    cluster: Annotated[
        str,
        typer.Option(
            help="Where to repeat the run: local, docker or sim. Default: the run's own cluster, but sim for the"
            " built-in Raft store, unless the run has crash, compound or maintenance faults.",
            show_default=False,
        ),
    ] = ""
    times: Annotated[
        int, typer.Option(help="Number of runs. In the simulator, each has different delays, disks and clocks.")
    ] = 1
    budget: Annotated[
        str | None,
        typer.Option(
            metavar="DURATION",
            help="On real nodes, repeat the likeliest faults until the same failure is back, for about this"
            " time, such as 90 (seconds) or 2m.",
            show_default=False,
        ),
    ] = None
    build: Annotated[str, typer.Option(help="Test another build. Default: the run's own build.")] = ""
    options: SetOption = []
    skip_adapter_check: SkipAdapterCheckOption = False
    i_own: OwnedHostsOption = ""
    out: ResultsOption = "results"
    world: Annotated[int, typer.Option(hidden=True, help="The simulator's salt for the first run of --times.")] = 0
    json: JsonOption = False

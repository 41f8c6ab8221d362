"""Declares the help text and the options of `splitbrain try`."""

from typing import Annotated, NamedTuple

import typer

from splitbrain.harness.commands.declarations.run_options import NodesOption, SetOption
from splitbrain.harness.commands.terminal_output import JsonOption
from splitbrain.harness.defaults import DEFAULT_ADAPTER_CHECK_NODES

HELP = """Check that an adapter would not blame a correct store.

The command starts a cluster, drops responses, partitions clients and nodes, and kills all nodes. It then compares what
the adapter reported with what really happened. It also sends an operator's requests, and lists the methods that it
could not call. `run --system` makes the check, without those requests, before the first run with a new version of an
adapter.

`wrong` marks a result that only a bug in the adapter can explain. If its own check finds one, `run` rejects the
adapter, unless you pass --skip-adapter-check. `unclear` marks a result that a broken store could explain too, or a
check that could not finish. `run` then continues, and tests the store.

Exit status: 0 the adapter may be right, 2 usage error, 4 the adapter is wrong or the nodes did not start.

Examples:
  splitbrain try my_store.py
  splitbrain try my_store.py --nodes 6
  splitbrain try my_store.py:OtherClass --cluster docker --json
"""


class TryArgs(NamedTuple):
    context: typer.Context
    system: Annotated[
        str, typer.Argument(metavar="ADAPTER", help="The file of your adapter, or a name from `list systems`.")
    ]
    build: Annotated[str, typer.Option(help="The version of the store to start, as in `run --build`.")] = ""
    options: SetOption = []
    cluster: Annotated[str, typer.Option(help="Where the nodes run: local or docker.")] = "local"
    nodes: NodesOption = str(DEFAULT_ADAPTER_CHECK_NODES)
    json: JsonOption = False

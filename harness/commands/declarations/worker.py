"""Declares the help text and the options of `splitbrain worker`."""

from typing import Annotated, NamedTuple

import typer

HELP = """Run the jobs of other machines' campaigns on this machine.

One machine runs the scheduler, and each worker connects to it. A worker runs one simulation per core or, with
--clusters, one real cluster at a time. Containers need Docker. Start a campaign with
`campaign FILE --workers tcp://HOST:8786`. The campaign sends its own source tree, so a worker may have another
revision.

Workers run the code that they receive, so any address but loopback needs a key. Set SPLITBRAIN_WORKER_KEY to a file.
The scheduler creates it; copy it to the other machines, and set the variable there too.

Examples:
  splitbrain worker --scheduler --host 10.0.0.5
  splitbrain worker tcp://10.0.0.5:8786
  splitbrain worker tcp://10.0.0.5:8786 --clusters
"""
DEFAULT_SCHEDULER_PORT = 8786


class WorkerArgs(NamedTuple):
    address: Annotated[str, typer.Argument(metavar="ADDRESS", help="The address of the scheduler.")] = ""
    scheduler: Annotated[bool, typer.Option("--scheduler", help="Start the scheduler here instead of a worker.")] = (
        False
    )
    host: Annotated[str, typer.Option(help="With --scheduler: the address to listen on.")] = "127.0.0.1"
    port: Annotated[int, typer.Option(help="With --scheduler: the port to listen on.")] = DEFAULT_SCHEDULER_PORT
    clusters: Annotated[
        bool, typer.Option("--clusters", help="Run real clusters, one at a time, instead of simulations.")
    ] = False

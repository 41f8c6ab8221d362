"""Declares the help text and the options of `splitbrain node`."""

from pathlib import Path
from typing import Annotated, NamedTuple

import typer

HELP = """Start a local cluster of the built-in Raft store, to experiment with.

Use the cluster with `splitbrain kv` in another terminal. Ctrl-C stops it.

Examples:
  splitbrain node --nodes 3
  splitbrain node --secure
  splitbrain node --nodes 5 --data my-cluster --build bug:no-dedup
"""


class NodeArgs(NamedTuple):
    nodes: Annotated[int, typer.Option(help="Number of nodes.")] = 3
    build: Annotated[
        str, typer.Option(help="The version to start: current, git:REVISION, or bug:NAME (see `list bugs`).")
    ] = "current"
    data: Annotated[
        Path | None, typer.Option(metavar="FOLDER", help="Keep the data here. By default, it is deleted at the end.")
    ] = None
    secure: Annotated[
        bool,
        typer.Option(
            "--secure",
            help="Use TLS, certificates between the nodes, and an access token. `kv` finds them automatically.",
        ),
    ] = False
    port: Annotated[int, typer.Option(help="The port of the first node. Ports that are in use are skipped.")] = 7600

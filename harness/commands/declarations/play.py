"""Declares the help text and the options of `splitbrain play`."""

from typing import Annotated, NamedTuple

import typer

HELP = """Play with a simulated cluster of the built-in Raft store in the browser.

Advance the time, write and read at any node, and partition or kill nodes. Then check whether the responses are
linearizable, which means that a single correct machine could have given them.

Examples:
  splitbrain play
  splitbrain play --build bug:read-without-quorum

With this bug, you can cause a stale read by hand: isolate the leader, write at another node, and read at the old
leader.
"""


class PlayArgs(NamedTuple):
    build: Annotated[
        str, typer.Option(help="The version of the built-in store: current, or bug:NAME (see `list bugs`).")
    ] = "current"
    nodes: Annotated[int, typer.Option(min=1, max=9, help="Number of nodes.")] = 5
    port: Annotated[int, typer.Option(min=0, max=65535, help="The port to listen on.")] = 8801

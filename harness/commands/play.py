"""`splitbrain play`: a simulated cluster in the browser, to play with."""

from __future__ import annotations

from typing import Annotated

import typer

from splitbrain.harness.demos.play_app import create_play_app
from splitbrain.harness.web.server import serve_until_interrupted

HELP = """Play with a simulated cluster in the browser.

Let time pass, write and read at any node, and cut nodes off or kill them. Then check whether the answers are linearizable: whether a
single correct machine could have given them. The nodes are those of the built-in Raft store.

Examples:
  splitbrain play
  splitbrain play --build bug:read-without-quorum

With this bug you can make a stale read by hand: cut the leader off, write at another node, and read at the old leader.
"""


def command(
    build: Annotated[
        str, typer.Option(help="The version of the built-in store: current, or bug:NAME (see `list bugs`).")
    ] = "current",
    nodes: Annotated[int, typer.Option(min=1, max=9, help="Number of nodes.")] = 5,
    port: Annotated[int, typer.Option(min=0, max=65535, help="The port on this machine.")] = 8801,
) -> None:
    serve_until_interrupted(create_play_app(build, nodes), "127.0.0.1", port, "open {} in a browser (Ctrl-C ends it)")

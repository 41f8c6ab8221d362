"""Declares the help text and the options of `splitbrain list`."""

from typing import Annotated, NamedTuple

import typer

from splitbrain.harness.commands.terminal_output import JsonOption

HELP = """List systems, workloads, kinds of request, faults, planted bugs or models.

Each type of fault has several kinds, which you can select individually: `run --faults isolate-leader,kill:all`. Planted
bugs are deliberately broken builds of the built-in Raft store. Those that ordinary runs can find are listed first.

Examples:
  splitbrain list bugs
  splitbrain list bugs --measured
  splitbrain list faults --json
  splitbrain list requests --system etcd
"""


class ListArgs(NamedTuple):
    category: Annotated[
        str,
        typer.Argument(
            metavar="LIST", help="systems, workloads, requests, faults, bugs or models.", show_default=False
        ),
    ] = ""
    measured: Annotated[
        bool, typer.Option("--measured", help="With bugs: show how quickly the simulator finds each one.")
    ] = False
    system: Annotated[str, typer.Option(help="With requests: only those of this store, with its adapter's own.")] = ""
    json: JsonOption = False

"""Declares the help text and the options of `splitbrain serve`."""

from typing import Annotated, NamedTuple

import typer

from splitbrain.harness.commands.terminal_output import ResultsOption

HELP = """Show all runs in the browser, live.

The pages have the nights, failure rates by build, comparisons, filters, and the runs that are in progress. By default,
only this machine can open them. To give others access, set an address and a password.

Examples:
  splitbrain serve
  splitbrain serve --out nightly/results --port 9000
  splitbrain serve --host 0.0.0.0 --token "$(openssl rand -hex 16)"
"""


class ServeArgs(NamedTuple):
    out: ResultsOption = "results"
    host: Annotated[str, typer.Option(help="The address to listen on.")] = "127.0.0.1"
    port: Annotated[int, typer.Option(min=0, max=65535, help="The port to listen on. 0 means any free port.")] = 8800
    token: Annotated[
        str, typer.Option(envvar="SPLITBRAIN_TOKEN", help="The password that others need to see the runs.")
    ] = ""

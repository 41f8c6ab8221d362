"""Implements `splitbrain serve`, which serves live web pages for all runs in a results folder."""

from __future__ import annotations

import ipaddress
from pathlib import Path
from typing import Annotated

import typer

from splitbrain.harness.commands.terminal_output import ResultsOption
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.web.app import create_results_app
from splitbrain.harness.web.server import serve_until_interrupted

HELP = """Show all runs in the browser, live.

The pages have the nights, failure rates by build, comparisons, filters, and the runs that are in progress. By default,
only this machine can open them. To give others access, set an address and a password.

Examples:
  splitbrain serve
  splitbrain serve --out nightly/results --port 9000
  splitbrain serve --host 0.0.0.0 --token "$(openssl rand -hex 16)"
"""


def serve_results_over_http(
    out: ResultsOption = "results",
    host: Annotated[str, typer.Option(help="The address to listen on.")] = "127.0.0.1",
    port: Annotated[int, typer.Option(min=0, max=65535, help="The port to listen on. 0 means any free port.")] = 8800,
    token: Annotated[
        str, typer.Option(envvar="SPLITBRAIN_TOKEN", help="The password that others need to see the runs.")
    ] = "",
) -> None:
    folder = Path(out)
    if not folder.is_dir():
        raise UsageError(f"there is no folder {out}: make a run first, or name another folder with --out")
    if not token and not _is_loopback_host(host):
        raise UsageError(f"{host} can be reached from other machines: give a --token, the password for them")
    serve_until_interrupted(create_results_app(folder, token, host), host, port, "all runs: {} (Ctrl-C ends it)")


def _is_loopback_host(host: str) -> bool:
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False

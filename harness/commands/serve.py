"""Implements `splitbrain serve`, which serves live web pages for all runs in a results folder."""

from __future__ import annotations

import ipaddress
from pathlib import Path

from splitbrain.harness.commands.declarations.serve import ServeArgs
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.web.app import create_results_app
from splitbrain.harness.web.server import serve_until_interrupted


def serve_results_over_http(args: ServeArgs) -> None:
    folder = Path(args.out)
    if not folder.is_dir():
        raise UsageError(f"there is no folder {args.out}: make a run first, or name another folder with --out")
    if not args.token and not _is_loopback_host(args.host):
        raise UsageError(f"{args.host} can be reached from other machines: give a --token, the password for them")
    serve_until_interrupted(
        create_results_app(folder, args.token, args.host), args.host, args.port, "all runs: {} (Ctrl-C ends it)"
    )


def _is_loopback_host(host: str) -> bool:
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False

"""Declares the help text and the options of `splitbrain new`."""

from pathlib import Path
from typing import Annotated, NamedTuple

import typer

from splitbrain.harness.adapters.client_program.templates import CLIENT_TEMPLATES
from splitbrain.harness.adapters.protocol_clients.catalog import PROTOCOLS

HELP = """Create a starter adapter for your own store.

A small replicated store is written next to the adapter. It lets you watch a run find a stale read, before you replace
it with your own store. With --protocol, the adapter inherits a ready client instead.

Examples:
  splitbrain new system my_store
  splitbrain new system my_store --client go
  splitbrain new system shop --compose compose.yaml
  splitbrain new system objects --protocol s3 --compose compose.yaml
  splitbrain try my_store.py
  splitbrain run --system my_store.py --nodes 3 --faults partition
"""


class NewArgs(NamedTuple):
    kind: Annotated[str, typer.Argument(metavar="system", help="What to create: the adapter of a system.")]
    name: Annotated[str, typer.Argument(metavar="NAME", help="The name of the file, without .py.")] = ""
    client: Annotated[
        str | None,
        typer.Option(metavar="LANGUAGE", help=f"Write the client as a program: {', '.join(CLIENT_TEMPLATES)}."),
    ] = None
    compose: Annotated[
        list[Path],
        typer.Option(metavar="FILE", help="Test the services of this Compose file. Repeat it for override files."),
    ] = []
    protocol: Annotated[
        str | None,
        typer.Option(metavar="NAME", help=f"Use the client for a standard protocol: {', '.join(PROTOCOLS)}."),
    ] = None

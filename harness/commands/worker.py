"""`splitbrain worker ADDRESS`: this machine takes part in campaigns of other machines."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Annotated

import typer

from splitbrain.harness.campaigns.executors.dask import install_and_import
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.commands.output import say
from splitbrain.harness.containers.docker_engine import connect_to_engine
from splitbrain.harness.util.errors import UsageError

HELP = """Run campaigns of other machines on this one.

One machine runs the scheduler, and each worker connects to it. A worker runs one simulation per core or, with --clusters, one real cluster at a time; containers need Docker.
Start campaigns with `campaign FILE --workers tcp://HOST:8786`. They send their own source tree, so a worker may have another revision.

Anyone who can reach the scheduler can run programs on all workers: use it only in a private network.

Examples:
  splitbrain worker --scheduler --host 10.0.0.5
  splitbrain worker tcp://10.0.0.5:8786
  splitbrain worker tcp://10.0.0.5:8786 --clusters
"""
PORT = 8786


def command(
    address: Annotated[str, typer.Argument(metavar="ADDRESS", help="The address of the scheduler.")] = "",
    scheduler: Annotated[
        bool, typer.Option("--scheduler", help="Start the scheduler here instead of a worker.")
    ] = False,
    host: Annotated[str, typer.Option(help="With --scheduler: the address on which it listens.")] = "127.0.0.1",
    port: Annotated[int, typer.Option(help="With --scheduler: its port.")] = PORT,
    clusters: Annotated[
        bool, typer.Option("--clusters", help="Run real clusters, one at a time, instead of simulations.")
    ] = False,
) -> None:
    if scheduler == bool(address):
        raise UsageError("give either the address of a scheduler, or --scheduler to start one")
    module = install_and_import("distributed", say)
    libraries = str(Path(module.__file__).parents[1])
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([libraries, os.environ.get("PYTHONPATH", "")])}
    if scheduler:
        words = ["distributed.cli.dask_scheduler", "--host", host, "--port", str(port)]
    else:
        threads = 1 if clusters else os.cpu_count() or 1
        offers = [f"sim={threads}", *(_clusters() if clusters else ())]
        words = ["distributed.cli.dask_worker", address, "--no-nanny"]
        words += ["--nthreads", str(threads), "--resources", ",".join(offers)]
    os.execve(sys.executable, [sys.executable, "-m", *words, "--no-dashboard"], environment)  # noqa: S606 - it becomes the worker


def _clusters() -> list[str]:
    """Which real clusters this machine can run, and how many at once."""
    try:
        connect_to_engine().close()
    except ClusterError:
        return ["local=1"]
    return ["local=1", "docker=1"]

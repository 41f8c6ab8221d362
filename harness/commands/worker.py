"""Implements `splitbrain worker`, which starts a Dask scheduler or worker.

Campaigns that are started on other machines can then run their tests here.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Annotated

import typer

from splitbrain.checker.scheduling.machine_limits import count_available_cores
from splitbrain.harness.campaigns.executors.dask import install_and_import
from splitbrain.harness.campaigns.executors.worker_key import create_key_if_missing, secure_address
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.commands.terminal_output import print_notice
from splitbrain.harness.containers.docker_engine import connect_to_engine
from splitbrain.harness.util.errors import UsageError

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


def serve_remote_campaign_jobs(
    address: Annotated[str, typer.Argument(metavar="ADDRESS", help="The address of the scheduler.")] = "",
    scheduler: Annotated[
        bool, typer.Option("--scheduler", help="Start the scheduler here instead of a worker.")
    ] = False,
    host: Annotated[str, typer.Option(help="With --scheduler: the address to listen on.")] = "127.0.0.1",
    port: Annotated[int, typer.Option(help="With --scheduler: the port to listen on.")] = DEFAULT_SCHEDULER_PORT,
    clusters: Annotated[
        bool, typer.Option("--clusters", help="Run real clusters, one at a time, instead of simulations.")
    ] = False,
) -> None:
    if scheduler == bool(address):
        raise UsageError("give either the address of a scheduler, or --scheduler to start one")
    if scheduler and (new_key := create_key_if_missing()):
        print_notice(f"created the key {new_key}: copy it to the workers and to the machine that runs the campaign")
    address, key = secure_address(address or f"{host}:{port}")
    distributed = install_and_import("distributed", print_notice)
    library_folder = str(Path(distributed.__file__).parents[1])
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([library_folder, os.environ.get("PYTHONPATH", "")])}
    if scheduler:
        arguments = ["distributed.cli.dask_scheduler", "--host", host, "--port", str(port)]
    else:
        threads = 1 if clusters else count_available_cores()
        resources = [f"sim={threads}"]
        if clusters:
            resources += [f"{cluster}=1" for cluster in _detect_real_cluster_types()]
        arguments = ["distributed.cli.dask_worker", address, "--no-nanny"]
        arguments += ["--nthreads", str(threads), "--resources", ",".join(resources)]
    if key:
        arguments += ["--protocol", "tls", "--tls-ca-file", key, "--tls-cert", key, "--tls-key", key]
    # Even without a dashboard, Dask serves its logs and metrics over HTTP, by default on all interfaces.
    argv = [sys.executable, "-m", *arguments, "--no-dashboard", "--dashboard-address", "127.0.0.1:0"]
    os.execve(sys.executable, argv, environment)  # noqa: S606 - this process becomes the Dask worker or scheduler


def _detect_real_cluster_types() -> list[str]:
    try:
        connect_to_engine().close()
    except ClusterError:
        return ["local"]
    return ["local", "docker"]

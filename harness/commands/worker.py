"""Implements `splitbrain worker`, which starts a Dask scheduler or worker.

Campaigns that are started on other machines can then run their tests here.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from splitbrain.checker.scheduling.machine_limits import count_available_cores
from splitbrain.harness.campaigns.executors.dask import install_and_import
from splitbrain.harness.campaigns.executors.worker_key import create_key_if_missing, secure_address
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.commands.declarations.worker import WorkerArgs
from splitbrain.harness.commands.terminal_output import print_notice
from splitbrain.harness.containers.docker_engine import connect_to_engine
from splitbrain.harness.util.errors import UsageError


def serve_remote_campaign_jobs(args: WorkerArgs) -> None:
    if args.scheduler == bool(args.address):
        raise UsageError("give either the address of a scheduler, or --scheduler to start one")
    if args.scheduler and (new_key := create_key_if_missing()):
        print_notice(f"created the key {new_key}: copy it to the workers and to the machine that runs the campaign")
    address, key = secure_address(args.address or f"{args.host}:{args.port}")
    distributed = install_and_import("distributed", print_notice)
    library_folder = str(Path(distributed.__file__).parents[1])
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([library_folder, os.environ.get("PYTHONPATH", "")])}
    if args.scheduler:
        arguments = ["distributed.cli.dask_scheduler", "--host", args.host, "--port", str(args.port)]
    else:
        threads = 1 if args.clusters else count_available_cores()
        resources = [f"sim={threads}"]
        if args.clusters:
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

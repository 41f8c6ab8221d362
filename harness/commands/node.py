"""Implements `splitbrain node`, which starts a local cluster of the built-in Raft store to experiment with."""

from __future__ import annotations

import contextlib
import tempfile
import time
from collections.abc import Iterable
from contextlib import AbstractContextManager
from functools import partial
from itertools import chain
from pathlib import Path
from typing import NoReturn

from splitbrain.harness.adapters.builtin.builds import NodeBuild, resolve_build
from splitbrain.harness.clusters.dev_cluster import (
    DevClusterAccess,
    DevNodeConfig,
    list_nodes_missing_from_saved_cluster,
    run_dev_cluster,
)
from splitbrain.harness.commands.declarations.node import NodeArgs
from splitbrain.harness.commands.terminal_output import print_plain
from splitbrain.harness.config.node_counts import MAX_NODES
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.process.ledger import temp_folder_prefix
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.raftnode.client import Client, KvError

READY_TIMEOUT_SECONDS = 10.0
READY_POLL_INTERVAL_SECONDS = 0.05
# How often to check whether a node has exited. Keep this short: a signal that arrives just before `time.sleep` is not
# handled until the sleep ends.
EXIT_POLL_INTERVAL_SECONDS = 0.5
NODE_OPTION_BY_SECRET = {
    "certificate": "--tls-certificate",
    "key": "--tls-key",
    "authority": "--tls-authority",
    "token": "--token-file",
}


def start_playground_cluster(args: NodeArgs) -> None:
    if not 1 <= args.nodes <= MAX_NODES:
        raise UsageError(f"--nodes must be between 1 and {MAX_NODES}, not {args.nodes}")
    if not 1 <= args.port <= 65535:
        raise UsageError(f"--port must be between 1 and 65535, not {args.port}")
    node_build = resolve_build(args.build, "local")
    with tempfile.TemporaryDirectory(prefix=temp_folder_prefix()) as temporary_folder:
        folder = (args.data or Path(temporary_folder)).absolute()
        joining_nodes = list_nodes_missing_from_saved_cluster(folder, args.nodes)
        cluster = start_builtin_cluster(args.nodes, node_build, folder, args.port, secure=args.secure)
        with cluster as (access, running_nodes), contextlib.suppress(KeyboardInterrupt):
            for node, url in access.urls.items():
                print_plain(f"{node}  {url}")
            print_plain(_wait_for_leader(access, [node for node in access.urls if node not in joining_nodes]))
            _print_usage_instructions(folder, joining_nodes)
            _report_node_exits_forever(running_nodes)
        print_plain("stopped")


def _print_usage_instructions(folder: Path, joining_nodes: Iterable[str]) -> None:
    for node in joining_nodes:
        print_plain(f"{node} has no data, but the cluster already exists. To add the node, type:")
        print_plain(f"  {PROGRAM} kv join {node}    (first `kv leave {node}`, if it was a member and lost its disk)")
    print_plain(f"The data is in {folder}. In another terminal, type:")
    print_plain(f"  {PROGRAM} kv put x 5 && {PROGRAM} kv get x && {PROGRAM} kv status")
    print_plain("Ctrl-C stops the cluster")


def _report_node_exits_forever(nodes: list[ClusterNode]) -> NoReturn:
    running = list(nodes)
    while True:
        time.sleep(EXIT_POLL_INTERVAL_SECONDS)
        for node in list(running):
            status = node.runtime.exit_status()
            if status is not None:
                running.remove(node)
                cause = f"signal {-status}" if status < 0 else f"status {status}"
                print_plain(f"{node.name} ended ({cause})")


def start_builtin_cluster(
    nodes: int, build: NodeBuild, folder: Path, port: int, *, secure: bool = False
) -> AbstractContextManager[tuple[DevClusterAccess, list[ClusterNode]]]:
    """Returns a context manager that runs nodes of the built-in store. See `run_dev_cluster` for its errors."""
    return run_dev_cluster(nodes, partial(_build_node_argv, build), build.env, folder, port, secure=secure)


def _build_node_argv(build: NodeBuild, config: DevNodeConfig) -> list[str]:
    options = {
        "--id": config.node,
        "--data": str(config.data_folder),
        "--client": config.client_address,
        "--peer": config.peer_address,
        "--peers": ",".join(f"{node}={address}" for node, address in config.peer_addresses.items()),
        "--clients": ",".join(f"{node}={url}" for node, url in config.urls.items()),
        "--cluster": "playground",
    }
    options |= {NODE_OPTION_BY_SECRET[secret]: str(file) for secret, file in config.secret_files.items()}
    membership = ("--members", ",".join(config.founders)) if config.founders else ("--join",)
    return [*build.argv, *chain.from_iterable(options.items()), *membership]


def _wait_for_leader(access: DevClusterAccess, members: list[str]) -> str:
    """Waits until every member of the cluster is ready, and returns a message that names the leader.

    If the store runs with a deliberate bug, some members may never become ready. After a timeout, the message says why
    they are not ready.
    """
    deadline = time.monotonic() + READY_TIMEOUT_SECONDS
    with Client(access.urls, token=access.token, authority=access.authority) as client:
        while True:
            try:
                reasons_by_node = {node: client.ready(node).reasons for node in members}
                problems = [f"{node}: {', '.join(reasons)}" for node, reasons in reasons_by_node.items() if reasons]
                if not problems:
                    return f"{client.status(members[0]).leader} leads"
            except KvError as error:
                problems = [str(error)]
            if time.monotonic() > deadline:
                return "; ".join(problems)
            time.sleep(READY_POLL_INTERVAL_SECONDS)

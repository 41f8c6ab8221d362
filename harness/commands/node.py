"""`splitbrain node`: a cluster of the built-in Raft store, to try out."""

from __future__ import annotations

import contextlib
import tempfile
import time
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import Annotated

import typer
from rich.markup import escape

from splitbrain.harness.adapters.builtin.builds import NodeBuild, resolve_build
from splitbrain.harness.clusters.dev_cluster import DevClusterAccess, DevNodeConfig, find_joining_nodes, run_dev_cluster
from splitbrain.harness.commands.output import console
from splitbrain.harness.config.plan import MAX_NODES
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.process.orphans import temp_folder_prefix
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program import PROGRAM
from splitbrain.raftnode.client import Client, KvError

HELP = """Start a cluster of the built-in Raft store, to try out.

Use it with `splitbrain kv` in another terminal. Ctrl-C stops it.

Examples:
  splitbrain node --nodes 3
  splitbrain node --secure
  splitbrain node --nodes 5 --data my-cluster --build bug:no-dedup
"""

READY_SECONDS = 10.0
SECRETS = {name: f"--tls-{name}" for name in ("certificate", "key", "authority")} | {"token": "--token-file"}
LOOK_SECONDS = 0.5  # a wish to stop that comes just before the sleep is heard after so long


def command(
    nodes: Annotated[int, typer.Option("--nodes", "--cluster", help="Number of nodes.")] = 3,
    build: Annotated[
        str, typer.Option(help="The version to start: current, git:REVISION, or bug:NAME (see `list bugs`).")
    ] = "current",
    data: Annotated[
        Path | None, typer.Option(metavar="FOLDER", help="Keep the data here. Default: it is deleted at the end.")
    ] = None,
    secure: Annotated[
        bool,
        typer.Option(
            "--secure", help="Use TLS, certificates between the nodes, and an access token; `kv` finds them by itself."
        ),
    ] = False,
    port: Annotated[int, typer.Option(help="The port of the first node; ports in use are skipped.")] = 7600,
) -> None:
    if not 1 <= nodes <= MAX_NODES:
        raise UsageError(f"--nodes or --cluster must be between 1 and {MAX_NODES}, not {nodes}")
    if not 1 <= port <= 65535:
        raise UsageError(f"--port must be between 1 and 65535, not {port}")
    resolved = resolve_build(build, "local")
    with tempfile.TemporaryDirectory(prefix=temp_folder_prefix()) as temporary:
        folder = (data or Path(temporary)).absolute()
        joining = find_joining_nodes(folder, nodes)
        screen = console()
        cluster = start_builtin_cluster(nodes, resolved, folder, port, secure=secure)
        with cluster as (access, running), contextlib.suppress(KeyboardInterrupt):
            for node, url in access.urls.items():
                screen.print(f"{node}  {url}")
            screen.print(_who_leads(access, [node for node in access.urls if node not in joining]))
            for node in joining:
                screen.print(f"{node} has no data, but the cluster already exists. To add the node, type:")
                before = f"first `kv leave {node}`, if it was a member and lost its disk"
                screen.print(f"  {PROGRAM} kv join {node}    ({before})")
            screen.print(f"The data is in {escape(str(folder))}. In another terminal, type:")
            screen.print(f"  {PROGRAM} kv put x 5 && {PROGRAM} kv get x && {PROGRAM} kv status")
            screen.print("Ctrl-C stops the cluster")
            while True:
                time.sleep(LOOK_SECONDS)
                ended = [each for each in running if each.runtime.exit_status() is not None]
                running = [each for each in running if each not in ended]
                for each in ended:
                    status = each.runtime.exit_status() or 0
                    screen.print(f"{each.name} ended ({f'signal {-status}' if status < 0 else f'status {status}'})")
        screen.print("stopped")


def start_builtin_cluster(
    nodes: int, build: NodeBuild, folder: Path, port: int, *, secure: bool = False
) -> AbstractContextManager[tuple[DevClusterAccess, list[ClusterNode]]]:
    """A cluster of our own nodes. Raises what `playground` raises."""
    return run_dev_cluster(nodes, partial(_words, build), build.env, folder, port, secure=secure)


def _words(build: NodeBuild, seat: DevNodeConfig) -> list[str]:
    """The command line of a node."""
    options = {
        "--id": seat.node,
        "--data": str(seat.data_folder),
        "--client": seat.client_address,
        "--peer": seat.peer_address,
        "--peers": ",".join(f"{node}={address}" for node, address in seat.peer_addresses.items()),
        "--clients": ",".join(f"{node}={url}" for node, url in seat.urls.items()),
        "--cluster": "playground",
    }
    options |= {SECRETS[what]: str(file) for what, file in seat.secret_files.items()}
    begins = ("--members", ",".join(seat.founders)) if seat.founders else ("--join",)
    return [*build.argv, *(word for option in options.items() for word in option), *begins]


def _who_leads(access: DevClusterAccess, members: list[str]) -> str:
    """Waits until every member can serve, but not for ever: a planted bug may keep them from it."""
    end = time.monotonic() + READY_SECONDS
    with Client(access.urls, token=access.token, authority=access.authority) as client:
        while True:
            try:
                reasons = {node: client.ready(node).reasons for node in members}
                if not any(reasons.values()):
                    return f"{client.status(members[0]).leader} leads"
            except KvError as error:
                reasons = {"": (str(error),)}
            if time.monotonic() > end:
                return "; ".join(f"{node}: {', '.join(why)}".lstrip(": ") for node, why in reasons.items() if why)
            time.sleep(LOOK_SECONDS / 10)

"""Runs the development cluster of `splitbrain node`, for trying out the built-in store.

The nodes are local processes, and no faults are injected. The cluster writes its addresses to an access file, where
`splitbrain kv` finds them.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import socket
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

from splitbrain.harness.cache_directory import cache_folder
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.dev_cluster_tls import create_certificate_authority, issue_node_certificate
from splitbrain.harness.clusters.orphans import reap_all_orphans
from splitbrain.harness.clusters.process_node import ChildProcessStarter, ProcessNodeRuntime
from splitbrain.harness.net.network_fault_interface import is_port_open
from splitbrain.harness.nodes.cluster_node import EVENTS_FILE, ClusterNode, NodeProgram
from splitbrain.harness.process.ledger import ProcessLedger, RecordedProcess, read_process_start_time
from splitbrain.harness.util.signals import defer_interrupts

HOST = "127.0.0.1"
START_TIMEOUT_SECONDS = 20.0
START_POLL_SECONDS = 0.02
CONNECT_TIMEOUT_SECONDS = 0.2
STOP_GRACE_SECONDS = 2.0
MAX_PORTS_TO_TRY = 1000
# This file is created in the cluster's folder once all of the initial nodes have started.
FOUNDED_MARKER_FILE = "founded"


class PortReservation:
    """Reserves a local port for one node, so that no other socket takes the port while the node is down.

    Without a reservation, the kernel could pick the port as the source port of an outgoing connection. A client that
    tries to reach the stopped node could even get the node's port as its source port, and so connect to itself.

    The reservation is a socket that is bound to the port but never listens. The node can still listen on the port,
    because both sockets set SO_REUSEADDR.
    """

    def __init__(self) -> None:
        self._socket = socket.socket()
        self._socket.bind((HOST, 0))
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.port = int(self._socket.getsockname()[1])

    def close(self) -> None:
        self._socket.close()


class DevClusterAccess(msgspec.Struct, frozen=True):
    """The details for connecting to a development cluster: node URLs and, if TLS is on, a token and a CA file path."""

    urls: dict[str, str] = {}
    token: str = ""
    authority: str = ""


class DevNodeConfig(msgspec.Struct, frozen=True):
    """Holds the settings from which the command line of one node is built.

    Attributes:
        client_address: The HOST:PORT on which the node listens for clients.
        peer_address: The HOST:PORT on which the node listens for the other nodes.
        peer_addresses: The peer addresses of the other nodes.
        urls: The client URLs of all nodes.
        founders: The initial members. This is empty for a node that waits to be added to an existing cluster.
        secret_files: The paths of the certificate, key, authority and token. This is empty without TLS.
    """

    node: str
    data_folder: Path
    client_address: str
    peer_address: str
    peer_addresses: dict[str, str]
    urls: dict[str, str]
    founders: tuple[str, ...]
    secret_files: dict[str, Path]


class _AccessFile(msgspec.Struct, frozen=True):
    """The file that tells clients how to reach a development cluster, and which process runs that cluster.

    If that process is killed, the cluster dies but the file remains. Readers therefore check that the process is still
    running.
    """

    access: DevClusterAccess
    owner: RecordedProcess


def connection_info_path() -> Path:
    return cache_folder() / "playground.json"


def read_dev_cluster_connection_info() -> DevClusterAccess:
    """Returns the URLs and credentials of the running development cluster. If none runs, the result has no URLs."""
    try:
        content = msgspec.json.decode(connection_info_path().read_bytes(), type=_AccessFile)
    except (FileNotFoundError, msgspec.DecodeError):
        return DevClusterAccess()
    is_owner_alive = read_process_start_time(content.owner.pid) == content.owner.start_ticks
    return content.access if is_owner_alive else DevClusterAccess()


def write_connection_info_file(access: DevClusterAccess) -> None:
    """Writes a development cluster's URLs and credentials to a file. They are valid while this process lives."""
    path = connection_info_path()
    path.parent.mkdir(parents=True, exist_ok=True)
    # The file contains the cluster's secret access token, so only the file's owner may read it.
    path.touch(0o600)
    owner = RecordedProcess(os.getpid(), read_process_start_time(os.getpid()), "playground")
    path.write_bytes(msgspec.json.encode(_AccessFile(access, owner)))


def _remove_access_file(access: DevClusterAccess) -> None:
    """Removes the file with this cluster's URLs and credentials, unless another dev cluster has overwritten it."""
    if read_dev_cluster_connection_info() == access:
        connection_info_path().unlink(missing_ok=True)


def _make_node_ids(node_count: int) -> list[str]:
    return [f"n{number}" for number in range(1, node_count + 1)]


def list_nodes_missing_from_saved_cluster(folder: Path, node_count: int) -> list[str]:
    """Returns the nodes that are new to an existing cluster: they have no data yet, while other nodes do.

    Such nodes must wait until the existing cluster adds them. If they started as initial members, they could elect a
    leader among themselves and form a second cluster.
    """
    if not (folder / FOUNDED_MARKER_FILE).exists():
        return []
    empty_nodes = [node for node in _make_node_ids(node_count) if not any((folder / node / "data").glob("*"))]
    if len(empty_nodes) == node_count:
        # No node has any data left, so there is no cluster to join. The nodes form a new one.
        return []
    return empty_nodes


@contextlib.contextmanager
def run_dev_cluster(
    node_count: int,
    build_command: Callable[[DevNodeConfig], Sequence[str]],
    environment: Mapping[str, str],
    folder: Path,
    first_port: int,
    *,
    secure: bool = False,
) -> Iterator[tuple[DevClusterAccess, list[ClusterNode]]]:
    """Runs a local cluster without faults, with its data in `folder`. Yields (URLs and credentials, nodes).

    `secure` enables TLS and an authentication token.

    Raises:
        ClusterError: The cluster does not start.
        UsageError: The certificates cannot be created.
    """
    reap_all_orphans()
    node_ids = _make_node_ids(node_count)
    client_ports = dict(zip(node_ids, _find_free_ports(node_count, first_port), strict=True))
    reservations = {node: PortReservation() for node in node_ids}
    scheme = "https" if secure else "http"
    urls = {node: f"{scheme}://{HOST}:{client_ports[node]}" for node in node_ids}
    access = _create_credentials(folder / "secrets", urls) if secure else DevClusterAccess(urls)
    peer_ports = {node: reservation.port for node, reservation in reservations.items()}
    configs = _build_node_configs(folder, urls, peer_ports, secure=secure)
    ledger = ProcessLedger(f"playground-{os.getpid()}")
    starter = ChildProcessStarter()
    with contextlib.closing(starter), contextlib.ExitStack() as stack:
        stack.callback(ledger.delete_file)
        for reservation in reservations.values():
            stack.callback(reservation.close)
        nodes = []
        for config in configs:
            node_folder = folder / config.node
            command = tuple(build_command(config))
            program = NodeProgram(config.node, HOST, command, {**os.environ, **environment}, node_folder, EVENTS_FILE)
            nodes.append(ClusterNode(config.node, HOST, node_folder, ProcessNodeRuntime(program, starter, ledger)))
        stack.callback(_stop_nodes, nodes)
        for node in nodes:
            node.start()
        for node in nodes:
            _await_client_port(node, client_ports[node.name])
        (folder / FOUNDED_MARKER_FILE).touch()
        write_connection_info_file(access)
        stack.callback(_remove_access_file, access)
        yield access, nodes


def _build_node_configs(
    folder: Path, urls: dict[str, str], peer_ports: dict[str, int], *, secure: bool
) -> list[DevNodeConfig]:
    node_ids = tuple(urls)
    joining_nodes = list_nodes_missing_from_saved_cluster(folder, len(node_ids))
    peer_addresses = {node: f"{HOST}:{port}" for node, port in peer_ports.items()}
    return [
        DevNodeConfig(
            node=node,
            data_folder=folder / node / "data",
            client_address=urls[node].partition("//")[2],
            peer_address=peer_addresses[node],
            peer_addresses={other: address for other, address in peer_addresses.items() if other != node},
            urls=urls,
            founders=() if node in joining_nodes else node_ids,
            secret_files=_secret_file_paths(folder / "secrets", node) if secure else {},
        )
        for node in node_ids
    ]


def _create_credentials(secrets_folder: Path, urls: dict[str, str]) -> DevClusterAccess:
    """Creates new TLS certificates and a new authentication token, and returns what clients need to use them."""
    secrets_folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    authority = create_certificate_authority(secrets_folder)
    for node in urls:
        issue_node_certificate(secrets_folder, node)
    token = secrets.token_urlsafe(32)
    token_file = secrets_folder / "token"
    token_file.touch(0o600)
    token_file.write_text(token, encoding="ascii")
    return DevClusterAccess(urls, token, str(authority))


def _secret_file_paths(secrets_folder: Path, node: str) -> dict[str, Path]:
    return {
        "certificate": secrets_folder / f"{node}.pem",
        "key": secrets_folder / f"{node}.key",
        "authority": secrets_folder / "authority.pem",
        "token": secrets_folder / "token",
    }


def _find_free_ports(count: int, first_port: int) -> list[int]:
    """Returns the lowest `count` free ports, starting at `first_port`. Raises `ClusterError` if there are too few."""
    free_ports: list[int] = []
    for port in range(first_port, min(first_port + MAX_PORTS_TO_TRY, 65536)):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((HOST, port))
            except OSError:
                continue
        free_ports.append(port)
        if len(free_ports) == count:
            return free_ports
    raise ClusterError(f"fewer than {count} ports are free from {first_port} upwards; choose others with --port")


def _await_client_port(node: ClusterNode, port: int) -> None:
    """Waits until the node's client port is open. Raises `ClusterError` if the node exits or the wait times out."""
    deadline = time.monotonic() + START_TIMEOUT_SECONDS
    while time.monotonic() < deadline and node.runtime.exit_status() is None:
        if is_port_open(f"{HOST}:{port}", CONNECT_TIMEOUT_SECONDS):
            return
        time.sleep(START_POLL_SECONDS)
    is_still_running = node.runtime.exit_status() is None
    problem = f"was not ready in {START_TIMEOUT_SECONDS:g} s" if is_still_running else "did not start"
    _, lines = node.output.last_lines()
    raise ClusterError(f"{node.name} {problem}: {lines[-1] if lines else 'it wrote nothing'}")


def _stop_nodes(nodes: list[ClusterNode]) -> None:
    with defer_interrupts():
        for node in nodes:
            node.terminate()
        for node in nodes:
            if node.await_exit(STOP_GRACE_SECONDS) is None:
                node.kill()

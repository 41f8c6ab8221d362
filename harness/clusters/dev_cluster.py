"""A cluster to play with: nodes as processes of this machine, without faults, until it is closed.

Its addresses are written to a file, so that `splitbrain kv` finds it.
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

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.dev_cluster_tls import create_certificate_authority, issue_node_certificate
from splitbrain.harness.clusters.process_node import ChildProcessStarter, LocalMachine
from splitbrain.harness.clusters.reap_orphans import reap_all_orphans
from splitbrain.harness.net.interface import is_port_open
from splitbrain.harness.nodes.cluster_node import EVENTS_FILE, ClusterNode, NodeProgram
from splitbrain.harness.process.orphans import ProcessLedger, RecordedProcess, cache_folder, process_start_ticks
from splitbrain.harness.util.signals import defer_interrupts

HOST = "127.0.0.1"
READY_SECONDS = 20.0
STOP_SECONDS = 2.0
FOUNDED_MARKER_FILE = "founded"  # the file that says that all nodes of the cluster have begun


class PortReservation:
    """A port of this machine that only a process which we tell may listen on, through all its restarts.

    The socket is bound and never listens: others cannot take the port, neither on purpose nor as the near end of a
    connection (which could even connect to itself), but whoever sets SO_REUSEADDR, as nodes do, may listen on it.
    """

    def __init__(self) -> None:
        self._socket = socket.socket()
        self._socket.bind((HOST, 0))
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.port = int(self._socket.getsockname()[1])

    def close(self) -> None:
        self._socket.close()


class DevClusterAccess(msgspec.Struct, frozen=True):
    """How to talk to a cluster: node id -> URL, the token to bring, and the file of who signed the nodes' certificates."""

    urls: dict[str, str] = {}
    token: str = ""
    authority: str = ""


class DevNodeConfig(msgspec.Struct, frozen=True):
    """What a node is told of the cluster that it starts in."""

    node: str
    data_folder: Path
    client_address: str  # HOST:PORT, where it listens for clients
    peer_address: str  # and for the other nodes
    peer_addresses: dict[str, str]  # where those listen
    urls: dict[str, str]  # of all nodes, for clients
    founders: tuple[str, ...]  # () for a node that waits until the cluster takes it in
    secret_files: dict[str, Path]  # the files of its certificate, key, authority and token; {} without TLS


class _Announced(msgspec.Struct, frozen=True):
    """What the address file holds. The cluster dies with its owner, who may have had no time to remove the file."""

    access: DevClusterAccess
    owner: RecordedProcess


def access_file_path() -> Path:
    """Where stands how to talk to the running playground."""
    return cache_folder() / "playground.json"


def read_dev_cluster_access() -> DevClusterAccess:
    """How to talk to the running playground; without an address if none runs."""
    try:
        told = msgspec.json.decode(access_file_path().read_bytes(), type=_Announced)
    except (FileNotFoundError, msgspec.DecodeError):
        return DevClusterAccess()
    return told.access if process_start_ticks(told.owner.pid) == told.owner.start_ticks else DevClusterAccess()


def write_access_file(access: DevClusterAccess) -> None:
    """Tells `known_access` of a cluster that runs for as long as this process."""
    file = access_file_path()
    file.parent.mkdir(parents=True, exist_ok=True)
    file.touch(0o600)  # it holds the token
    owner = RecordedProcess(os.getpid(), process_start_ticks(os.getpid()), "playground")
    file.write_bytes(msgspec.json.encode(_Announced(access, owner)))


def _ids(nodes: int) -> list[str]:
    return [f"n{number + 1}" for number in range(nodes)]


def find_joining_nodes(folder: Path, nodes: int) -> list[str]:
    """Those of so many nodes that have no data, while the cluster whose data is in the folder was begun before.

    They wait until that cluster takes them in: as founders they could elect a leader among themselves, and begin another one.
    """
    if not (folder / FOUNDED_MARKER_FILE).exists():
        return []
    new = [node for node in _ids(nodes) if not any((folder / node / "data").glob("*"))]
    return new if len(new) < nodes else []  # nothing is left of the old one


@contextlib.contextmanager
def run_dev_cluster(
    nodes: int,
    command: Callable[[DevNodeConfig], Sequence[str]],
    environment: Mapping[str, str],
    folder: Path,
    first_port: int,
    *,
    secure: bool = False,
) -> Iterator[tuple[DevClusterAccess, list[ClusterNode]]]:
    """Runs a cluster whose data is kept below `folder`; gives how to talk to it, and its nodes. `secure`: with TLS and a token.

    Raises:
        ClusterError: it does not start.
        UsageError: certificates cannot be made here.
    """
    reap_all_orphans()
    ids = _ids(nodes)
    ports = dict(zip(ids, _free_ports(nodes, first_port), strict=True))
    peers = {node: PortReservation() for node in ids}
    scheme = "https" if secure else "http"
    urls = {node: f"{scheme}://{HOST}:{ports[node]}" for node in ids}
    access = _secured(folder / "secrets", ids, urls) if secure else DevClusterAccess(urls)
    seats = _seats(folder, urls, {node: peers[node].port for node in ids}, secure=secure)
    ledger = ProcessLedger(f"playground-{os.getpid()}")
    children = ChildProcessStarter()
    with contextlib.closing(children), contextlib.ExitStack() as stack:
        stack.callback(ledger.delete_file)
        for reservation in peers.values():
            stack.callback(reservation.close)
        processes = []
        for seat in seats:
            home = folder / seat.node
            program = NodeProgram(
                seat.node, HOST, tuple(command(seat)), {**os.environ, **environment}, home, EVENTS_FILE
            )
            processes.append(ClusterNode(seat.node, HOST, home, LocalMachine(program, children, ledger)))
        stack.callback(_stop, processes)
        for each in processes:
            each.start()
        for each in processes:
            _await(each, ports[each.name])
        (folder / FOUNDED_MARKER_FILE).touch()
        write_access_file(access)
        stack.callback(_forget, access)
        yield access, processes


def _seats(folder: Path, urls: dict[str, str], peer_ports: dict[str, int], *, secure: bool) -> list[DevNodeConfig]:
    """What each node is told."""
    ids = tuple(urls)
    joining = find_joining_nodes(folder, len(ids))
    peers = {node: f"{HOST}:{port}" for node, port in peer_ports.items()}
    return [
        DevNodeConfig(
            node=node,
            data_folder=folder / node / "data",
            client_address=urls[node].partition("//")[2],
            peer_address=peers[node],
            peer_addresses={other: address for other, address in peers.items() if other != node},
            urls=urls,
            founders=() if node in joining else ids,
            secret_files=_secrets(folder / "secrets", node) if secure else {},
        )
        for node in ids
    ]


def _secured(folder: Path, ids: list[str], urls: dict[str, str]) -> DevClusterAccess:
    """Makes certificates and a token, new ones each time."""
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    authority = create_certificate_authority(folder)
    for node in ids:
        issue_node_certificate(folder, node)
    token = secrets.token_urlsafe(32)
    file = folder / "token"
    file.touch(0o600)
    file.write_text(token, encoding="ascii")
    return DevClusterAccess(urls, token, str(authority))


def _secrets(folder: Path, node: str) -> dict[str, Path]:
    """The files that a node of a secure cluster needs."""
    names = {"certificate": f"{node}.pem", "key": f"{node}.key", "authority": "authority.pem", "token": "token"}
    return {what: folder / name for what, name in names.items()}


def _free_ports(count: int, first: int) -> list[int]:
    """The first free ports from `first` on: one that is in use is passed over."""
    found: list[int] = []
    for port in range(first, min(first + 1000, 65536)):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((HOST, port))
            except OSError:
                continue
        found.append(port)
        if len(found) == count:
            return found
    raise ClusterError(f"there are no {count} free ports from {first} on; choose another place with --port")


def _await(process: ClusterNode, port: int) -> None:
    """Waits until a node's client port can be connected to."""
    end = time.monotonic() + READY_SECONDS
    while time.monotonic() < end and process.runtime.exit_status() is None:
        if is_port_open(f"{HOST}:{port}", 0.2):
            return
        time.sleep(0.02)
    what = f"was not ready in {READY_SECONDS:g} s" if process.runtime.exit_status() is None else "did not start"
    said = process.output.last_lines()[1][-1:] or ["it wrote nothing"]
    raise ClusterError(f"{process.name} {what}: {said[0]}")


def _stop(processes: list[ClusterNode]) -> None:
    with defer_interrupts():
        for each in processes:
            each.terminate()
        for each in processes:
            if each.await_exit(STOP_SECONDS) is None:
                each.kill()


def _forget(access: DevClusterAccess) -> None:
    """Removes the address file, unless another playground has written it since."""
    if read_dev_cluster_access() == access:
        access_file_path().unlink(missing_ok=True)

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
from splitbrain.harness.clusters.dev_cluster_tls import certify, make_authority
from splitbrain.harness.clusters.process_node import Children, LocalMachine
from splitbrain.harness.clusters.reap_orphans import sweep_all
from splitbrain.harness.net.interface import accepts
from splitbrain.harness.nodes.node import EVENTS, ClusterNode, Program
from splitbrain.harness.process.orphans import Ledger, RecordedProcess, began, cache_folder
from splitbrain.harness.util.signals import held_back

HOST = "127.0.0.1"
READY_SECONDS = 20.0
STOP_SECONDS = 2.0
FOUNDED = "founded"  # the file that says that all nodes of the cluster have begun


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


class Access(msgspec.Struct, frozen=True):
    """How to talk to a cluster: node id -> URL, the token to bring, and the file of who signed the nodes' certificates."""

    urls: dict[str, str] = {}
    token: str = ""
    authority: str = ""


class Seat(msgspec.Struct, frozen=True):
    """What a node is told of the cluster that it starts in."""

    node: str
    data: Path
    client: str  # HOST:PORT, where it listens for clients
    peer: str  # and for the other nodes
    peers: dict[str, str]  # where those listen
    urls: dict[str, str]  # of all nodes, for clients
    founders: tuple[str, ...]  # () for a node that waits until the cluster takes it in
    secrets: dict[str, Path]  # the files of its certificate, key, authority and token; {} without TLS


class _Announced(msgspec.Struct, frozen=True):
    """What the address file holds. The cluster dies with its owner, who may have had no time to remove the file."""

    access: Access
    owner: RecordedProcess


def address_file() -> Path:
    """Where stands how to talk to the running playground."""
    return cache_folder() / "playground.json"


def known_access() -> Access:
    """How to talk to the running playground; without an address if none runs."""
    try:
        told = msgspec.json.decode(address_file().read_bytes(), type=_Announced)
    except (FileNotFoundError, msgspec.DecodeError):
        return Access()
    return told.access if began(told.owner.pid) == told.owner.began else Access()


def announce(access: Access) -> None:
    """Tells `known_access` of a cluster that runs for as long as this process."""
    file = address_file()
    file.parent.mkdir(parents=True, exist_ok=True)
    file.touch(0o600)  # it holds the token
    owner = RecordedProcess(os.getpid(), began(os.getpid()), "playground")
    file.write_bytes(msgspec.json.encode(_Announced(access, owner)))


def _ids(nodes: int) -> list[str]:
    return [f"n{number + 1}" for number in range(nodes)]


def newcomers(folder: Path, nodes: int) -> list[str]:
    """Those of so many nodes that have no data, while the cluster whose data is in the folder was begun before.

    They wait until that cluster takes them in: as founders they could elect a leader among themselves, and begin another one.
    """
    if not (folder / FOUNDED).exists():
        return []
    new = [node for node in _ids(nodes) if not any((folder / node / "data").glob("*"))]
    return new if len(new) < nodes else []  # nothing is left of the old one


@contextlib.contextmanager
def playground(
    nodes: int,
    command: Callable[[Seat], Sequence[str]],
    environment: Mapping[str, str],
    folder: Path,
    first_port: int,
    *,
    secure: bool = False,
) -> Iterator[tuple[Access, list[ClusterNode]]]:
    """Runs a cluster whose data is kept below `folder`; gives how to talk to it, and its nodes. `secure`: with TLS and a token.

    Raises:
        ClusterError: it does not start.
        UsageError: certificates cannot be made here.
    """
    sweep_all()
    ids = _ids(nodes)
    ports = dict(zip(ids, _free_ports(nodes, first_port), strict=True))
    peers = {node: PortReservation() for node in ids}
    scheme = "https" if secure else "http"
    urls = {node: f"{scheme}://{HOST}:{ports[node]}" for node in ids}
    access = _secured(folder / "secrets", ids, urls) if secure else Access(urls)
    seats = _seats(folder, urls, {node: peers[node].port for node in ids}, secure=secure)
    ledger = Ledger(f"playground-{os.getpid()}")
    children = Children()
    with contextlib.closing(children), contextlib.ExitStack() as stack:
        stack.callback(ledger.remove)
        for reservation in peers.values():
            stack.callback(reservation.close)
        processes = []
        for seat in seats:
            home = folder / seat.node
            program = Program(seat.node, HOST, tuple(command(seat)), {**os.environ, **environment}, home, EVENTS)
            processes.append(ClusterNode(seat.node, HOST, home, LocalMachine(program, children, ledger)))
        stack.callback(_stop, processes)
        for each in processes:
            each.start()
        for each in processes:
            _await(each, ports[each.node])
        (folder / FOUNDED).touch()
        announce(access)
        stack.callback(_forget, access)
        yield access, processes


def _seats(folder: Path, urls: dict[str, str], peer_ports: dict[str, int], *, secure: bool) -> list[Seat]:
    """What each node is told."""
    ids = tuple(urls)
    joining = newcomers(folder, len(ids))
    peers = {node: f"{HOST}:{port}" for node, port in peer_ports.items()}
    return [
        Seat(
            node=node,
            data=folder / node / "data",
            client=urls[node].partition("//")[2],
            peer=peers[node],
            peers={other: address for other, address in peers.items() if other != node},
            urls=urls,
            founders=() if node in joining else ids,
            secrets=_secrets(folder / "secrets", node) if secure else {},
        )
        for node in ids
    ]


def _secured(folder: Path, ids: list[str], urls: dict[str, str]) -> Access:
    """Makes certificates and a token, new ones each time."""
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    authority = make_authority(folder)
    for node in ids:
        certify(folder, node)
    token = secrets.token_urlsafe(32)
    file = folder / "token"
    file.touch(0o600)
    file.write_text(token, encoding="ascii")
    return Access(urls, token, str(authority))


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
    while time.monotonic() < end and process.machine.ended() is None:
        if accepts(f"{HOST}:{port}", 0.2):
            return
        time.sleep(0.02)
    what = f"was not ready in {READY_SECONDS:g} s" if process.machine.ended() is None else "did not start"
    said = process.output.tail()[1][-1:] or ["it wrote nothing"]
    raise ClusterError(f"{process.node} {what}: {said[0]}")


def _stop(processes: list[ClusterNode]) -> None:
    with held_back():
        for each in processes:
            each.terminate()
        for each in processes:
            if each.await_exit(STOP_SECONDS) is None:
                each.kill()


def _forget(access: Access) -> None:
    """Removes the address file, unless another playground has written it since."""
    if known_access() == access:
        address_file().unlink(missing_ok=True)

"""Three processes on loopback of each store that is measured: Splitbrain's node, and etcd behind its HTTP gateway."""

from __future__ import annotations

import base64
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from benchmarks.figures import ROOT
from benchmarks.load import ask, request

NODES = ("n1", "n2", "n3")
START_SECONDS = 60.0


class Role(msgspec.Struct, frozen=True):
    """What a node says of itself."""

    leads: bool
    term: int


@dataclass
class Cluster:
    """The processes of one store."""

    name: str
    commands: Mapping[str, Sequence[str]]  # by node
    ports: Mapping[str, int]  # where clients connect
    put: Callable[[str, str], bytes]  # the request that writes this value to this key
    get: Callable[[str], bytes]  # ... that reads it, linearizably
    role: Callable[[int], Role]  # of the node at this port
    processes: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)

    def start(self, node: str) -> None:
        with Path(os.devnull).open("wb") as nowhere:
            self.processes[node] = subprocess.Popen(
                self.commands[node], cwd=ROOT, stdout=nowhere, stderr=nowhere, env=self._environment()
            )

    def end(self, node: str, how: signal.Signals = signal.SIGKILL) -> None:
        self.processes[node].send_signal(how)

    def leader(self) -> tuple[str, int]:
        """Waits until one of the nodes that run leads; its name and term."""
        until = time.monotonic() + START_SECONDS
        while time.monotonic() < until:
            for node, process in self.processes.items():
                found = self.ask(node) if process.poll() is None else None
                if found is not None and found.leads:
                    return node, found.term
            time.sleep(0.02)
        raise RuntimeError(f"{self.name}: nobody leads")

    def ask(self, node: str) -> Role | None:
        """None while it does not answer."""
        try:
            return self.role(self.ports[node])
        except (OSError, KeyError):
            return None

    @staticmethod
    def _environment() -> dict[str, str]:
        return {**os.environ, "ETCD_UNSUPPORTED_ARCH": os.uname().machine}


@contextmanager
def running(cluster: Cluster) -> Iterator[Cluster]:
    """All of its nodes, with a leader; none of its processes is left at the end."""
    try:
        for node in cluster.commands:
            cluster.start(node)
        cluster.leader()
        yield cluster
    finally:
        for process in cluster.processes.values():
            process.kill()
            process.wait()


def free_ports(count: int) -> list[int]:
    """Ports that nobody listened at a moment ago."""
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports: list[int] = [each.getsockname()[1] for each in sockets]
    for each in sockets:
        each.close()
    return ports


def raft_nodes(folder: Path, limits: str = "") -> Cluster:
    """Nodes of this clone, with defaults but for `limits`."""
    clients, peers = (dict(zip(NODES, free_ports(len(NODES)), strict=True)) for _ in range(2))
    commands = {
        node: [
            *(sys.executable, "-P", "-m", "raftnode", "--id", node, "--data", str(folder / node), "--cluster", "bench"),
            *("--client", f"127.0.0.1:{clients[node]}", "--peer", f"127.0.0.1:{peers[node]}", "--limits", limits),
            *("--members", ",".join(NODES)),
            *("--peers", ",".join(f"{other}=127.0.0.1:{peers[other]}" for other in NODES if other != node)),
        ]
        for node in NODES
    }

    def role(port: int) -> Role:
        _, status = ask(port, "GET", "/status")
        return Role(status["role"] == "leader", status["term"])

    def put(key: str, value: str) -> bytes:
        return request("PUT", f"/kv/{key}", msgspec.json.encode({"value": value}))

    return Cluster("this node", commands, clients, put, lambda key: request("GET", f"/kv/{key}"), role)


def etcd(folder: Path) -> Cluster:
    """The etcd of PATH, with its defaults. A put goes to its HTTP gateway, which takes JSON with base64 in it."""
    clients, peers = (dict(zip(NODES, free_ports(len(NODES)), strict=True)) for _ in range(2))
    everybody = ",".join(f"{node}=http://127.0.0.1:{peers[node]}" for node in NODES)
    commands = {}
    for node in NODES:
        client, peer = f"http://127.0.0.1:{clients[node]}", f"http://127.0.0.1:{peers[node]}"
        commands[node] = [
            *("etcd", "--name", node, "--data-dir", str(folder / node), "--initial-cluster", everybody),
            *("--listen-client-urls", client, "--advertise-client-urls", client),
            *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--log-level", "error"),
        ]

    def role(port: int) -> Role:
        _, status = ask(port, "POST", "/v3/maintenance/status", b"{}")
        return Role(status.get("leader", "") == status["header"]["member_id"], int(status.get("raftTerm", 0)))

    def text(word: str) -> str:
        return base64.b64encode(word.encode()).decode()

    def put(key: str, value: str) -> bytes:
        return request("POST", "/v3/kv/put", msgspec.json.encode({"key": text(key), "value": text(value)}))

    def get(key: str) -> bytes:
        return request("POST", "/v3/kv/range", msgspec.json.encode({"key": text(key)}))

    return Cluster("etcd", commands, clients, put, get, role)

"""Starts three local processes of the built-in store or of etcd, for the benchmarks that compare them."""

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
from benchmarks.http_load import encode_request, request_json

NODES = ("n1", "n2", "n3")
START_SECONDS = 60.0


class ReportedRole(msgspec.Struct, frozen=True):
    is_leader: bool
    term: int


@dataclass
class StoreCluster:
    """The processes of one store.

    `commands` and the client `ports` are indexed by node name. `put` and `get` encode the HTTP requests for a write and
    for a linearizable read, and `role` queries the node at a port.
    """

    name: str
    commands: Mapping[str, Sequence[str]]
    ports: Mapping[str, int]
    put: Callable[[str, str], bytes]
    get: Callable[[str], bytes]
    role: Callable[[int], ReportedRole]
    processes: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)

    def start(self, node: str) -> None:
        environment = {**os.environ, "ETCD_UNSUPPORTED_ARCH": os.uname().machine}
        self.processes[node] = subprocess.Popen(
            self.commands[node], cwd=ROOT, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, env=environment
        )

    def send_signal(self, node: str, stop_signal: signal.Signals = signal.SIGKILL) -> None:
        self.processes[node].send_signal(stop_signal)

    def await_leader(self) -> tuple[str, int]:
        """Waits until a running node is the leader, and returns its name and term."""
        deadline = time.monotonic() + START_SECONDS
        while time.monotonic() < deadline:
            for node, process in self.processes.items():
                role = self.query_role(node) if process.poll() is None else None
                if role is not None and role.is_leader:
                    return node, role.term
            time.sleep(0.02)
        raise RuntimeError(f"{self.name}: no node is the leader")

    def query_role(self, node: str) -> ReportedRole | None:
        """Returns the node's role, or None if the node does not respond."""
        try:
            return self.role(self.ports[node])
        except (OSError, KeyError):
            return None


@contextmanager
def run_cluster(cluster: StoreCluster) -> Iterator[StoreCluster]:
    """Starts all nodes and waits for a leader. Kills all nodes at the end of the block."""
    try:
        for node in cluster.commands:
            cluster.start(node)
        cluster.await_leader()
        yield cluster
    finally:
        for process in cluster.processes.values():
            process.kill()
            process.wait()


def find_free_ports(count: int) -> list[int]:
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports: list[int] = [listener.getsockname()[1] for listener in sockets]
    for listener in sockets:
        listener.close()
    return ports


def builtin_cluster(folder: Path, limits: str = "") -> StoreCluster:
    """Describes a cluster of this clone's built-in store, with default settings except for `limits`."""
    clients, peers = (dict(zip(NODES, find_free_ports(len(NODES)), strict=True)) for _ in range(2))
    commands = {
        node: [
            *(sys.executable, "-P", "-m", "raftnode", "--id", node, "--data", str(folder / node), "--cluster", "bench"),
            *("--client", f"127.0.0.1:{clients[node]}", "--peer", f"127.0.0.1:{peers[node]}", "--limits", limits),
            *("--members", ",".join(NODES)),
            *("--peers", ",".join(f"{other}=127.0.0.1:{peers[other]}" for other in NODES if other != node)),
        ]
        for node in NODES
    }

    def role(port: int) -> ReportedRole:
        _, status = request_json(port, "GET", "/status")
        return ReportedRole(status["role"] == "leader", status["term"])

    def put(key: str, value: str) -> bytes:
        return encode_request("PUT", f"/kv/{key}", msgspec.json.encode({"value": value}))

    return StoreCluster("this node", commands, clients, put, lambda key: encode_request("GET", f"/kv/{key}"), role)


def etcd_cluster(folder: Path) -> StoreCluster:
    """Describes a cluster of the etcd in PATH, with default settings. Its HTTP gateway takes JSON with base64."""
    clients, peers = (dict(zip(NODES, find_free_ports(len(NODES)), strict=True)) for _ in range(2))
    initial_cluster = ",".join(f"{node}=http://127.0.0.1:{peers[node]}" for node in NODES)
    commands = {}
    for node in NODES:
        client, peer = f"http://127.0.0.1:{clients[node]}", f"http://127.0.0.1:{peers[node]}"
        commands[node] = [
            *("etcd", "--name", node, "--data-dir", str(folder / node), "--initial-cluster", initial_cluster),
            *("--listen-client-urls", client, "--advertise-client-urls", client),
            *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--log-level", "error"),
        ]

    def role(port: int) -> ReportedRole:
        _, status = request_json(port, "POST", "/v3/maintenance/status", b"{}")
        return ReportedRole(status.get("leader", "") == status["header"]["member_id"], int(status.get("raftTerm", 0)))

    def to_base64(text: str) -> str:
        return base64.b64encode(text.encode()).decode()

    def put(key: str, value: str) -> bytes:
        return encode_request(
            "POST", "/v3/kv/put", msgspec.json.encode({"key": to_base64(key), "value": to_base64(value)})
        )

    def get(key: str) -> bytes:
        return encode_request("POST", "/v3/kv/range", msgspec.json.encode({"key": to_base64(key)}))

    return StoreCluster("etcd", commands, clients, put, get, role)

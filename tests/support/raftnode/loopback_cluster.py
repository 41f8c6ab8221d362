"""Starts, queries and kills real node processes on the loopback interface."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

import httpx
import msgspec

T = TypeVar("T")
ROOT = Path(__file__).resolve().parents[3]
TIMEOUT_SECONDS = 20.0
HTTP = httpx.Client(limits=httpx.Limits(max_keepalive_connections=0), timeout=5, trust_env=False)
"""All tests share this client, because creating one is slow. It does not reuse connections, because nodes restart."""
_PORTS = iter(range(12_000 + os.getpid() * 37 % 12_000, 32_000))


def find_free_ports(count: int) -> list[int]:
    """Returns ports that were free a moment ago.

    They lie below the ephemeral range. Any outgoing connection could take an ephemeral port while its node is down.
    """
    ports: list[int] = []
    while len(ports) < count:
        port = next(_PORTS)
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            ports.append(port)
    return ports


def wait_for(attempt: Callable[[], T | None], description: str) -> T:
    """Polls `attempt` until it returns something other than None, and returns that. Fails the test on timeout."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while (result := attempt()) is None:
        assert time.monotonic() < deadline, f"never came: {description}"
        time.sleep(0.02)
    return result


def wait_until(condition: Callable[[], bool], description: str) -> None:
    """Polls until `condition` holds. Fails the test on timeout."""
    wait_for(lambda: condition() or None, description)


class LoopbackNode:
    """One node: its command line, its files, and its process while it runs."""

    def __init__(self, name: str, directory: Path, client_port: int, arguments: list[str]) -> None:
        self.name = name
        self.directory = directory
        self.url = f"http://127.0.0.1:{client_port}"
        self.address = ("127.0.0.1", client_port)
        self.arguments = arguments
        self.process: subprocess.Popen[bytes] | None = None
        self.events_path = directory / "events.jsonl"
        self.stderr_path = directory / "stderr.log"

    def start(self, *extra_arguments: str) -> LoopbackNode:
        """Starts the process, and waits until it is ready or has exited."""
        events_before = len(self.events())
        command = [
            sys.executable,
            "-m",
            "raftnode",
            "--events",
            str(self.events_path),
            *self.arguments,
            *extra_arguments,
        ]
        with self.stderr_path.open("ab") as stderr:
            self.process = subprocess.Popen(command, stdout=stderr, stderr=stderr, cwd=ROOT)
        wait_until(lambda: self.has_exited() or len(self.events()) > events_before, f"{self.name} is ready")
        return self

    def has_exited(self) -> bool:
        return self.process is not None and self.process.poll() is not None

    def signal(self, number: int) -> None:
        assert self.process is not None
        self.process.send_signal(number)

    def wait(self) -> int:
        assert self.process is not None
        return self.process.wait(TIMEOUT_SECONDS)

    def kill(self) -> None:
        """Sends SIGKILL and waits for the process to exit."""
        if self.process is not None and self.process.poll() is None:
            os.kill(self.process.pid, signal.SIGKILL)
        if self.process is not None:
            self.process.wait()

    def events(self) -> list[dict[str, Any]]:
        if not self.events_path.exists():
            return []
        return [
            msgspec.json.decode(line)
            for line in self.events_path.read_bytes().splitlines(keepends=True)
            if line.endswith(b"\n")
        ]

    def event_kinds(self) -> list[str]:
        return [event["kind"] for event in self.events()]

    def read_stderr(self) -> str:
        return self.stderr_path.read_text()

    def status(self) -> dict[str, Any] | None:
        """Returns the body of /status, or None if the node does not respond."""
        try:
            body: dict[str, Any] = HTTP.get(self.url + "/status").json()
        except httpx.TransportError:
            return None
        return body

    def metric(self, sample: str) -> float:
        """Returns the value of a sample, given as `name{labels}`, or 0 if the sample does not exist yet."""
        for line in HTTP.get(self.url + "/metrics").text.splitlines():
            name, _, value = line.rpartition(" ")
            if name == sample:
                return float(value)
        return 0.0


class LoopbackCluster:
    """A cluster of real node processes."""

    def __init__(self, directory: Path, count: int, limits: str = "") -> None:
        names = [f"n{number}" for number in range(1, count + 1)]
        ports = find_free_ports(2 * count)
        client_ports = dict(zip(names, ports[:count], strict=True))
        self.peer_ports = dict(zip(names, ports[count:], strict=True))
        self.directory = directory
        self.limits = limits
        self.nodes: dict[str, LoopbackNode] = {}
        clients = ",".join(f"{name}=http://127.0.0.1:{client_ports[name]}" for name in names)
        for name in names:
            peers = ",".join(f"{other}=127.0.0.1:{self.peer_ports[other]}" for other in names if other != name)
            self._add(name, client_ports[name], "--members", ",".join(names), "--peers", peers, "--clients", clients)

    def _add(self, name: str, client_port: int, *arguments: str) -> LoopbackNode:
        node_directory = self.directory / name
        node_directory.mkdir(parents=True)
        common = [
            *("--id", name, "--data", str(node_directory / "data"), "--cluster", "test", "--seed", "7"),
            *("--client", f"127.0.0.1:{client_port}", "--peer", f"127.0.0.1:{self.peer_ports[name]}"),
        ]
        if self.limits:
            common += ["--limits", self.limits]
        self.nodes[name] = LoopbackNode(name, node_directory, client_port, [*common, *arguments])
        return self.nodes[name]

    def join(self, name: str) -> LoopbackNode:
        """Starts a node that has no peers and waits to be added to the cluster."""
        client_port, self.peer_ports[name] = find_free_ports(2)
        return self._add(name, client_port, "--join").start()

    def member_body(self, name: str) -> dict[str, str]:
        """Returns the JSON object that describes a new node in POST /members."""
        return {"id": name, "peer": f"127.0.0.1:{self.peer_ports[name]}", "client": self[name].url}

    def __getitem__(self, name: str) -> LoopbackNode:
        return self.nodes[name]

    def __iter__(self) -> Iterator[LoopbackNode]:
        return iter(self.nodes.values())

    def start(self) -> LoopbackCluster:
        for node in self:
            node.start()
        return self

    def close(self) -> None:
        for node in self:
            node.kill()

    def leader(self) -> LoopbackNode:
        """Waits for a leader that a majority of all nodes recognizes, counting the leader itself, and returns it."""
        return wait_for(self._find_leader, "a leader")

    def _find_leader(self) -> LoopbackNode | None:
        statuses = [status for node in self if not node.has_exited() and (status := node.status()) is not None]
        for status in statuses:
            follower_count = sum(
                other["leader"] == status["id"] and other["term"] == status["term"] for other in statuses
            )
            if status["role"] == "leader" and follower_count > len(self.nodes) // 2:
                return self[status["id"]]
        return None

    def followers(self) -> list[LoopbackNode]:
        leader = self.leader()
        return [node for node in self if node is not leader]

    def request(self, method: str, path: str, body: Any = None, key: str = "") -> httpx.Response:
        """Sends a request to the current leader, and retries after redirects, 503s, timeouts and connection errors."""

        def attempt() -> httpx.Response | None:
            leader = self._find_leader()
            if leader is None:
                return None
            headers = {}
            if key:
                headers["idempotency-key"] = key
            try:
                response = HTTP.request(method, leader.url + path, json=body, headers=headers)
            except httpx.TransportError:
                return None
            if response.status_code in {307, 503, 504}:
                return None
            return response

        return wait_for(attempt, f"an answer to {method} {path}")

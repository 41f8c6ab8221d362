"""Adapter for d-engine, an embedded Raft store for Rust: registers, and lists built on compare-and-set.

The node is node/src/main.rs. Building it from node/Cargo.toml and node/Cargo.lock needs cargo and protoc.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from splitbrain.systems import Node, NotDone, RolledBack, System, http_request

MAX_CAS_ATTEMPTS = 100
RAFT_PORT = 9081


class DEngine(System):
    """Each node is a small program that embeds d-engine and serves HTTP."""

    repository = Path(__file__).resolve().with_name("node")  # An absolute path also serves subclasses in other folders.
    make = ("cargo", "build", "--release", "--locked")

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        members = [
            f'{{id = {peer.number}, address = "{peer.host}:{RAFT_PORT}", role = 1, status = 3}}' for peer in nodes
        ]
        file = node.data / "d-engine.toml"
        file.write_text(
            f'[cluster]\nnode_id = {node.number}\nlisten_address = "{node.host}:{RAFT_PORT}"\n'
            f'db_root_dir = "{node.data / "db"}"\ninitial_cluster = [{", ".join(members)}]\n'
            "[raft]\ngeneral_raft_timeout_duration_in_ms = 2000\n[raft.snapshot]\nenable = false\n"
        )
        return [self.source / "target/release/d-engine-node", node.host, node.data, file]

    def is_leader(self, node: Node) -> int:
        return int(http_request(node, "GET", "/").json)

    def read(self, node: Node, key: str) -> str | None:
        current: str | None = self.call(node, "GET", key)
        return current

    def write(self, node: Node, key: str, value: str) -> None:
        self.call(node, "PUT", key, {"value": value})

    def cas(self, node: Node, key: str, expected: str | None, value: str) -> bool:
        return bool(self.call(node, "POST", key, {"expected": expected, "value": value}))

    def append(self, node: Node, key: str, element: str) -> None:
        """Appends by reading the list and replacing it with a compare-and-set."""
        for _ in range(MAX_CAS_ATTEMPTS):
            current = self.read(node, key)
            if self.cas(node, key, current, f"{current or ''}{element} "):
                return
        raise RolledBack("every compare-and-set met a concurrent update")

    def elements(self, node: Node, key: str) -> list[str]:
        return (self.read(node, key) or "").split()

    def call(self, node: Node, method: str, key: str, body: Any = None) -> Any:
        """Sends a request and returns the decoded response. Only the status 421 means that nothing happened."""
        response = http_request(node, method, f"/{key}", body)
        if response.status == 421:
            raise NotDone("not the leader", leader=response.content.decode())
        if response.status != 200:
            raise OSError(response.content.decode())
        return response.json

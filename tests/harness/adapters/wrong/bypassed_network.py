"""Adapters whose clients avoid the links that faults affect."""

from __future__ import annotations

import http.client
import json
import socket
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from right import Right

from splitbrain.harness.adapters.api import Node


class UsesUnixSocket(Right):
    """Connects to a Unix socket, which is reachable from every network namespace."""

    primary: Path

    def connect(self, node: Node, nodes: Any) -> Node:
        self.primary = nodes[0].data / "socket"
        return node

    def call(self, node: Node, action: str, key: str, **body: str) -> Any:
        if action == "health":
            return super().call(node, action, key)
        connection = http.client.HTTPConnection("unused")
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(node.seconds)
        connection.sock.connect(str(self.primary))
        connection.request("POST", f"/{action}/{key}", json.dumps(body))
        response = connection.getresponse()
        return SimpleNamespace(status=response.status, json=json.loads(response.read()))


class ReadsLogFile(Right):
    """Reads values from the primary's log file."""

    log: Path

    def connect(self, node: Node, nodes: Any) -> Node:
        self.log = nodes[0].data / "log"
        return node

    def read(self, node: Node, key: str) -> str | None:
        lines = [json.loads(line) for line in self.log.read_text().splitlines()]
        return dict(lines).get(key)


class UsesOnlyFirstNode(Right):
    """Sends all operations to the primary. That is not a mistake, but it deserves a note."""

    def connect(self, node: Node, nodes: Any) -> Node:
        return nodes[0]

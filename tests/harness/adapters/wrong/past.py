"""Clients that reach the store past the network, where no fault hits them."""

from __future__ import annotations

import http.client
import json
import socket
from pathlib import Path
from typing import Any

from right import Right

from splitbrain.harness.adapters.api import Node


class ByASocket(Right):
    """A socket in the file system, which is there in every network namespace."""

    primary: Path

    def connect(self, node: Node, nodes: Any) -> Node:
        self.primary = nodes[0].data / "socket"
        return node

    def call(self, node: Node, what: str, key: str, **body: str) -> Any:
        if what == "health":
            return super().call(node, what, key)
        connection = http.client.HTTPConnection("beside")
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(node.seconds)
        connection.sock.connect(str(self.primary))
        connection.request("POST", f"/{what}/{key}", json.dumps(body))
        answer = connection.getresponse()
        content = answer.read()

        class Found:
            status = answer.status
            json = globals()["json"].loads(content)

        return Found


class ByAFile(Right):
    """Reads what the primary has written to its disk."""

    log: Path

    def connect(self, node: Node, nodes: Any) -> Node:
        self.log = nodes[0].data / "log"
        return node

    def read(self, node: Node, key: str) -> str | None:
        lines = [json.loads(line) for line in self.log.read_text().splitlines()]
        return dict(lines).get(key)


class ByOneAddress(Right):
    """The node that leads, whoever asks: no mistake, but worth a word."""

    def connect(self, node: Node, nodes: Any) -> Node:
        return nodes[0]

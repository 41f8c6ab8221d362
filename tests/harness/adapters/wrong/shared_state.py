"""Wrong adapters whose clients share state that each client must have for itself."""

from __future__ import annotations

import http.client
import json
import socket
from types import SimpleNamespace
from typing import Any

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone


class SharesKey(Right):
    """Keeps the key in `self`, so concurrent reads all use the key of the latest read."""

    def read(self, node: Node, key: str) -> str | None:
        self.key = key
        self.call(node, "health", "")
        return super().read(node, self.key)


class SharesConnection(Right):
    """Uses one HTTP connection for all clients, without a lock."""

    connection: http.client.HTTPConnection | None = None

    def call(self, node: Node, action: str, key: str, **body: str) -> Any:
        if action == "health":
            return super().call(node, action, key)
        if self.connection is None:
            self.connection = http.client.HTTPConnection(node.host, node.port, timeout=node.seconds)
        try:
            self.connection.request("POST", f"/{action}/{key}", json.dumps(body))
            response = self.connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException):
            self.connection = None
            raise
        if response.status == 421:
            self.connection = None
            raise NotDone("not the primary", leader="n1")
        return SimpleNamespace(status=response.status, json=json.loads(content))


class SharesSocket(Right):
    """Uses one socket for all clients, so the first client that reads gets the first response."""

    stream: socket.socket | None = None

    def connect(self, node: Node, nodes: Any) -> Node:
        if self.stream is None:
            self.stream = socket.create_connection((nodes[0].host, nodes[0].port), node.seconds)
        return node

    def call(self, node: Node, action: str, key: str, **body: str) -> Any:
        if action == "health":
            return super().call(node, action, key)
        return exchange_over_socket(self.stream, node.seconds, action, key, body)


def exchange_over_socket(
    stream: socket.socket | None, seconds: float, action: str, key: str, body: dict[str, str]
) -> Any:
    """Sends a request, and returns the next response that arrives on the socket."""
    assert stream is not None
    stream.settimeout(seconds)
    content = json.dumps(body)
    stream.sendall(f"POST /{action}/{key} HTTP/1.1\r\nContent-Length: {len(content)}\r\n\r\n{content}".encode())
    head, _, response_body = stream.recv(4096).partition(b"\r\n\r\n")
    length = int(head.lower().partition(b"content-length: ")[2].split()[0])
    while len(response_body) < length:
        response_body += stream.recv(4096)
    return SimpleNamespace(status=int(head.split()[1]), json=json.loads(response_body))

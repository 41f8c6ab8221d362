"""Clients that share what each must have for itself."""

from __future__ import annotations

import http.client
import json
import socket
from typing import Any

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone


class AKey(Right):
    """The key of the last operation that began is that of all that go on."""

    def read(self, node: Node, key: str) -> str | None:
        self.key = key
        self.call(node, "health", "")
        return super().read(node, self.key)


class AConnection(Right):
    """One for everybody, without a lock."""

    connection: http.client.HTTPConnection | None = None

    def call(self, node: Node, what: str, key: str, **body: str) -> Any:
        if what == "health":
            return super().call(node, what, key)
        if self.connection is None:
            self.connection = http.client.HTTPConnection(node.host, node.port, timeout=node.seconds)
        try:
            self.connection.request("POST", f"/{what}/{key}", json.dumps(body))
            answer = self.connection.getresponse()
            content = answer.read()
        except (OSError, http.client.HTTPException):
            self.connection = None
            raise
        if answer.status == 421:
            self.connection = None
            raise NotDone("not the primary", leader="n1")

        class Found:
            status = answer.status
            json = globals()["json"].loads(content)

        return Found


class AStream(Right):
    """One socket to the primary for everybody, and whoever reads first takes the answer that comes first."""

    stream: socket.socket | None = None

    def connect(self, node: Node, nodes: Any) -> Node:
        if self.stream is None:
            self.stream = socket.create_connection((nodes[0].host, nodes[0].port), node.seconds)
        return node

    def call(self, node: Node, what: str, key: str, **body: str) -> Any:
        if what == "health":
            return super().call(node, what, key)
        return said_over(self.stream, node.seconds, what, key, body)


def said_over(stream: socket.socket | None, seconds: float, what: str, key: str, body: dict[str, str]) -> Any:
    """One request over a socket, and the first answer that comes."""
    assert stream is not None
    stream.settimeout(seconds)
    content = json.dumps(body)
    stream.sendall(f"POST /{what}/{key} HTTP/1.1\r\nContent-Length: {len(content)}\r\n\r\n{content}".encode())
    head, _, said = stream.recv(4096).partition(b"\r\n\r\n")
    length = int(head.lower().partition(b"content-length: ")[2].split()[0])
    while len(said) < length:
        said += stream.recv(4096)

    class Found:
        status = int(head.split()[1])
        json = globals()["json"].loads(said)

    return Found

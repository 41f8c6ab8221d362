"""Clients that take the answer of an earlier operation for that of the next one."""

from __future__ import annotations

import socket
import threading
from collections.abc import Sequence
from typing import Any

from right import Right
from shared import said_over

from splitbrain.harness.adapters.api import Node


class KeptStream(Right):
    """Each client has a socket of its own, and keeps it after a timeout."""

    def __init__(self) -> None:
        self.mine = threading.local()

    def connect(self, node: Node, nodes: Sequence[Node]) -> Node:
        self.primary = nodes[0]
        return node

    def call(self, node: Node, what: str, key: str, **body: str) -> Any:
        if what == "health":
            return super().call(node, what, key)
        if not hasattr(self.mine, "stream"):
            self.mine.stream = socket.create_connection((self.primary.host, self.primary.port), node.seconds)
        return said_over(self.mine.stream, node.seconds, what, key, body)


class KeptAnswer(KeptStream):
    """Gives up only updates."""

    def call(self, node: Node, what: str, key: str, **body: str) -> Any:
        try:
            return super().call(node, what, key, **body)
        except OSError:
            if what != "get":
                del self.mine.stream
            raise

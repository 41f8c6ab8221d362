"""Wrong adapters that mistake a late response for the response to the next request."""

from __future__ import annotations

import socket
import threading
from collections.abc import Sequence
from typing import Any

from right import Right
from shared_state import exchange_over_socket

from splitbrain.harness.adapters.api import Node


class KeepsSocketAfterTimeout(Right):
    """Each client has its own socket, and keeps using it after a timeout."""

    def __init__(self) -> None:
        self.thread_state = threading.local()

    def connect(self, node: Node, nodes: Sequence[Node]) -> Node:
        self.primary = nodes[0]
        return node

    def call(self, node: Node, action: str, key: str, **body: str) -> Any:
        if action == "health":
            return super().call(node, action, key)
        if not hasattr(self.thread_state, "stream"):
            self.thread_state.stream = socket.create_connection((self.primary.host, self.primary.port), node.seconds)
        return exchange_over_socket(self.thread_state.stream, node.seconds, action, key, body)


class KeepsSocketAfterReadTimeout(KeepsSocketAfterTimeout):
    """Replaces the socket only if an update fails."""

    def call(self, node: Node, action: str, key: str, **body: str) -> Any:
        try:
            return super().call(node, action, key, **body)
        except OSError:
            if action != "get":
                del self.thread_state.stream
            raise

"""Provides adapters for a store in which only the first node accepts clients, while all nodes accept replication."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from splitbrain.harness.adapters.api import Node, System

CLIENT_PORT = 7000
REPLICATION_PORT = 7001
LISTEN_ON_PORTS = """
import socket, sys, time
listeners = [socket.create_server((sys.argv[1], int(port))) for port in sys.argv[2:]]
time.sleep(1000)
"""


class NamesClientPort(System):
    port = CLIENT_PORT

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        ports = [REPLICATION_PORT, CLIENT_PORT] if node == nodes[0] else [REPLICATION_PORT]
        return [sys.executable, "-c", LISTEN_ON_PORTS, node.host, *ports]


class NamesReplicationPort(NamesClientPort):
    port = REPLICATION_PORT

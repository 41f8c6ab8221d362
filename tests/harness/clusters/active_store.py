"""An active node and its standbys, which let no clients in but listen for replication."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from splitbrain.harness.adapters.api import Node, System

LISTEN = "import socket, sys, time; kept = [socket.create_server((sys.argv[1], int(each))) for each in sys.argv[2:]]; time.sleep(1000)"


class ByClients(System):
    port = 7000

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return [sys.executable, "-c", LISTEN, node.host, 7001, *([7000] if node == nodes[0] else [])]


class ByReplication(ByClients):
    port = 7001

"""The adapter for clustered OVSDB, over JSON-RPC (RFC 7047): registers with compare-and-set, lists, sets and counters.

Like OVN's clients by default, each client connects to the leader, and disconnects when that server loses leadership.
"""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Any

from splitbrain.harness.adapters.api import Node, NotDone, RolledBack, System
from splitbrain.harness.adapters.protocols.operations import SupportsCounter, SupportsSet

RAFT_PORT = 6644
TRIES = 100  # An append makes at most this many attempts if other clients keep changing the list.
COLUMNS = {"key": {"type": "string"}, "value": {"type": "string"}}
SCHEMA = {"name": "Test", "version": "1.0.0", "tables": {"Pair": {"columns": COLUMNS, "isRoot": True}}}


class OvsdbConnection:
    """A connection that carries one request at a time."""

    def __init__(self, node: Node) -> None:
        self.socket = socket.create_connection((node.host, node.port), node.seconds)
        self.text = ""
        self.close = self.socket.close

    def ask(self, database: str, *steps: object) -> list[Any]:
        """Sends OVSDB operations to the server as one transaction, and returns the result of each operation."""
        self.send(method="transact", params=[database, *steps], id=0)
        # The server may send keep-alive requests before the response. The client must echo them.
        while "method" in (message := self.receive()):
            self.send(result=message["params"], error=None, id=message["id"])
        if message.get("error"):
            raise OSError(f"the server responded with {json.dumps(message['error'])}")
        return list(message["result"])

    def send(self, **message: object) -> None:
        self.socket.sendall(json.dumps(message).encode())

    def receive(self) -> dict[str, Any]:
        """Returns the next message. The protocol sends JSON objects without any delimiter."""
        while True:
            with suppress(ValueError):
                message, end = json.JSONDecoder().raw_decode(self.text)
                self.text = self.text[end:]
                return dict(message)
            chunk = self.socket.recv(65536)
            if not chunk:
                raise ConnectionError("closed by the server")
            self.text += chunk.decode()

    def change(self, *steps: object) -> None:
        """Runs OVSDB operations as one transaction. Raises `NotDone` if the server rejects one of them."""
        for index, result in enumerate(self.ask("Test", *steps)):
            if result and "error" in result:
                # An extra result is that of the commit (RFC 7047, 4.1.3), which may have reached a disk or a peer.
                if index == len(steps) and result["error"] != "constraint violation":
                    raise OSError(f"the commit failed: {result['error']}")
                raise NotDone(result["error"], final=True)

    def says(self, what: str) -> bool:
        """Returns one of the server's status flags. `what` is "leader", or "connected" (to a majority)."""
        rows = self.select("_Server", table="Database", where=[["name", "==", "Test"]], columns=[what])
        return any(row[what] for row in rows)

    def select(self, database: str, **query: object) -> list[dict[str, Any]]:
        """Returns the matching rows. Raises OSError if the server reports an error instead."""
        results = self.ask(database, {"op": "select", **query})
        for result in results:
            if result and "error" in result:
                raise OSError(f"the server responded with {json.dumps(result)}")
        return list(results[0]["rows"])


class Ovsdb(System, SupportsSet, SupportsCounter):
    """The adapter for clustered OVSDB, which is checked for linearizability.

    According to ovsdb(7), "Understanding Cluster Consistency", updates are linearizable, and reads at the leader
    "always yield fresh results".
    """

    port = 6641
    survives_minority_loss = True
    packages: Sequence[str] = ("openvswitch-common",)
    # A server may retry a transaction internally. The long timeout lets clients wait for the final result.
    client_timeout_seconds = 10.0

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        (node.data / "schema").write_text(json.dumps(SCHEMA))
        own_address, first_address = (f"tcp:{member.host}:{RAFT_PORT}" for member in (node, nodes[0]))
        if node == nodes[0]:
            tool_arguments = f"create-cluster new schema {own_address}"
        else:
            tool_arguments = f"join-cluster new Test {own_address} {first_address}"
        # Create the database under a temporary name and then rename it, so that killing the node cannot leave a
        # half-written file.
        create_database = f"rm -f new && ovsdb-tool {tool_arguments} && mv new db"
        options = f'--remote=ptcp:{node.port}:{node.host} --unixctl="$PWD/ctl" -vsyslog:off'
        return ["sh", "-c", f"[ -e db ] || {{ {create_database}; }}; exec ovsdb-server {options} db"]

    def version(self) -> Sequence[object]:
        return ["ovsdb-server", "--version"]

    def begin(self, nodes: Sequence[Node]) -> None:
        """Waits until all servers have joined the cluster."""
        while not all(self.has_joined(node) for node in nodes):
            time.sleep(0.1)

    def has_joined(self, node: Node) -> bool:
        # Treat a connection error as "has not joined yet". A server drops its client connections at the moment when it
        # joins the cluster.
        with suppress(OSError), closing(OvsdbConnection(node)) as client:
            return client.says("connected")
        return False

    def is_leader(self, node: Node) -> bool:
        with closing(OvsdbConnection(node)) as client:
            return client.says("leader")

    def connect(self, node: Node, nodes: Sequence[Node]) -> OvsdbConnection:
        client = OvsdbConnection(node)
        if not client.says("leader"):
            client.close()
            raise NotDone("not the leader")
        return client

    def read(self, client: OvsdbConnection, key: str) -> str | None:
        return next(iter(self.members(client, key)), None)

    def write(self, client: OvsdbConnection, key: str, value: str) -> None:
        client.change({"op": "delete", **rows_with_key(key)}, build_insert_operation(key, value))

    def delete(self, client: OvsdbConnection, key: str) -> None:
        client.change({"op": "delete", **rows_with_key(key)})

    def cas(self, client: OvsdbConnection, key: str, expected: str | None, value: str) -> bool:
        rows = [] if expected is None else [{"value": expected}]
        precondition = {
            "op": "wait",
            "timeout": 0,
            **rows_with_key(key),
            "columns": ["value"],
            "until": "==",
            "rows": rows,
        }
        try:
            client.change(precondition, {"op": "delete", **rows_with_key(key)}, build_insert_operation(key, value))
        except NotDone:
            return False
        return True

    def append(self, client: OvsdbConnection, key: str, element: str) -> None:
        """Reads the list and writes it back with a compare-and-set. Retries if another client changed it meanwhile."""
        for _ in range(TRIES):
            old_list = self.read(client, key)
            if self.cas(client, key, old_list, f"{old_list} {element}" if old_list else element):
                return
        raise RolledBack("too many conflicting updates")

    def elements(self, client: OvsdbConnection, key: str) -> list[str]:
        return (self.read(client, key) or "").split()

    def add(self, client: OvsdbConnection, key: str, element: str) -> None:
        client.change(build_insert_operation(key, element))

    def members(self, client: OvsdbConnection, key: str) -> list[str]:
        """Returns the values that are stored under a key.

        Raises `NotDone` if the server is no longer the leader after the read, because the values may then be stale.
        """
        columns = ["value", "_uuid"]  # Without `_uuid`, the server would merge rows that have the same value.
        rows = client.select("Test", **rows_with_key(key), columns=columns)
        if not client.says("leader"):
            raise NotDone("no longer the leader")
        return [row["value"] for row in rows]

    def increase(self, client: OvsdbConnection, key: str, amount: str) -> None:
        self.add(client, key, amount)

    def total(self, client: OvsdbConnection, key: str) -> int:
        return sum(map(int, self.members(client, key)))


def rows_with_key(key: str) -> dict[str, object]:
    """Returns the part of an OVSDB operation that selects all rows of a key."""
    return {"table": "Pair", "where": [["key", "==", key]]}


def build_insert_operation(key: str, value: str) -> dict[str, object]:
    """Returns the OVSDB operation that inserts a row with this key and value."""
    return {"op": "insert", "table": "Pair", "row": {"key": key, "value": value}}

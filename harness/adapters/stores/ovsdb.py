"""OVSDB in clustered mode, asked by JSON-RPC (RFC 7047): registers with compare-and-set, lists, sets and counters.

As OVN's clients do by default, each client uses the server that leads, and leaves it when it no longer does.
"""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Any

from splitbrain.harness.adapters.api import Node, NotDone, System

RAFT_PORT = 6644
TRIES = 100  # to append to a list that others change
COLUMNS = {"key": {"type": "string"}, "value": {"type": "string"}}
SCHEMA = {"name": "Test", "version": "1.0.0", "tables": {"Pair": {"columns": COLUMNS, "isRoot": True}}}


class Client:
    """A connection that carries one request at a time."""

    def __init__(self, node: Node) -> None:
        self.socket = socket.create_connection((node.host, node.port), node.seconds)
        self.text = ""
        self.close = self.socket.close

    def ask(self, database: str, *steps: object) -> list[Any]:
        """What came of each step."""
        self.send(method="transact", params=[database, *steps], id=0)
        while "method" in (message := self.receive()):  # the server asks whether this client is still there
            self.send(result=message["params"], error=None, id=message["id"])
        if message.get("error"):
            raise OSError(f"the server answered {json.dumps(message['error'])}")
        return list(message["result"])

    def send(self, **message: object) -> None:
        self.socket.sendall(json.dumps(message).encode())

    def receive(self) -> dict[str, Any]:
        """The next message: nothing stands between them."""
        while True:
            with suppress(ValueError):
                message, end = json.JSONDecoder().raw_decode(self.text)
                self.text = self.text[end:]
                return dict(message)
            more = self.socket.recv(65536)
            if not more:
                raise ConnectionError("closed by the server")
            self.text += more.decode()

    def change(self, *steps: object) -> None:
        """All of these steps, or none."""
        for result in self.ask("Test", *steps):
            if result and "error" in result:
                raise NotDone(result["error"], final=True)

    def says(self, what: str) -> bool:
        """Whether the server is the "leader", or is "connected" to a majority, as far as it knows."""
        rows = self.select("_Server", table="Database", where=[["name", "==", "Test"]], columns=[what])
        return any(row[what] for row in rows)

    def select(self, database: str, **query: object) -> list[dict[str, Any]]:
        """Returns the matching rows. Raises OSError if the server reports an error instead."""
        results = self.ask(database, {"op": "select", **query})
        for result in results:
            if result and "error" in result:
                raise OSError(f"the server responded with {json.dumps(result)}")
        return list(results[0]["rows"])


class Ovsdb(System):
    """What its makers promise: transactions that write are linearizable, and those on the leader "always yield fresh results".

    The source is ovsdb(7), "Understanding Cluster Consistency".
    """

    port = 6641
    packages = ("openvswitch-common",)
    patience = 10.0  # to see what comes of a transaction that a server repeats by itself

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        (node.data / "schema").write_text(json.dumps(SCHEMA))
        mine, first = (f"tcp:{each.host}:{RAFT_PORT}" for each in (node, nodes[0]))
        make = f"create-cluster new schema {mine}" if node == nodes[0] else f"join-cluster new Test {mine} {first}"
        set_up = f"rm -f new && ovsdb-tool {make} && mv new db"  # a kill must not leave half a database
        serve = f'--remote=ptcp:{node.port}:{node.host} --unixctl="$PWD/ctl" -vsyslog:off'
        return ["sh", "-c", f"[ -e db ] || {{ {set_up}; }}; exec ovsdb-server {serve} db"]

    def version(self) -> Sequence[object]:
        return ["ovsdb-server", "--version"]

    def begin(self, nodes: Sequence[Node]) -> None:
        """Waits until all have joined."""
        while not all(self.has_joined(node) for node in nodes):
            time.sleep(0.1)

    def has_joined(self, node: Node) -> bool:
        with suppress(OSError), closing(Client(node)) as client:  # when a server joins, it closes its connections
            return client.says("connected")
        return False

    def leads(self, node: Node) -> bool:
        with closing(Client(node)) as client:
            return client.says("leader")

    def connect(self, node: Node, nodes: Sequence[Node]) -> Client:
        client = Client(node)
        if not client.says("leader"):
            client.close()
            raise NotDone("not the leader")
        return client

    def read(self, client: Client, key: str) -> str | None:
        return next(iter(self.members(client, key)), None)

    def write(self, client: Client, key: str, value: str) -> None:
        client.change({"op": "delete", **of(key)}, pair(key, value))

    def delete(self, client: Client, key: str) -> None:
        client.change({"op": "delete", **of(key)})

    def cas(self, client: Client, key: str, expected: str | None, value: str) -> bool:
        rows = [] if expected is None else [{"value": expected}]
        same = {"op": "wait", "timeout": 0, **of(key), "columns": ["value"], "until": "==", "rows": rows}
        try:
            client.change(same, {"op": "delete", **of(key)}, pair(key, value))
        except NotDone:
            return False
        return True

    def append(self, client: Client, key: str, element: str) -> None:
        """Reads the list, a text, and writes the longer one, unless somebody else has written it meanwhile."""
        for _ in range(TRIES):
            held = self.read(client, key)
            if self.cas(client, key, held, f"{held} {element}" if held else element):
                return
        raise NotDone("others were quicker each time", final=True)

    def elements(self, client: Client, key: str) -> list[str]:
        return (self.read(client, key) or "").split()

    def add(self, client: Client, key: str, element: str) -> None:
        client.change(pair(key, element))

    def members(self, client: Client, key: str) -> list[str]:
        """What the leader has. A server that has been replaced meanwhile may have answered from an older state."""
        columns = ["value", "_uuid"]  # without its own name, a row that equals another one would be left out
        rows = client.select("Test", **of(key), columns=columns)
        if not client.says("leader"):
            raise NotDone("no longer the leader")
        return [row["value"] for row in rows]

    def increase(self, client: Client, key: str, amount: str) -> None:
        self.add(client, key, amount)

    def total(self, client: Client, key: str) -> int:
        return sum(map(int, self.members(client, key)))


def of(key: str) -> dict[str, object]:
    """The rows of a key."""
    return {"table": "Pair", "where": [["key", "==", key]]}


def pair(key: str, value: str) -> dict[str, object]:
    """Adds a row."""
    return {"op": "insert", "table": "Pair", "row": {"key": key, "value": value}}

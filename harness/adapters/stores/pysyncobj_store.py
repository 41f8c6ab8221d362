# /// script
# dependencies = ["pysyncobj>=0.3.17"]
# ///
"""The adapter for PySyncObj, a Raft library that replicates Python objects, and a small store that is built on it.

`pysyncobj_store.py FOLDER HOST OTHER_HOSTS... [--snapshot-entries N]` runs a node.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
from collections.abc import Mapping, Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from pysyncobj import SyncObj, SyncObjConf, SyncObjConsumer, SyncObjException, replicated

from splitbrain.harness.adapters.api import Node, System, http_request
from splitbrain.harness.adapters.protocols.administration import SupportsLocalState

CLIENT_PORT, PEER_PORT = 8000, 4321
COMMIT_SECONDS = 5.0
SNAPSHOT_ENTRIES = 5000  # By default, PySyncObj takes a snapshot after this many log entries.


class PySyncObj(System, SupportsLocalState):
    """The adapter for PySyncObj, in which each node serves reads from its own copy, as in the library's examples.

    Such reads can be stale, so the check for linearizability can be expected to find violations.
    """

    port = CLIENT_PORT
    survives_minority_loss = True
    time_scale = 2.0  # Faults last twice as long as usual, because an election takes more than a second.
    survives_power_cuts = False  # PySyncObj syncs neither its journal nor its snapshots.
    # Each node runs this file in a new Python process, which must be able to import PySyncObj. The harness has
    # installed that library into a folder on this process's `sys.path`, so pass that path on.
    environment: Mapping[str, str] = {"PYTHONPATH": os.pathsep.join(sys.path)}
    # `snapshot_entries` sets PySyncObj's option logCompactionMinEntries.
    settings: Mapping[str, Any] = {"snapshot_entries": SNAPSHOT_ENTRIES}
    varied: Mapping[str, Sequence[Any]] = {"snapshot_entries": (10, 50, 200, SNAPSHOT_ENTRIES)}
    maintenance: Sequence[str] = ("compact",)
    reads = "GET"

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        others = [other.host for other in nodes if other != node]
        entries = self.settings.get("snapshot_entries", SNAPSHOT_ENTRIES)
        return [sys.executable, "-P", __file__, node.data, node.host, *others, "--snapshot-entries", entries]

    def version(self) -> Sequence[object]:
        return [sys.executable, "-c", "from pysyncobj.version import VERSION; print('PySyncObj', VERSION)"]

    def is_leader(self, node: Node) -> int:
        return int(http_request(node, "GET", "/leads").json)

    def read(self, node: Node, key: str) -> Any:
        return self.call(node, self.reads, "read", key)

    def elements(self, node: Node, key: str) -> Any:
        return self.call(node, self.reads, "read", key) or []

    def write(self, node: Node, key: str, value: str) -> None:
        self.call(node, "POST", "write", key, value)

    def delete(self, node: Node, key: str) -> None:
        self.call(node, "POST", "delete", key)

    def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
        return bool(self.call(node, "POST", "cas", key, expected, value))

    def append(self, node: Node, key: str, element: str) -> None:
        self.call(node, "POST", "append", key, element)

    def local_state(self, node: Node) -> Any:
        return self.call(node, "GET", "state")

    def compact(self, node: Node) -> None:
        self.call(node, "GET", "compact")

    def call(self, node: Node, method: str, *words: str) -> Any:
        response = http_request(node, method, "/" + "/".join(words))
        if response.status != 200:
            raise OSError(response.json)
        return response.json


class PySyncObjLogged(PySyncObj):
    """A variant of the PySyncObj adapter that sends reads through the Raft log too, which makes them linearizable."""

    reads = "POST"


class Store(SyncObjConsumer):  # type: ignore[misc]
    """The replicated key-value state. Every node executes the `@replicated` methods in the order of the Raft log.

    This class extends SyncObjConsumer rather than SyncObj to avoid a race. SyncObj's constructor starts a thread that
    applies the log, before a subclass could initialize its own attributes.
    """

    def __init__(self) -> None:
        # PySyncObj's snapshots include only attributes that are created after the base constructor has run.
        super().__init__()
        self.values: dict[str, Any] = {}

    @replicated  # type: ignore[untyped-decorator]
    def read(self, key: str) -> Any:
        return self.values.get(key)

    @replicated  # type: ignore[untyped-decorator]
    def write(self, key: str, value: str) -> None:
        self.values[key] = value

    @replicated  # type: ignore[untyped-decorator]
    def delete(self, key: str) -> None:
        self.values.pop(key, None)

    @replicated  # type: ignore[untyped-decorator]
    def cas(self, key: str, expected: str, value: str) -> bool:
        if self.values.get(key) != expected:
            return False
        self.values[key] = value
        return True

    @replicated  # type: ignore[untyped-decorator]
    def append(self, key: str, element: str) -> None:
        self.values.setdefault(key, []).append(element)


def start_replication(store: Store, folder: str, host: str, others: Sequence[str], snapshot_entries: int) -> SyncObj:
    settings = SyncObjConf(
        journalFile=f"{folder}/journal",
        fullDumpFile=f"{folder}/dump",
        logCompactionMinEntries=snapshot_entries,
        connectionRetryTime=1.0,  # The default of five seconds is longer than most faults last.
    )
    peers = [f"{other}:{PEER_PORT}" for other in others]
    return SyncObj(f"{host}:{PEER_PORT}", peers, settings, consumers=[store])


def serve(store: Store, raft: SyncObj, host: str) -> None:
    """Serves clients over HTTP. GET reads the local object, and POST calls a replicated method."""

    class Gateway(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            name, *arguments = self.path[1:].split("/")
            if name == "leads":
                status = raft.getStatus()
                self.send_json(200, status["raft_term"] if status["leader"] == status["self"] else 0)
            elif name == "state":
                self.send_json(200, store.values.copy())
            elif name == "compact":
                self.send_json(200, raft.forceLogCompaction())
            else:
                self.send_json(200, store.values.get(arguments[0]))

        def do_POST(self) -> None:
            name, *arguments = self.path[1:].split("/")
            try:
                self.send_json(200, getattr(store, name)(*arguments, sync=True, timeout=COMMIT_SECONDS))
            except SyncObjException as error:
                self.send_json(503, f"error {error.errorCode}")

        def send_json(self, status: int, body: object) -> None:
            content = json.dumps(body).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

        def log_message(self, *_: object) -> None:
            """Turns off the access log."""

    ThreadingHTTPServer((host, CLIENT_PORT), Gateway).serve_forever()


def main() -> None:
    parser = argparse.ArgumentParser(description="Runs one node of the store.")
    parser.add_argument("folder")
    parser.add_argument("host")
    parser.add_argument("others", nargs="*")
    parser.add_argument("--snapshot-entries", type=int, default=SNAPSHOT_ENTRIES)
    arguments = parser.parse_args()
    store = Store()
    raft = start_replication(store, arguments.folder, arguments.host, arguments.others, arguments.snapshot_entries)
    serve(store, raft, arguments.host)


if __name__ == "__main__":
    main()

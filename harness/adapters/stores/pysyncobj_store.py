# /// script
# dependencies = ["pysyncobj>=0.3.17"]
# ///
"""PySyncObj, a library that replicates objects of Python programs by Raft: the adapter, and a small store made with it.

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

from splitbrain.harness.adapters.api import Node, System, ask

CLIENT_PORT, PEER_PORT = 8000, 4321
COMMIT_SECONDS = 5.0
SNAPSHOT_ENTRIES = 5000  # the library's default


class PySyncObj(System):
    """Reads look at the object beside the client, as in the library's examples; they are judged as if they were always current."""

    port = CLIENT_PORT
    tempo = 2.0  # elections take more than a second
    survives_power_cuts = False  # the library syncs neither its journal nor its snapshots
    environment: Mapping[str, str] = {"PYTHONPATH": os.pathsep.join(sys.path)}  # nodes need the libraries, too
    settings: Mapping[str, Any] = {"snapshot_entries": SNAPSHOT_ENTRIES}  # logCompactionMinEntries
    varied: Mapping[str, Sequence[Any]] = {"snapshot_entries": (10, 50, 200, SNAPSHOT_ENTRIES)}
    maintenance: Sequence[str] = ("compact",)
    reads = "GET"

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        others = [other.host for other in nodes if other != node]
        entries = self.settings.get("snapshot_entries", SNAPSHOT_ENTRIES)
        return [sys.executable, "-P", __file__, node.data, node.host, *others, "--snapshot-entries", entries]

    def version(self) -> Sequence[object]:
        return [sys.executable, "-c", "from pysyncobj.version import VERSION; print('PySyncObj', VERSION)"]

    def leads(self, node: Node) -> int:
        return int(ask(node, "GET", "/leads").json)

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
        answer = ask(node, method, "/" + "/".join(words))
        if answer.status != 200:
            raise OSError(answer.json)
        return answer.json


class PySyncObjLogged(PySyncObj):
    """Reads go through the log, as updates do, so all of it is linearizable."""

    reads = "POST"


class Store(SyncObjConsumer):  # type: ignore[misc]
    """The replicated state. Every node executes the `@replicated` methods in the order of the log.

    This is a consumer rather than a subclass of SyncObj, whose constructor starts the thread that loads the snapshot
    and applies the log. State that a subclass creates after that constructor would race with the thread.
    """

    def __init__(self) -> None:
        # Snapshots leave out all attributes that exist when the base constructor runs, so the state comes second.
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
        connectionRetryTime=1.0,  # the default of five seconds is longer than most faults last
    )
    peers = [f"{other}:{PEER_PORT}" for other in others]
    return SyncObj(f"{host}:{PEER_PORT}", peers, settings, consumers=[store])


def serve(store: Store, raft: SyncObj, host: str) -> None:
    """Answers clients: GET looks at the object here, POST calls a method at all nodes."""

    class Gateway(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            name, *words = self.path[1:].split("/")
            if name == "leads":
                status = raft.getStatus()
                self.answer(200, status["raft_term"] if status["leader"] == status["self"] else 0)
            elif name == "state":
                self.answer(200, store.values.copy())
            elif name == "compact":
                self.answer(200, raft.forceLogCompaction())
            else:
                self.answer(200, store.values.get(words[0]))

        def do_POST(self) -> None:
            name, *words = self.path[1:].split("/")
            try:
                self.answer(200, getattr(store, name)(*words, sync=True, timeout=COMMIT_SECONDS))
            except SyncObjException as error:
                self.answer(503, f"error {error.errorCode}")

        def answer(self, status: int, told: object) -> None:
            content = json.dumps(told).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

        def log_message(self, *_: object) -> None:
            """Requests are no news."""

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

"""etcd behind its JSON gateway: registers with compare-and-set, and lists by transactions.

Also two ways in which people use it that promise less: reads of whichever node is asked, and its lock without fencing.
"""

from __future__ import annotations

import json
import threading
import time
from base64 import b64decode, b64encode
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from splitbrain.harness.adapters.api import Answer, Node, NotDone, System, ask
from splitbrain.harness.adapters.store_program import resolve_program

PEER_PORT = 2380
TRIES = 100  # of a transaction that another one came before
LEASE_SECONDS = 2
LOCK_SECONDS = 10.0  # a client that has or wants a lock waits so long for its node, as long as it may be paused
DEFAULTS: Mapping[str, Any] = {
    "program": "etcd",
    # These are passed only if they are set, because etcd's own defaults differ between releases.
    "snapshot_count": 0,  # entries between two snapshots
    "catchup_entries": 0,  # entries that stay in the log after a snapshot; 3.4 always keeps 5000
    "batch_limit": 0,  # updates per transaction of the database file
    "batch_interval": "",  # the longest time between two such transactions, such as "100ms"
    "compaction_batch_limit": 0,  # revisions that a compaction removes in one transaction
    "pre_vote": ("", "true", "false"),
}
# Environment variables instead of flags: a release that does not know a variable ignores it.
VARIABLES = {
    "snapshot_count": "ETCD_SNAPSHOT_COUNT",
    "catchup_entries": "ETCD_EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES",
    "batch_limit": "ETCD_BACKEND_BATCH_LIMIT",
    "batch_interval": "ETCD_BACKEND_BATCH_INTERVAL",
    "compaction_batch_limit": "ETCD_EXPERIMENTAL_COMPACTION_BATCH_LIMIT",
    "pre_vote": "ETCD_PRE_VOTE",
}


def text(word: str) -> str:
    """A key or a value as the gateway wants it."""
    return b64encode(word.encode()).decode()


def error_message(response: Answer) -> str:
    """Returns the message of an error response. etcd 3.6 has only `message`; older versions also have `error`."""
    try:
        body = response.json
    except ValueError:  # the HTTP server in front of the gateway responds in plain text
        return f"{response.status} {response.content.decode(errors='replace').strip()}"
    return str(body.get("message") or body.get("error") or response.status)


class Etcd(System):
    """etcd as it is meant to be used."""

    port = 2379
    packages = ("etcd-server",)
    environment: Mapping[str, str] = {"ETCD_UNSUPPORTED_ARCH": "arm64"}
    serializable = False
    settings = DEFAULTS
    varied: Mapping[str, Sequence[Any]] = {
        "snapshot_count": (10, 20, 50, 100, 1000),
        "catchup_entries": (10, 100, 5000),
        "batch_limit": (1, 10, 10_000, 10_000),
        "batch_interval": ("10ms", "100ms", "1s"),
        "compaction_batch_limit": (10, 100, 1000),
        "pre_vote": ("true", "false"),
    }
    maintenance: Sequence[str] = ("compact", "defragment", "download_snapshot", "move_leader")

    def __init_subclass__(cls) -> None:
        """The varied settings reach etcd through `prepare` and `environment`, so a subclass can cut them off."""
        super().__init_subclass__()
        if "varied" not in vars(cls) and ("prepare" in vars(cls) or callable(cls.environment)):
            cls.varied = {}

    def prepare(self) -> Mapping[str, Any]:
        variables = {VARIABLES[name]: str(self.settings[name]) for name in VARIABLES if self.settings.get(name)}
        if variables and callable(self.environment):
            raise TypeError(f"the method `environment` of {type(self).__name__} has to set {', '.join(variables)}")
        if variables:
            self.environment = {**self.environment, **variables}
        return resolve_program(self.settings)

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        members = ",".join(f"{each.name}=http://{each.host}:{PEER_PORT}" for each in nodes)
        options = {
            "--name": node.name,
            "--data-dir": node.data / "etcd",
            "--listen-client-urls": f"http://{node.address}",
            "--advertise-client-urls": f"http://{node.address}",
            "--listen-peer-urls": f"http://{node.host}:{PEER_PORT}",
            "--initial-advertise-peer-urls": f"http://{node.host}:{PEER_PORT}",
            "--initial-cluster": members,
            "--logger": "zap",
            "--log-level": "warn",
        }
        return [self.settings.get("program", "etcd"), *(word for option in options.items() for word in option)]

    def version(self) -> Sequence[object]:
        return [self.settings.get("program", "etcd"), "--version"]

    def leads(self, node: Node) -> int:
        status = self.call(node, "maintenance/status", {})
        return int(status["raftTerm"]) if status.get("leader") == status["header"]["member_id"] else 0

    def read(self, node: Node, key: str) -> str | None:
        found = self.call(node, "kv/range", {"key": text(key), "serializable": self.serializable}).get("kvs")
        return b64decode(found[0].get("value", "")).decode() if found else None

    def write(self, node: Node, key: str, value: str) -> None:
        self.call(node, "kv/put", {"key": text(key), "value": text(value)})

    def delete(self, node: Node, key: str) -> None:
        self.call(node, "kv/deleterange", {"key": text(key)})

    def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
        return self.swap(node, key, {"target": "VALUE", "value": text(expected)}, value)

    def append(self, node: Node, key: str, element: str) -> None:
        """Reads the list and writes the longer one, unless somebody else has written it meanwhile."""
        for _ in range(TRIES):
            found = self.call(node, "kv/range", {"key": text(key)}).get("kvs")
            held = json.loads(b64decode(found[0]["value"])) if found else []
            revision = found[0]["mod_revision"] if found else "0"
            if self.swap(node, key, {"target": "MOD", "mod_revision": revision}, json.dumps([*held, element])):
                return
        raise NotDone("others were quicker each time", final=True)

    def elements(self, node: Node, key: str) -> list[str]:
        found = self.read(node, key)
        return list(json.loads(found)) if found else []

    def local_state(self, node: Node) -> dict[str, Any]:
        """Leaves out keys with a lease, which may expire between the reads of two nodes."""
        everything = {"key": text("\0"), "range_end": text("\0"), "serializable": True}
        state = {}
        for entry in self.call(node, "kv/range", everything).get("kvs", ()):
            if "lease" not in entry:
                value = b64decode(entry.get("value", "")).decode()
                state[b64decode(entry["key"]).decode()] = json.loads(value) if value.startswith("[") else value
        return state

    def compact(self, node: Node) -> bool:
        """Discards all revisions before the current one, on all members, unless that has been done already."""
        revision = self.call(node, "maintenance/status", {})["header"]["revision"]
        try:
            self.call(node, "kv/compaction", {"revision": revision, "physical": True})
        except OSError as error:
            if "has been compacted" in str(error):
                return False
            raise
        return True

    def defragment(self, node: Node) -> None:
        self.call(node, "maintenance/defragment", {})

    def download_snapshot(self, node: Node) -> None:
        """Streams the database file, as `etcdctl snapshot save` does."""
        response = ask(node, "POST", "/v3/maintenance/snapshot", {})
        if response.status != 200:
            raise OSError(error_message(response))

    def move_leader(self, node: Node) -> bool:
        """Transfers the leadership to the next member, if this node is the leader."""
        status = self.call(node, "maintenance/status", {})
        members = sorted(member["ID"] for member in self.call(node, "cluster/member/list", {})["members"])
        if status.get("leader") != status["header"]["member_id"] or len(members) == 1:
            return False
        successor = members[(members.index(status["leader"]) + 1) % len(members)]
        self.call(node, "maintenance/transfer-leadership", {"targetID": successor})
        return True

    def swap(self, node: Node, key: str, met: Mapping[str, str], value: str) -> bool:
        """A transaction that writes only if the key is as it has to be."""
        compare = {"key": text(key), "result": "EQUAL", **met}
        then = {"requestPut": {"key": text(key), "value": text(value)}}
        return bool(self.call(node, "kv/txn", {"compare": [compare], "success": [then]}).get("succeeded"))

    def call(self, node: Node, path: str, body: Any) -> Any:
        """Returns the gateway's response. Any error status raises OSError, because the outcome is unknown."""
        response = ask(node, "POST", f"/v3/{path}", body)
        if response.status != 200:
            raise OSError(error_message(response))
        return response.json


class EtcdSerializable(Etcd):
    """Reads are answered by whichever node is asked, from what it has."""

    serializable = True


class EtcdLock(Etcd):
    """Lists that are read and written under etcd's lock, without a fencing token: one lease may end while its holder sleeps."""

    tempo = 2.5  # pauses outlast a lease

    def append(self, node: Node, key: str, element: str) -> None:
        node = replace(node, seconds=LOCK_SECONDS)
        with self.held(node, key):
            longer = [*self.elements(node, key), element]
            time.sleep(0.02)
            self.write(node, key, json.dumps(longer))

    @contextmanager
    def held(self, node: Node, key: str) -> Iterator[None]:
        """The lock of a key, whose lease another thread keeps alive."""
        lease = self.call(node, "lease/grant", {"TTL": LEASE_SECONDS})["ID"]
        done = threading.Event()

        def keep() -> None:
            while not done.wait(LEASE_SECONDS / 4):
                try:
                    self.call(node, "lease/keepalive", {"ID": lease})
                except Exception:  # noqa: BLE001 - the lease ends by itself then
                    return

        threading.Thread(target=keep, daemon=True).start()
        try:
            lock = self.call(node, "lock/lock", {"name": text(f"lock-{key}"), "lease": lease})["key"]
            yield
            self.call(node, "lock/unlock", {"key": lock})
        finally:
            done.set()

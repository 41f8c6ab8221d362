"""The adapter for etcd, through its JSON gateway: registers, lists built on transactions, and watches.

Two variants test common uses with weaker guarantees: serializable reads, and etcd's lock without fencing.
"""

from __future__ import annotations

import json
import threading
import time
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from splitbrain.harness.adapters.api import HttpResponse, Node, NotDone, System, http_request
from splitbrain.harness.adapters.preparation.executable import resolve_store_executable_path
from splitbrain.harness.adapters.protocols.administration import SupportsLocalState
from splitbrain.harness.adapters.watch_api import Change, Compacted, Progress, SupportsWatch, http_stream

PEER_PORT = 2380
TRIES = 100  # An append makes at most this many attempts if other clients keep changing the list.
LEASE_SECONDS = 2
# The timeout for operations that use etcd's lock. The test aims to show that the lock is unsafe without a fencing
# token: the holder's node is paused, the lock expires, and the holder then finishes its update anyway. So the timeout
# must be longer than such a pause.
LOCK_SECONDS = 10.0
DEFAULTS: Mapping[str, Any] = {
    "program": "etcd",
    # The following settings are passed to etcd only if they are not 0 or "". Otherwise etcd uses its own defaults,
    # which differ between releases.
    "snapshot_count": 0,  # etcd takes a snapshot after this many log entries.
    "catchup_entries": 0,  # This many entries stay in the log after a snapshot. etcd 3.4 always keeps 5000.
    "batch_limit": 0,  # etcd commits to its database file after at most this many updates.
    "batch_interval": "",  # etcd commits to the database file at least this often, for example "100ms".
    "compaction_batch_limit": 0,  # A compaction removes at most this many revisions in one transaction.
    "pre_vote": ("", "true", "false"),
    "progress_interval": "",  # An idle watch gets a progress notification this often, for example "100ms".
    "request_progress": ("true", "false"),  # Whether each new watch requests a progress notification.
}
# Settings are passed as environment variables, because etcd ignores an unknown variable but rejects an unknown flag.
VARIABLES = {
    "snapshot_count": "ETCD_SNAPSHOT_COUNT",
    "catchup_entries": "ETCD_EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES",
    "batch_limit": "ETCD_BACKEND_BATCH_LIMIT",
    "batch_interval": "ETCD_BACKEND_BATCH_INTERVAL",
    "compaction_batch_limit": "ETCD_EXPERIMENTAL_COMPACTION_BATCH_LIMIT",
    "pre_vote": "ETCD_PRE_VOTE",
    "progress_interval": "ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL",
}


def to_base64(word: str) -> str:
    """Encodes a key or a value in base64, as etcd's JSON API requires."""
    return b64encode(word.encode()).decode()


def error_message(response: HttpResponse) -> str:
    """Returns the message of an error response. etcd 3.6 has only `message`; older versions also have `error`."""
    try:
        body = response.json
    except ValueError:  # The HTTP server in front of the gateway reports its errors in plain text.
        return f"{response.status} {response.content.decode(errors='replace').strip()}"
    return str(body.get("message") or body.get("error") or response.status)


def parse_watch_responses(lines: Iterable[bytes]) -> Iterator[Change | Progress]:
    """Yields the events in the responses of one watch. Raises an exception if a response ends the watch."""
    is_created = False
    for response in map(json.loads, lines):
        if "result" not in response:
            raise OSError(response.get("error", response).get("message"))
        result = response["result"]
        if "compact_revision" in result:
            raise Compacted(int(result["compact_revision"]))
        if result.get("canceled"):
            raise OSError(result.get("cancel_reason", "the watch was canceled"))
        for event in result.get("events", ()):
            value = None if event.get("type") == "DELETE" else b64decode(event["kv"].get("value", ""))
            yield Change(int(event["kv"]["mod_revision"]), b64decode(event["kv"]["key"]), value)
        # Ignore progress notifications until etcd has confirmed the watch with `created`, as etcd's own client does.
        # Before that confirmation, a notification can overtake the watch's first events, which would then seem to be
        # lost.
        if is_created and not result.get("events"):
            yield Progress(int(result["header"]["revision"]))
        is_created = is_created or "created" in result


class Etcd(System, SupportsWatch, SupportsLocalState):
    """etcd with its default, linearizable reads."""

    port = 2379
    packages: Sequence[str] = ("etcd-server",)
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
        """Disables randomized settings in a subclass that overrides `prepare` or `environment`.

        Those two members pass the settings on to etcd. If a subclass replaces one, a run might report a setting that
        never reached etcd. To randomize settings anyway, the subclass can list them in its own `varied` attribute.
        """
        super().__init_subclass__()
        if "varied" not in vars(cls) and ("prepare" in vars(cls) or callable(cls.environment)):
            cls.varied = {}

    def prepare(self) -> Mapping[str, Any]:
        variables = {VARIABLES[name]: str(self.settings[name]) for name in VARIABLES if self.settings.get(name)}
        if variables and callable(self.environment):
            raise TypeError(f"the method `environment` of {type(self).__name__} has to set {', '.join(variables)}")
        if variables:
            self.environment = {**self.environment, **variables}
        return resolve_store_executable_path(self.settings)

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        members = ",".join(f"{member.name}=http://{member.host}:{PEER_PORT}" for member in nodes)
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

    def is_leader(self, node: Node) -> int:
        status = self.call(node, "maintenance/status", {})
        return int(status["raftTerm"]) if status.get("leader") == status["header"]["member_id"] else 0

    def read(self, node: Node, key: str) -> str | None:
        entries = self.call(node, "kv/range", {"key": to_base64(key), "serializable": self.serializable}).get("kvs")
        return b64decode(entries[0].get("value", "")).decode() if entries else None

    def write(self, node: Node, key: str, value: str) -> int | None:
        return int(self.call(node, "kv/put", {"key": to_base64(key), "value": to_base64(value)})["header"]["revision"])

    def delete(self, node: Node, key: str) -> int | None:
        response = self.call(node, "kv/deleterange", {"key": to_base64(key)})
        return int(response["header"]["revision"]) if response.get("deleted") else None

    def watch_changes(self, node: Node, prefix: str, revision: int) -> Iterator[Change | Progress]:
        keys = {"key": to_base64(prefix), "range_end": to_base64(prefix[:-1] + chr(ord(prefix[-1]) + 1))}
        requests: list[Any] = [{"create_request": {**keys, "start_revision": revision, "progress_notify": True}}]
        if self.settings.get("request_progress") == "true":
            requests.append({"progress_request": {}})
        body = "".join(map(json.dumps, requests)).encode()
        yield from parse_watch_responses(http_stream(node, "POST", "/v3/watch", body))

    def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
        return self.swap(node, key, {"target": "VALUE", "value": to_base64(expected)}, value)

    def append(self, node: Node, key: str, element: str) -> None:
        """Reads the list and writes it back with the new element. Starts over after a conflicting update."""
        for _ in range(TRIES):
            entries = self.call(node, "kv/range", {"key": to_base64(key)}).get("kvs")
            elements = json.loads(b64decode(entries[0]["value"])) if entries else []
            revision = entries[0]["mod_revision"] if entries else "0"
            if self.swap(node, key, {"target": "MOD", "mod_revision": revision}, json.dumps([*elements, element])):
                return
        raise NotDone("too many conflicting updates", final=True)

    def elements(self, node: Node, key: str) -> list[str]:
        value = self.read(node, key)
        return list(json.loads(value)) if value else []

    def local_state(self, node: Node) -> dict[str, Any]:
        """Returns the keys and values that one node holds.

        Keys with a lease are left out, because they may expire between the reads of two nodes.
        """
        everything = {"key": to_base64("\0"), "range_end": to_base64("\0"), "serializable": True}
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
        response = http_request(node, "POST", "/v3/maintenance/snapshot", {})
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
        """Writes `value` to the key if a condition holds, and returns whether the write happened.

        `met` is the condition, given as the fields of a `compare` clause in an etcd transaction.
        """
        compare = {"key": to_base64(key), "result": "EQUAL", **met}
        put = {"requestPut": {"key": to_base64(key), "value": to_base64(value)}}
        return bool(self.call(node, "kv/txn", {"compare": [compare], "success": [put]}).get("succeeded"))

    def call(self, node: Node, path: str, body: Any) -> Any:
        """Calls etcd's JSON API and returns the response. An error status raises OSError (outcome unknown)."""
        response = http_request(node, "POST", f"/v3/{path}", body)
        if response.status != 200:
            raise OSError(error_message(response))
        return response.json


class EtcdSerializable(Etcd):
    """etcd with serializable reads: each node serves reads from its local state."""

    serializable = True


class EtcdLock(Etcd):
    """Protects list updates with etcd's lock, without a fencing token.

    This is unsafe: the lock's lease may expire while its holder is paused.
    """

    # Make faults 2.5 times as long as usual, so that a lock's lease expires while a node is paused.
    time_scale = 2.5

    def append(self, node: Node, key: str, element: str) -> None:
        node = replace(node, seconds=LOCK_SECONDS)
        with self.held(node, key):
            elements = [*self.elements(node, key), element]
            time.sleep(0.02)
            self.write(node, key, json.dumps(elements))

    @contextmanager
    def held(self, node: Node, key: str) -> Iterator[None]:
        """Holds an etcd lock on `key` during a `with` block. A background thread keeps renewing the lock's lease."""
        lease = self.call(node, "lease/grant", {"TTL": LEASE_SECONDS})["ID"]
        is_released = threading.Event()

        def keep_lease_alive() -> None:
            while not is_released.wait(LEASE_SECONDS / 4):
                try:
                    self.call(node, "lease/keepalive", {"ID": lease})
                except Exception:  # noqa: BLE001 - After any error, the lease is left to expire.
                    return

        threading.Thread(target=keep_lease_alive, daemon=True).start()
        try:
            lock = self.call(node, "lock/lock", {"name": to_base64(f"lock-{key}"), "lease": lease})["key"]
            yield
            self.call(node, "lock/unlock", {"key": lock})
        finally:
            is_released.set()


# Subclasses that were written for earlier releases may import this name.
text = to_base64

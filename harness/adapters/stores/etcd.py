"""The adapter for etcd, through its JSON gateway, which needs no library.

Two variants test common uses with weaker guarantees: serializable reads, and etcd's lock without fencing.
"""

from __future__ import annotations

import json
import re
import subprocess
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from http.client import HTTPException
from typing import Any
from urllib.parse import urlsplit

from splitbrain.harness.adapters.api import HttpResponse, Members, Node, NotDone, http_request
from splitbrain.harness.adapters.preparation.executable import resolve_store_executable_path
from splitbrain.harness.adapters.protocol_clients.etcd.basic import BasicOperations
from splitbrain.harness.adapters.protocol_clients.etcd.extended import POLL_TIMEOUT_SECONDS, ExtendedOperations
from splitbrain.harness.adapters.protocol_clients.etcd.messages import (
    Message,
    build_watch_requests,
    raise_if_definite,
    read_watch_events,
    to_base64,
)
from splitbrain.harness.adapters.protocols.administration import SupportsJoin, SupportsMembership
from splitbrain.harness.adapters.watch_api import Change, Progress, SupportsWatch, http_stream

PEER_PORT = 2380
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
# etcd 3.7 knows only the names without EXPERIMENTAL, and 3.6 refuses to get both.
FIRST_VERSION_WITHOUT_EXPERIMENTAL = (3, 7)


def has_experimental_variables(program: str) -> bool:
    """Returns True if the program does not tell its version."""
    with suppress(OSError, subprocess.TimeoutExpired):
        output = subprocess.run([program, "--version"], capture_output=True, check=False, timeout=60).stdout
        if version := re.search(rb"etcd Version: (\d+)\.(\d+)", output):
            return tuple(map(int, version.groups())) < FIRST_VERSION_WITHOUT_EXPERIMENTAL
    return True


def error_message(response: HttpResponse) -> str:
    """Returns the message of an error response. etcd 3.6 has only `message`; older versions also have `error`."""
    try:
        body = response.json
    except ValueError:  # The HTTP server in front of the gateway reports its errors in plain text.
        return f"{response.status} {response.content.decode(errors='replace').strip()}"
    return str(body.get("message") or body.get("error") or response.status)


def parse_watch_responses(lines: Iterable[bytes]) -> Iterator[Change | Progress]:
    return read_watch_events(read_stream_result(json.loads(line)) for line in lines)


def read_stream_result(response: Message) -> Message:
    """Unwraps one response of a streaming method. The gateway reports its errors with status 200."""
    if "result" not in response:
        raise OSError(response.get("error", response).get("message"))
    return dict(response["result"])


class Etcd(BasicOperations, SupportsWatch):
    """etcd with its default, linearizable reads. Users subclass it, so new operations go into `EtcdExtended`."""

    packages: Sequence[str] = ("etcd-server",)
    environment: Mapping[str, str] = {"ETCD_UNSUPPORTED_ARCH": "arm64"}
    survives_minority_loss = True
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
    _external_maintenance = ()  # All of it acts on the whole store.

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
        resolved = resolve_store_executable_path(self.settings)
        program = {**self.settings, **resolved}.get("program", "etcd")
        if variables and self.settings.get("cluster") == "local" and not has_experimental_variables(program):
            variables = {name.replace("_EXPERIMENTAL", ""): value for name, value in variables.items()}
        if variables and callable(self.environment):
            raise TypeError(f"the method `environment` of {type(self).__name__} has to set {', '.join(variables)}")
        if variables:
            self.environment = {**self.environment, **variables}
        return resolved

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

    def watch_changes(self, node: Node, prefix: str, revision: int) -> Iterator[Change | Progress]:
        request_progress = self.settings.get("request_progress") == "true"
        requests = build_watch_requests(prefix, revision, request_progress=request_progress)
        body = "".join(map(json.dumps, requests)).encode()
        yield from parse_watch_responses(http_stream(node, "POST", "/v3/watch", body))

    def download_snapshot(self, node: Node) -> None:
        """Streams the database file, as `etcdctl snapshot save` does."""
        response = http_request(node, "POST", "/v3/maintenance/snapshot", {})
        if response.status != 200:
            raise OSError(error_message(response))

    def call(self, node: Node, path: str, body: Any) -> Any:
        """Calls etcd's JSON API and returns the response. An error status raises OSError (outcome unknown)."""
        response = http_request(node, "POST", f"/v3/{path}", body)
        if response.status != 200:
            raise OSError(error_message(response))
        return response.json


class EtcdExtended(Etcd, ExtendedOperations, SupportsMembership, SupportsJoin):
    """`--system etcd`: adds ordered keys, leases, leadership transfers and changes of members."""

    removal_is_final = True
    # `ordered` and `lease` show known bugs of etcd 3.4, which would fail commands that were written for a release.
    _workload_groups = (("register",), ("append",), ("kv",))
    # The check refuses changes for five seconds after any member has reconnected, which is most of a run.
    environment: Mapping[str, str] = {**Etcd.environment, "ETCD_STRICT_RECONFIG_CHECK": "false"}

    def call(self, node: Node, path: str, body: Any) -> Any:
        try:
            response = super().call(node, path, body)
            return read_stream_result(response) if path == "lease/keepalive" else response
        except OSError as error:
            raise_if_definite(str(error))
            raise

    def cluster_members(self, node: Node, *, nodes: Sequence[Node] = ()) -> Members:
        # Listing the alarms goes through the log, so every change that was proposed before it has been applied.
        self.call(node, "maintenance/alarm", {"action": "GET"})
        index = int(self.call(node, "maintenance/status", {})["raftIndex"])
        members = self._list_members(node, nodes)
        learners = [name for name, member in members.items() if member.get("isLearner")]
        return Members(index, settled=True, voters=sorted(members.keys() - learners), learners=learners)

    def change_members(self, node: Node, voters: list[str], learners: list[str], *, nodes: Sequence[Node] = ()) -> None:
        """Makes the next change of one member. A new voter begins as a learner, and no voter becomes one."""
        members = self._list_members(node, nodes)
        current_learners = {name for name, member in members.items() if member.get("isLearner")}
        leaving = sorted(members.keys() - voters - current_learners.intersection(learners))
        missing = [other for other in nodes if other.name in (*voters, *learners) and other.name not in members]
        if node.name in leaving and len(members) - len(current_learners) == 2:
            # The leader exits once it is removed. If the other voter missed the commit, it could never be elected.
            self.transfer_leadership(node, "", nodes=nodes)
        elif leaving:
            self.call(node, "cluster/member/remove", {"ID": members[leaving[0]]["ID"]})
        elif promoted := current_learners.intersection(voters):
            self.call(node, "cluster/member/promote", {"ID": members[min(promoted)]["ID"]})
        elif missing:
            peer_url = f"http://{missing[0].host}:{PEER_PORT}"
            self.call(node, "cluster/member/add", {"peerURLs": [peer_url], "isLearner": True})

    def join(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        """Returns the command of a node that has just been added. It has to name exactly the current members."""
        for peer in (replace(other, seconds=POLL_TIMEOUT_SECONDS) for other in nodes):
            with suppress(OSError, HTTPException, NotDone):
                if self.is_leader(peer) and node.name in (names := self._list_members(peer, nodes)):
                    members = [other for other in nodes if other.name in names]
                    return [*self.command(node, members), "--initial-cluster-state", "existing"]
        raise OSError(f"no leader lists {node.name} as a member")

    def _list_members(self, node: Node, nodes: Sequence[Node]) -> dict[str, Message]:
        # A member has no name until it has started.
        names = {other.host: other.name for other in nodes}
        members = self.call(node, "cluster/member/list", {})["members"]
        return {names[urlsplit(member["peerURLs"][0]).hostname]: member for member in members}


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

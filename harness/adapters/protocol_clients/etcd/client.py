"""The protocol client for etcd and compatible stores. It speaks gRPC, since many of them have no JSON gateway."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from functools import cached_property
from typing import Any

from splitbrain.harness.adapters.api import AllNodes, Node, NotDone, RolledBack
from splitbrain.harness.adapters.clients.statements import record_request_kind
from splitbrain.harness.adapters.protocol_clients.base import SETUP_REQUEST_SECONDS, Probe, ProtocolClient, Unsupported
from splitbrain.harness.adapters.protocol_clients.etcd.channels import ChannelPool
from splitbrain.harness.adapters.protocol_clients.etcd.extended import HARMLESS_REQUESTS, ExtendedOperations
from splitbrain.harness.adapters.protocol_clients.etcd.messages import (
    build_watch_requests,
    decode_list,
    read_watch_events,
    to_base64,
)
from splitbrain.harness.adapters.protocol_clients.etcd.ordered import SPELLINGS
from splitbrain.harness.adapters.protocol_clients.etcd.probes import detect_refusal, list_ordered_probes
from splitbrain.harness.adapters.protocols.ordered import Condition, Get, Put, Transaction
from splitbrain.harness.adapters.watch_api import Change, Progress, SupportsWatch

PROGRESS_REQUEST = "etcd:progress-request"
BEGIN_POLL_SECONDS = 0.1
PROBE_TTL_SECONDS = 10
LOGIN_ERRORS = ("authentication failed", "authentication is not enabled", "user name is empty", "permission denied")


class Etcd(ExtendedOperations, ProtocolClient, SupportsWatch):
    """A store that speaks etcd's v3 API. docs/protocols.md is the guide."""

    user = "root"
    password = ""
    """If it is empty, the client does not log in."""
    _workload_groups = (
        ("ordered",),
        ("register", "read-write"),
        ("txn-list-append", "append"),
        ("watch",),
        ("lease",),
    )
    ordered_requests: Sequence[str] = (*ExtendedOperations.ordered_requests, "value:large")
    request_kinds: Mapping[str, str] = {**SPELLINGS, PROGRESS_REQUEST: "a new watch asks for a progress notification"}
    _harmless_requests = (*HARMLESS_REQUESTS, PROGRESS_REQUEST)
    maintenance: Sequence[str] = ("compact", "defragment", "download_snapshot")
    _external_maintenance = ()  # All of it acts on the whole store.

    @cached_property
    def _channels(self) -> ChannelPool:
        return ChannelPool(self.user, self.password)

    def call(self, node: Node, path: str, body: Any) -> Any:
        return self._channels.call(node, path, body)

    def begin(self, nodes: AllNodes) -> None:
        """Waits until every node serves reads."""
        deadline = time.monotonic() + nodes[0].seconds - SETUP_REQUEST_SECONDS
        waiting = [replace(node, seconds=SETUP_REQUEST_SECONDS) for node in nodes if node.serves_clients]
        while waiting:
            try:
                self.call(waiting[-1], "kv/range", {"key": to_base64(f"{self.run_prefix}probe")})
                waiting.pop()
            except (OSError, NotDone) as error:
                if any(text in str(error) for text in LOGIN_ERRORS):
                    raise OSError(f"{error}; check the adapter's `user` and `password`") from error
                if time.monotonic() > deadline:
                    raise OSError(f"{waiting[-1].address} does not serve etcd's API: {error}") from error
                time.sleep(BEGIN_POLL_SECONDS)

    def transact(self, node: Node, steps: list[Any], lists: bool) -> list[Any]:  # noqa: FBT001
        """Reads all keys at once, runs the steps on that copy, and commits unless one of the keys has changed."""
        keys = list(dict.fromkeys(key for _, key, _ in steps))
        try:
            snapshot = self._send_ordered(node, Transaction([], [Get(key) for key in keys], []))
        except OSError as error:
            raise NotDone(f"before the update: {error}") from error
        values: dict[str, Any] = {}
        guards = {key: Condition(key, exists=False) for key in keys}
        for key, reply in zip(keys, snapshot.replies, strict=True):
            for _, value, version in reply.entries:
                values[key] = decode_list(value) if lists else value
                guards[key] = Condition(key, version=version)
        puts, completed_steps = {}, []
        for kind, key, value in steps:
            if kind != "r":
                values[key] = [*values.get(key, ()), value] if lists else value
                puts[key] = Put(key, json.dumps(values[key]) if lists else value)
            completed_steps.append([kind, key, values.get(key, [] if lists else None) if kind == "r" else value])
        if puts and not self._send_ordered(node, Transaction(list(guards.values()), list(puts.values()), [])).applied:
            raise RolledBack("conflict")
        return completed_steps

    def watch_changes(self, node: Node, prefix: str, revision: int) -> Iterator[Change | Progress]:
        request_progress = PROGRESS_REQUEST not in self.settings.get("disabled_requests", ())
        if request_progress:
            record_request_kind(PROGRESS_REQUEST)
        requests = build_watch_requests(prefix, revision, request_progress=request_progress)
        with closing(self._channels.stream(node, "watch", requests)) as responses:
            yield from read_watch_events(responses)

    def download_snapshot(self, node: Node) -> None:
        for _ in self._channels.stream(node, "maintenance/snapshot", [{}]):
            pass

    def list_client_caveats(self, node: Node) -> list[str]:
        caveats = super().list_client_caveats(node)
        if self.password:
            caveats.append("each new connection logs in, which makes etcd commit an entry and may hide a stale read")
        return caveats

    def list_probes(self) -> Mapping[str, Probe]:
        probes: dict[str, Probe] = {
            **list_ordered_probes(self._send_ordered),
            "cas": lambda node, key: self.cas(node, key, "1", "2"),
            "append": lambda node, key: self.append(node, key, "1"),
            "transact": lambda node, key: self.transact(node, [["w", key, "1"], ["w", f"{key}a", "2"]], lists=False),
            "watch_changes": self._probe_watch,
            "lease_grant": self._probe_lease,
            "lease_revoke": self.lease_revoke,
            "write:if-absent": lambda node, key: self.lease_put_if_absent(node, key, "1", None),
            "read:exists": self.lease_key_exists,
            "is_leader": self._probe_leader,
            "local_state": lambda node, _key: self.local_state(node),
            "transfer_leadership": self._probe_transfer,
        }
        if not self.is_external:  # These act on the whole store.
            probes["compact"] = lambda node, _key: self.compact(node)
            probes["defragment"] = lambda node, _key: self.defragment(node)
            probes["download_snapshot"] = lambda node, _key: self.download_snapshot(node)
        return {name: detect_refusal(probe) for name, probe in probes.items()}

    def _probe_watch(self, node: Node, key: str) -> None:
        requests = build_watch_requests(key, 0, request_progress=False)
        with closing(self._channels.stream(node, "watch", requests)) as responses:
            next(responses)

    def _probe_lease(self, node: Node, key: str) -> None:
        lease_id = self._derive_lease_id(key)
        if self.call(node, "lease/grant", {"ID": lease_id, "TTL": PROBE_TTL_SECONDS}).get("ID") != lease_id:
            raise Unsupported("the server does not let clients choose a lease's ID")
        self.lease_renew(node, key)

    def _probe_leader(self, node: Node, _key: str) -> None:
        if "member_id" not in self.call(node, "maintenance/status", {}).get("header", ()):
            raise Unsupported("the server's status has no member ID")

    def _probe_transfer(self, node: Node, key: str) -> None:
        self._probe_leader(node, key)
        if self.is_external:  # A compatible store might take the ID for "any member".
            return
        try:
            self.call(node, "maintenance/transfer-leadership", {"targetID": 0})  # No member has this ID.
        except OSError as error:
            if not str(error).endswith(("not leader", "bad leader transferee")):
                raise

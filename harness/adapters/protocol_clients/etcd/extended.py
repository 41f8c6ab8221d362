"""Ordered keys, leases and leadership transfers: the operations to which a subclass has to opt in."""

from __future__ import annotations

import hashlib
import zlib
from base64 import b64decode
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from http.client import HTTPException
from typing import Any

from splitbrain.harness.adapters.api import Node, NotDone
from splitbrain.harness.adapters.bystanders import HARMLESS_ORDERED_REQUESTS, Capacity
from splitbrain.harness.adapters.protocol_clients.base import get_run_prefix
from splitbrain.harness.adapters.protocol_clients.etcd.basic import BasicOperations
from splitbrain.harness.adapters.protocol_clients.etcd.messages import (
    COMPACTED,
    LEASE_NOT_FOUND,
    Message,
    encode_prefix,
    read_value,
    to_base64,
)
from splitbrain.harness.adapters.protocol_clients.etcd.ordered import (
    FILTERED,
    INEQUALITY,
    METHODS,
    NESTED,
    SPELLINGS,
    decode_step,
    decode_transaction,
    encode_step,
    encode_transaction,
)
from splitbrain.harness.adapters.protocol_clients.etcd.quota import fetch_quota_bytes
from splitbrain.harness.adapters.protocols.administration import SupportsLeadershipTransfer
from splitbrain.harness.adapters.protocols.leases import SupportsLeaseRequests, SupportsLeaseRevocation, SupportsLeases
from splitbrain.harness.adapters.protocols.ordered import (
    Delete,
    Put,
    Reply,
    Step,
    SupportsOrdered,
    SupportsOrderedCompact,
    SupportsOrderedDelete,
    SupportsOrderedDeleteRange,
    SupportsOrderedScan,
    SupportsOrderedTransaction,
    Transaction,
)
from splitbrain.harness.adapters.watch_api import Compacted

POLL_TIMEOUT_SECONDS = 0.3
REQUESTS_PER_SPELLING = 5
ORDERED_VARIANTS = {
    "get": ("old", "keys-only"),
    "put": ("if-absent", "if-exists", "if-version", "if-value", "previous"),
    "delete": ("if-version", "if-value", "previous"),
    "scan": ("range", "after", "limit", "paged", "reverse", "keys-only", "count", "old"),
    "delete-range": ("range", "previous"),
    "transaction": ("if-absent", "if-exists", "if-version", "if-value", "else", "scan", "delete-range", "old"),
    "key": ("nested",),
}
# Not `transaction:old`: if anybody compacts that revision, the members of etcd 3.4.23 diverge for good.
HARMLESS_REQUESTS = (*HARMLESS_ORDERED_REQUESTS, NESTED, FILTERED, INEQUALITY)
UNCHECKED_BY_WORKLOAD = {
    "ordered": "create_revision, version, lease, values that it did not ask for, and its gets in empty transactions",
    "watch": "progress notifications before a watch is confirmed",
    "lease": "keys with a lease when it compares replicas",
    **dict.fromkeys(("append", "sessions", "set"), "the read before an append, which it repeats after a conflict"),
    **dict.fromkeys(("txn-list-append", "txn-rw-register"), "the reads of a transaction that ends in a conflict"),
}


class ExtendedOperations(
    BasicOperations,
    SupportsOrdered,
    SupportsOrderedDelete,
    SupportsOrderedScan,
    SupportsOrderedDeleteRange,
    SupportsOrderedTransaction,
    SupportsOrderedCompact,
    SupportsLeases,
    SupportsLeaseRequests,
    SupportsLeaseRevocation,
    SupportsLeadershipTransfer,
):
    """Needs a `call` that raises `NotDone` for definite errors."""

    has_revisions = True
    scans_are_atomic = True
    ordered_requests: Sequence[str] = tuple(f"{f}:{name}" for f, names in ORDERED_VARIANTS.items() for name in names)
    request_kinds: Mapping[str, str] = SPELLINGS
    _harmless_requests: Sequence[str] = HARMLESS_REQUESTS

    @cached_property
    def _quota_by_node(self) -> dict[str, int]:
        return {}

    def measure_capacity(self, node: Node) -> Capacity:
        status = self.call(node, "maintenance/status", {})
        if "NOSPACE" in str(status.get("errors")):
            return Capacity(free_bytes=0)
        if node.name not in self._quota_by_node:
            self._quota_by_node[node.name] = fetch_quota_bytes(node)
        quota = self._quota_by_node[node.name]
        return Capacity(quota - int(status.get("dbSize", 0)) if quota else None)

    def list_client_caveats(self, node: Node) -> list[str]:
        workloads = self.settings.get("workloads", ())
        parts = dict.fromkeys(part for name, part in UNCHECKED_BY_WORKLOAD.items() if name in workloads)
        return [f"the client does not check {'; '.join(parts)}"] if parts else []

    def _send_in_any_spelling(self, node: Node, request: Step | Transaction) -> Reply:
        # The choice depends on the operation alone, so that a replay repeats it.
        client = node.client.removeprefix(get_run_prefix(self.settings))
        spellings = [
            name
            for name in SPELLINGS
            if zlib.crc32(f"{name} {client} {node.operation}".encode()) % REQUESTS_PER_SPELLING == 0
            and name not in self.settings.get("disabled_requests", ())
        ]
        return self._send_ordered(node, request, spellings)

    ordered_get = ordered_put = ordered_delete = _send_in_any_spelling
    ordered_scan = ordered_delete_range = ordered_transaction = _send_in_any_spelling

    def ordered_compact(self, node: Node, revision: int) -> Reply:
        self._call_with_revisions(node, "kv/compaction", {"revision": revision})
        return Reply()

    def _send_ordered(self, node: Node, request: Step | Transaction, spellings: Collection[str] = ()) -> Reply:
        if isinstance(request, Transaction):
            response = self._call_with_revisions(node, "kv/txn", encode_transaction(request, spellings))
            return decode_transaction(request, response, spellings)
        if isinstance(request, Put | Delete) and request.condition:
            reply = self._send_ordered(node, Transaction([request.condition], [request], []), spellings)
            return reply.replies[0] if reply.applied else reply
        path = f"kv/{METHODS[type(request)].replace('_', '')}"
        response = self._call_with_revisions(node, path, encode_step(request, spellings))
        return decode_step(request, response, int(response["header"]["revision"]))

    def _call_with_revisions(self, node: Node, path: str, body: Message) -> Any:
        try:
            return self.call(node, path, body)
        except OSError as error:
            if COMPACTED in str(error):
                raise Compacted(0) from error
            raise

    def lease_grant(self, node: Node, lease: str, ttl: int) -> int:
        return int(self.call(node, "lease/grant", {"ID": self._derive_lease_id(lease), "TTL": ttl})["TTL"])

    def lease_renew(self, node: Node, lease: str) -> int | None:
        ttl = int(self.call(node, "lease/keepalive", {"ID": self._derive_lease_id(lease)}).get("TTL", 0))
        return ttl if ttl > 0 else None

    def lease_revoke(self, node: Node, lease: str) -> bool:
        try:
            self.call(node, "lease/revoke", {"ID": self._derive_lease_id(lease)})
        except NotDone as error:
            if str(error) == LEASE_NOT_FOUND:
                return False
            raise
        return True

    def lease_put(self, node: Node, key: str, value: str, lease: str | None) -> None:
        self.call(node, "kv/put", self._encode_leased_put(key, value, lease))

    def lease_put_if_absent(self, node: Node, key: str, value: str, lease: str | None) -> bool:
        is_missing = {"key": to_base64(key), "target": "CREATE", "create_revision": 0}
        put = {"request_put": self._encode_leased_put(key, value, lease)}
        return bool(self.call(node, "kv/txn", {"compare": [is_missing], "success": [put]}).get("succeeded"))

    def _encode_leased_put(self, key: str, value: str, lease: str | None) -> Message:
        lease_id = "0" if lease is None else self._derive_lease_id(lease)
        return {"key": to_base64(key), "value": to_base64(value), "lease": lease_id}

    def lease_key_exists(self, node: Node, key: str) -> bool:
        return int(self.call(node, "kv/range", {"key": to_base64(key), "count_only": True}).get("count", 0)) > 0

    def lease_scan(self, node: Node, prefix: str) -> list[bytes]:
        return [b64decode(entry["key"]) for entry in self.call(node, "kv/range", encode_prefix(prefix)).get("kvs", ())]

    def lease_get(self, node: Node, key: str) -> str | None:
        return read_value(self.call(node, "kv/range", {"key": to_base64(key)}))

    def _derive_lease_id(self, lease: str) -> str:
        digest = hashlib.blake2b(f"{self.settings.get('run')} {lease}".encode(), digest_size=8).digest()
        return str(int.from_bytes(digest) >> 1)

    def transfer_leadership(self, node: Node, transferee: str, *, nodes: Sequence[Node] = ()) -> str | None:
        if transferee == node.name:
            return transferee
        position = nodes.index(node)
        for heir in (*nodes[position + 1 :], *nodes[:position]):
            if heir.role != node.role or transferee not in {"", heir.name}:
                continue
            try:
                status = self.call(replace(heir, seconds=POLL_TIMEOUT_SECONDS), "maintenance/status", {})
            except (OSError, HTTPException, NotDone):
                continue
            if not status.get("isLearner"):
                self.call(node, "maintenance/transfer-leadership", {"targetID": status["header"]["member_id"]})
                return heir.name
        return None

"""Registers, lists, leader detection and maintenance.

Users' subclasses of the shipped adapter inherit all of this, so new operations belong in `extended`.
"""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from splitbrain.harness.adapters.api import Node, RolledBack, System
from splitbrain.harness.adapters.protocol_clients.base import get_run_prefix
from splitbrain.harness.adapters.protocol_clients.etcd.messages import (
    COMPACTED,
    decode_list,
    encode_prefix,
    read_value,
    to_base64,
)
from splitbrain.harness.adapters.protocols.administration import SupportsLocalState

TRANSFER_TIMEOUT_SECONDS = 3.0  # If another node wins, etcd never responds.
TRIES = 100  # An append makes at most this many attempts if other clients keep changing the list.


class BasicOperations(System, SupportsLocalState):
    port = 2379
    serializable = False

    def call(self, node: Node, path: str, body: Any) -> Any:
        """Sends one request. `path` names the method as etcd's gateway does, such as "kv/range"."""
        raise NotImplementedError

    def is_leader(self, node: Node) -> int:
        status = self.call(node, "maintenance/status", {})
        if "leader" not in status or status["leader"] != status["header"].get("member_id"):
            return 0
        return int(status.get("raftTerm", 0)) or True

    def read(self, node: Node, key: str) -> str | None:
        return read_value(self.call(node, "kv/range", {"key": to_base64(key), "serializable": self.serializable}))

    def write(self, node: Node, key: str, value: str) -> int | None:
        return int(self.call(node, "kv/put", {"key": to_base64(key), "value": to_base64(value)})["header"]["revision"])

    def delete(self, node: Node, key: str) -> int | None:
        response = self.call(node, "kv/deleterange", {"key": to_base64(key)})
        return int(response["header"]["revision"]) if response.get("deleted") else None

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
        raise RolledBack("too many conflicting updates")

    def elements(self, node: Node, key: str) -> list[str]:
        return decode_list(self.read(node, key))

    def local_state(self, node: Node) -> dict[str, Any]:
        """Returns the keys and values that one node holds.

        Keys with a lease are left out, because they may expire between the reads of two nodes.
        """
        everything = {**encode_prefix(get_run_prefix(self.settings)), "serializable": True}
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
            if COMPACTED in str(error):
                return False
            raise
        return True

    def defragment(self, node: Node) -> None:
        self.call(node, "maintenance/defragment", {})

    def move_leader(self, node: Node) -> bool:
        """Transfers the leadership to the next member, if this node is the leader."""
        status = self.call(node, "maintenance/status", {})
        members = sorted(member["ID"] for member in self.call(node, "cluster/member/list", {})["members"])
        if status.get("leader") != status["header"]["member_id"] or len(members) == 1:
            return False
        successor = members[(members.index(status["leader"]) + 1) % len(members)]
        node = replace(node, seconds=min(node.seconds, TRANSFER_TIMEOUT_SECONDS))
        self.call(node, "maintenance/transfer-leadership", {"targetID": successor})
        return True

    def swap(self, node: Node, key: str, met: Mapping[str, str], value: str) -> bool:
        """Writes `value` to the key if a condition holds, and returns whether the write happened.

        `met` is the condition, given as the fields of a `compare` clause in an etcd transaction.
        """
        compare = {"key": to_base64(key), "result": "EQUAL", **met}
        put = {"requestPut": {"key": to_base64(key), "value": to_base64(value)}}
        return bool(self.call(node, "kv/txn", {"compare": [compare], "success": [put]}).get("succeeded"))

"""The adapters of `states.py`: two stores that take frequent snapshots, and keep a log of each node beside its data.

Clients add a line to that log for each read that the node has served, and for each update that the cluster has
acknowledged. So one file orders all events of a node, whatever a fault does to its clock.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from splitbrain.stores import Etcd
from splitbrain.systems import Node

if TYPE_CHECKING:
    from benchmarks.black_box_store import BlackBoxStore
else:
    from black_box_store import BlackBoxStore  # The measured revision has a package `benchmarks` of its own.

SNAPSHOT_ENTRIES = 100
KEPT_ENTRIES = 50


def find_log(node: Node) -> Path:
    return node.data.with_name("states.txt")


def log_read(node: Node) -> None:
    with find_log(node).open("ab", buffering=0) as log:
        log.write(b"read\n")


def log_update(node: Node) -> None:
    own_log = find_log(node)
    for path in own_log.parents[1].glob(f"*/{own_log.name}"):
        with path.open("ab", buffering=0) as log:
            log.write(b"update\n")


class LoggedBlackBox(BlackBoxStore):
    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        limits = f"snapshot_entries={SNAPSHOT_ENTRIES},kept_entries={KEPT_ENTRIES}"
        return [*super().command(node, nodes), "--limits", limits, "--events", find_log(node)]

    def read(self, node: Node, key: str) -> Any:
        value = super().read(node, key)
        log_read(node)
        return value

    def update(self, node: Node, method: str, path: str, body: Any = None) -> Any:
        response = super().update(node, method, path, body)
        log_update(node)
        return response


class LoggedEtcd(Etcd):
    settings: Mapping[str, Any] = {**Etcd.settings, "snapshot_count": SNAPSHOT_ENTRIES, "pre_vote": "true"}
    varied: Mapping[str, Sequence[Any]] = {}

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return [*super().command(node, nodes), "--log-level", "info", "--log-outputs", f"stderr,{find_log(node)}"]

    def read(self, node: Node, key: str) -> str | None:
        value = super().read(node, key)
        log_read(node)
        return value

    def call(self, node: Node, path: str, body: Any) -> Any:
        response = super().call(node, path, body)
        if path in {"kv/put", "kv/deleterange", "kv/txn"}:
            log_update(node)
        return response

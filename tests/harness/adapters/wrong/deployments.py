"""Adapters of stores that are not one leader with followers. All are correct, except the last one."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone


class Sharded(Right):
    """Each of three nodes serves a third of the keys, and redirects requests for the others."""

    environment: Mapping[str, str] = {"SHARDS": "3"}

    def write(self, node: Node, key: str, value: str) -> None:
        """Takes two round trips, like a write that then waits for its replication."""
        super().write(node, key, value)
        self.call(node, "health", "")


class Busy(Right):
    """The store rejects concurrent updates, and the adapter reports that as an unknown outcome."""

    environment: Mapping[str, str] = {"LOCK_SECONDS": "0.03"}

    def call(self, node: Node, action: str, key: str, **body: str) -> Any:
        try:
            return super().call(node, action, key, **body)
        except OSError as error:
            if str(error) == "503":
                raise OSError("database is locked") from error
            raise


class FourthServes(Right):
    """Only n4 accepts clients."""

    environment: Mapping[str, str] = {"PRIMARY": "n4"}

    def connect(self, node: Node, nodes: Sequence[Node]) -> Node:
        if node.number != 4:
            raise NotDone("not a front end")
        return node


class ShardedDeniesTimeouts(Sharded):
    def call(self, node: Node, action: str, key: str, **body: str) -> Any:
        try:
            return super().call(node, action, key, **body)
        except TimeoutError as error:
            raise NotDone("timeout") from error

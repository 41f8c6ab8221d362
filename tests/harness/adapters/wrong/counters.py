"""Counters of the small store, and nothing else."""

from __future__ import annotations

from right import Right

from splitbrain.harness.adapters.api import Node, System


class One(System):
    """Is not wrong: it has one counter, whatever the key."""

    port = Right.port
    command, leads, call = Right.command, Right.leads, Right.call

    def increase(self, node: Node, _key: str, amount: int) -> None:
        self.call(node, "append", "all", element=str(amount))

    def total(self, node: Node, _key: str) -> int:
        answer = self.call(node, "get", "all")
        return 0 if answer.status == 404 else sum(map(int, answer.json["value"]))

"""Not wrong: the adapter of a store that has nothing but sets."""

from __future__ import annotations

from right import Right

from splitbrain.harness.adapters.api import Node, System


class Sets(System):
    port = Right.port
    command, leads, call = Right.command, Right.leads, Right.call

    def add(self, node: Node, key: str, element: str) -> None:
        self.call(node, "append", key, element=element)

    def members(self, node: Node, key: str) -> set[str]:
        answer = self.call(node, "get", key)
        return set() if answer.status == 404 else set(answer.json["value"])

"""A correct adapter that offers only sets."""

from __future__ import annotations

from right import Right

from splitbrain.harness.adapters.api import Node, System


class Sets(System):
    port = Right.port
    command, is_leader, call = Right.command, Right.is_leader, Right.call

    def add(self, node: Node, key: str, element: str) -> None:
        self.call(node, "append", key, element=element)

    def members(self, node: Node, key: str) -> set[str]:
        response = self.call(node, "get", key)
        return set() if response.status == 404 else set(response.json["value"])

"""A correct adapter that offers only counters."""

from __future__ import annotations

from right import Right

from splitbrain.harness.adapters.api import Node, System


class SingleCounter(System):
    """Uses the same counter for all keys."""

    port = Right.port
    command, is_leader, call = Right.command, Right.is_leader, Right.call

    def increase(self, node: Node, _key: str, amount: int) -> None:
        self.call(node, "append", "all", element=str(amount))

    def total(self, node: Node, _key: str) -> int:
        response = self.call(node, "get", "all")
        return 0 if response.status == 404 else sum(map(int, response.json["value"]))

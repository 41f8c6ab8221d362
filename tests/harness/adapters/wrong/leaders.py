"""What is said of leaders without asking them."""

from __future__ import annotations

from right import Right

from splitbrain.harness.adapters.api import Node


class All(Right):
    def leads(self, node: Node) -> int:
        return self.call(node, "health", "").status == 200


class First(Right):
    """Right, as long as nobody kills it."""

    def leads(self, node: Node) -> int:
        return node.number == 1


class Nobody(Right):
    def leads(self, node: Node) -> int:
        return self.call(node, "health", "").json["leader"] == node.name

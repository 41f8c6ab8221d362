"""Wrong adapters whose `is_leader` does not report the node's real role."""

from __future__ import annotations

from right import Right

from splitbrain.harness.adapters.api import Node


class EveryNodeIsLeader(Right):
    def is_leader(self, node: Node) -> int:
        return self.call(node, "health", "").status == 200


class FirstNodeIsAlwaysLeader(Right):
    """Gives the correct result until the first node is killed."""

    def is_leader(self, node: Node) -> int:
        return node.number == 1


class NoNodeIsLeader(Right):
    def is_leader(self, node: Node) -> int:
        return self.call(node, "health", "").json["leader"] == node.name

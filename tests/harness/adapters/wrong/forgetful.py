"""Nodes that come back without their data."""

from __future__ import annotations

from collections.abc import Sequence

from right import Right

from splitbrain.harness.adapters.api import Node


class Fresh(Right):
    """Each start has a folder of its own."""

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        *program, _ = super().command(node, nodes)
        return ["sh", "-c", f"exec {' '.join(map(str, program))} $(mktemp -d)"]


class Tidy(Right):
    """Clears away what an earlier run may have left."""

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        program = " ".join(map(str, super().command(node, nodes)))
        return ["sh", "-c", f"rm -rf {node.data}/*; exec {program}"]


class InMemory(Fresh):
    """Is not wrong: it says that nothing is kept."""

    durable = False

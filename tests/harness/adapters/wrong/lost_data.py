"""Adapters whose nodes restart without their data."""

from __future__ import annotations

from collections.abc import Sequence

from right import Right

from splitbrain.harness.adapters.api import Node


class NewFolderOnRestart(Right):
    """Gives the node a new data directory at each start."""

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        *program, _ = super().command(node, nodes)
        return ["sh", "-c", f"exec {' '.join(map(str, program))} $(mktemp -d)"]


class WipesFolderOnRestart(Right):
    """Empties the data directory at each start."""

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        program = " ".join(map(str, super().command(node, nodes)))
        return ["sh", "-c", f"rm -rf {node.data}/*; exec {program}"]


class DeclaresNotDurable(NewFolderOnRestart):
    """This adapter is correct, because it declares that nodes lose their data."""

    durable = False


class DeclaresSlowRecovery(Right):
    """This adapter is correct, and gives its nodes more time to get their data back."""

    recovery_timeout_seconds = 600

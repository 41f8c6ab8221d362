"""Adapters for a store that responds with status 504 to an update that it has applied."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone


class ReportsUnknownOutcome(Right):
    """This adapter is correct."""

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return [*super().command(node, nodes), *[peer.host for peer in nodes if peer != node]]


class RefusesOnStatus504(ReportsUnknownOutcome):
    def call(self, node: Node, action: str, key: str, **body: str) -> Any:
        try:
            return super().call(node, action, key, **body)
        except OSError as error:
            if str(error) == "504":
                raise NotDone("not replicated") from error
            raise

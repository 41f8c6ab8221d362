"""Answers after which nobody knows whether the operation happened: the store says 504, and has carried it out."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone


class Unknown(Right):
    """Is not wrong."""

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return [*super().command(node, nodes), *[each.host for each in nodes if each != node]]


class Refused(Unknown):
    def call(self, node: Node, what: str, key: str, **body: str) -> Any:
        try:
            return super().call(node, what, key, **body)
        except OSError as error:
            if str(error) == "504":
                raise NotDone("not replicated") from error
            raise

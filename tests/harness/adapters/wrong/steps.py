"""A right adapter whose clients take several steps."""

from __future__ import annotations

from collections.abc import Mapping

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone

TRIES = 100  # of an append that another one came before


class InSteps(Right):
    """Lists are texts, which grow by reading and then comparing and setting; and clients keep connections to nodes that send them elsewhere."""

    environment: Mapping[str, str] = {"PRIMARY": "n3"}

    def append(self, node: Node, key: str, element: str) -> None:
        for _ in range(TRIES):
            found = self.read(node, key)
            if self.call(node, "cas", key, expected=found, value=f"{found or ''}{element} ").status == 200:
                return
        raise NotDone("others were quicker each time", final=True)

    def elements(self, node: Node, key: str) -> list[str]:
        return (self.read(node, key) or "").split()

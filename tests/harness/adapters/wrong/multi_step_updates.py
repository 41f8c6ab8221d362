"""A correct adapter whose `append` needs several round trips."""

from __future__ import annotations

from collections.abc import Mapping

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone

MAX_APPEND_ATTEMPTS = 100


class AppendsByCas(Right):
    """Appends by a read and a compare-and-set. Clients also keep connections to nodes that redirect them."""

    environment: Mapping[str, str] = {"PRIMARY": "n3"}

    def append(self, node: Node, key: str, element: str) -> None:
        for _ in range(MAX_APPEND_ATTEMPTS):
            old_list = self.read(node, key)
            if self.call(node, "cas", key, expected=old_list, value=f"{old_list or ''}{element} ").status == 200:
                return
        raise NotDone("too many conflicting updates", final=True)

    def elements(self, node: Node, key: str) -> list[str]:
        return (self.read(node, key) or "").split()

"""The right adapter of the small store. Each wrong one beside it differs from this one in a single thing."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from splitbrain.harness.adapters.api import Node, NotDone, System, ask

STORE = Path(__file__).parents[1] / "small_store.py"


class Right(System):
    port = 8000

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return [sys.executable, "-I", "-S", STORE, node.name, node.host, node.port, node.data]

    def leads(self, node: Node) -> int:
        return int(self.call(node, "health", "").json["leader"])

    def read(self, node: Node, key: str) -> str | None:
        answer = self.call(node, "get", key)
        return None if answer.status == 404 else answer.json["value"]

    def write(self, node: Node, key: str, value: str) -> None:
        self.call(node, "put", key, value=value)

    def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
        return self.call(node, "cas", key, expected=expected, value=value).status == 200

    def append(self, node: Node, key: str, element: str) -> None:
        self.call(node, "append", key, element=element)

    def elements(self, node: Node, key: str) -> list[str]:
        return self.read(node, key) or []

    def call(self, node: Node, what: str, key: str, **body: str) -> Any:
        answer = ask(node, "POST", f"/{what}/{key}", body)
        if answer.status == 421:
            raise NotDone("not the primary", leader=answer.json["leader"])
        if answer.status >= 500:
            raise OSError(answer.status)
        return answer

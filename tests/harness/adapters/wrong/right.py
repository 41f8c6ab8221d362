"""The correct adapter of the small store. Each wrong adapter in this folder differs from it in one respect."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from splitbrain.harness.adapters.api import Node, NotDone, System, http_request

STORE = Path(__file__).parents[1] / "small_store.py"


class Right(System):
    port = 8000

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return [sys.executable, "-I", "-S", STORE, node.name, node.host, node.port, node.data]

    def is_leader(self, node: Node) -> int:
        return int(self.call(node, "health", "").json["leader"])

    def read(self, node: Node, key: str) -> str | None:
        response = self.call(node, "get", key)
        return None if response.status == 404 else response.json["value"]

    def write(self, node: Node, key: str, value: str) -> None:
        self.call(node, "put", key, value=value)

    def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
        return self.call(node, "cas", key, expected=expected, value=value).status == 200

    def append(self, node: Node, key: str, element: str) -> None:
        self.call(node, "append", key, element=element)

    def elements(self, node: Node, key: str) -> list[str]:
        return self.read(node, key) or []

    def call(self, node: Node, action: str, key: str, **body: str) -> Any:
        response = http_request(node, "POST", f"/{action}/{key}", body)
        if response.status == 421:
            raise NotDone("not the primary", leader=response.json["leader"])
        if response.status >= 500:
            raise OSError(response.status)
        return response

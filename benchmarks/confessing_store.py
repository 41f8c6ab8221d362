"""The adapter for `confessing_server.py`. `--set loses=...` chooses the loss, and `--set at=...` the nodes."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from splitbrain.systems import Entry, Get, Node, NotDone, Put, Reply, System, http_request

SERVER = Path(__file__).with_name("confessing_server.py")
ACCOUNTS = {f"account-{number}": 100 for number in range(5)}


class ConfessingStore(System):
    workloads = ("read-write",)
    fails_fast = True
    settings: Mapping[str, Any] = {"loses": ("nothing", "last", "one", "cold", "delete"), "at": ("all", "n1", "n3")}

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        """In an upgrade from the build `old`, only the new one loses data."""
        has_bug = self.settings["at"] in {"all", node.name} and self.build != "old"
        loss = self.settings["loses"] if has_bug else "nothing"
        return [sys.executable, "-I", "-S", SERVER, node.host, node.port, nodes[0].address, loss]

    def _send(self, node: Node, steps: Sequence[Sequence[object]]) -> Any:
        response = http_request(node, "POST", "/", steps)
        if response.status != 200:
            raise NotDone("not the primary, or without it", leader=response.json)
        return response.json

    def _call(self, node: Node, f: str, key: str, argument: object = None) -> Any:
        return self._send(node, [[f, key, argument]])[0]

    def _require(self, node: Node, f: str, key: str, argument: object) -> None:
        if not self._call(node, f, key, argument):
            raise NotDone("refused", final=True)

    def read(self, node: Node, key: str) -> Any:
        return self._call(node, "r", key)

    def write(self, node: Node, key: str, value: str) -> None:
        self._call(node, "w", key, value)

    def delete(self, node: Node, key: str) -> None:
        self._call(node, "w", key)

    def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
        return bool(self._call(node, "cas", key, [expected, value]))

    def append(self, node: Node, key: str, element: str) -> None:
        self._call(node, "append", key, element)

    def elements(self, node: Node, key: str) -> Any:
        return self.read(node, key)

    def transact(self, node: Node, steps: list[Any]) -> list[Any]:
        results = zip(steps, self._send(node, steps), strict=True)
        return [[f, key, result if f == "r" else value] for (f, key, value), result in results]

    def increase(self, node: Node, key: str, amount: str) -> None:
        self._call(node, "add", key, int(amount))

    def total(self, node: Node, key: str) -> int:
        return self.read(node, key) or 0

    def transfer(self, node: Node, key: str, source: str, target: str, amount: str) -> None:
        self._require(node, "transfer", key, [source, target, int(amount)])

    def balances(self, node: Node, key: str) -> dict[str, int]:
        return ACCOUNTS | (self.read(node, key) or {})

    def enqueue(self, node: Node, key: str, element: str) -> None:
        self.append(node, key, element)

    def dequeue(self, node: Node, key: str) -> Any:
        return self._call(node, "take", key)

    def insert(self, node: Node, key: str, element: str) -> bool:
        return not self._call(node, "w", f"{key} {element}", 1)

    def remove(self, node: Node, key: str, element: str) -> bool:
        return bool(self._call(node, "w", f"{key} {element}"))

    def contains(self, node: Node, key: str, element: str) -> bool:
        return bool(self.read(node, f"{key} {element}"))

    def acquire(self, node: Node, key: str, holder: str) -> None:
        self._require(node, "cas", key, [None, holder])

    def release(self, node: Node, key: str, holder: str) -> None:
        self._require(node, "cas", key, [holder, None])

    def ordered_get(self, node: Node, request: Get) -> Reply:
        value = self.read(node, request.key)
        return Reply([] if value is None else [Entry(request.key, value)])

    def ordered_put(self, node: Node, request: Put) -> Reply:
        self.write(node, request.key, request.value)
        return Reply()

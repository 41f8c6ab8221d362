"""Clients that answer reads from what they have seen before."""

from __future__ import annotations

import time

from right import Right

from splitbrain.harness.adapters.api import Node


class Forever(Right):
    def __init__(self) -> None:
        self.seen: dict[str, str | None] = {}

    def read(self, node: Node, key: str) -> str | None:
        if key not in self.seen:
            self.seen[key] = super().read(node, key)
        return self.seen[key]

    def write(self, node: Node, key: str, value: str) -> None:
        super().write(node, key, value)
        self.seen[key] = value


class ForAMoment(Right):
    """Lists alone, and never older than two seconds."""

    def __init__(self) -> None:
        self.seen: dict[str, tuple[float, list[str]]] = {}

    def elements(self, node: Node, key: str) -> list[str]:
        at, found = self.seen.get(key, (0.0, []))
        if time.monotonic() > at + 2:
            found = super().elements(node, key)
            self.seen[key] = time.monotonic(), found
        return found

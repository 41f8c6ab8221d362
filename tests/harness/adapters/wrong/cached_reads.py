"""Wrong adapters that serve reads from a cache."""

from __future__ import annotations

import time

from right import Right

from splitbrain.harness.adapters.api import Node


class CachesForever(Right):
    def __init__(self) -> None:
        self.cache: dict[str, str | None] = {}

    def read(self, node: Node, key: str) -> str | None:
        if key not in self.cache:
            self.cache[key] = super().read(node, key)
        return self.cache[key]

    def write(self, node: Node, key: str, value: str) -> None:
        super().write(node, key, value)
        self.cache[key] = value


class CachesBriefly(Right):
    """Caches only lists, for two seconds."""

    def __init__(self) -> None:
        self.cache: dict[str, tuple[float, list[str]]] = {}

    def elements(self, node: Node, key: str) -> list[str]:
        cached_at, elements = self.cache.get(key, (0.0, []))
        if time.monotonic() > cached_at + 2:
            elements = super().elements(node, key)
            self.cache[key] = time.monotonic(), elements
        return elements

"""Adapters whose compare-and-set mishandles a key that does not exist."""

from __future__ import annotations

from right import Right

from splitbrain.harness.adapters.api import Node


class CreatesKey(Right):
    def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
        if self.read(node, key) is not None:
            return super().cas(node, key, expected, value)
        self.write(node, key, value)
        return True


class RaisesKeyError(Right):
    def cas(self, node: Node, key: str, expected: str, value: str) -> bool:
        if self.read(node, key) is None:
            raise KeyError(key)
        return super().cas(node, key, expected, value)

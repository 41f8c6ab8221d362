"""Methods that return what no adapter may return."""

from __future__ import annotations

from collections.abc import Iterator

from right import Right

from splitbrain.harness.adapters.api import Node


class TwoAnswers(Right):
    """A value with its version, as some libraries have it."""

    def read(self, node: Node, key: str):
        return super().read(node, key), 1


class NoAnswer(Right):
    """Forgets to say whether it took place."""

    def cas(self, node: Node, key: str, expected: str, value: str) -> None:  # type: ignore[override]
        super().cas(node, key, expected, value)


class Yielding(Right):
    def write(self, node: Node, key: str, value: str) -> Iterator[None]:  # type: ignore[override]
        yield super().write(node, key, value)

"""Transactions of the small store, and nothing else."""

from __future__ import annotations

from typing import Any

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone, System


class Atomic(System):
    """Is not wrong."""

    port = Right.port
    command, leads, call = Right.command, Right.leads, Right.call

    def transact(self, node: Node, steps: list[list[Any]]) -> Any:
        return self.call(node, "txn", "", steps=steps).json["steps"]  # type: ignore[arg-type]


class Registers(Atomic):
    """Is not wrong: it has no lists."""

    def transact(self, node: Node, steps: list[list[Any]]) -> Any:
        if any(what == "append" for what, *_ in steps):
            raise NotDone("there are no lists", final=True)
        return super().transact(node, steps)


class Denied(Atomic):
    def transact(self, node: Node, steps: list[list[Any]]) -> Any:
        try:
            return super().transact(node, steps)
        except TimeoutError as error:
            raise NotDone("timeout") from error

"""Correct and wrong adapters that offer only transactions."""

from __future__ import annotations

from typing import Any

from right import Right

from splitbrain.harness.adapters.api import Node, NotDone, System


class CorrectTransactions(System):
    port = Right.port
    command, is_leader, call = Right.command, Right.is_leader, Right.call

    def transact(self, node: Node, steps: list[list[Any]]) -> Any:
        return self.call(node, "txn", "", steps=steps).json["steps"]  # type: ignore[arg-type]


class RegisterTransactionsOnly(CorrectTransactions):
    """This adapter is correct. Its store has no lists."""

    def transact(self, node: Node, steps: list[list[Any]]) -> Any:
        if any(kind == "append" for kind, *_ in steps):
            raise NotDone("there are no lists", final=True)
        return super().transact(node, steps)


class RefusesOnTimeout(CorrectTransactions):
    def transact(self, node: Node, steps: list[list[Any]]) -> Any:
        try:
            return super().transact(node, steps)
        except TimeoutError as error:
            raise NotDone("timeout") from error

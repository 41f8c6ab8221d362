"""Tests that user-defined operations pass values to an adapter, and that released adapters still get strings."""

from __future__ import annotations

import ast
import queue
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.api import Node, System
from splitbrain.harness.adapters.clients.operation_values import convert_result_to_json
from splitbrain.harness.adapters.clients.threads import AdapterClient, ClientGroup
from splitbrain.harness.cluster import Completion, OperationAttempt, OperationRequest
from splitbrain.harness.util.units import SECOND

TIMEOUT_SECONDS = 60
NODES = [Node(f"n{number}", number, "127.0.0.1", 1, Path()) for number in (1, 2)]


@dataclass
class Receipt:
    amount: Decimal


class Wallet(System):
    def withdraw(self, node: Node, key: str, idem: str, amount: int) -> str:
        return repr((idem, amount))

    def withdraw_as_released(self, node: Node, key: str, value: str) -> str:
        return repr(tuple(ast.literal_eval(value)))

    def withdraw_by_position(self, node: Node, key: str, *arguments: Any) -> str:
        return repr(arguments)

    def cash(self, node: Node, key: str, amount: Any) -> Any:
        return object() if key == "broken" else amount

    def statement(self, node: Node, key: str) -> Any:
        if node.name == "n1":
            raise TimeoutError
        return False


def call(f: str, value: Any, key: str = "a", **flags: bool) -> tuple[tuple[OperationAttempt, ...], list[str]]:
    """Runs one operation, and returns its attempts and the complaints about the adapter."""
    completions: queue.SimpleQueue[Completion] = queue.SimpleQueue()
    complaints: list[str] = []
    timeout_ns = TIMEOUT_SECONDS * SECOND
    request = OperationRequest(0, "c0-1", f, key, value, "", timeout_ns, timeout_ns, **flags)
    AdapterClient(ClientGroup(Wallet(), NODES, "n1", completions.put, complaints.append), iter([request]))
    return completions.get(timeout=TIMEOUT_SECONDS).attempts, complaints


@pytest.mark.parametrize(
    "f, value, passes_values",
    [
        ("withdraw", ["7", 30], False),
        ("withdraw", {"amount": 30, "idem": "7"}, False),
        ("withdraw", {"amount": 30, "idem": "7"}, True),
        ("withdraw-as-released", ["7", 30], False),
        ("withdraw_by_position", {"idem": "7", "amount": 30}, True),
    ],
)
def test_arguments_keep_their_types(f: str, value: Any, *, passes_values: bool) -> None:
    (attempt,), _ = call(f, value, passes_values=passes_values)
    assert attempt.body == {"value": "('7', 30)"}


@pytest.mark.parametrize("amount", [5, "5", ["5"], None])
def test_a_workload_with_invariants_passes_and_records_a_single_value_unchanged(amount: Any) -> None:
    (attempt,), _ = call("cash", {"amount": amount}, passes_values=True)
    assert attempt.body == {"value": amount}


def test_only_a_declared_read_is_repeated_at_another_node() -> None:
    attempts, _ = call("statement", None, passes_values=True, is_declared_read=True)
    assert [(attempt.node, attempt.succeeded) for attempt in attempts] == [("n1", False), ("n2", True)]
    assert len(call("statement", None, passes_values=True)[0]) == 1


def test_a_result_that_no_history_can_hold_is_a_bug_of_the_adapter() -> None:
    _, (complaint,) = call("cash", {"amount": 1}, "broken", passes_values=True)
    assert complaint.startswith("cash() (test_operation_values.py:")
    assert "must return None, numbers, strings" in complaint


def test_results_become_json_values() -> None:
    result = {
        b"rows": [(1, b"x")],
        2: {"b", "a"},
        "sum": Decimal(7),
        "last": Receipt(Decimal("0.5")),
        "n": float("nan"),
    }
    expected = {"rows": [[1, "x"]], "2": ["a", "b"], "sum": 7, "last": {"amount": 0.5}, "n": "nan"}
    assert repr(convert_result_to_json(result)) == repr(expected)

"""Tests that an early search cannot use up the budget of a history that a later search decides quickly."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

from splitbrain.checker.algorithms import check_object_linearizability
from splitbrain.checker.budget import Budget, BudgetMeter
from splitbrain.checker.history import History
from splitbrain.checker.models.transactions import Transactions
from splitbrain.checker.verdict import Valid

TRANSACTION_COUNT = 150


def generate_valid_transactions(rng: Random) -> Iterator[dict[str, Any]]:
    """Yields the events of many concurrent clients. Each transaction takes effect atomically while it is open."""
    client_count, info_share = rng.choice([10, 20, 30, 40]), rng.choice([0.02, 0.1])
    key_count, value_count = rng.choice([3, 6, 12]), rng.choice([3, 10**6])
    processes = list(range(client_count))
    values, requests, results = {}, {}, {}
    invoked_count = 0

    def draw_micro_operation() -> list[Any]:
        if rng.random() < 0.5:
            return ["r", rng.randrange(key_count), None]
        return ["w", rng.randrange(key_count), rng.randrange(value_count)]

    while invoked_count < TRANSACTION_COUNT or requests:
        client = rng.randrange(client_count)
        event = {"process": processes[client], "f": "txn"}
        if client in results:
            request, result = requests.pop(client), results.pop(client)
            if rng.random() < info_share:
                processes[client] = max(processes) + 1
                yield {**event, "type": "info", "value": request}
            else:
                yield {**event, "type": "ok", "value": result}
        elif client in requests:
            results[client] = []
            for function, key, value in requests[client]:
                if function == "w":
                    values[key] = value
                results[client].append([function, key, values.get(key)])
        elif invoked_count < TRANSACTION_COUNT:
            invoked_count += 1
            requests[client] = [draw_micro_operation() for _ in range(rng.randint(1, 3))]
            yield {**event, "type": "invoke", "value": requests[client]}


@pytest.mark.thorough
def test_beam_leaves_the_budget_to_depth_first_search_if_there_are_many_clients() -> None:
    """With this seed, a beam with a high limit does not finish within a minute."""
    history = History.from_events(list(generate_valid_transactions(Random(8))))
    meter = BudgetMeter(Budget(steps=60_000, seconds=None))
    assert isinstance(check_object_linearizability(Transactions(), list(history), meter), Valid)

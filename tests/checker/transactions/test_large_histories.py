"""Long dependency chains, huge components and heavily read keys are checked in reasonable time and memory."""

from __future__ import annotations

from random import Random

import pytest

from splitbrain.checker import History, check, make_model
from splitbrain.checker.history import Op
from tests.support.checker import transaction_histories as stores


def test_cycle_through_the_whole_history_causes_no_recursion_error() -> None:
    """Each of 5,000 transactions depends on the previous one, and the first depends on the last."""
    count = 5_000
    operations = []
    for index in range(count):
        mops = [["r", (index - 1) % count, [1]], ["append", index, 1]]
        operations.append(stores.make_transaction(mops, index, count + index))
    verdict = check(History(operations), make_model("list-append"))
    assert verdict.verdict == "invalid"
    assert {kind: entry["count"] for kind, entry in verdict.anomalies.items()} == {"G1c": 1}
    assert len(verdict.core) == count
    assert len(verdict.explanation.splitlines()) < 50  # Only the start and the end of the cycle are printed.


@pytest.mark.thorough
def test_component_that_spans_the_history_yields_short_cycles() -> None:
    rng = Random(3)
    history = stores.simulate_store(rng, "committed", transactions=4_000, clients=40, keys=4)
    verdict = check(history, make_model("list-append"))
    assert verdict.verdict == "invalid"
    for entry in verdict.anomalies.values():
        assert len(entry.get("cycle", [])) <= 4


@pytest.mark.thorough
def test_many_empty_reads_before_many_unread_appends_take_linear_space() -> None:
    """One edge per pair would make 25 million edges."""
    operations: list[Op] = []
    for index in range(5_000):
        operations.append(stores.make_transaction([["r", "x", []]], index, 20_000 + index))
        operations.append(stores.make_transaction([["append", "x", index]], 5_000 + index, 30_000 + index))
    assert check(History(operations), make_model("list-append")).verdict == "valid"
    stale_read = stores.make_transaction([["r", "x", []]], 50_000, 50_001)
    verdict = check(History([*operations, stale_read]), make_model("list-append"))
    assert set(verdict.anomalies) == {"G-single-realtime"}
    assert len(verdict.core) == 2

"""Explaining a stale read takes linear work and creates few objects. These tests count work instead of timing it."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from splitbrain.checker import Budget, History, check, make_model
from splitbrain.checker.budget import BudgetMeter
from splitbrain.checker.models import history_warnings
from splitbrain.checker.transactions import analyze, cycles, version_order_search
from tests.support.checker import transaction_histories as stores
from tests.support.sampling import seeds


def _chain_history(count: int, *final_mops: list[Any]) -> History:
    """Builds a serial history in which transaction i reads key i - 1, appends to key i, and reads key i + 1.

    One more transaction, which consists of `final_mops`, follows the chain.
    """
    bodies: list[list[Any]] = [[["r", -1, []], ["append", 0, 1], ["r", 1, []]]]
    bodies += [[["r", key - 1, [1]], ["append", key, 1], ["r", key + 1, []]] for key in range(1, count)]
    bodies.append(list(final_mops))
    return History([stores.make_transaction(mops, 2 * index, 2 * index + 1) for index, mops in enumerate(bodies)])


def _record_calls(monkeypatch: pytest.MonkeyPatch, module: Any, name: str) -> list[tuple[Any, ...]]:
    calls = []
    original = getattr(module, name)

    def wrapper(*args: Any, **kwargs: Any) -> Any:
        calls.append(args)
        return original(*args, **kwargs)

    monkeypatch.setattr(module, name, wrapper)
    return calls


def test_very_stale_read_costs_little_more_than_a_valid_history() -> None:
    count = 1_000

    def analyze_chain(first_key_result: list[int]) -> tuple[cycles.CycleReport, int]:
        meter = BudgetMeter(Budget())
        history = _chain_history(count, ["r", count - 1, [1]], ["r", 0, first_key_result])
        return analyze.infer_dependencies_and_find_cycles(history, meter, of_lists=True).cycles, meter.steps

    _, valid_steps = analyze_chain([1])
    report, stale_steps = analyze_chain([])
    assert len(report.shortest["G-single"].steps) == count + 1
    assert not report.limit_messages
    assert stale_steps < 1.5 * valid_steps


def test_type_mismatch_check_makes_no_call_per_element(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = _record_calls(monkeypatch, history_warnings, "iter_nested_scalars")
    assert check(_chain_history(200, ["r", 3, []]), make_model("list-append")).verdict == "invalid"
    assert not calls
    assert '"1"' in history_warnings.collect_type_mismatch_warnings(_chain_history(200, ["r", 3, ["1"]]))[0]


def test_allowed_stale_read_starts_no_version_order_search(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = _record_calls(monkeypatch, version_order_search, "find_txns_cyclic_in_every_version_order")
    unread = [stores.make_transaction([["append", "x", index]], index, index + 1) for index in (1_000, 1_002)]
    history = History([*_chain_history(20, ["r", 3, []]), *unread])
    verdict = check(history, make_model("list-append", consistency="snapshot-isolation"))
    assert (verdict.verdict, list(verdict.anomalies)) == ("valid", ["G-single-realtime"])
    assert not calls


@pytest.mark.parametrize("level", ["committed", "snapshot"])
def test_shortcuts_change_neither_anomaly_counts_nor_cycle_lengths(monkeypatch: pytest.MonkeyPatch, level: str) -> None:
    def summarize_anomalies(history: History) -> dict[str, tuple[int, int]]:
        anomalies = check(history, make_model("list-append")).anomalies
        return {kind: (entry["count"], len(entry.get("cycle", ()))) for kind, entry in anomalies.items()}

    histories = [stores.simulate_store(Random(seed), level, keys=2 + seed % 7, info_rate=0.1) for seed in seeds(30)]
    monkeypatch.setattr(cycles, "_MAX_STARTS_IN_ONE_ROUND", 0)
    with_shortcuts = list(map(summarize_anomalies, histories))
    monkeypatch.setattr(cycles, "_MAX_STARTS_IN_ONE_ROUND", 1_000_000)
    assert with_shortcuts == list(map(summarize_anomalies, histories))

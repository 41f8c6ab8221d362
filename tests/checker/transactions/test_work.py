"""To explain a stale read takes work in proportion to the history, and few objects are made for it. Work is counted, not timed."""

from __future__ import annotations

from random import Random
from typing import Any

import numpy as np
import pytest
import stores

from splitbrain.checker import Budget, History, check, make_model
from splitbrain.checker.budget import BudgetMeter
from splitbrain.checker.explain.rules import LOST_WRITE
from splitbrain.checker.history import Op
from splitbrain.checker.models import warnings
from splitbrain.checker.transactions import analyze, cycles, lost_writes, order_search


def _serial(count: int, *last: list[Any]) -> History:
    """Each transaction reads the key of the one before it, appends to its own, and reads the next one's; then one does `last`."""
    steps = [
        [["r", place - 1, [1] if place else []], ["append", place, 1], ["r", place + 1, []]] for place in range(count)
    ]
    return History(
        [stores.make_transaction(each, 2 * place, 2 * place + 1) for place, each in enumerate([*steps, list(last)])]
    )


def _calls(monkeypatch: pytest.MonkeyPatch, owner: Any, name: str) -> list[tuple[Any, ...]]:
    calls, real = [], getattr(owner, name)

    def counted(*arguments: Any, **named: Any) -> Any:
        calls.append(arguments)
        return real(*arguments, **named)

    monkeypatch.setattr(owner, name, counted)
    return calls


def test_a_very_old_read_is_found_in_few_more_steps_than_the_valid_history_takes() -> None:
    count, steps = 1_000, []
    for seen in ([1], []):
        meter = BudgetMeter(Budget())
        found = analyze.analyze_history(
            _serial(count, ["r", count - 1, [1]], ["r", 0, seen]), meter, of_lists=True
        ).cycles
        steps.append(meter.steps)
    assert len(found.shortest["G-single"].steps) == count + 1
    assert not found.capped
    assert steps[1] < 1.5 * steps[0]


def test_only_keys_whose_last_reads_lack_something_are_searched_for_lost_writes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    asked = _calls(monkeypatch, lost_writes, "worst")
    late: list[Op] = [stores.make_transaction([["r", 7, []]], place, place + 1) for place in (1_000, 1_002)]
    verdict = check(History([*_serial(200, ["r", 3, []]), *late]), make_model("list-append"))
    assert verdict.anomalies[LOST_WRITE]["count"] == 1
    assert len(asked) == 1


def test_values_of_another_type_are_looked_for_without_a_call_for_each_element(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = _calls(monkeypatch, warnings, "leaves")
    assert check(_serial(200, ["r", 3, []]), make_model("list-append")).verdict == "invalid"
    assert not calls
    assert '"1"' in warnings.type_mismatch_warnings(_serial(200, ["r", 3, ["1"]]))[0]


def test_a_stale_read_that_the_model_allows_starts_no_search_for_an_order(monkeypatch: pytest.MonkeyPatch) -> None:
    searches = _calls(monkeypatch, order_search, "contradiction")
    unread = [stores.make_transaction([["append", "x", place]], place, place + 1) for place in (1_000, 1_002)]
    history = History([*_serial(20, ["r", 3, []]), *unread])
    verdict = check(history, make_model("list-append", consistency="snapshot-isolation"))
    assert (verdict.verdict, list(verdict.anomalies)) == ("valid", ["G-single-realtime"])
    assert not searches


@pytest.mark.parametrize("level", ["committed", "snapshot"])
def test_the_short_cuts_change_neither_anomalies_nor_lengths_of_cycles(
    monkeypatch: pytest.MonkeyPatch, level: str
) -> None:
    def found(history: History) -> dict[str, tuple[int, int]]:
        rows = check(history, make_model("list-append")).anomalies
        return {kind: (row["count"], len(row.get("cycle", ()))) for kind, row in rows.items()}

    histories = [stores.simulate_store(Random(seed), level, keys=2 + seed % 7, unanswered=0.1) for seed in range(30)]
    monkeypatch.setattr(cycles, "_FEW_STARTS", 0)
    quick = list(map(found, histories))
    monkeypatch.setattr(cycles, "_FEW_STARTS", 1_000_000)
    monkeypatch.setattr(lost_writes, "_lacking", lambda table, *_: np.arange(len(table.keys)))
    assert quick == list(map(found, histories))

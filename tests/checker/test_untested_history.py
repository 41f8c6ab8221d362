"""Tests histories in which every read fails."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.checker import History, Verdict, check, make_model
from splitbrain.checker.streaming import Checker
from tests.support.checker.concurrent_clients import sequential_events


def check_both_ways(model: str, f: str, *results: Any) -> list[Verdict]:
    updates = [({"f": f, "value": value}, {"value": result}) for value, result in enumerate(results, 5)]
    events = sequential_events(*updates, ({"f": "read", "value": None}, {"type": "fail"}))
    checker = Checker(make_model(model))
    for event in events:
        checker.feed(event)
    return [check(History.from_events(events), make_model(model)), checker.finish()]


@pytest.mark.parametrize("result", [True, 1, 200, "STORED", {"ok": True}])
@pytest.mark.parametrize("model, f", [("register", "write"), ("grow-only-set", "add")])
def test_acknowledgements_test_nothing(model: str, f: str, result: Any) -> None:
    for verdict in check_both_ways(model, f, result, result):
        assert (verdict.verdict, verdict.reason) == ("unknown", "no read succeeded, so nothing was tested")


def test_checked_results_of_updates_test_something() -> None:
    for verdict in check_both_ways("counter", "add", 5, 11, 18):
        assert verdict.verdict == "valid"
        assert "no read succeeded, so only updates were tested" in verdict.warnings

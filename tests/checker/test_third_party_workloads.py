"""Tests the models of Maelstrom's echo and broadcast workloads, and of TiDB's monotonic workload."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.checker import History, HistoryError, check
from splitbrain.checker.models.invariants.cockroachdb import Monotonic
from splitbrain.checker.models.services import Echo
from splitbrain.checker.models.sets import FullSet


def sequential_history(*calls: tuple[str, Any, Any]) -> History:
    """Builds a sequential history of (f, value, result) calls. The result `...` makes a call indeterminate."""
    events = []
    for process, (f, value, result) in enumerate(calls):
        event = {"process": process, "f": f}
        events.append({**event, "type": "invoke", "value": value})
        if result is not ...:
            events.append({**event, "type": "ok", "value": result})
    return History.from_events(events)


def test_an_echo_may_be_the_whole_result_or_a_field_of_it() -> None:
    body = {":type": "echo_ok", ":in_reply_to": 1}
    right = [
        ("echo", "a", {**body, ":echo": "a"}),
        ("echo", {"b": 1}, {"b": 1}),
        ("echo", 5, ...),
        ("echo", None, {"echo": None}),
    ]
    assert check(sequential_history(*right), Echo()).verdict == "valid"
    verdict = check(sequential_history(*right, ("echo", "b", {**body, ":echo": "a"})), Echo())
    assert verdict.verdict == "invalid"
    assert verdict.explanation.startswith('Process 4 sent "b" and received {')


def test_a_broadcast_may_arrive_late_but_must_not_be_lost() -> None:
    late = [("broadcast", 0, None), ("read", None, []), ("read", None, [0])]
    assert check(sequential_history(*late), FullSet()).verdict == "valid"
    assert check(sequential_history(*late, ("broadcast", 1, None), ("read", None, [1])), FullSet()).verdict == "invalid"


@pytest.mark.parametrize(
    "calls,verdict",
    [
        # The numbers may start at any value, and an inc without a result may have taken effect.
        ([("inc", 1, {1: 7}), ("read", None, {1: 7, 2: 0}), ("inc", 2, {2: 1}), ("read", None, {1: 7, 2: 1})], "valid"),
        ([("inc", 1, {1: 1}), ("inc", 1, ...), ("read", None, {1: 2})], "valid"),
        ([("inc", 1, {1: 1}), ("inc", 1, {}), ("read", None, {1: 2})], "valid"),
        ([("read", None, {1: 2}), ("read", None, {1: 1})], "invalid"),
        ([("inc", 1, {1: 1}), ("read", None, {1: 0})], "invalid"),
        # If two incs return the same number, one update was lost.
        ([("inc", 1, {1: 1}), ("inc", 1, {1: 1})], "invalid"),
    ],
)
def test_monotonic_numbers_must_grow_in_one_order(calls: list[tuple[str, Any, Any]], verdict: str) -> None:
    assert check(sequential_history(*calls), Monotonic()).verdict == verdict


def test_concurrent_monotonic_reads_must_agree_on_the_order() -> None:
    """Each of two reads saw the inc that the other one missed."""
    events = [
        {"process": process, "type": "invoke", "f": f} for process, f in enumerate(["inc", "inc", "read", "read"])
    ]
    results = [{2: 1}, {3: 1}, {2: 0, 3: 1}, {2: 1, 3: 0}]
    completions = [{**event, "type": "ok", "value": result} for event, result in zip(events, results, strict=True)]
    verdict = check(History.from_events([*events, *completions]), Monotonic())
    assert (verdict.verdict, verdict.rule) == ("invalid", "G-nonadjacent")
    with pytest.raises(HistoryError, match="the result must be a map of keys to integers, this is 5"):
        check(sequential_history(("read", None, 5)), Monotonic())

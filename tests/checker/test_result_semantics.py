"""Tests edge cases of what results and errors imply, using short histories with one correct verdict each."""

from __future__ import annotations

import csv
import json
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checker import History, HistoryError, Op, check, make_model
from splitbrain.checker.follow import FollowOptions, check_growing_history_file
from splitbrain.checker.models.base import Model

Call = tuple[int, str, str, Any, Any]
"""The process, outcome, function and argument of an operation, followed by its result or error."""


def sequential_history(*calls: Call) -> History:
    """Returns a history in which each operation completes before the next one starts."""
    events: list[dict[str, Any]] = []
    for process, outcome, f, argument, response in calls:
        invocation = {"process": process, "type": "invoke", "f": f, "value": argument}
        completion = {**invocation, "type": outcome}
        if outcome == "ok" and (response is not None or f == "read"):
            completion["value"] = response
        elif outcome == "fail":
            completion["error"] = response
        events += [invocation, completion]
    return History.from_events(events)


@pytest.mark.parametrize(
    "model, calls, expected_verdict, message",
    [
        # A failed dequeue shows that the queue was empty only if its error is "empty".
        (
            make_model("total-queue"),
            [(0, "ok", "enqueue", 1, None), (1, "fail", "dequeue", None, "timeout")],
            "unknown",
            "nothing shows that the queue was empty",
        ),
        (
            make_model("total-queue"),
            [(0, "ok", "enqueue", 1, None), (1, "fail", "dequeue", None, ":empty")],
            "invalid",
            "the queue was empty in the end",
        ),
        (make_model("queue"), [(0, "ok", "enqueue", 1, None), (1, "fail", "dequeue", None, ":empty")], "invalid", ""),
        # An initial element is still present after it is written again.
        (
            make_model("comments", ["a"]),
            [(0, "ok", "write", "a", None), (0, "ok", "write", "b", None), (1, "ok", "read", None, ["a", "b"])],
            "valid",
            "",
        ),
        (
            make_model("comments"),
            [(0, "ok", "write", 1, None), (1, "ok", "read", None, [1, None])],
            "invalid",
            "holds nil, which was never written",
        ),
        (
            make_model("grow-only-set", ["a"]),
            [(0, "ok", "read", None, ["a"]), (1, "ok", "read", None, [])],
            "invalid",
            'it lacks "a", which was there from the beginning',
        ),
        # The explanation blames the failed write even though the model calls that function "put".
        (
            make_model("key-value"),
            [(0, "fail", "write", 5, "no"), (1, "ok", "read", None, 5)],
            "invalid",
            "5 could only come from put 5",
        ),
        # A failed append implies nothing about the order of the elements.
        (
            make_model("append"),
            [
                (0, "fail", "append", 1, "no"),
                *((0, "ok", "append", element, None) for element in (2, 1, 3, 4)),
                (1, "ok", "read", None, [2, 1, 4, 3]),
            ],
            "invalid",
            "it has 4 before 3",
        ),
    ],
)
def test_verdict_and_explanation_follow_from_results_and_errors(
    model: Model, calls: list[Call], expected_verdict: str, message: str
) -> None:
    result = check(sequential_history(*calls), model)
    assert result.verdict == expected_verdict
    assert message in f"{result.explanation or ''}{result.reason or ''}"


def test_indeterminate_operation_ends_the_session() -> None:
    operations = [
        Op(process="alice", invoked=0, f="append", value=1, type="info", invoke_time=0),
        Op(process="alice", invoked=0, f="read", result=[], type="ok", invoke_time=10, return_time=20),
        Op(process="bob", invoked=0, f="append", value=2, type="ok", invoke_time=30, return_time=40),
        Op(process="carol", invoked=0, f="read", result=[], type="ok", invoke_time=50, return_time=60),
    ]
    result = check(History.from_intervals(operations), make_model("append"))
    assert result.verdict == "invalid"
    assert result.promises["guarantees"]["read your writes"]["holds"] is not False


def test_return_before_invocation_is_rejected() -> None:
    with pytest.raises(HistoryError, match="returned at 10, before it was called at 20"):
        History.from_intervals([Op(process=1, invoked=0, f="read", type="ok", invoke_time=20, return_time=10)])


def test_indeterminate_final_drain_does_not_prevent_a_witness() -> None:
    events = [
        {"process": 0, "type": "invoke", "f": "enqueue", "value": 1},
        {"process": 0, "type": "ok", "f": "enqueue", "value": 1},
        {"process": 0, "type": "invoke", "f": "drain", "value": None},
        {"process": 0, "type": "info", "f": "drain", "value": None},
    ]
    result = check(History.from_events(events), make_model("queue"), witness=True, require_success=False)
    assert result.verdict == "valid"
    assert result.witness


def test_explanation_names_the_wrong_element_of_a_drain() -> None:
    events = [
        {"process": 0, "type": "invoke", "f": "enqueue", "value": 1},
        {"process": 0, "type": "ok", "f": "enqueue", "value": 1},
        {"process": 1, "type": "invoke", "f": "drain", "value": None},
        {"process": 0, "type": "invoke", "f": "enqueue", "value": 2},
        {"process": 0, "type": "ok", "f": "enqueue", "value": 2},
        {"process": 1, "type": "ok", "f": "drain", "value": [1, 3]},
    ]
    result = check(History.from_events(events), make_model("queue"))
    assert result.verdict == "invalid"
    assert "3 was never put in" in str(result.explanation)


@pytest.mark.parametrize("read_value, verdict", [(1, "valid"), (2, "invalid")])
def test_table_may_have_key_value_pairs(tmp_path: Path, read_value: int, verdict: str) -> None:
    steps = (
        ("write", '["x", 1]', '["x", 1]'),
        ("write", '["y", 2]', '["y", 2]'),
        ("read", '["x", null]', f'["x", {read_value}]'),
    )
    rows: list[tuple[Any, ...]] = [("process", "type", "f", "value")]
    for f, argument, returned in steps:
        rows += [(0, "invoke", f, argument), (0, "ok", f, returned)]
    file = tmp_path / "pairs.csv"
    with file.open("w", newline="") as table:
        csv.writer(table).writerows(rows)
    assert check(History.open(file), make_model("register")).verdict == verdict


@pytest.mark.parametrize("model_name", [None, "register"])
def test_following_a_file_splits_key_value_pairs(tmp_path: Path, model_name: str | None) -> None:
    """Jepsen's independent histories have values of the form [key, value]."""
    steps = [(0, "write", ["x", 1], ["x", 1]), (0, "write", ["y", 2], ["y", 2]), (1, "read", ["x", None], ["x", 1])]
    lines = [
        json.dumps({"process": process, "type": event_type, "f": f, "value": value}) + "\n"
        for process, f, argument, returned in steps
        for event_type, value in (("invoke", argument), ("ok", returned))
    ]
    file = tmp_path / "growing.jsonl"
    file.write_text("".join(lines))
    model = None
    if model_name is not None:
        model = make_model(model_name)
    options = FollowOptions(file, model, idle_seconds=0.0)
    assert check_growing_history_file(options).verdict == "valid"
    file.write_text("".join(lines).replace('["x", 1]}\n', '["x", 2]}\n').replace('["x", 2]}\n', '["x", 1]}\n', 2))
    assert check_growing_history_file(options).verdict == "invalid"

"""What answers do and do not say: short histories with one right verdict or explanation, worked out by hand."""

from __future__ import annotations

import csv
import json
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checker import History, HistoryError, Op, check, make_model
from splitbrain.checker.models.base import Model
from splitbrain.checker.tail import FollowOptions, follow_file

Asked = tuple[int, str, str, Any, Any]
"""Process, how it ended, function, what was asked, and the answer or the error."""


def history(*operations: Asked) -> History:
    """One operation after the other."""
    events: list[dict[str, Any]] = []
    for process, type_, f, value, told in operations:
        events.append({"process": process, "type": "invoke", "f": f, "value": value})
        answered = {"value": value if told is None and f != "read" else told} if type_ == "ok" else {"value": value}
        events.append({**events[-1], "type": type_, **answered, **({"error": told} if type_ == "fail" else {})})
    return History.from_events(events)


@pytest.mark.parametrize(
    "model, operations, verdict, says",
    [
        # Only "empty" says that a queue was empty.
        (make_model("total-queue"), [(0, "ok", "enqueue", 1, None), (1, "fail", "dequeue", None, "timeout")], "unknown", "nothing shows that the queue was empty"),
        (make_model("total-queue"), [(0, "ok", "enqueue", 1, None), (1, "fail", "dequeue", None, ":empty")], "invalid", "the queue was empty in the end"),
        (make_model("queue"), [(0, "ok", "enqueue", 1, None), (1, "fail", "dequeue", None, ":empty")], "invalid", ""),
        # What was there from the start stays there when it is written again.
        (make_model("comments", ["a"]), [(0, "ok", "write", "a", None), (0, "ok", "write", "b", None), (1, "ok", "read", None, ["a", "b"])], "valid", ""),
        (make_model("comments"), [(0, "ok", "write", 1, None), (1, "ok", "read", None, [1, None])], "invalid", "holds nil, which no write brought"),
        (make_model("grow-only-set", ["a"]), [(0, "ok", "read", None, ["a"]), (1, "ok", "read", None, [])], "invalid", 'it lacks "a", which was there from the beginning'),
        # A failed write explains a value as long as it is one, whatever the model calls it.
        (make_model("key-value"), [(0, "fail", "write", 5, "no"), (1, "ok", "read", None, 5)], "invalid", "5 could only come from put 5"),
        # A failed append proves no order.
        (make_model("append"), [(0, "fail", "append", 1, "no"), *((0, "ok", "append", each, None) for each in (2, 1, 3, 4)), (1, "ok", "read", None, [2, 1, 4, 3])], "invalid", "it has 4 before 3"),
    ],
)  # fmt: skip
def test_it_is_judged_and_explained_by_what_was_answered(
    model: Model, operations: list[Asked], verdict: str, says: str
) -> None:
    found = check(history(*operations), model)
    assert found.verdict == verdict
    assert says in f"{found.explanation or ''}{found.reason or ''}"


def test_a_session_ends_with_an_operation_that_was_not_answered() -> None:
    operations = [
        Op(process="alice", invoked=0, f="append", value=1, type="info", invoke_time=0),
        Op(process="alice", invoked=0, f="read", result=[], type="ok", invoke_time=10, return_time=20),
        Op(process="bob", invoked=0, f="append", value=2, type="ok", invoke_time=30, return_time=40),
        Op(process="carol", invoked=0, f="read", result=[], type="ok", invoke_time=50, return_time=60),
    ]
    found = check(History.from_intervals(operations), make_model("append"))
    assert found.verdict == "invalid"
    assert found.promises["guarantees"]["read your writes"]["holds"] is not False


def test_what_returned_before_it_was_called_is_no_history() -> None:
    with pytest.raises(HistoryError, match="returned at 10, before it was called at 20"):
        History.from_intervals([Op(process=1, invoked=0, f="read", type="ok", invoke_time=20, return_time=10)])


def test_an_unanswered_drain_at_the_end_needs_no_place_in_a_witness() -> None:
    events = [
        {"process": 0, "type": "invoke", "f": "enqueue", "value": 1},
        {"process": 0, "type": "ok", "f": "enqueue", "value": 1},
        {"process": 0, "type": "invoke", "f": "drain", "value": None},
        {"process": 0, "type": "info", "f": "drain", "value": None},
    ]
    found = check(History.from_events(events), make_model("queue"), witness=True)
    assert found.verdict == "valid"
    assert found.witness


def test_of_a_drain_the_element_that_is_wrong_is_blamed() -> None:
    events = [
        {"process": 0, "type": "invoke", "f": "enqueue", "value": 1},
        {"process": 0, "type": "ok", "f": "enqueue", "value": 1},
        {"process": 1, "type": "invoke", "f": "drain", "value": None},
        {"process": 0, "type": "invoke", "f": "enqueue", "value": 2},
        {"process": 0, "type": "ok", "f": "enqueue", "value": 2},
        {"process": 1, "type": "ok", "f": "drain", "value": [1, 3]},
    ]
    found = check(History.from_events(events), make_model("queue"))
    assert found.verdict == "invalid"
    assert "3 was never put in" in str(found.explanation)


@pytest.mark.parametrize("last, verdict", [(1, "valid"), (2, "invalid")])
def test_a_table_may_hold_keys_with_its_values(tmp_path: Path, last: int, verdict: str) -> None:
    steps = (
        ("write", '["x", 1]', '["x", 1]'),
        ("write", '["y", 2]', '["y", 2]'),
        ("read", '["x", null]', f'["x", {last}]'),
    )
    rows = [(f, type_, value) for f, *values in steps for type_, value in zip(("invoke", "ok"), values, strict=True)]
    file = tmp_path / "pairs.csv"
    with file.open("w", newline="") as table:
        csv.writer(table).writerows(
            [("process", "type", "f", "value"), *((0, type_, f, value) for f, type_, value in rows)]
        )
    assert check(History.open(file), make_model("register")).verdict == verdict


@pytest.mark.parametrize("model", [None, "register"])
def test_whoever_follows_a_file_sees_its_keys_as_well(tmp_path: Path, model: str | None) -> None:
    """Jepsen's independent histories have values of the form [key, value]."""
    steps = [(0, "write", ["x", 1], ["x", 1]), (0, "write", ["y", 2], ["y", 2]), (1, "read", ["x", None], ["x", 1])]
    lines = [
        json.dumps({"process": process, "type": type_, "f": f, "value": value}) + "\n"
        for process, f, asked, told in steps
        for type_, value in (("invoke", asked), ("ok", told))
    ]
    file = tmp_path / "growing.jsonl"
    file.write_text("".join(lines))
    following = FollowOptions(file, make_model(model) if model else None, idle_seconds=0.0)
    assert follow_file(following).verdict == "valid"
    file.write_text("".join(lines).replace('["x", 1]}\n', '["x", 2]}\n').replace('["x", 2]}\n', '["x", 1]}\n', 2))
    assert follow_file(following).verdict == "invalid"

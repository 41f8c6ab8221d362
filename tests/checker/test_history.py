"""Tests how histories validate, pair and order events, and how `HistoryWriter` records them."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checker.history import History, HistoryError, Op, freeze
from splitbrain.checker.recorder import HistoryWriter


def event(event_type: str, process: Any = 0, f: str = "write", value: Any = 1, **fields: Any) -> dict[str, Any]:
    return {"type": event_type, "process": process, "f": f, "value": value, **fields}


@pytest.mark.parametrize(
    "events,line,message",
    [
        ([event("invoke"), event("invoke")], 2, r"process 0 invokes write while its write \(line 1\) is still open"),
        ([event("ok")], 1, "ok of process 0 completes nothing: expected an invoke"),
        ([event("invoke"), event("ok"), event("ok")], 3, "ok of process 0 completes nothing"),
        ([event("started")], 1, "unknown type 'started', expected one of invoke, ok, fail, info"),
        ([{"process": 0, "f": "write"}], 1, 'an event needs a "type", one of invoke, ok, fail, info'),
        ([event("invoke"), event("ok", f="read")], 2, r"process 0 invoked write \(line 1\), but this completes 'read'"),
        ([event("invoke", process=None)], 1, 'an event needs a "process"'),
        ([event("invoke", process="")], 1, r"a number or a name\), this one has ''"),
        ([event("invoke", process="3"), event("ok", process=3)], 2, "ok of process 3 completes nothing"),
        ([event("invoke", process=True)], 1, "this one has True"),
        ([event("invoke", f=None)], 1, 'an event needs an "f"'),
        ([event("invoke", i=4), event("ok", i=4)], 2, "index 4 after 4"),
        ([event("invoke", i="x")], 1, "the index of an event must be a whole number"),
        ([event("invoke", t="noon")], 1, "the time of an event must be a number of nanoseconds, this is 'noon'"),
        ([event("invoke"), event("ok", time=True)], 2, "the time of an event must be a number"),
        (["write"], 1, "an event must be a map"),
    ],
)
def test_malformed_events_are_rejected_with_the_line_number(events: list[Any], line: int, message: str) -> None:
    with pytest.raises(HistoryError, match=message) as raised:
        History.from_events(events)
    assert raised.value.line == line
    assert str(raised.value).startswith(f"line {line}: ")


def test_nemesis_events_are_skipped() -> None:
    history = History.from_events([event("info", process="nemesis", f="partition"), event("invoke"), event("ok")])
    assert [op.f for op in history] == ["write"]


def test_invocation_without_completion_is_indeterminate() -> None:
    history = History.from_events([event("invoke", process=3), event("invoke", process=4), event("info", process=4)])
    assert [(op.process, op.type, op.returned) for op in history] == [(3, "info", None), (4, "info", None)]


def test_operation_combines_the_fields_of_invocation_and_completion() -> None:
    history = History.from_events(
        [event("invoke", 1, "read", None, i=7, t=100, key="k"), event("ok", 1, "read", 5, i=9, t=250, node="n2")]
    )
    assert history.operations[0].as_dict() == {
        "process": 1,
        "f": "read",
        "key": "k",
        "value": None,
        "type": "ok",
        "result": 5,
        "error": None,
        "invoke_index": 7,
        "return_index": 9,
        "invoke_time": 100,
        "return_time": 250,
        "node": "n2",
        "op": None,
    }


def test_at_equal_times_invocations_come_before_returns() -> None:
    """Intervals are closed, so a return and an invocation with the same timestamp are concurrent."""
    first = Op(process=0, f="write", value=1, type="ok", invoked=0, invoke_time=0, return_time=5)
    second = Op(process=1, f="read", type="ok", result=None, invoked=0, invoke_time=5, return_time=9)
    one, two = History.from_intervals([first, second]).operations
    assert two.invoked < (one.returned or 0)


def test_event_order_takes_precedence_over_timestamps() -> None:
    history = History.from_events(
        [event("invoke", t=50), event("ok", t=60), event("invoke", 1, t=10), event("ok", 1, t=20)]
    )
    first, second = history.operations
    assert (first.returned or 0) < second.invoked


@pytest.mark.parametrize("a,b", [(6, "6"), (1, True), (0, False), ([1], [[1]]), (None, "nil"), ({"a": 1}, {"a": "1"})])
def test_values_of_different_types_differ(a: Any, b: Any) -> None:
    """Types are never coerced silently."""
    assert freeze(a) != freeze(b)


def test_equal_values_have_equal_frozen_forms() -> None:
    assert freeze({"b": [1, {"c": None}], "a": 2}) == freeze({"a": 2, "b": (1, {"c": None})})


def test_writer_flushes_each_event(tmp_path: Path) -> None:
    """The file must be complete even if the harness is killed with SIGKILL."""
    path = tmp_path / "history.jsonl"
    writer = HistoryWriter(path)
    assert writer.append(event("invoke", t=1)) == {"i": 0, **event("invoke", t=1)}
    assert len(path.read_text().splitlines()) == 1
    writer.append(event("ok", t=2))
    assert [line.split(",")[0] for line in path.read_text().splitlines()] == ['{"i":0', '{"i":1']
    assert path.read_text().endswith("\n")
    writer.close()


def test_writer_rejects_a_malformed_event_without_writing_it(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    writer = HistoryWriter(path)
    writer.append(event("invoke"))
    with pytest.raises(HistoryError, match="still open"):
        writer.append(event("invoke"))
    writer.append(event("ok"))
    writer.close()
    assert [op.type for op in History.from_events(read_events(path))] == ["ok"]


def read_events(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in path.read_text().splitlines()]


def test_processes_may_have_names_and_be_given_as_client() -> None:
    events = [event("invoke", "alice"), event("ok", "alice"), {"client": 5, "type": "invoke", "f": "read"}]
    history = History.from_events(events)
    assert [op.process for op in history] == ["alice", 5]
    again = History.of_columns(history.columns)
    assert not again.kept
    assert [op.process for op in again] == ["alice", 5]


def test_open_detects_the_format(tmp_path: Path) -> None:
    (tmp_path / "h").write_text("0 :invoke :write 3\n0 :ok :write 3\n")
    assert [(op.f, op.value) for op in History.open(tmp_path / "h")] == [("write", 3)]

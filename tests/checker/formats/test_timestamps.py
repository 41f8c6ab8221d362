"""Times in any unit: their order is kept exactly, and messages have the right places."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checker import check, make_model
from splitbrain.checker.command import check_file
from splitbrain.checker.formats.convert import convert
from splitbrain.checker.formats.files import load, loads
from splitbrain.checker.history import History, HistoryError

SPANS = [(0.1, 0.2), (0.7, 0.8), (0.4, 0.5)]
"""Two clients' logs, one behind the other: the write of 2 stands last, and came between the write of 1 and the read."""
ASKED: list[tuple[str, Any, Any]] = [("write", 1, 1), ("read", None, 1), ("write", 2, 2)]


def lines(times: list[Any]) -> str:
    """The events with these times, one a line."""
    events = []
    for process, (f, value, answer) in enumerate(ASKED):
        events += [{"process": process, "type": "invoke", "f": f, "value": value}]
        events += [{"process": process, "type": "ok", "f": f, "value": answer}]
    return "".join(
        json.dumps({**event, "time": "@"}).replace('"@"', time if isinstance(time, str) else json.dumps(time)) + "\n"
        for event, time in zip(events, times, strict=True)
    )


def edn(text: str) -> str:
    """The same lines as EDN."""
    for name in ("process", "type", "f", "value", "time"):
        text = text.replace(f'"{name}":', f":{name}")
    return text.replace("null", "nil")


def table(text: str) -> str:
    rows = [json.loads(line, parse_float=str) for line in text.splitlines()]
    cells = [[*rows[0]], *([*row.values()] for row in rows)]
    return "\n".join(",".join("" if cell is None else str(cell) for cell in row) for row in cells)


FLAT = [moment for span in SPANS for moment in span]
SINCE = 1766383200
LONGEST = "nanoseconds in seconds since 1970"
"""More digits than a float has, so EDN can't hold them."""
UNITS: dict[str, list[Any]] = {
    "seconds": FLAT,
    "milliseconds": [round(1000 * moment) for moment in FLAT],
    "fractions of milliseconds": [1000 * moment + 700.25 for moment in FLAT],
    "seconds since 1970": [SINCE + moment for moment in FLAT],
    "a whole second among them": [SINCE, *(SINCE + moment for moment in FLAT[1:])],
    LONGEST: [f"{SINCE}.{round(moment * 10):09d}" for moment in FLAT],
    "milliseconds since 1970": [1000 * SINCE + round(1000 * moment) for moment in FLAT],
    "microseconds since 1970": [1000000 * SINCE + round(1000000 * moment) for moment in FLAT],
    "nanoseconds since 1970": [1000000000 * SINCE + round(10 * moment) for moment in FLAT],
    "dates": [json.dumps(f"2025-12-22T06:00:00.{round(10 * moment):09d}Z") for moment in FLAT],
}


@pytest.mark.parametrize(
    "unit,written",
    [(unit, written) for unit in UNITS for written in (str, edn, table) if (unit, written) != (LONGEST, edn)],
)
def test_joined_logs_ask_for_an_order_in_every_unit(unit: str, written: Any, tmp_path: Path) -> None:
    path = tmp_path / "history"
    path.write_text(written(lines(UNITS[unit])))
    with pytest.raises(HistoryError, match=r"valid in the order of its events and invalid in the order of their times"):
        check_file(path, "register")
    verdict = check_file(path, "register", order="time")
    assert verdict.verdict == "invalid"


@pytest.mark.parametrize(
    "unit,place,guess",
    [
        ("seconds", "0.800 s", "seconds"),
        ("milliseconds", "0.800 s", "milliseconds"),
        ("milliseconds since 1970", "2025-12-22 06:00:00.800", ""),
        ("microseconds since 1970", "2025-12-22 06:00:00.800", ""),
        ("seconds since 1970", "2025-12-22 06:00:00.800", ""),
    ],
)
@pytest.mark.parametrize("written", [str, edn, table])
def test_places_in_messages_are_right_and_a_guessed_unit_is_named(
    unit: str, place: str, guess: str, written: Any, tmp_path: Path
) -> None:
    path = tmp_path / "history"
    path.write_text(written(lines(UNITS[unit])))
    verdict = check_file(path, "register", order="time")
    assert f"returned 1 at {place}, a stale read" in verdict.explanation
    assert [warning for warning in verdict.warnings if "no unit" in warning] == (
        [f"the times name no unit: {guess} were assumed, which matters only for times in messages"] if guess else []
    )


def test_nanoseconds_stay_what_they_are() -> None:
    """Jepsen's and ours, which number their events; counted events; and the clock of a machine that has run for long."""
    numbered = [
        {"index": place, **json.loads(line)}
        for place, line in enumerate(lines([1, 400, 800, 900, 950, 999]).splitlines())
    ]
    for text, first in (
        ("\n".join(map(json.dumps, numbered)), 1),
        (lines([1, 2, 3, 4, 5, 6]), 1),
        (lines([10**15 + 1000 * step for step in range(6)]), 10**15),
        (lines([1.5 * 10**9 + 10**8 * step for step in range(6)]), 15 * 10**8),
    ):
        history = loads(text.encode())
        assert (history.operations[0].invoke_time, history.warnings) == (first, [])


def test_what_was_converted_is_not_taken_for_another_unit(tmp_path: Path) -> None:
    """The seconds of a machine that has run for weeks are, as nanoseconds, as many as microseconds since 1970."""
    (tmp_path / "a.jsonl").write_text(lines([1_500_000 + moment for moment in FLAT]))
    convert(tmp_path / "a.jsonl", tmp_path / "b.jsonl")
    first, second = (load(tmp_path / name).operations[0].invoke_time for name in ("a.jsonl", "b.jsonl"))
    assert first == second == 1_500_000_100_000_000


@pytest.mark.parametrize(
    "times,sentence",
    [
        (['"2025-12-22T06:00:00Z"', '"2025-12-22T06:00:01"'], "line 2: the time 2025-12-22T06:00:01 can't be compared"),
        (
            ['"2025-12-22T06:00:00Z"', 5],
            "line 2: the time 5 can't be compared with the first ones: write all in one way",
        ),
        (['"noon"', 5], "line 1: 'noon' is not a time"),
    ],
)
def test_times_that_can_not_be_compared_are_refused(times: list[Any], sentence: str) -> None:
    with pytest.raises(HistoryError) as refused:
        loads(lines([*times, 7, 8, 9, 10]).encode())
    assert sentence in str(refused.value)


def test_frames_keep_the_nanoseconds_of_their_dates() -> None:
    pandas = pytest.importorskip("pandas")
    starts = pandas.to_datetime([1766383200000000005, 1766383200000000007])
    frame = pandas.DataFrame(
        {"op": ["write", "read"], "value": [1, None], "result": [None, 1], "start": starts, "end": starts}
    )
    assert [op.invoke_time for op in History.from_frame(frame)] == [1766383200000000005, 1766383200000000007]


OPERATIONS = [
    {"client": "a", "op": "write", "key": "x", "value": "1", "result": None, "start": SINCE + 0.0, "end": SINCE + 0.04},
    {"client": "b", "op": "read", "key": "x", "value": None, "result": "1", "start": SINCE + 0.05, "end": SINCE + 0.09},
    {"client": "a", "op": "write", "key": "x", "value": "", "result": None, "start": SINCE + 0.1, "end": SINCE + 0.14},
    {"client": "b", "op": "read", "key": "x", "value": None, "result": "1", "start": SINCE + 0.15, "end": SINCE + 0.19},
]


@pytest.mark.parametrize("written", ["lines", "array"])
def test_an_object_may_be_an_operation(written: str) -> None:
    """Values keep their types, as a text in a table does not."""
    text = json.dumps(OPERATIONS) if written == "array" else "\n".join(map(json.dumps, OPERATIONS))
    history = loads(text.encode())
    assert [(op.process, op.value, op.result) for op in history] == [
        ("a", "1", None),
        ("b", None, "1"),
        ("a", "", None),
        ("b", None, "1"),
    ]
    verdict = check(history, make_model("register"))
    assert 'returned "1" at 2025-12-22 06:00:00.190, a stale read' in verdict.explanation


def test_an_operation_with_an_error_and_no_status_is_refused() -> None:
    failed = [{**OPERATIONS[0], "error": ""}, {**OPERATIONS[2], "error": "connection reset"}]
    with pytest.raises(
        HistoryError, match="line 2: the error 'connection reset' may say that the operation failed: add"
    ):
        loads("\n".join(map(json.dumps, failed)).encode())
    failed[1]["status"] = failed[0]["status"] = "unknown"
    assert [op.type for op in loads("\n".join(map(json.dumps, failed)).encode())] == ["info", "info"]


def test_other_names_and_shapes_of_json_events() -> None:
    """As jq spreads them over lines, and with the names that tables have."""
    events = [
        {"process": 0, "type": "invoke", "f": "write", "key": "x", "value": [1, 2]},
        {"process": 0, "type": "ok", "f": "write", "key": "x", "value": [1, 2]},
    ]
    names = {"process": "Client", "type": "event", "f": "operation", "key": "Key", "value": "input"}
    renamed = [{names[name]: part for name, part in event.items()} for event in events]
    expected = [(op.process, op.f, op.key, op.value, op.result) for op in History.from_events(events)]
    for text in ("\n".join(json.dumps(event, indent=2) for event in events), "\n".join(map(json.dumps, renamed))):
        assert [(op.process, op.f, op.key, op.value, op.result) for op in loads(text.encode())] == expected
    with pytest.raises(HistoryError, match="the file is truncated: the last object does not end"):
        loads(json.dumps(events[0], indent=2)[:-3].encode())


@pytest.mark.parametrize("written", [str, edn, table])
@pytest.mark.parametrize("one,other", [(1, 1000), (1000**3, 1000), (1000, 1000**2), (1000**3, 1)])
def test_clients_may_count_from_1970_in_several_units(one: int, other: int, written: Any, tmp_path: Path) -> None:
    """As programs in Python, JavaScript and Go do; the second client's log stands behind the others."""
    moments = [0.125, 0.25, 0.625, 0.75, 0.375, 0.5]
    units = [one, one, one, one, other, other]
    times = [
        SINCE * unit + (moment if unit == 1 else round(moment * unit))
        for moment, unit in zip(moments, units, strict=True)
    ]
    path = tmp_path / "history"
    path.write_text(written(lines(times)))
    assert [op.invoke_time for op in load(path)] == [
        SINCE * 10**9 + round(moments[place] * 10**9) for place in (0, 2, 4)
    ]


def test_a_later_unit_counts_from_1970_as_well_and_other_times_are_refused() -> None:
    """Later than the events that show the unit of the first ones."""
    many = [
        {"process": 0, "type": kind, "f": "write", "value": 1, "time": SINCE + place + half}
        for place in range(600)
        for kind, half in (("invoke", 0.25), ("ok", 0.5))
    ]
    late = {"process": 1, "type": "invoke", "f": "read", "time": SINCE * 1000 + 5}
    assert (
        loads("\n".join(map(json.dumps, [*many, late])).encode()).operations[-1].invoke_time
        == SINCE * 10**9 + 5 * 10**6
    )
    with pytest.raises(
        HistoryError, match="line 1201: the time 5 can't be compared with the others, which count from 1970"
    ):
        loads("\n".join(map(json.dumps, [*many, {**late, "time": 5}])).encode())


def test_a_late_fraction_changes_the_unit_of_all_times() -> None:
    """Many programs write 1200.0 as 1200."""
    times = [*range(1200), 1200.5, 1201.25]
    events = [
        {"process": 0, "type": ("invoke", "ok")[place % 2], "f": "write", "value": 1, "time": time}
        for place, time in enumerate(times)
    ]
    text = "\n".join(map(json.dumps, events))
    history = loads(text.encode())
    assert [op.return_time for op in history][-2:] == [1199 * 10**9, 1201_250_000_000]
    with pytest.raises(HistoryError, match="line 1203: the file is truncated"):
        loads(f"{text}\n{{".encode())


def test_times_of_any_size_order_the_events() -> None:
    assert [op.invoked for op in loads(lines([1e300, 1.1e300, 1.2e300, 1.3e300, 1.4e300, 1.5e300]).encode())] == [
        0,
        2,
        4,
    ]


def test_events_with_other_names_may_have_fractions_as_times() -> None:
    events = [
        {"client": "a", "op": "write", "value": 1, "status": kind, "time": time}
        for kind, time in (("invoke", 0.1), ("ok", 0.2))
    ]
    (op,) = loads("\n".join(map(json.dumps, events)).encode())
    assert (op.invoke_time, op.return_time) == (10**8, 2 * 10**8)

"""Tests that times in any unit keep their exact order and are printed correctly in messages."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checker import check, make_model
from splitbrain.checker.file_check import check_file
from splitbrain.checker.formats.convert import convert
from splitbrain.checker.formats.history_loader import load, load_from_bytes
from splitbrain.checker.formats.tabular.timestamps import TimestampKind, parse_timestamp
from splitbrain.checker.history import History, HistoryError

SPANS = [(0.1, 0.2), (0.7, 0.8), (0.4, 0.5)]
"""The times of concatenated logs. The write of 2 is listed last, but ran between the write of 1 and the read."""
CALLS: list[tuple[str, Any, Any]] = [("write", 1, 1), ("read", None, 1), ("write", 2, 2)]


def json_lines(times: list[Any]) -> str:
    """Returns the events of `CALLS` with these times. A time that is a string is inserted as raw JSON."""
    events = []
    for process, (f, value, result) in enumerate(CALLS):
        events += [{"process": process, "type": "invoke", "f": f, "value": value}]
        events += [{"process": process, "type": "ok", "f": f, "value": result}]
    text = ""
    for event, time in zip(events, times, strict=True):
        if not isinstance(time, str):
            time = json.dumps(time)
        text += json.dumps({**event, "time": "@"}).replace('"@"', time) + "\n"
    return text


def as_edn(text: str) -> str:
    """Converts the output of `json_lines` to EDN."""
    for name in ("process", "type", "f", "value", "time"):
        text = text.replace(f'"{name}":', f":{name}")
    return text.replace("null", "nil")


def as_csv(text: str) -> str:
    rows = [json.loads(line, parse_float=str) for line in text.splitlines()]
    header = ",".join(rows[0])
    return "\n".join([header, *(",".join(map(format_cell, row.values())) for row in rows)])


def format_cell(value: Any) -> str:
    if value is None:
        return ""
    return str(value)


TIMES = [seconds for span in SPANS for seconds in span]
EPOCH_SECONDS = 1766383200
MOST_PRECISE = "nanoseconds in seconds since 1970"
"""These times have more digits than a float, so the EDN reader cannot represent them."""
UNITS: dict[str, list[Any]] = {
    "seconds": TIMES,
    "milliseconds": [round(1000 * seconds) for seconds in TIMES],
    "fractions of milliseconds": [1000 * seconds + 700.25 for seconds in TIMES],
    "seconds since 1970": [EPOCH_SECONDS + seconds for seconds in TIMES],
    "a whole second among them": [EPOCH_SECONDS, *(EPOCH_SECONDS + seconds for seconds in TIMES[1:])],
    MOST_PRECISE: [f"{EPOCH_SECONDS}.{round(seconds * 10):09d}" for seconds in TIMES],
    "milliseconds since 1970": [1000 * EPOCH_SECONDS + round(1000 * seconds) for seconds in TIMES],
    "microseconds since 1970": [1000000 * EPOCH_SECONDS + round(1000000 * seconds) for seconds in TIMES],
    "nanoseconds since 1970": [1000000000 * EPOCH_SECONDS + round(10 * seconds) for seconds in TIMES],
    "dates": [json.dumps(f"2025-12-22T06:00:00.{round(10 * seconds):09d}Z") for seconds in TIMES],
}


@pytest.mark.parametrize(
    "unit,reformat",
    [
        (unit, reformat)
        for unit in UNITS
        for reformat in (str, as_edn, as_csv)
        if (unit, reformat) != (MOST_PRECISE, as_edn)
    ],
)
def test_concatenated_logs_require_an_order_option_in_every_unit(unit: str, reformat: Any, tmp_path: Path) -> None:
    path = tmp_path / "history"
    path.write_text(reformat(json_lines(UNITS[unit])))
    with pytest.raises(HistoryError, match=r"valid in the order of its events and invalid in the order of their times"):
        check_file(path, "register")
    verdict = check_file(path, "register", order="time")
    assert verdict.verdict == "invalid"


@pytest.mark.parametrize(
    "unit,printed_time,guess",
    [
        ("seconds", "0.800 s", "seconds"),
        ("milliseconds", "0.800 s", "milliseconds"),
        ("milliseconds since 1970", "2025-12-22 06:00:00.800", ""),
        ("microseconds since 1970", "2025-12-22 06:00:00.800", ""),
        ("seconds since 1970", "2025-12-22 06:00:00.800", ""),
    ],
)
@pytest.mark.parametrize("reformat", [str, as_edn, as_csv])
def test_messages_print_correct_times_and_warn_about_a_guessed_unit(
    unit: str, printed_time: str, guess: str, reformat: Any, tmp_path: Path
) -> None:
    path = tmp_path / "history"
    path.write_text(reformat(json_lines(UNITS[unit])))
    verdict = check_file(path, "register", order="time")
    assert f"returned 1 at {printed_time}, a stale read" in verdict.explanation
    warnings = [warning for warning in verdict.warnings if "no unit" in warning]
    if guess:
        assert warnings == [f"the times name no unit: {guess} were assumed, which matters only for messages and expiry"]
    else:
        assert warnings == []


def test_nanoseconds_and_counters_are_not_rescaled() -> None:
    """Covers indexed events (Jepsen and Splitbrain), event counters, and the clocks of long-running machines."""
    numbered = [
        {"index": index, **json.loads(line)}
        for index, line in enumerate(json_lines([1, 400, 800, 900, 950, 999]).splitlines())
    ]
    for text, first in (
        ("\n".join(map(json.dumps, numbered)), 1),
        (json_lines([1, 2, 3, 4, 5, 6]), 1),
        (json_lines([10**15 + 1000 * step for step in range(6)]), 10**15),
        (json_lines([1.5 * 10**9 + 10**8 * step for step in range(6)]), 15 * 10**8),
    ):
        history = load_from_bytes(text.encode())
        assert (history.operations[0].invoke_time, history.warnings) == (first, [])


def test_converted_times_are_not_rescaled_again(tmp_path: Path) -> None:
    """An uptime of weeks in nanoseconds has the same magnitude as a Unix timestamp in microseconds."""
    (tmp_path / "a.jsonl").write_text(json_lines([1_500_000 + seconds for seconds in TIMES]))
    convert(tmp_path / "a.jsonl", tmp_path / "b.jsonl")
    first, second = (load(tmp_path / name).operations[0].invoke_time for name in ("a.jsonl", "b.jsonl"))
    assert first == second == 1_500_000_100_000_000


@pytest.mark.parametrize(
    "times,message",
    [
        (['"2025-12-22T06:00:00Z"', '"2025-12-22T06:00:01"'], "line 2: the time 2025-12-22T06:00:01 can't be compared"),
        (
            ['"2025-12-22T06:00:00Z"', 5],
            "line 2: the time 5 can't be compared with the first ones: write all in one way",
        ),
        (['"noon"', 5], "line 1: 'noon' is not a time"),
    ],
)
def test_incomparable_times_are_rejected(times: list[Any], message: str) -> None:
    with pytest.raises(HistoryError) as raised:
        load_from_bytes(json_lines([*times, 7, 8, 9, 10]).encode())
    assert message in str(raised.value)


def test_data_frame_timestamps_keep_their_nanoseconds() -> None:
    pandas = pytest.importorskip("pandas")
    starts = pandas.to_datetime([1766383200000000005, 1766383200000000007])
    frame = pandas.DataFrame(
        {"op": ["write", "read"], "value": [1, None], "result": [None, 1], "start": starts, "end": starts}
    )
    assert [op.invoke_time for op in History.from_frame(frame)] == [1766383200000000005, 1766383200000000007]


OPERATIONS = [
    {
        "client": "a",
        "op": "write",
        "key": "x",
        "value": "1",
        "result": None,
        "start": EPOCH_SECONDS + 0.0,
        "end": EPOCH_SECONDS + 0.04,
    },
    {
        "client": "b",
        "op": "read",
        "key": "x",
        "value": None,
        "result": "1",
        "start": EPOCH_SECONDS + 0.05,
        "end": EPOCH_SECONDS + 0.09,
    },
    {
        "client": "a",
        "op": "write",
        "key": "x",
        "value": "",
        "result": None,
        "start": EPOCH_SECONDS + 0.1,
        "end": EPOCH_SECONDS + 0.14,
    },
    {
        "client": "b",
        "op": "read",
        "key": "x",
        "value": None,
        "result": "1",
        "start": EPOCH_SECONDS + 0.15,
        "end": EPOCH_SECONDS + 0.19,
    },
]


@pytest.mark.parametrize("layout", ["lines", "array"])
def test_json_object_can_be_a_whole_operation(layout: str) -> None:
    """Unlike the cells of a CSV file, the values keep their JSON types."""
    if layout == "array":
        text = json.dumps(OPERATIONS)
    else:
        text = "\n".join(map(json.dumps, OPERATIONS))
    history = load_from_bytes(text.encode())
    assert [(op.process, op.value, op.result) for op in history] == [
        ("a", "1", None),
        ("b", None, "1"),
        ("a", "", None),
        ("b", None, "1"),
    ]
    verdict = check(history, make_model("register"))
    assert 'returned "1" at 2025-12-22 06:00:00.190, a stale read' in verdict.explanation


def test_operation_with_an_error_and_no_status_is_rejected() -> None:
    failed = [{**OPERATIONS[0], "error": ""}, {**OPERATIONS[2], "error": "connection reset"}]
    with pytest.raises(
        HistoryError, match="line 2: the error 'connection reset' may say that the operation failed: add"
    ):
        load_from_bytes("\n".join(map(json.dumps, failed)).encode())
    failed[1]["status"] = failed[0]["status"] = "unknown"
    assert [op.type for op in load_from_bytes("\n".join(map(json.dumps, failed)).encode())] == ["info", "info"]


def test_json_events_may_span_lines_and_use_field_aliases() -> None:
    """Tools such as jq print objects over several lines. The aliases are the same as for table columns."""
    events = [
        {"process": 0, "type": "invoke", "f": "write", "key": "x", "value": [1, 2]},
        {"process": 0, "type": "ok", "f": "write", "key": "x", "value": [1, 2]},
    ]
    names = {"process": "Client", "type": "event", "f": "operation", "key": "Key", "value": "input"}
    renamed = [{names[name]: value for name, value in event.items()} for event in events]
    expected = [(op.process, op.f, op.key, op.value, op.result) for op in History.from_events(events)]
    for text in ("\n".join(json.dumps(event, indent=2) for event in events), "\n".join(map(json.dumps, renamed))):
        assert [(op.process, op.f, op.key, op.value, op.result) for op in load_from_bytes(text.encode())] == expected
    with pytest.raises(HistoryError, match="the file is truncated: the last object does not end"):
        load_from_bytes(json.dumps(events[0], indent=2)[:-3].encode())


@pytest.mark.parametrize("reformat", [str, as_edn, as_csv])
@pytest.mark.parametrize("first_unit,second_unit", [(1, 1000), (1000**3, 1000), (1000, 1000**2), (1000**3, 1)])
def test_clients_may_use_unix_timestamps_in_different_units(
    first_unit: int, second_unit: int, reformat: Any, tmp_path: Path
) -> None:
    """Python, JavaScript and Go each use a different unit. The second client's log follows the first one's."""
    offsets = [0.125, 0.25, 0.625, 0.75, 0.375, 0.5]
    units = [first_unit, first_unit, first_unit, first_unit, second_unit, second_unit]
    times = []
    for seconds, unit in zip(offsets, units, strict=True):
        if unit == 1:
            times.append(EPOCH_SECONDS + seconds)
        else:
            times.append(EPOCH_SECONDS * unit + round(seconds * unit))
    path = tmp_path / "history"
    path.write_text(reformat(json_lines(times)))
    assert [op.invoke_time for op in load(path)] == [
        EPOCH_SECONDS * 10**9 + round(offsets[index] * 10**9) for index in (0, 2, 4)
    ]


def test_time_after_the_lookahead_must_also_be_a_unix_timestamp() -> None:
    early_events = [
        {"process": 0, "type": event_type, "f": "write", "value": 1, "time": EPOCH_SECONDS + index + fraction}
        for index in range(600)
        for event_type, fraction in (("invoke", 0.25), ("ok", 0.5))
    ]
    late = {"process": 1, "type": "invoke", "f": "read", "time": EPOCH_SECONDS * 1000 + 5}
    assert (
        load_from_bytes("\n".join(map(json.dumps, [*early_events, late])).encode()).operations[-1].invoke_time
        == EPOCH_SECONDS * 10**9 + 5 * 10**6
    )
    with pytest.raises(
        HistoryError, match="line 1201: the time 5 can't be compared with the others, which count from 1970"
    ):
        load_from_bytes("\n".join(map(json.dumps, [*early_events, {**late, "time": 5}])).encode())


def test_late_fraction_changes_the_unit_of_all_times() -> None:
    """Many programs write 1200.0 as 1200."""
    times = [*range(1200), 1200.5, 1201.25]
    events = [
        {"process": 0, "type": ("invoke", "ok")[index % 2], "f": "write", "value": 1, "time": time}
        for index, time in enumerate(times)
    ]
    text = "\n".join(map(json.dumps, events))
    history = load_from_bytes(text.encode())
    assert [op.return_time for op in history][-2:] == [1199 * 10**9, 1201_250_000_000]
    with pytest.raises(HistoryError, match="line 1203: the file is truncated"):
        load_from_bytes(f"{text}\n{{".encode())


def test_huge_times_still_order_the_events() -> None:
    history = load_from_bytes(json_lines([1e300, 1.1e300, 1.2e300, 1.3e300, 1.4e300, 1.5e300]).encode())
    assert [op.invoked for op in history] == [0, 2, 4]


def test_events_with_field_aliases_may_have_fractional_times() -> None:
    events = [
        {"client": "a", "op": "write", "value": 1, "status": event_type, "time": time}
        for event_type, time in (("invoke", 0.1), ("ok", 0.2))
    ]
    (op,) = load_from_bytes("\n".join(map(json.dumps, events)).encode())
    assert (op.invoke_time, op.return_time) == (10**8, 2 * 10**8)


@pytest.mark.parametrize("unit", ["\N{MICRO SIGN}s", "\N{GREEK SMALL LETTER MU}s"])
def test_column_names_may_spell_microseconds_with_mu(unit: str, tmp_path: Path) -> None:
    def load_with(unit: str) -> list[Any]:
        path = tmp_path / "history.csv"
        path.write_text(f"process,f,value,start ({unit}),end ({unit})\n0,write,1,30,40\n1,write,2,10,20\n", "utf-8")
        return list(load(path))

    assert load_with(unit) == load_with("us")


@pytest.mark.parametrize(
    "text, kind, expected_ns",
    [
        ("1970-01-02T00:00:01.000000007Z", "WITH_ZONE", 86_401_000_000_007),
        ("1970/01/01 01:00:00,123456789+0100", "WITH_ZONE", 123_456_789),
        ("1969-12-31 23:59:59.999999999", "LOCAL", -1),
        ("0001-01-01T00:00:00Z", "WITH_ZONE", -62_135_596_800 * 10**9),
        ("00:01:00,000000001", "TIME_OF_DAY", 60_000_000_001),
    ],
)
def test_dates_keep_their_nanoseconds(text: str, kind: str, expected_ns: int) -> None:
    assert parse_timestamp(text) == (TimestampKind[kind], expected_ns)


@pytest.mark.parametrize(
    "text", ["01/02/2024 12:00:00", "2024-13-01 12:00:00", "2024-02-30 12:00:00", "25:00:00", "now"]
)
def test_ambiguous_or_impossible_date_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="is not a time"):
        parse_timestamp(text)

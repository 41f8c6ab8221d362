"""Tests conversions between formats: round trips preserve the history, and losses are reported or rejected."""

from __future__ import annotations

import io
import json
import os
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from splitbrain.checker.formats.convert import Conversion, convert, infer_format_from_filename
from splitbrain.checker.formats.history_loader import FORMATS, load, load_from_bytes
from splitbrain.checker.history import History, HistoryError, Op
from tests.support.checker.random_histories import list_history

LOSSLESS_FORMATS = ("jsonl", "edn", "json", "porcupine", "parquet")
"""These formats store every field of an event. The other formats report what they lose."""


def operation_reprs(history: History) -> list[str]:
    """Returns the operations as text, without their line numbers, which differ between files."""
    return [repr(msgspec.structs.replace(op, line=None)) for op in history]


def echoed_result(op: Op) -> Any:
    """Returns the result as Jepsen's formats store it: an update without a result returns its argument."""
    if op.type == "ok" and op.result is None:
        return op.value
    return op.result


def expected_after_conversion(history: History, name: str) -> History:
    """Applies the one intended change: in Jepsen's formats, a write or cas without a result returns its argument."""
    if name not in {"edn", "json"}:
        return history
    return History(msgspec.structs.replace(op, result=echoed_result(op)) for op in history)


def serialize(history: History, name: str) -> bytes:
    write = FORMATS[name].write
    assert write is not None
    file = io.BytesIO()
    assert write(history, file) == []
    return file.getvalue()


STRINGS = st.sampled_from(["", "a", ":a", "nil", "##NaN", 'a"b', "x 1 y", "\\", ";", "é\U0001f600", "\x07"])
VALUES: st.SearchStrategy[Any] = st.recursive(
    st.one_of(
        st.none(), st.booleans(), st.integers(-3, 1 << 65), STRINGS, st.floats(allow_nan=False, allow_infinity=False)
    ),
    lambda inner: st.one_of(st.lists(inner, max_size=3), st.dictionaries(STRINGS, inner, max_size=2)),
    max_leaves=5,
)


@st.composite
def event_lists(draw: st.DrawFn) -> list[dict[str, Any]]:
    """Draws well-formed events that use every standard field and values of every type."""
    rng = Random(draw(st.integers(0, 1 << 16)))
    keyed = draw(st.booleans())
    pending: dict[int, dict[str, Any]] = {}
    events: list[dict[str, Any]] = []
    processes = [0, 1, 2]
    next_process = 3
    for i in range(draw(st.integers(0, 9))):
        slot = rng.randrange(3)
        process = processes[slot]
        common_fields = {"node": rng.choice(["n1", "n2"]), "i": 2 * i, "t": 7 * i}
        if process in pending:
            event_type = rng.choice(["ok", "ok", "fail", "info"])
            error = {}
            if event_type != "ok":
                error["error"] = draw(st.sampled_from([":timeout", ["x", 1], "gone"]))
            events.append({**pending.pop(process), **common_fields, "type": event_type, "value": draw(VALUES), **error})
            if event_type == "info":
                processes[slot] = next_process
                next_process += 1
        else:
            f = rng.choice(["read", "write", "cas"])
            event: dict[str, Any] = {"process": process, "type": "invoke", "f": f, "value": None, **common_fields}
            if f != "read":
                event["value"] = draw(VALUES)
            event |= {"op": f"o{i}", "workload": "register"}
            if keyed:
                event["key"] = rng.choice(["k", 7])
            pending[process] = event
            events.append(event)
    return events


@pytest.mark.thorough
@settings(max_examples=60, suppress_health_check=list(HealthCheck))
@given(event_lists())
def test_round_trip_through_lossless_formats_preserves_operations(events: list[dict[str, Any]]) -> None:
    """Covers every ordered pair of lossless formats."""
    history = History.from_events(events)
    histories_by_format = {name: load_from_bytes(serialize(history, name), name) for name in LOSSLESS_FORMATS}
    for name, reloaded in histories_by_format.items():
        expected = expected_after_conversion(history, name)
        assert operation_reprs(reloaded) == operation_reprs(expected), name
        for other in LOSSLESS_FORMATS:
            converted_twice = load_from_bytes(serialize(reloaded, other), other)
            expected_twice = expected_after_conversion(expected, other)
            assert operation_reprs(converted_twice) == operation_reprs(expected_twice), (name, other)


@pytest.mark.parametrize("name", LOSSLESS_FORMATS)
def test_format_of_written_file_is_detected_from_content(name: str, tmp_path: Path) -> None:
    history = History.from_events(
        [
            {"process": 0, "type": "invoke", "f": "append", "key": "k", "value": 1},
            {"process": 0, "type": "ok", "f": "append"},
        ]
    )
    path = tmp_path / "history"
    path.write_bytes(serialize(history, name))
    loaded = load(path)
    assert [(op.f, op.key, op.value, op.type) for op in loaded] == [("append", "k", 1, "ok")]


EDN = """{:process 0, :type :invoke, :f :txn, :value [[:append 1 2] [:r 1 nil]], :index 0, :time 5}
{:process 0, :type :ok, :f :txn, :value [[:append 1 2] [:r 1 [2]]], :index 1, :time 9}
"""


def test_transaction_steps_are_keywords_in_edn_and_strings_in_json() -> None:
    """EDN has `[:append 253 1]`, while elle-cli expects `["append",253,1]` in JSON."""
    as_json = serialize(load_from_bytes(EDN.encode()), "json")
    assert json.loads(as_json)[1]["value"] == [["append", 1, 2], ["r", 1, [2]]]
    assert operation_reprs(load_from_bytes(serialize(load_from_bytes(as_json), "edn"))) == operation_reprs(
        load_from_bytes(EDN.encode())
    )


def test_edn_writes_keys_as_pairs_only_if_they_can_be_read_back() -> None:
    """The reader recognizes [key value] pairs by reads of [key nil], so a history without reads needs `:key`."""
    events = [
        {"process": 0, "type": "invoke", "f": "write", "key": 3, "value": 1},
        {"process": 0, "type": "ok", "f": "write", "key": 3, "value": 1},
        {"process": 0, "type": "invoke", "f": "read", "key": 3},
        {"process": 0, "type": "ok", "f": "read", "key": 3, "value": 1},
    ]
    text = serialize(History.from_events(events), "edn").decode()
    assert ":f :read, :value [3 nil]" in text
    assert [(op.key, op.result) for op in load_from_bytes(text.encode())] == [(3, 1), (3, 1)]
    only_writes = serialize(History.from_events(events[:2]), "edn").decode()
    assert ":key 3, :value 1" in only_writes
    assert [(op.key, op.value) for op in load_from_bytes(only_writes.encode())] == [(3, 1)]


STACK_EVENTS = [
    {"process": 0, "type": "invoke", "f": "push", "value": 5, "i": 0, "t": 1, "node": "n1"},
    {"process": 0, "type": "ok", "f": "push", "i": 1, "t": 2, "node": "n1"},
    {"process": 1, "type": "invoke", "f": "pop", "i": 2, "t": 3},
    {"process": 2, "type": "invoke", "f": "push", "value": "b", "i": 3, "t": 4},
    {"process": 1, "type": "ok", "f": "pop", "value": 5, "i": 4, "t": 5},
    {"process": 2, "type": "fail", "f": "push", "error": "full", "i": 5, "t": 6},
    {"process": 3, "type": "invoke", "f": "pop", "i": 6, "t": 7},
    {"process": 3, "type": "ok", "f": "pop", "value": None, "i": 7, "t": 8},
    {"process": 4, "type": "invoke", "f": "push", "value": -7, "i": 8, "t": 9},
]


def convert_events(
    tmp_path: Path, events: list[dict[str, Any]], target: str, name: str | None = None
) -> tuple[Conversion, History]:
    source = tmp_path / "source.jsonl"
    source.write_bytes(b"".join(msgspec.json.encode(event) + b"\n" for event in events))
    conversion = convert(source, tmp_path / target, None, name)
    return conversion, load(tmp_path / target)


def test_limo_conversion_reports_lost_information(tmp_path: Path) -> None:
    conversion, history = convert_events(tmp_path, STACK_EVENTS, "stack.hist")
    assert (tmp_path / "stack.hist").read_text() == (
        "# @object atomic-stack\n[0] call push(5)\n[0] return\n[1] call pop\n[1] return 5\n"
        "[3] call pop\n[3] return empty\n[4] call push(-7)\n"
    )
    assert [(op.f, op.value, op.type, op.result) for op in history] == [
        ("push", 5, "ok", None),
        ("pop", None, "ok", 5),
        ("pop", None, "ok", None),
        ("push", -7, "info", None),
    ]
    assert conversion.lost == [
        "limo does not hold the index of its events: 5 of 5 operations lose it",
        "limo does not hold times: 5 of 5 operations lose it",
        "limo does not hold an error: 1 of 5 operations lose it",
        "limo does not hold a node: 1 of 5 operations lose it",
        "limo can't hold failed operations: 1 are left out, which changes nothing",
    ]


def test_jepsen_log_conversion_keeps_operations_and_reports_losses(tmp_path: Path) -> None:
    conversion, history = convert_events(tmp_path, STACK_EVENTS, "jepsen.log")
    assert [(op.process, op.f, op.value, op.type, op.result) for op in history] == [
        (op.process, op.f, op.value, op.type, echoed_result(op)) for op in History.from_events(STACK_EVENTS)
    ]
    assert [loss.split(":")[0] for loss in conversion.lost] == [
        f"jepsen-log does not hold {label}" for label in ("the index of its events", "times", "an error", "a node")
    ]


def test_porcupine_kv_log_round_trips_string_values(tmp_path: Path) -> None:
    events = [
        {"process": 9, "type": "invoke", "f": "append", "key": "0", "value": "x 9 0 y"},
        {"process": 9, "type": "ok", "f": "append", "key": "0", "value": "x 9 0 y"},
        {"process": 1, "type": "invoke", "f": "get", "key": "0"},
        {"process": 1, "type": "ok", "f": "get", "key": "0", "value": "x 9 0 y"},
    ]
    conversion, history = convert_events(tmp_path, events, "kv.txt")
    assert (tmp_path / "kv.txt").read_text().splitlines()[0] == (
        '{:process 9, :type :invoke, :f :append, :key "0", :value "x 9 0 y"}'
    )
    assert operation_reprs(history) == operation_reprs(History.from_events(events))
    assert conversion.lost == []


def operation_events(
    process: int, f: str, value: Any = None, event_type: str = "ok", **fields: Any
) -> list[dict[str, Any]]:
    """Returns the invocation and the completion of one operation. Extra arguments go into the completion."""
    event = {"process": process, "f": f, "key": fields.pop("key", None)}
    return [{**event, "type": "invoke", "value": value}, {**event, "type": event_type, **fields}]


def test_porcupine_kv_log_follows_porcupines_conventions(tmp_path: Path) -> None:
    """A missing key reads as the empty string, and all strings are quoted. Porcupine completes pending operations at
    the end, even gets, so indeterminate gets must be omitted.
    """
    events = [
        *operation_events(0, "get", key="x"),
        *operation_events(0, "put", ":a", key="x"),
        *operation_events(1, "get", event_type="info", key="x"),
        *operation_events(2, "append", "b", event_type="info", key="x"),
        *operation_events(3, "put", "c", event_type="fail", key="x"),
    ]
    convert_events(tmp_path, events, "kv.txt")
    assert (tmp_path / "kv.txt").read_text().splitlines() == [
        '{:process 0, :type :invoke, :f :get, :key "x", :value nil}',
        '{:process 0, :type :ok, :f :get, :key "x", :value ""}',
        '{:process 0, :type :invoke, :f :put, :key "x", :value ":a"}',
        '{:process 0, :type :ok, :f :put, :key "x", :value ":a"}',
        '{:process 2, :type :invoke, :f :append, :key "x", :value "b"}',
    ]
    with pytest.raises(
        HistoryError, match="porcupine-kv holds lines of 4,096 bytes at most, which put of key 'x' exceeds"
    ):
        convert_events(tmp_path, operation_events(0, "put", "a" * 4100, key="x"), "kv.txt")


def test_register_log_omits_failures_that_porcupine_would_misread(tmp_path: Path) -> None:
    """Porcupine assumes that a failed cas found another value, and treats any other failed operation as pending."""
    events = [
        *operation_events(0, "write", 1),
        *operation_events(0, "read", event_type="fail", error="timeout"),
        *operation_events(0, "write", 2, "fail"),
        *operation_events(0, "cas", [1, 2], "fail"),
        *operation_events(0, "cas", [3, 4], "fail", error=["cas-mismatch", 1]),
        *operation_events(0, "cas", [1, 5]),
    ]
    conversion, _ = convert_events(tmp_path, events, "jepsen.log")
    assert [line.partition(" - ")[2] for line in (tmp_path / "jepsen.log").read_text().splitlines()] == [
        "0\t:invoke\t:write\t1",
        "0\t:ok\t:write\t1",
        "0\t:invoke\t:cas\t[3 4]",
        "0\t:fail\t:cas\t[3 4]",
        "0\t:invoke\t:cas\t[1 5]",
        "0\t:ok\t:cas\t[1 5]",
    ]
    assert conversion.lost[1:] == ["jepsen-log omits failed operations: 3 are left out, which changes nothing"]
    conversion, _ = convert_events(tmp_path, operation_events(0, "write", "a"), "jepsen.log")
    assert conversion.lost == ["Porcupine's tests skip all values in a jepsen-log that are not non-negative integers"]


@pytest.mark.parametrize("target", ["history.edn", "history.json", "history.txt"])
def test_update_without_result_echoes_its_argument_in_jepsen_formats(target: str, tmp_path: Path) -> None:
    """Knossos takes the argument of an update from its completion, so nil there would mean a write of nil."""
    _, history = convert_events(
        tmp_path,
        [
            *operation_events(0, "write", 1),
            *operation_events(0, "cas", [1, 2]),
            *operation_events(0, "read", value=None),
        ],
        target,
    )
    assert [op.result for op in history] == [1, [1, 2], None]


@pytest.mark.parametrize(
    "events,target,message",
    [
        ([{**STACK_EVENTS[0], "value": "5"}], "a.hist", "LiMo's logs can't hold '5'"),
        ([{**STACK_EVENTS[0], "value": "empty"}], "a.hist", "LiMo's logs can't hold 'empty'"),
        ([{**STACK_EVENTS[0], "key": 1}], "a.hist", "a log of LiMo holds one object, but this history has keys"),
        ([{**STACK_EVENTS[0], "key": 1}], "a.log", "jepsen-log can hold keys only if every operation has one"),
        (STACK_EVENTS[:1], "a.txt", "porcupine-kv can't hold push of key None with 5"),
        (
            [{**STACK_EVENTS[0], "t": 1 << 62}],
            "a.parquet",
            "parquet holds whole numbers of 64 bits: push of process 0 has others",
        ),
        (STACK_EVENTS, "a.operations.json", "can't write the format 'etcd', expected one of jsonl"),
        (STACK_EVENTS, "a", "has no known suffix: expected one of .jsonl"),
    ],
)
def test_unrepresentable_history_is_rejected_and_leaves_no_files(
    events: list[dict[str, Any]], target: str, message: str, tmp_path: Path
) -> None:
    with pytest.raises(HistoryError) as raised:
        convert_events(tmp_path, events, target)
    assert message in str(raised.value)
    assert [path.name for path in tmp_path.iterdir()] == ["source.jsonl"]


def test_target_must_be_a_regular_file_and_symlinks_are_kept(tmp_path: Path) -> None:
    """Renaming the output into place must never replace a device such as /dev/stdout."""
    pipe, folder, link, loop = (tmp_path / name for name in ("pipe", "folder", "link", "loop"))
    os.mkfifo(pipe)
    folder.mkdir()
    loop.symlink_to(loop)
    for target, message in ((pipe, "not a regular file"), (folder, "not a regular file"), (loop, "symlink loop")):
        with pytest.raises(HistoryError, match=message):
            convert_events(tmp_path, STACK_EVENTS, target.name, "jsonl")
    link.symlink_to(pipe)
    with pytest.raises(HistoryError, match="is not a regular file"):
        convert_events(tmp_path, STACK_EVENTS, "link", "jsonl")
    assert pipe.is_fifo()
    for content in ("old", None):  # A symlink may point to a file that does not exist yet.
        real = folder / f"real-{content}"
        link.unlink()
        link.symlink_to(real)
        if content:
            real.write_text(content)
        convert_events(tmp_path, STACK_EVENTS, "link", "jsonl")
        assert link.is_symlink()
        assert '"invoke"' in real.read_text()
    assert sorted(path.name for path in folder.iterdir()) == ["real-None", "real-old"]


@pytest.mark.parametrize("value,label", [("{0 1}", "a map with the key 0"), ("#{1}", r"(frozenset\()?\{1\}")])
@pytest.mark.parametrize("name", ["jsonl", "json", "porcupine"])
def test_json_formats_reject_values_that_json_would_change(value: str, label: str, name: str) -> None:
    history = load_from_bytes(f"{{:process 0, :type :invoke, :f :add, :value {value}}}\n".encode())
    with pytest.raises(HistoryError, match=f"JSON can't hold {label}"):
        serialize(history, name)
    assert operation_reprs(load_from_bytes(serialize(history, "parquet"))) == operation_reprs(history)


def test_target_format_is_chosen_by_suffix() -> None:
    assert {
        file_format.suffix: infer_format_from_filename(f"x{file_format.suffix}") for file_format in FORMATS.values()
    } == {file_format.suffix: name for name, file_format in FORMATS.items()}


def test_touching_intervals_survive_conversion() -> None:
    """Intervals are closed, so a return and an invocation with the same timestamp are concurrent."""
    history = list_history(Random(3), operations=60, clients=4)
    for name in LOSSLESS_FORMATS:
        reloaded = load_from_bytes(serialize(history, name), name)
        assert [(op.f, op.key, op.value, echoed_result(op)) for op in reloaded] == [
            (op.f, op.key, op.value, echoed_result(op)) for op in history
        ]


def test_data_frame_round_trips_and_rejects_incomplete_tables() -> None:
    pandas = pytest.importorskip("pandas")
    history = History.from_events(STACK_EVENTS)
    frame = history.to_frame()
    assert list(frame["type"]) == ["ok", "ok", "fail", "ok", "info"]
    assert frame["returned"].isna().tolist() == [False, False, False, False, True]
    assert operation_reprs(History.from_frame(frame)) == operation_reprs(history)
    assert operation_reprs(History.from_frame(frame.sample(frac=1, random_state=1))) == operation_reprs(history)
    minimal_frame = frame[["process", "f", "value", "result", "type", "invoke_time", "return_time"]]
    assert [(op.f, op.value, op.type) for op in History.from_frame(minimal_frame)] == [
        (op.f, op.value, op.type) for op in history
    ]
    for bad_frame, message in (
        (frame.drop(columns="type"), "it lacks type"),
        (frame.assign(type="done"), r"line 1: expected a process, a function and a type \(ok, fail, info\)"),
        (frame.assign(returned=pandas.NA, return_time=pandas.NA), "ended as ok needs a return time"),
    ):
        with pytest.raises(HistoryError, match=message):
            History.from_frame(bad_frame)


def test_keyed_history_is_split_per_key_or_gets_a_warning(tmp_path: Path) -> None:
    """elle-cli and Jepsen's checkers ignore keys and treat the whole history as one object."""
    events = [
        {"process": number, "type": event_type, "f": "write", "key": key, "value": number}
        for number, key in enumerate(["a/b", 7, "7", "7"])
        for event_type in ("invoke", "ok")
    ]
    for target in ("h.json", "h.edn"):
        conversion, _ = convert_events(tmp_path, events, target)
        assert any("would treat all keys as one object" in lost for lost in conversion.lost)
    source = tmp_path / "source.jsonl"
    conversion = convert(source, tmp_path / "of-{key}.edn")
    names = {"of-a%2Fb.edn": [0], "of-7.edn": [1], "of-%227%22.edn": [2, 3]}
    assert (conversion.files, conversion.lost, conversion.operations) == (
        [str(tmp_path / name) for name in names],
        [],
        4,
    )
    for name, values in names.items():
        assert [(op.key, op.value) for op in load(tmp_path / name)] == [(None, value) for value in values]
    source.write_text(source.read_text().replace('"value":3', '"value":"x y"'))
    with pytest.raises(HistoryError, match="can't hold 'x y'"):
        convert(source, tmp_path / "log-{key}.hist")
    assert not list(tmp_path.glob("*log-*"))


def test_named_processes_are_preserved_or_rejected() -> None:
    history = History.from_events([{"process": "alice", "type": "invoke", "f": "push", "value": 1}])
    for name in ("jsonl", "edn", "json", "parquet"):
        assert [op.process for op in load_from_bytes(serialize(history, name), name)] == ["alice"]
    with pytest.raises(HistoryError, match="'alice'"):
        serialize(history, "porcupine")


def test_named_processes_are_renumbered_for_formats_with_numeric_processes(tmp_path: Path) -> None:
    events = [
        {"process": name, "type": event_type, "f": "write", "value": 1}
        for name in ("bob", 0, "al")
        for event_type in ("invoke", "ok")
    ]
    (tmp_path / "a.jsonl").write_text("\n".join(map(json.dumps, events)))
    conversion = convert(tmp_path / "a.jsonl", tmp_path / "a.log")
    assert conversion.lost == [
        "jepsen-log numbers its processes: they are numbered in the order in which they began, 'bob' as 0"
    ]
    assert [op.process for op in load(tmp_path / "a.log")] == [0, 1, 2]
    with pytest.raises(HistoryError, match=r"no known suffix: expected one of .*\(parquet\), or --to"):
        convert(tmp_path / "a.jsonl", tmp_path / "a.xyz")


@pytest.mark.parametrize("keys", [["7", 7], ['"7"', "7", 7], [7, "7", '"7"']])
def test_keys_that_look_alike_get_separate_files(tmp_path: Path, keys: list[object]) -> None:
    events = [
        {"process": number, "type": event_type, "f": "write", "key": key, "value": number}
        for number, key in enumerate(keys)
        for event_type in ("invoke", "ok")
    ]
    convert_events(tmp_path, events, "h.json")
    conversion = convert(tmp_path / "source.jsonl", tmp_path / "of-{key}.edn")
    assert [[op.value for op in load(file)] for file in conversion.files] == [[number] for number in range(len(keys))]


def test_warnings_about_a_jepsen_log_are_kept_with_one_file_per_key(tmp_path: Path) -> None:
    writes = [*operation_events(0, "write", "a"), *operation_events(0, "write", "b", "fail")]
    convert_events(tmp_path, [{**event, "key": key} for key in ("x", "y") for event in writes], "h.json")
    conversion = convert(tmp_path / "source.jsonl", tmp_path / "of-{key}.log")
    assert any("failed operations" in message for message in conversion.lost)
    assert any("Porcupine's tests" in message for message in conversion.lost)

"""Tests the readers for other tools' formats: LiMo, etcd's robustness tests, Porcupine, Elle and Jepsen's logs."""

from __future__ import annotations

import contextlib
import json
import re
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checker import check, make_model
from splitbrain.checker.formats.history_loader import FORMATS, detect_text_format, load, load_from_bytes
from splitbrain.checker.history import History, HistoryError

STACK = """# A small one
# @object atomic-stack
[1] call push(a)
    [2] call pop
[1] return
    [2] return a
[1] call pop()
[1] return empty
[3] call push 7
[3] return
[4] call pop(7)
[4] return
[5] call pop
"""
TEX = "\\call{1}{\\push{b}}\n\\ret{1}\n\\call{2}{\\pop}\n\\ret[b]{2}\n"


def test_limo_logs_are_read_in_plain_and_tex_syntax() -> None:
    """A pop that returns "empty" has the result None, as the stack model expects."""
    assert detect_text_format(STACK) == "limo"
    assert [(op.process, op.f, op.value, op.type, op.result) for op in load_from_bytes(STACK.encode())] == [
        (1, "push", "a", "ok", None),
        (2, "pop", None, "ok", "a"),
        (1, "pop", None, "ok", None),
        (3, "push", 7, "ok", None),
        (4, "pop", None, "ok", 7),
        (5, "pop", None, "info", None),
    ]
    assert [(op.f, op.value, op.result) for op in load_from_bytes(TEX.encode())] == [
        ("push", "b", None),
        ("pop", None, "b"),
    ]


def etcd_record(client: int, input_: dict[str, Any], call_time: int, return_time: int, **output: Any) -> str:
    """Returns an operation as indented JSON, as etcd's tests record it."""
    return json.dumps(
        {"ClientId": client, "Input": input_, "Call": call_time, "Output": output, "Return": return_time}, indent=2
    )


def put_request(key: str, value: Any, conditions: Any = None) -> dict[str, Any]:
    step = {"Type": "put-operation", "Put": {"Key": key, "Value": value}}
    return {
        "Type": "txn",
        "Txn": {"Conditions": conditions, "OperationsOnSuccess": [step], "OperationsOnFailure": None},
    }


def range_request(key: str, **fields: Any) -> dict[str, Any]:
    return {"Type": "range", "Range": {"Start": key, "End": "", "Limit": 0, "KeysOnly": False, "Revision": 0, **fields}}


ETCD = "\n".join(
    [
        etcd_record(
            1, put_request("a", {"Value": "7"}), 10, 20, Txn={"Failure": False, "Results": [{}]}, **{"member-id": "82"}
        ),
        etcd_record(
            2,
            range_request("a"),
            20,
            30,
            Range={"KVs": [{"Key": "a", "Value": {"Value": "7"}, "ModRevision": 2}], "Count": 1},
        ),
        etcd_record(
            1, put_request("a", {"Hash": 99}, [{"Key": "a", "ExpectedRevision": 2}]), 40, 50, Txn={"Failure": True}
        ),
        etcd_record(2, range_request("b"), 60, 70, Range={"KVs": None, "Count": 0}),
        etcd_record(3, put_request("a", {"Value": "8"}), 80, 99, Error="context deadline exceeded"),
        etcd_record(2, {"Type": "leaseGrant", "LeaseGrant": {"LeaseID": 1}}, 81, 82),
        etcd_record(2, range_request("a", Revision=1), 83, 84, Range={"KVs": None}),
    ]
)


def test_etcd_operations_are_read_unchanged() -> None:
    """An operation with an error is indeterminate. The register model uses the operations on single keys."""
    assert detect_text_format(ETCD) == "etcd"
    history = load_from_bytes(ETCD.encode())
    range_response = {"KVs": [{"Key": "a", "Value": {"Value": "7"}, "ModRevision": 2}], "Count": 1}
    assert [(op.process, op.f, op.type, op.result) for op in history] == [
        (1, "transaction", "ok", {"Results": [{}]}),
        (2, "range", "ok", range_response),
        (1, "transaction", "ok", {"Failure": True}),
        (2, "range", "ok", {}),
        (3, "transaction", "info", None),
        (2, "lease-grant", "ok", {}),
        (2, "range", "ok", {}),
    ]
    first, second = history.operations[:2]
    assert (first.node, first.return_time, second.value) == ("82", 20, {"Start": "a"})
    assert first.returned is not None
    assert second.invoked < first.returned  # Intervals are closed.
    assert check(history, make_model("register")).verdict == "valid"


def test_etcd_client_files_are_merged_into_one_history(tmp_path: Path) -> None:
    read = {"KVs": [{"Key": "a", "Value": {"Value": "7"}, "ModRevision": 2}], "Count": 1}
    for client, record in (
        (2, etcd_record(2, range_request("a"), 20, 30, Range=read)),
        (10, etcd_record(10, put_request("a", {"Value": "7"}), 1, 2, Txn={"Failure": False, "Results": [{}]})),
    ):
        (tmp_path / f"client-{client}").mkdir()
        (tmp_path / f"client-{client}" / "operations.json").write_text(record)
    history = load(tmp_path)
    assert [op.process for op in history] == [10, 2]
    for model in ("etcd", "register"):
        assert check(history, make_model(model)).verdict == "valid"
    (tmp_path / "client-2" / "operations.json").write_text('{"ClientId": 2}')
    with pytest.raises(HistoryError, match=r"client-2/operations\.json: line 1: not an operation of etcd's tests"):
        load(tmp_path)


def porcupine_page(*rows: tuple[int, int, int, str], end: str = "99", metadata: str = "") -> str:
    history = [
        {
            "ClientId": client,
            "Start": start,
            "End": stop,
            "OriginalStart": "5",
            "OriginalEnd": end,
            "Description": description,
            "Metadata": metadata,
        }
        for client, start, stop, description in rows
    ]
    return json.dumps(
        {"Partitions": [{"History": history, "PartialLinearizations": [], "Largest": {}}], "Annotations": []}
    )


def test_porcupine_page_is_read_from_descriptions() -> None:
    """`Start` and `End` give the order, `OriginalStart` and `OriginalEnd` the times. MaxInt64 means no end."""
    text = porcupine_page(
        (0, 0, 800, "put('x', 'a b')"), (1, 100, 300, "get('x') -> 'a b'"), (2, 300, 400, "cas(1, 2) -> ok")
    )
    assert detect_text_format(text) == "porcupine"
    history = load_from_bytes(text.encode())
    assert [(op.process, op.f, op.key, op.value, op.type, op.result) for op in history] == [
        (0, "put", "x", "a b", "ok", None),
        (1, "get", "x", None, "ok", "a b"),
        (2, "cas", None, [1, 2], "ok", None),
    ]
    get_op, cas_op = history.operations[1:]
    assert get_op.returned is not None
    assert cas_op.invoked < get_op.returned
    assert (get_op.invoke_time, get_op.return_time) == (5, 99)
    unknown = load_from_bytes(porcupine_page((0, 0, 800, "write(3)"), end=str(2**63 - 1)).encode())
    assert [(op.value, op.type, op.returned) for op in unknown] == [(3, "info", None)]


def test_porcupine_responses_determine_the_outcome() -> None:
    """Porcupine's own tests write "fail" and "unknown". etcd's tests add revisions and errors."""
    expected_outcomes = {
        "cas(1, 2) -> fail": ("fail", None),
        "cas(1, 2) -> unknown": ("info", None),
        'get("a") -> "5", rev: 7': ("ok", "5"),
        'put("a", "5") -> ok, rev: 8': ("ok", None),
        'put("a", "5") -> err: "timeout"': ("info", None),
        "read() -> 'fail'": ("ok", "fail"),
    }
    for text, expected in expected_outcomes.items():
        (op,) = load_from_bytes(porcupine_page((0, 0, 800, text)).encode())
        assert (op.type, op.result) == expected


def test_porcupine_page_of_a_versioned_store_has_values_versions_and_status_codes() -> None:
    expected = {
        "put('k', 'a', '0') -> ('OK')": ({"value": "a", "version": 0}, "ok", None, None),
        "put('k', 'a', '3') -> ('ErrVersion')": ({"value": "a", "version": 3}, "fail", None, "ErrVersion"),
        "put('k', 'a', '3') -> ('ErrMaybe')": ({"value": "a", "version": 3}, "info", None, "ErrMaybe"),
        "get('k') -> ('a', '1', 'OK')": (None, "ok", {"value": "a", "version": 1}, None),
        "get('k') -> ('', '0', 'ErrNoKey')": (None, "ok", None, None),
    }
    for text, parts in expected.items():
        (op,) = load_from_bytes(porcupine_page((0, 0, 800, text)).encode())
        assert (op.value, op.type, op.result, op.error) == parts
    with pytest.raises(HistoryError, match="has several parts, and the page does not say what they mean"):
        load_from_bytes(porcupine_page((0, 0, 800, "get('k') -> ('a', true)")).encode())


def test_porcupine_operations_with_an_unknown_input_type_are_rejected() -> None:
    record = {"ClientId": 0, "Input": {"Op": 1, "Key": "k"}, "Call": 10, "Output": {"Err": "OK"}, "Return": 20}
    with pytest.raises(HistoryError, match="has a meaning only in the test that wrote it"):
        load_from_bytes(json.dumps(record).encode())


def test_history_is_extracted_from_porcupines_html() -> None:
    data = porcupine_page((0, 0, 300, "put('x', '<b>')"), (1, 100, 200, "get('x') -> '<b>'")).replace("<", "\\u003c")
    text = (
        "<!doctype html>\n<html>\n<head><title>Porcupine</title></head>\n<script>\n"
        f"const other = {{}}\n\n      const data = {data}\n\n      render(data)\n</script>\n</html>\n"
    )
    assert detect_text_format(text) == "porcupine"
    assert [(op.f, op.value, op.result) for op in load_from_bytes(text.encode())] == [
        ("put", "<b>", None),
        ("get", None, "<b>"),
    ]


def test_porcupine_event_counters_are_not_treated_as_times() -> None:
    content = json.loads(porcupine_page((0, 0, 300, "write(1)"), (1, 100, 200, "read() -> 1")))
    for row in content["Partitions"][0]["History"]:
        row |= {"OriginalStart": str(row["Start"] // 100), "OriginalEnd": str(row["End"] // 100)}
    assert [(op.invoke_time, op.return_time) for op in load_from_bytes(json.dumps(content).encode())] == [
        (None, None)
    ] * 2


ELLE = """{:index 0 :type :invoke, :value [[:append 1 1]]}
{:index 1 :type :ok      :value [[:append 1 1]]}
{:index 2 :type :invoke, :value [[:r 1 nil]]}
{:index 3 :type :ok,     :value [[:r 1 [1]]]}
"""


def test_transactions_need_neither_a_function_nor_a_process() -> None:
    """Elle's examples omit both. A completion belongs to the preceding invocation, and each gets a new process."""
    history = load_from_bytes(ELLE.encode())
    assert [(op.process, op.f, op.type, op.result) for op in history] == [
        (1, "txn", "ok", [[":append", 1, 1]]),
        (2, "txn", "ok", [[":r", 1, [1]]]),
    ]
    with pytest.raises(HistoryError, match='line 3: an event needs a "process"'):
        load_from_bytes(
            ELLE.replace(":index 0", ":index 0 :process 1").replace(":index 1", ":index 1 :process 1").encode()
        )
    with pytest.raises(HistoryError, match="ok of process 1 completes nothing"):
        load_from_bytes("\n".join(ELLE.splitlines()[i] for i in (0, 1, 3)).encode())


@pytest.mark.parametrize(
    "name,text,line,message",
    [
        ("limo", STACK.replace("call pop()", "pops"), 7, r"expected '\[1\] call push\(5\)', .* this is '\[1\] pops'"),
        ("limo", STACK.replace("[1] return", "[9] return", 1), 5, "ok of process 9 completes nothing"),
        ("etcd", ETCD.replace('"Call"', '"Called"', 1), 1, r"not an operation of etcd's tests \(KeyError: 'Call'\)"),
        ("etcd", ETCD + "x", None, "expected a JSON object"),
        (
            "etcd",
            ETCD.replace('"put-operation"', '"watch"', 1),
            1,
            "a transaction with 'watch': expected puts, gets and deletes",
        ),
        ("etcd", ETCD.replace('"leaseGrant"', '"elect"', 1), None, "unknown type 'elect'"),
        (
            "porcupine",
            porcupine_page((0, 0, 1, "put")),
            None,
            r"expected a description such as put\('x'\) -> ok, this is 'put'",
        ),
        ("porcupine", '{"Partitions": 5}', None, "not a page of Porcupine: expected"),
        ("porcupine", '{"Partitions": [{"History": [', None, "not a page of Porcupine: expected"),
        ("parquet", "PAR1 and no more", None, "not a Parquet file, or an incomplete one"),
        (
            "porcupine-kv",
            '{:process 0, :type :invoke, :f :get, :key "1" :value}',
            1,
            "a map with a key that has no value",
        ),
    ],
)
def test_malformed_file_is_rejected(name: str, text: str, line: int | None, message: str) -> None:
    with pytest.raises(HistoryError, match=message) as raised:
        load_from_bytes(text.encode(), name)
    if line is not None:
        assert raised.value.line == line


@pytest.mark.parametrize("name", sorted(FORMATS))
@pytest.mark.parametrize("data", [b"\xff\xfe", b"{", b"[[[", b"\0", b'{"a":', b"PAR1", b"hello\n", b"7", b'"x', b"()"])
def test_readers_raise_only_history_error_on_garbage(name: str, data: bytes) -> None:
    with contextlib.suppress(HistoryError):
        assert isinstance(load_from_bytes(data, name), History)


CONSOLE = """INFO [2024-01-06 15:07:52,655] jepsen test runner - jepsen.core Relative time begins now
INFO [2024-01-06 15:07:52,664] jepsen worker 0 - jepsen.util 0\t:invoke\t:write\t1
INFO [2024-01-06 15:07:52,664] jepsen nemesis - jepsen.util :nemesis\t:info\t:start\tnil
INFO [2024-01-06 15:07:52,666] jepsen worker 0 - jepsen.util 0\t:ok\t:write\t1
INFO [2024-01-06 15:07:52,700] jepsen worker 1 - jepsen.util 1  :invoke :read   nil
INFO [2024-01-06 15:07:52,701] node n1 - maelstrom.process Received {:type=>"echo", :msg_id=>1} :ok
WARN [2024-01-06 15:07:53,700] jepsen worker 1 - jepsen.util 1\t:info\t:read\tnil\t:net-timeout
"""
LOG_FILE = """2024-01-06 15:07:52,655{GMT}\tINFO\t[jepsen test runner] jepsen.core: Relative time begins now
2024-01-06 15:07:52,664{GMT}\tINFO\t[jepsen worker 0] jepsen.util: 0\t:invoke\t:write\t1
2024-01-06 15:07:52,664{GMT}\tINFO\t[jepsen nemesis] jepsen.util: :nemesis\t:info\t:start\tnil
2024-01-06 15:07:52,666{GMT}\tINFO\t[jepsen worker 0] jepsen.util: 0\t:ok\t:write\t1
2024-01-06 15:07:52,700{GMT}\tINFO\t[jepsen worker 1] jepsen.util: 1\t:invoke\t:read\tnil
2024-01-06 15:07:53,700{GMT}\tWARN\t[jepsen worker 1] jepsen.util: 1\t:info\t:read\tnil\t:net-timeout
"""


@pytest.mark.parametrize("text", [CONSOLE, LOG_FILE, LOG_FILE.replace("jepsen.util", "jepsen.print")])
def test_jepsen_logs_with_thread_names_are_read(text: str) -> None:
    """Covers the console and `jepsen.log` layouts of current Jepsen. Lines without events are skipped."""
    assert detect_text_format(text) == "jepsen-log"
    assert [(op.process, op.f, op.value, op.type, op.result) for op in load_from_bytes(text.encode())] == [
        (0, "write", 1, "ok", 1),
        (1, "read", None, "info", None),
    ]


@pytest.mark.parametrize("text", [CONSOLE, LOG_FILE])
@pytest.mark.parametrize("before, after", [("\t:ok\t", ":ok\t"), ("0\t:ok", "zero\t:ok"), ("0\t:ok", ":ok")])
def test_malformed_event_line_in_a_log_is_never_skipped(text: str, before: str, after: str) -> None:
    """If the completion of a write were skipped, the write would become indeterminate and could hide a violation."""
    with pytest.raises(HistoryError, match="line 4: a line with an event that can't be read"):
        load_from_bytes(text.replace(before, after, 1).encode())


MULTI_LINE_ERROR = """0\t:invoke\t:write\t1
0\t:info\t:write\t1\t[:psql ERROR: duplicate key value
  Detail: Key (k)=(1) already exists.

  Hint: 0 rows]
1\t:invoke\t:read\tnil
1\t:ok\t:read\t1
"""


@pytest.mark.parametrize("prefix", ["", "2026-03-20 10:00:00,123{GMT}\tINFO\t[jepsen worker 0] jepsen.print: "])
def test_multi_line_error_messages_are_joined(prefix: str) -> None:
    text = re.sub(r"^(?=\d\t)", prefix.replace("\\", "\\\\"), MULTI_LINE_ERROR, flags=re.MULTILINE)
    assert (
        load_from_bytes(text.replace("\n", "\r\n").encode()).operations[0].error
        == load_from_bytes(text.encode()).operations[0].error
    )
    first, second = load_from_bytes(text.encode())
    assert first.error == "[:psql ERROR: duplicate key value\n  Detail: Key (k)=(1) already exists.\n\n  Hint: 0 rows]"
    assert (second.result, second.line) == (1, 6)


def test_stray_line_after_an_ok_event_is_rejected() -> None:
    with pytest.raises(HistoryError, match="line 3: expected a process, a type, a function and a value"):
        load_from_bytes(b"0\t:invoke\t:write\t1\n0\t:ok\t:write\t1\nhello\n")


KEYED = """{:process 0, :type :invoke, :f :txn, :value [7 [[:write 0 3] [:write 1 4]]], :index 0}
{:process 0, :type :ok, :f :txn, :value [7 [[:write 0 3] [:write 1 4]]], :index 1}
{:process 1, :type :invoke, :f :txn, :value [8 [[:read 0 nil]]], :index 2}
{:process 1, :type :ok, :f :txn, :value [8 [[:read 0 %s]]], :index 3}
"""


@pytest.mark.parametrize("model", ["txn", "rw-register"])
def test_transactions_with_independent_keys_are_flattened(model: str) -> None:
    """Key 0 under the outer key 8 is a different object than key 0 under the outer key 7."""
    history = load_from_bytes((KEYED % "nil").encode())
    assert [op.value for op in history] == [[[":write", [7, 0], 3], [":write", [7, 1], 4]], [[":read", [8, 0], None]]]
    assert check(history, make_model(model)).verdict == "valid"
    assert check(load_from_bytes((KEYED % "3").encode()), make_model(model)).verdict == "invalid"
    plain = load_from_bytes(b'{"process":0,"type":"invoke","f":"write","value":[1,[["a",2]]]}\n')
    assert [op.value for op in plain] == [[1, [["a", 2]]]]

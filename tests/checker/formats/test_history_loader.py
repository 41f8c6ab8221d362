"""Tests format detection, the EDN parser, and the errors for malformed history files."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.checker import check, make_model
from splitbrain.checker.formats.edn import EdnError, parse_top_level_values
from splitbrain.checker.formats.history_loader import detect_text_format, load, load_from_bytes
from splitbrain.checker.history import History, HistoryError

JSON_LINES = """{"i":0,"t":5,"type":"invoke","process":0,"f":"write","key":"k","value":1}
{"i":1,"t":6,"type":"ok","process":0,"f":"write","key":"k","value":1}
"""
EDN_LINES = """; a comment
{:process :nemesis, :type :info, :f :start, :value {"n1" #{"n2"}}}
{:index 0, :time 5, :process 0, :type :invoke, :f :write, :value 1}
{:index 1, :time 6, :process 0, :type :ok, :f :write, :value 1}
"""
EDN_VECTOR = "[{:process 0, :type :invoke, :f :write, :value 1}\n {:process 0, :type :ok, :f :write, :value 1}]\n"
EDN_TAGGED = EDN_VECTOR.replace("{", "#jepsen.history.Op{")
JEPSEN_TXT = "0\t:invoke\t:write\t1\n:nemesis\t:info\t:start\tnil\n0\t:ok\t:write\t1\n"
TABLE = "client,op,value,start,end\n0,write,1,10,20\n"
JEPSEN_LOG = """INFO  jepsen.core - Starting
INFO  jepsen.util - 0	:invoke	:write	1
INFO  jepsen.util - :nemesis	:info	:start	nil
INFO  jepsen.util - 0	:ok	:write	1
"""
ELLE_CLI = """[{"index":0,"type":"invoke","f":"write","process":0,"value":1},
{"index":1,"type":":ok","f":":write","process":0,"value":1}]"""


def summarize(history: History) -> list[tuple[object, ...]]:
    return [(op.process, op.f, op.value, op.type) for op in history]


@pytest.mark.parametrize(
    "text,name",
    [
        (JSON_LINES, "jsonl"),
        (EDN_LINES, "edn"),
        (EDN_VECTOR, "edn"),
        (EDN_VECTOR.replace("[", "(").replace("]", ")"), "edn"),
        (EDN_TAGGED, "edn"),
        (JEPSEN_LOG, "jepsen-log"),
        (ELLE_CLI, "json"),
        (JEPSEN_TXT, "jepsen-txt"),
        (JEPSEN_TXT.replace("\t", "  "), "jepsen-txt"),
        (TABLE, "csv"),
        ("\ufeff" + JSON_LINES, "jsonl"),
    ],
)
def test_format_is_detected_from_content(text: str, name: str) -> None:
    assert detect_text_format(text.removeprefix("\ufeff")) == name
    assert summarize(load_from_bytes(text.encode())) == [(0, "write", 1, "ok")]
    assert summarize(load_from_bytes(text.encode(), name)) == [(0, "write", 1, "ok")]


@pytest.mark.parametrize("text", ["", "\n\n", "[]", "; nothing\n"])
def test_empty_input_is_an_empty_history(text: str) -> None:
    assert len(load_from_bytes(text.encode())) == 0


def test_times_and_indices_are_preserved() -> None:
    (op,) = load_from_bytes(EDN_LINES.encode())
    assert (op.invoke_index, op.return_index, op.invoke_time, op.return_time) == (0, 1, 5, 6)


def test_jepsen_independent_key_value_pairs_are_split() -> None:
    text = """{:process 0, :type :invoke, :f :read, :value [7 nil]}
    {:process 1, :type :invoke, :f :cas, :value [8 [3 4]]}
    {:process 0, :type :ok, :f :read, :value [7 5]}
    {:process 1, :type :info, :f :cas, :value [8 [3 4]], :error :timeout}"""
    assert [(op.key, op.value, op.result) for op in load_from_bytes(text.encode())] == [(7, None, 5), (8, [3, 4], None)]


def test_cas_arguments_are_not_mistaken_for_a_key_value_pair() -> None:
    text = "[{:process 0, :type :invoke, :f :cas, :value [3 4]} {:process 0, :type :ok, :f :cas, :value [3 4]}]"
    assert [(op.key, op.value) for op in load_from_bytes(text.encode())] == [(None, [3, 4])]


def test_porcupine_kv_logs_are_read() -> None:
    text = (
        '{:process 6, :type :invoke, :f :get, :key "0", :value nil}\n'
        '{:process 6, :type :ok, :f :get, :key "0", :value "x"}\n'
    )
    assert [(op.key, op.f, op.result) for op in load_from_bytes(text.encode())] == [("0", "get", "x")]


@pytest.mark.parametrize(
    "text,line,message",
    [
        (JSON_LINES[:-20] + "\n", 2, "expected one JSON object per line"),
        (
            JSON_LINES.replace("{", "", 1),
            1,
            "not a history: expected JSON lines, EDN, JSON, Jepsen log lines or a table",
        ),
        (JSON_LINES[:-20], 2, "the file is truncated"),
        (JSON_LINES + "[1]\n", 3, "an event must be a map"),
        (JSON_LINES.replace('"ok"', '"fine"'), 2, "unknown type 'fine', expected one of invoke, ok, fail, info"),
        (EDN_LINES[:-20], 4, "the file is truncated: the text ends inside a '{'"),
        (EDN_VECTOR.replace("]", ""), 2, "the text ends inside the history: expected ']'"),
        (EDN_VECTOR.replace(", :value 1}]", ", :value}]"), 2, "a map with a key that has no value"),
        (EDN_VECTOR + "{:process 0}", 3, "text after the end of the history"),
        (EDN_VECTOR.replace(":type :ok", ":type :okay"), 2, "unknown type 'okay'"),
        ("{:process 0, :type :invoke, :f :read}}", 1, "closes nothing"),
        ("{:process 0, :type :invoke, :f :write, :value 1}\n{:process 0, :type :invoke, :f :read}", 2, "is still open"),
        (ELLE_CLI[:-1], 2, "expected ']' at the end of the array"),
        (ELLE_CLI[:-10], 2, "the last object does not end"),
        (ELLE_CLI.replace('"write"', "write"), 1, "expected a JSON object"),
        (ELLE_CLI + "x", 2, "text after the end of the array"),
        (JEPSEN_LOG[:-4], 4, "expected ':type :f value' after the process"),
        (JEPSEN_LOG.replace(":ok	:write	1", ":ok"), 4, "expected ':type :f value' after the process"),
        (JSON_LINES.replace('"k"', '"\\ud83d"'), 1, r"not text: half of a surrogate pair (\ud83d)"),
        ("[" * 100_000, 1, "can't be read"),
        (
            JSON_LINES.replace('"value":1', '"value":' + "[" * 700 + "]" * 700),
            1,
            "can't be read: lists in lists, too deep",
        ),
        (JSON_LINES.replace('"value":1', '"value":' + "9" * 5000), 1, "expected one JSON object per line"),
        ("{:process " + "9" * 5000 + "}", 1, "can't be read"),
    ],
)
def test_malformed_file_is_rejected_with_its_line_number(text: str, line: int | None, message: str) -> None:
    with pytest.raises(HistoryError) as raised:
        load_from_bytes(text.encode())
    assert message in str(raised.value)
    assert raised.value.line == line


@pytest.mark.parametrize("data", [b"\x80", JSON_LINES.encode() + b"\xc3\x28\n", b'{"a":1}\n\0\n'])
def test_binary_data_is_rejected(data: bytes) -> None:
    with pytest.raises(HistoryError, match=r"not text: .* expected a text file"):
        load_from_bytes(data)


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize("text", [JSON_LINES, EDN_LINES, EDN_VECTOR, JEPSEN_LOG, JEPSEN_TXT, ELLE_CLI])
def test_torn_tail_is_dropped_on_request_at_every_offset(text: str) -> None:
    """With `allow_torn_tail`, the incomplete event is dropped with a warning. Without it, the file is rejected."""
    data = text.encode()
    start = data.index(b"1", data.index(b"invoke")) + 3
    for end in range(start, len(data)):
        history = load_from_bytes(data[:end], allow_torn_tail=True)
        assert [op.f for op in history] == ["write"]
        if history.warnings:
            assert "its last event is ignored" in history.warnings[0]
            with pytest.raises(HistoryError, match="truncated"):
                load_from_bytes(data[:end])


def test_tail_torn_inside_a_character_is_dropped_on_request() -> None:
    data = JSON_LINES.encode() + '{"i":2,"value":"é'.encode()[:-1]
    assert len(load_from_bytes(data, allow_torn_tail=True)) == 1
    with pytest.raises(HistoryError, match="not text"):
        load_from_bytes(data)


def test_nan_and_infinity_become_strings() -> None:
    """A float NaN would not equal itself, so a read that returns it could never be linearized."""
    text = JSON_LINES.replace('"value":1', '"value":NaN')
    assert [op.value for op in load_from_bytes(text.encode())] == ["##NaN"]
    assert [op.value for op in load_from_bytes(b'[{"type":"invoke","process":1,"f":"write","value":-Infinity}]')] == [
        "##-Infinity"
    ]


def test_surrogate_pair_is_accepted_beside_a_map_with_a_list_as_its_key() -> None:
    (op,) = load_from_bytes(rb'{:process 0, :type :invoke, :f :write, :value {[1 2] "\ud83d\ude00"}}')
    assert op.value == {(1, 2): "\N{GRINNING FACE}"}


def test_complete_surrogate_pairs_are_accepted() -> None:
    assert [op.key for op in load_from_bytes(JSON_LINES.replace('"k"', '"\\ud83d\\ude00"').encode())] == ["\U0001f600"]


@pytest.mark.parametrize("text", [JSON_LINES, EDN_LINES, ELLE_CLI])
def test_log_without_events_is_rejected(text: str) -> None:
    """Otherwise, a file that is read in the wrong format would have no operations and would be valid."""
    with pytest.raises(HistoryError, match="no event in the whole log, expected lines such as"):
        load_from_bytes(text.encode(), "jepsen-log")


def test_error_for_unknown_format_lists_the_known_formats() -> None:
    with pytest.raises(HistoryError, match="expected one of jsonl, edn, jepsen-log, jepsen-txt, json"):
        load_from_bytes(b"", "yaml")


def test_missing_file_raises_file_not_found_error(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        load(tmp_path / "none.edn")


@pytest.mark.parametrize(
    "text,value",
    [
        ('"a\\n\\u00e9\\"b"', 'a\né"b'),
        ("[1 -2 3N 4.5 1e3 2.50M]", [1, -2, 3, 4.5, 1000.0, 2.5]),
        ("[nil true false :k a/b \\a \\newline]", [None, True, False, ":k", "a/b", "a", "\n"]),
        ("{:a {[1 2] #{3}}}", {":a": {(1, 2): {3}}}),
        ('[#inst "2020" #_ ignored 1 ##NaN]', ["2020", 1, "##NaN"]),
        ("[##Inf ##-Inf]", ["##Inf", "##-Inf"]),
        ("[1, ; comment\n 2]", [1, 2]),
        ("[1 #_ #_ 2 3 4 #_ #_ 5 6]", [1, 4]),
        ("{:a 1 #_#_ :b 2}", {":a": 1}),
        ("#inst #_ #_ 1 2 3", 3),
        (r"[\u0041 \o101 \formfeed \( \\ \,]", ["A", "A", "\f", "(", "\\", ","]),
        (r'"\101\\\ud83d\ude00\b"', "A\\\U0001f600\b"),
    ],
)
def test_edn_values_are_parsed(text: str, value: object) -> None:
    assert [form for _, form in parse_top_level_values(f"[{text}]")] == [value]


@pytest.mark.parametrize(
    "text,message",
    [
        (r"[\newlin]", r"no character has the name \\newlin"),
        (r'"\q"', r"a string with the unknown escape \\q"),
        ("[1 #_]", "closes nothing"),
    ],
)
def test_invalid_edn_is_rejected(text: str, message: str) -> None:
    with pytest.raises(EdnError, match=message):
        list(parse_top_level_values(f"[{text}]"))


def test_jepsen_txt_supports_errors_and_named_processes() -> None:
    text = JEPSEN_TXT + "2 :invoke :read nil\n2 :info :read nil :timeout [a b\n:c-1\t:invoke\t:cas\t[1 2]\n"
    assert [(op.process, op.f, op.value, op.type, op.error) for op in load_from_bytes(text.encode())] == [
        (0, "write", 1, "ok", None),
        (2, "read", None, "info", ":timeout [a b"),
        ("c-1", "cas", [1, 2], "info", None),
    ]
    for bad_line, message in (
        ("2 :ok :read 3 4", "expected ':type :f value'"),
        ("so it was", "expected a process, a type"),
    ):
        with pytest.raises(HistoryError, match=f"line 4: {message}"):
            load_from_bytes(f"{JEPSEN_TXT}{bad_line}\n".encode())


COMPLETIONS = """[{:process 0, :type :ok, :f :txn, :value [[:append :a 5] [:r :b [6]]]}
 {:process 1, :type :ok, :value [[:append :b 6] [:r :a [5]]]}]"""


def test_history_of_only_completions_is_checked_without_real_time() -> None:
    history = load_from_bytes(COMPLETIONS.encode())
    assert [(op.process, op.f, op.invoked, op.returned) for op in history] == [(0, "txn", 0, 2), (1, "txn", 1, 3)]
    assert "it has only completions" in history.warnings[0]
    verdict = check(history, make_model("list-append"))
    assert verdict.verdict == "invalid"
    assert "G1c" in verdict.explanation
    without_processes = load_from_bytes(COMPLETIONS.replace(":process 0, ", "").replace(":process 1, ", "").encode())
    assert len({op.process for op in without_processes}) == 2  # The operations must not be attributed to one client.
    stale = b"""{"process":0,"type":"ok","f":"write","value":1}\n{"process":1,"type":"ok","f":"read","value":null}\n"""
    assert check(load_from_bytes(stale), make_model("register")).verdict == "unknown"
    assert check(load_from_bytes(stale.replace(b"null", b"2")), make_model("register")).verdict == "invalid"


def test_history_of_only_completions_rejects_invocations_and_ambiguous_pairs() -> None:
    with pytest.raises(HistoryError, match="line 3: this is an invocation, but the first event, in line 1, is"):
        load_from_bytes(JSON_LINES.splitlines()[1].encode() + b"\n\n" + JSON_LINES.replace('"i"', '"x"').encode())
    pairs = "{:process 0, :type :ok, :f :write, :value [1 2]}\n{:process 0, :type :ok, :f :read, :value [1 2]}"
    with pytest.raises(HistoryError, match=r"only invocations would show whether they mean \[key value\]"):
        load_from_bytes(pairs.encode())


def test_jepsen_store_folder_is_read_from_its_best_history_file(tmp_path: Path) -> None:
    run = tmp_path / "register" / "20240102T030405"
    run.mkdir(parents=True)
    (run / "results.edn").write_text("{:valid? true}")
    with pytest.raises(FileNotFoundError, match=r"the folder has no history\.jsonl, history\.edn"):
        load(run)
    (run / "history.txt").write_text(JEPSEN_TXT)
    assert summarize(load(run)) == [(0, "write", 1, "ok")]
    (run / "history.edn").write_text(EDN_LINES.replace("write", "read"))
    assert summarize(load(run)) == [(0, "read", 1, "ok")]
    (run / "history.edn").write_text("{:process 0}")
    with pytest.raises(HistoryError, match=r"history\.edn: line 1: an event needs a \"type\""):
        load(run)
    with pytest.raises(FileNotFoundError, match=f"name one folder in it, such as {run}"):
        load(tmp_path / "register")


@pytest.mark.parametrize("opening, closing", [("", ""), ("[", "]")])
@pytest.mark.parametrize("allow_torn_tail", [False, True])
@pytest.mark.parametrize("damaged", ["{:process 1, :type :invoke, :f :read, :va", "{:process 1, :value [1 [2"])
def test_edn_event_that_is_cut_in_the_middle_of_the_file_is_no_torn_tail(opening, closing, allow_torn_tail, damaged):
    write = ["{:process 0, :type :invoke, :f :write, :value 1}", "{:process 0, :type :ok, :f :write, :value 1}"]
    with pytest.raises(HistoryError, match="line 3: not EDN: the event in this line does not end") as caught:
        load_from_bytes(
            (opening + "\n".join([*write, damaged, *write]) + closing).encode(), allow_torn_tail=allow_torn_tail
        )
    assert not caught.value.answers
    for tail in (damaged, damaged.replace(", ", ",\n ")):
        assert len(load_from_bytes((opening + "\n".join([*write, tail])).encode(), allow_torn_tail=True)) == 1

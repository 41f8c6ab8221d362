"""Tests that the fast reader either returns the same history as the general reader or leaves the file to it."""

from __future__ import annotations

import json
import tracemalloc
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from splitbrain.checker import budget
from splitbrain.checker.formats import input_limits, source
from splitbrain.checker.formats.edn import to_edn
from splitbrain.checker.formats.fast import packing, reader, scanner
from splitbrain.checker.formats.history_loader import FORMATS, load, load_from_bytes, read_history_with_general_parser
from splitbrain.checker.formats.source import Source
from tests.support.checker import fuzz_readers
from tests.support.sampling import scaled_count, seeds

STRINGS = st.sampled_from(["", "a", ":a", "nil", "##NaN", 'a"b', "x 1 y", "\\", ";", "{", "é", "\x07"])
VALUES: st.SearchStrategy[Any] = st.recursive(
    st.one_of(
        st.none(), st.booleans(), st.integers(-3, 1 << 65), STRINGS, st.floats(allow_nan=False, allow_infinity=False)
    ),
    lambda inner: st.one_of(st.lists(inner, max_size=3), st.dictionaries(STRINGS, inner, max_size=2)),
    max_leaves=5,
)
KEYED = st.tuples(st.sampled_from(["k", 7, None]), st.one_of(st.none(), st.integers(0, 2))).map(list)
STEPS = st.lists(st.sampled_from([[":append", 1, 2], [":r", 1, None], [":r", 1, [1, 2]], ["w", 3]]), max_size=3)
UNUSUAL_FIELDS: dict[str, st.SearchStrategy[Any]] = {
    "key": st.sampled_from(["k", 1, True, None, [1]]),
    "error": st.sampled_from([None, ":timeout", [":timeout", "no answer"], "x", {"a": 1}]),
    "node": st.sampled_from(["n1", ":n2", None, 5, ""]),
    "op": st.sampled_from(["o1", None, ""]),
    "workload": st.sampled_from(["register", "", None]),
    "worker": st.sampled_from([1, "w", [1, 2]]),
    "f": st.sampled_from(["read", None, ":write"]),
    "process": st.sampled_from(["nemesis", ":nemesis", "alice", "", True, -1, 1 << 70, None, 1.0]),
    "type": st.sampled_from(["ok", "started", ":ok", None]),
    "time": st.sampled_from([-1, 5, None, 7.5, True, 1 << 70, 3.0]),
    "t": st.sampled_from([0, 9, None, -3]),
    "index": st.sampled_from([0, 100, None, "1", 2.0, -7]),
    "i": st.sampled_from([0, 100, None]),
}


@st.composite
def histories(draw: st.DrawFn) -> list[dict[str, Any]]:
    """Draws the events of a few processes. Most are well formed, but some have an unusual or invalid field."""
    values = draw(st.sampled_from([st.integers(0, 3), VALUES, KEYED, STEPS]))
    rng = Random(draw(st.integers(0, 1 << 16)))
    pending: dict[int, dict[str, Any]] = {}
    events: list[dict[str, Any]] = []
    next_process = 3
    processes = [0, 1, 2]
    for index in range(draw(st.integers(0, 10))):
        slot = rng.randrange(3)
        process = processes[slot]
        if process in pending:
            event_type = rng.choice(["ok", "ok", "fail", "info"])
            invocation = pending.pop(process)
            if rng.random() < 0.5:
                value = invocation["value"]
            else:
                value = draw(values)
            events.append({**invocation, "type": event_type, "value": value, "index": index, "time": index * 10})
            if event_type == "info":
                processes[slot] = next_process
                next_process += 1
        else:
            f = rng.choice(["read", "read", "write"])
            if f == "read" and values is KEYED:
                value = [rng.choice(["k", 7]), None]
            else:
                value = draw(values)
            pending[process] = {
                "process": process,
                "type": "invoke",
                "f": f,
                "value": value,
                "index": index,
                "time": index * 10,
            }
            events.append(pending[process])
    if events:
        for _ in range(draw(st.integers(0, 2))):
            index = draw(st.integers(0, len(events) - 1))
            name = draw(st.sampled_from(sorted(UNUSUAL_FIELDS)))
            events[index] = {**events[index], name: draw(UNUSUAL_FIELDS[name])}
    for name in draw(st.sets(st.sampled_from(["f", "index", "time", "value", "process"]), max_size=1)):
        events = [{key: value for key, value in event.items() if key != name} for event in events]
    return events


def compare_readers(text: str, name: str) -> bool:
    return fuzz_readers.compare_readers(text.encode(), name)


MANY_EXAMPLES = settings(max_examples=scaled_count(300), suppress_health_check=list(HealthCheck))


def edn_line(event: dict[str, Any]) -> str:
    entries = []
    for name, value in event.items():
        if name in {"type", "f", "process"} and isinstance(value, str):
            entries.append(f":{name} :{value.removeprefix(':')}")
        else:
            entries.append(f":{name} {to_edn(value)}")
    return "{" + ", ".join(entries) + "}"


def test_readers_agree_on_equal_ints_and_floats() -> None:
    invocations = [
        {"process": n, "type": "invoke", "f": "read", "value": value} for n, value in enumerate([0, 0.0, [1], [1.0]])
    ]
    assert compare_readers("\n".join(map(json.dumps, invocations)), "jsonl")


@MANY_EXAMPLES
@given(histories(), st.sampled_from(["\n", "\n\n", "\r\n", ""]))
def test_readers_agree_on_random_json_lines(events: list[dict[str, Any]], end: str) -> None:
    text = "\n".join(json.dumps(event) for event in events) + end
    compare_readers(text, "jsonl")


@MANY_EXAMPLES
@given(histories(), st.sampled_from(["\n", "\n\n; end", "\n]", "}", "]", ")"]), st.sampled_from(["", "[", "("]))
def test_readers_agree_on_random_edn(events: list[dict[str, Any]], end: str, begin: str) -> None:
    compare_readers(begin + "\n".join(map(edn_line, events)) + end, "edn")


def ordinary_events(count: int) -> list[dict[str, Any]]:
    events = []
    for number in range(count):
        fields = {
            "process": number % 7,
            "f": "cas",
            "value": [number, number + 1],
            "index": 2 * number,
            "time": 5 * number,
        }
        events += [{"type": "invoke", **fields}, {"type": "ok", **fields, "index": 2 * number + 1}]
    return events


@pytest.mark.parametrize("name,format_event", [("jsonl", json.dumps), ("edn", edn_line)])
def test_fast_reader_accepts_ordinary_histories(name: str, format_event: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without this test, the tests above would also pass for a fast reader that always falls back."""
    monkeypatch.setattr(source, "BLOCK_BYTES", 100)  # Makes lines and operations span several blocks.
    events = ordinary_events(50)
    assert compare_readers("\n".join(map(format_event, events)) + "\n", name)
    assert compare_readers("\ufeff" + "\n".join(map(format_event, events)), name)
    if name == "edn":
        assert compare_readers("[" + ",\n".join(map(format_event, events)) + "]\n", name)
        assert compare_readers("; so\n(" + "\n #jepsen.history.Op".join(map(format_event, events)) + "\n)", name)
    assert compare_readers("\r\n".join(map(format_event, events)), name)
    with_optional_fields = list(events)
    for index in range(1, len(events), 9):
        with_optional_fields[index] = {**events[index], "error": [":timeout", "late"], "node": "n1"}
    assert compare_readers("\n".join(map(format_event, with_optional_fields)), name)
    nemesis = [
        *events[:6],
        {"type": "info", "process": "nemesis", "f": "start", "value": {"n1": [1, "a"]}},
        *events[6:],
    ]
    assert compare_readers("\n".join(map(format_event, nemesis)), name)
    keyed = [
        {"type": event_type, "process": 0, "f": "read", "value": [n, value]}
        for n in range(9)
        for event_type, value in (("invoke", None), ("ok", n))
    ]
    assert compare_readers("\n".join(map(format_event, keyed)), name)
    history = read_history_with_general_parser(Source("\n".join(map(format_event, keyed)).encode()), FORMATS[name])
    assert [op.key for op in history] == list(range(9))


@pytest.mark.parametrize(
    "lines",
    [
        '{"type":"invoke","process":0,"f":"read"}{"type":"ok","process":0}\n\n',
        '{"type":"invoke","process":0,\n"f":"read"}\n',
        (
            '{"type":"invoke","process":0,"f":"read"}\n{"type":"ok",\n'
            '"process":0}{"type":"invoke","process":0,"f":"read"}\n'
        ),
        '{"type":"invoke","process":0,"f":"read","value":NaN}\n',
        '{"type":"invoke","process":0,"f":"read"}\n{"type":"ok","process":0,"time":9007199254740991}\n',
        '{"type":"invoke","process":0,"f":"read","x":"\\ud83d"}\n',
    ],
)
@pytest.mark.parametrize("uses_scanner", [False, True])
def test_fast_reader_falls_back_on_unusual_json_lines(lines: str, *, uses_scanner: bool) -> None:
    assert not fuzz_readers.read_fast(lines.encode(), "jsonl", uses_scanner=uses_scanner)[0]


@pytest.mark.parametrize(
    "line",
    [
        "{:type :invoke, :process 0, :f :read, :value [1 [2]}",
        "{:type :invoke, :process 0, :f :read, :value [1] [2]}",
        "{:type :invoke, :process 0, :f :read, :value }",
        "{:type :invoke, :process 0, :f :read, :value 1 :f :write}",
        "[{:type :invoke, :process 0, :f :read}]",
        "[{:type :invoke, :process 0, :f :read}",
        "({:type :invoke, :process 0, :f :read}]",
        "[{:type :invoke, :process 0, :f :read} {:type :info, :process 0}",
        "{:type :invoke, :process 0, :f :read, :value 08x\0}",
        '{:type :invoke, :process 0, :f :read, :value #inst "2020" 1}',
    ],
)
def test_fast_reader_falls_back_unless_edn_has_one_map_per_line(line: str) -> None:
    assert not compare_readers(f"{line}\n{{:type :ok, :process 0, :f :read, :value 1}}\n", "edn")


@pytest.mark.thorough
@pytest.mark.parametrize("format_event", [json.dumps, edn_line])
def test_peak_memory_does_not_grow_with_the_file_size(
    format_event: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the history's columns should stay in memory. Here the text is twenty times as large as those."""
    monkeypatch.setattr(source, "BLOCK_BYTES", 1 << 16)
    path = tmp_path / "history"
    path.write_text("".join(format_event({**event, "note": "x" * 2000}) + "\n" for event in ordinary_events(2000)))
    load(path)  # The modules that the first call imports must not count.
    tracemalloc.start()
    history = load(path)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert len(history) == 2000
    assert peak < path.stat().st_size / 4


IRREGULAR_FIELDS = [
    *(b'"value":9', b'"value": null', b'"\\u0076alue":8', b'"value" :7', b'"key":"k"', b'"xprocess":1', b'"i":null'),
    *(b'"index":3', b'"time":5', b'"t":007', b'"t":-1', b'"t":4611686018427387904', b'"t":1e3', b'"process":-2'),
    *(b'"etag":"a"', b'"register":"r"', b'"note":{"value":1,"t":2}', b'"node":"n1"', b'"node":null', b'"error":"x"'),
]
IRREGULAR_BYTES = [b"", *(bytes([byte]) for byte in b'{}[]",:\\ \t\n09n-\xff')]


def draw_irregular_file(rng: Random) -> bytes:
    """Returns concurrent operations, of which a few lines are damaged, missing or repeated, or have another field."""
    values = [None, 1, 2, True, "1", [1, 2], [None, "é"], [1, True], 'a\\",}', {"value": [3]}, [["send", 1, 2]]]
    index_name, time_name = rng.choice([("i", "t"), ("index", "time")])
    run_fields = rng.choice([{}, {}, {"worker": 1, "workload": "register", "final": True, "op": "o"}])
    separators = rng.choice([(",", ":"), (", ", ": ")])
    pending: dict[object, dict[str, Any]] = {}
    lines = []
    for index in range(16):
        process = rng.choice([0, 1, 20, "alice", "nemesis"])
        if process in pending:
            event = pending.pop(process) | {"type": rng.choice(["ok", "fail", "info"])}
            event["value"] = rng.choice([event["value"], rng.choice(values)])
        else:
            event = {"type": "invoke", "f": rng.choice(["write", "cas"]), "key": rng.choice(["k", 1, None])}
            event = pending[process] = event | {"value": rng.choice(values)}
        event = {index_name: index, time_name: index * 10**6, "process": process, **event, **run_fields}
        lines.append(json.dumps(event, separators=separators, ensure_ascii=False).encode())
    for number in rng.sample(range(len(lines)), rng.randrange(3)):
        line, field = lines[number], rng.choice(IRREGULAR_FIELDS)
        cut = rng.randrange(len(line))
        damaged = line[:cut] + rng.choice(IRREGULAR_BYTES) + line[cut + rng.randrange(2) :]
        extended = [b"{%b,%b" % (field, line[1:]), b"%b,%b}" % (line[:-1], field)]
        lines[number] = rng.choice([damaged, damaged, *extended, *extended, b"", rng.choice(lines)])
    return b"\n".join(filter(None, lines))


def test_irregular_files_have_the_results_and_messages_of_the_general_reader(monkeypatch: pytest.MonkeyPatch) -> None:
    for seed in seeds(500):
        rng = Random(seed)
        monkeypatch.setattr(source, "BLOCK_BYTES", rng.choice([400, 4000]))
        fuzz_readers.compare_readers(draw_irregular_file(rng), "jsonl")


@pytest.mark.slow
def test_readers_agree_on_damaged_files_and_the_scanner_stays_in_bounds(monkeypatch: pytest.MonkeyPatch) -> None:
    """NumPy checks the indexes of the interpreted scanner."""
    compiled = [fuzz_readers.try_seed(seed) for seed in seeds(2000)]
    assert {name for name, is_accepted in compiled if is_accepted} == set(fuzz_readers.FORMATS)
    monkeypatch.setenv("NUMBA_DISABLE_JIT", "1")
    assert [fuzz_readers.try_seed(seed) for seed in seeds(2000)] == compiled


@pytest.mark.parametrize("item", ["a ", '"\\n"', "a[]", "#{}", "#{a}", "[" * 31 + "]" * 31])
def test_output_of_the_densest_text_fits(item: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NUMBA_DISABLE_JIT", "1")
    line = f"{{:value [{item * 300}]}}\n{{:other [{item * 300}]}}".encode()
    for block in (*line.split(b"\n"), line):
        assert packing.REFUSED not in scanner.scan_lines(block, packing.EDN).template_picks


def test_scanner_yields_each_template_and_value_once() -> None:
    lines = b'{"t":15,"value":[7,"]"]}\n{"t":16,"value":[7,"]"]}\n{"t": -1, "key": [1]}\n{"t":1,}'
    parts = scanner.scan_lines(lines, packing.JSON)
    assert msgspec.msgpack.decode(parts.templates) == [{"t": 0, "value": 0}, {"t": None, "key": 0}]
    assert msgspec.msgpack.decode(parts.values) == [None, [7, "]"], msgspec.msgpack.encode([1])]
    assert parts.template_picks.tolist() == [0, 0, 1, packing.REFUSED]
    assert parts.numbers["t"].tolist()[:3] == [15, 16, 0]


@pytest.mark.parametrize("name,format_event", [("jsonl", json.dumps), ("edn", edn_line)])
@pytest.mark.parametrize(
    "sizes,is_compiled,is_scanned",
    [((9000, 9000), True, False), ((0, 9000), False, False), ((0, 9000), True, True), ((0, 0), False, True)],
)
def test_scanner_is_used_only_if_that_pays(name, format_event, sizes, is_compiled, is_scanned, monkeypatch) -> None:
    monkeypatch.setattr(reader, "_SIZES_TO_SCAN", {True: sizes, False: sizes})
    monkeypatch.setattr(scanner, "is_compiled", lambda: is_compiled)
    with patch.object(scanner, "scan_lines", wraps=scanner.scan_lines) as scan_lines:
        assert len(load_from_bytes("\n".join(map(format_event, ordinary_events(30))).encode(), name)) == 30
    assert scan_lines.called == is_scanned


def test_loading_the_scanner_does_not_use_up_the_memory_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    allocations = []
    for module in (budget, input_limits):
        monkeypatch.setattr(module, "read_resident_set_bytes", lambda: sum(allocations))
    monkeypatch.setattr(budget, "_MEASURE_INTERVAL_SECONDS", 0)
    monkeypatch.setattr(scanner, "is_compiled", lambda: allocations.append(1 << 30))
    monkeypatch.setattr(reader, "_SIZES_TO_SCAN", {True: (0, 0)})
    meter = budget.BudgetMeter(budget.Budget(seconds=None, bytes=1 << 20))
    with input_limits.enforce_budget_while_reading(meter):
        load_from_bytes(json.dumps(ordinary_events(1)[0]).encode())
    assert allocations
    meter.check_limits()


@pytest.mark.parametrize("name,format_event", [("jsonl", json.dumps), ("edn", edn_line)])
@pytest.mark.parametrize("fields", [{}, {"worker": 1, "workload": "register", "note": {"a": 1}}])
def test_readers_agree_on_final_reads(name: str, format_event: Any, fields: Any) -> None:
    data = format_event({"index": 4, "process": 0, "type": "invoke", "f": "read", "final": True, **fields}).encode()
    general = read_history_with_general_parser(Source(data), FORMATS[name], allow_torn_tail=False)
    assert load_from_bytes(data, name).final_indexes == general.final_indexes == {4}

"""Tests that every part of the input is either used or listed as ignored, and that no verdict depends on a guess."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checker import History, HistoryError, ModelError, Verdict, check
from splitbrain.checker.file_check import check_file
from splitbrain.checker.follow import FollowOptions, check_growing_history_file
from splitbrain.checker.formats.convert import convert
from splitbrain.checker.formats.history_loader import load, load_from_bytes
from splitbrain.checker.history import OPS_PER_BLOCK
from splitbrain.checker.ignored_input import Ignored, IgnoredKind
from splitbrain.checker.models.catalog import make_model
from splitbrain.checker.unused_fields import find_unused_fields
from tests.support.checker.command_line import run_check
from tests.support.source_tree import ROOT

EVENTS: list[dict[str, Any]] = [
    {"process": 0, "type": "invoke", "f": "write", "value": 1, "ttl": 30},
    {"process": 0, "type": "ok", "f": "write", "trace id": "a"},
    {"process": "nemesis", "type": "info", "f": "partition"},
    {"process": 0, "type": "invoke", "f": "write", "value": 2, "ttl": 60},
    {"process": 0, "type": "fail", "f": "write", "value": "quota exceeded"},
    {"process": 1, "type": "invoke", "f": "read", "ttl": None},
    {"process": 1, "type": "ok", "f": "read", "value": 1},
]
EXPECTED_IGNORED = {
    "field 'ttl' (2 operations, first in line 1)",
    "field 'trace id' (line 1)",
    "results of failed or indeterminate operations (line 4)",
    "events of the nemesis (line 3)",
}


def write_events(path: Path, events: list[dict[str, Any]]) -> Path:
    path.write_text("".join(f"{json.dumps(event)}\n" for event in events))
    return path


def extra_fields(history: History) -> list[Any]:
    return [(op.fields, op.result_fields) for op in history]


def test_unused_fields_and_events_are_listed_for_a_whole_and_for_a_followed_file(tmp_path: Path) -> None:
    path = write_events(tmp_path / "history.jsonl", EVENTS)
    verdicts: list[Verdict] = [check_file(path)]
    verdicts += [
        check_growing_history_file(FollowOptions(path, model, idle_seconds=0.0))
        for model in (None, make_model("register"))
    ]
    for verdict in verdicts:
        assert (verdict.verdict, set(verdict.ignored_lines())) == ("valid", EXPECTED_IGNORED)


def test_command_prints_the_list_and_includes_it_in_json(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    write_events(tmp_path / "history.jsonl", EVENTS)
    (tmp_path / "watch.json").touch()
    assert run_check([str(tmp_path), "--json"]) == 0
    assert {"kind": "field", "name": "ttl", "count": 2, "line": 1} in json.loads(capsys.readouterr().out)["ignored"]
    assert run_check([str(tmp_path)]) == 0
    assert {f"ignored  {line}" for line in [*EXPECTED_IGNORED, "file watch.json"]} < set(
        capsys.readouterr().out.splitlines()
    )


def test_a_field_that_first_appears_late_in_a_long_history_is_listed(tmp_path: Path) -> None:
    reads = [{"process": 1, "type": "invoke", "f": "read"}, {"process": 1, "type": "ok", "f": "read"}] * OPS_PER_BLOCK
    history = load(write_events(tmp_path / "history.jsonl", [*reads, *EVENTS]))
    assert Ignored(IgnoredKind.FIELD, "ttl", 2, 2 * OPS_PER_BLOCK + 1) in find_unused_fields(
        history, make_model("register")
    )


@pytest.mark.parametrize("target", ["copy.jsonl", "copy.edn", "copy.json", "copy.parquet", "copy.porcupine.json"])
def test_extra_fields_survive_conversion(tmp_path: Path, target: str) -> None:
    path = write_events(tmp_path / "history.jsonl", EVENTS)
    assert "not converted: events of the nemesis (line 3)" in convert(path, tmp_path / target).lost
    assert extra_fields(load(tmp_path / target)) == [
        ({"ttl": 30}, {"trace id": "a"}),
        ({"ttl": 60}, {"value": "quota exceeded"}),
        (None, None),
    ]


def test_only_operations_with_extra_fields_have_those_keys_in_json() -> None:
    first, _, last = History.from_events(EVENTS)
    assert first.as_dict().keys() - last.as_dict().keys() == {"fields", "result_fields"}


def test_nothing_is_ignored_in_a_history_recorded_by_the_harness() -> None:
    assert check_file(ROOT / "results/sample", workload="register").ignored == []


def test_unnamed_columns_and_unused_times_become_extra_fields() -> None:
    history = load_from_bytes(b",op,value,time,start,end\n7,write,1,noon,1,2\n")
    assert extra_fields(history) == [({"column 1": 7, "time": "noon"}, None)]


def test_log_lines_without_operations_are_listed() -> None:
    lines = ["jepsen.db - starting", "jepsen.util - 0 :invoke :read nil", "jepsen.util - :nemesis :info :start nil"]
    history = load_from_bytes("".join(f"INFO  {line}\n" for line in lines).encode())
    assert [ignored.describe() for ignored in history.ignored] == [
        "log lines without an operation (line 1)",
        "events of the nemesis (line 3)",
    ]


def test_other_files_of_etcd_clients_are_listed(tmp_path: Path) -> None:
    for client in (1, 2, 3):
        (tmp_path / f"client-{client}").mkdir()
        (tmp_path / f"client-{client}/notes.json").write_text("{}")
    record = {"ClientId": 1, "Input": {"Type": "defragment"}, "Call": 1, "Output": {"Revision": 1}, "Return": 2}
    (tmp_path / "client-1/operations.json").write_text(json.dumps(record))
    assert [ignored.describe() for ignored in load(tmp_path).ignored] == ["file client-*/notes.json (3 files)"]


def make_table(column: str, *calls: str) -> str:
    """Returns a CSV table of sequential calls such as "write,1,7" (function, value, extra column)."""
    lines = [f"{call},ok,{2 * number},{2 * number + 1}\n" for number, call in enumerate(calls)]
    return f"op,value,{column},status,start,end\n{''.join(lines)}"


@pytest.mark.parametrize(
    "table,message",
    [
        (
            make_table("epoch", "write,5,0", "read,5,0", "read,nil,1"),
            "valid if 'epoch' tells objects apart, and invalid if",
        ),
        (make_table("bucket", "write,5,a", "read,5,b"), "invalid if 'bucket' tells objects apart, and valid if"),
        (make_table("err", "write,5,", "write,6,full", "read,5,"), "line 3: .* is valid if such operations failed"),
        (make_table("error", "write,6,full", "read,6,"), "line 2: .* is invalid if such operations failed"),
    ],
)
def test_check_is_rejected_if_the_verdict_depends_on_the_meaning_of_a_field(
    tmp_path: Path, table: str, message: str
) -> None:
    (tmp_path / "history.csv").write_text(table)
    with pytest.raises(HistoryError, match=message):
        check_file(tmp_path / "history.csv", "register")


@pytest.mark.parametrize(
    "table,verdict",
    [
        (make_table("latency_ms", "write,5,0", "read,5,0", "read,nil,1"), "invalid"),
        (make_table("colour", "write,5,red", "read,5,red", "read,5,blue"), "valid"),
        (make_table("bucket", "write,5,a", "read,5,a", "write,6,b"), "valid"),
    ],
)
def test_fields_that_cannot_change_the_verdict_are_accepted(tmp_path: Path, table: str, verdict: str) -> None:
    (tmp_path / "history.csv").write_text(table)
    assert check_file(tmp_path / "history.csv", "register").verdict == verdict


def test_guessed_model_is_rejected_if_a_stricter_likely_model_disagrees(tmp_path: Path) -> None:
    path = tmp_path / "history.csv"
    path.write_text("client,op,start,end\na,lock,1,2\nb,unlock,3,4\n")
    with pytest.raises(ModelError, match="valid for model mutex and invalid for model owner-lock"):
        check_file(path)
    assert check_file(path, "mutex").verdict == "valid"


@pytest.mark.parametrize("target", ["copy.jsonl", "copy.edn", "copy.txt"])
def test_a_write_that_timed_out_may_take_effect_after_the_clients_later_operations(tmp_path: Path, target: str) -> None:
    steps = [("invoke", "put", "a"), ("info", "put", None), ("invoke", "put", "b"), ("ok", "put", None)]
    steps += [("invoke", "get", None), ("ok", "get", "b"), ("invoke", "get", None), ("ok", "get", "a")]
    events = [{"process": 0, "type": event_type, "f": f, "key": "x", "value": value} for event_type, f, value in steps]
    path = write_events(tmp_path / "history.jsonl", events)
    convert(path, tmp_path / target)
    assert check_file(path).verdict == check_file(tmp_path / target).verdict == "valid"
    assert check_growing_history_file(FollowOptions(path, None, idle_seconds=0.0)).verdict == "valid"
    assert check_file(write_events(path, [*events, *events[4:6]])).verdict == "invalid"


@pytest.mark.parametrize(
    "calls,status,verdict",
    [
        ([("lock", None, True), ("lock", None, False), ("unlock", None, None), ("lock", None, True)], 0, "valid"),
        ([("increment", 1, 1), ("increment", 1, 2), ("increment", 1, 2), ("increment", 1, 3)], 1, "invalid"),
        ([("write", 0, None), ("cas", [0, 1], False), ("read", None, 0)], 1, "invalid"),
    ],
)
def test_following_checks_the_results_of_updates_too(
    tmp_path: Path, calls: list[Any], status: int, verdict: str
) -> None:
    events = []
    for f, argument, result in calls:
        events.append({"process": 0, "type": "invoke", "f": f, "value": argument})
        events.append({"process": 0, "type": "ok", "f": f, "value": result})
    path = write_events(tmp_path / "history.jsonl", events)
    assert run_check([str(path)]) == run_check([str(path), "--follow", "--idle", "1e-9"]) == status
    assert check_growing_history_file(FollowOptions(path, None, idle_seconds=0.0)).verdict == verdict


def test_library_and_command_list_the_same_ignored_items(tmp_path: Path) -> None:
    history = History.open(write_events(tmp_path / "history.jsonl", EVENTS))
    assert sorted(check(history, make_model("register")).ignored_lines()) == sorted(EXPECTED_IGNORED)


def test_following_switches_to_the_versioned_model_on_a_late_function(tmp_path: Path) -> None:
    events: list[dict[str, Any]] = [
        {"process": 0, "type": "invoke", "f": "put", "value": "a"},
        {"process": 0, "type": "ok", "f": "put", "etag": "e1"},
        {"process": 0, "type": "invoke", "f": "head"},
        {"process": 0, "type": "ok", "f": "head", "etag": "e0"},
    ]
    verdict = check_growing_history_file(
        FollowOptions(write_events(tmp_path / "history.jsonl", events), None, idle_seconds=0.0)
    )
    assert (verdict.model, verdict.verdict) == ("versioned", "invalid")

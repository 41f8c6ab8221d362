"""Tests the questions of `check` by running the commands that they print, and the histories that need none."""

from __future__ import annotations

import json
import shlex
import subprocess
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.__main__ import run_command_line
from tests.support.checker.command_line import run_check
from tests.support.checker.concurrent_clients import Event, sequential_events


def call(f: str, value: Any = None, result: Any = None, response: Event | None = None, **fields: Any) -> Any:
    return {"f": f, "value": value, **fields}, {"value": result, **fields, **(response or {})}


def events(*calls: Any) -> str:
    return "".join(f"{json.dumps(event)}\n" for event in sequential_events(*calls))


def table(header: str, *rows: str) -> str:
    return f"{header},start,end\n" + "".join(f"{row},{2 * at},{2 * at + 1}\n" for at, row in enumerate(rows))


def list_printed_commands(text: str) -> list[str]:
    return [line.strip() for line in text.splitlines() if line.startswith("    ")]


def run_with_all_answers(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> Any:
    """Returns the exit status or, for a question, the list of what its commands lead to."""
    status = run_command_line(arguments)
    commands = list_printed_commands(capsys.readouterr().err)
    if status != 2 or not commands:
        return status
    return [run_with_all_answers(shlex.split(command)[1:], capsys) for command in commands]


FINAL: Event = {"final?": True}
DIVERGED = table("op,key,value,it's $(a=b)", "write,x,1,n1", "write,x,2,n2", "read,x,1,n1")
LAGGING = call("add", 3), call("read", None, 0)
DOCUMENTS = call("put", {"n": 1}), call("get", None, {"n": 1, "_rev": "1-a"})
CASES: dict[str, tuple[str, str, Any]] = {
    "key or replica": (DIVERGED, "", [0, 1]),
    "earlier options stay": (table("op,value,db", "read,5,a", "write,1,a", "read,1,b"), "--init 5", [1, 0]),
    "two client columns": (table("op,value,user,thread", "write,1,a,b"), "--model register", [0, 0]),
    "two key columns": (table("op,value,item,object", "write,1,a,b", "read,1,a,c"), "", [0, 1, 1]),
    "result column": (table("op,value,seen", "write,1,", "read,,1"), "", [0, 1]),
    "function column": (table("verb,value", "write,1", "read,2"), "", [1]),
    "time column": ("op,value,start,t1\nwrite,1,0,1\nread,2,2,3\n", "", [1]),
    "error column": (table("op,value,error", "write,1,boom", "read,1,"), "", [1, 0, 0]),
    "status column": (table("op,value,status", "write,1,failed", "read,,ok"), "", [0, 0, 1]),
    "success field": (events(call("write", 1, None, {"success": False}), call("read")), "", [0, 0, 1]),
    "aliased error": (events(call("write", 1, None, {"exception": "x"}), call("read")), "--follow", [0, 0, 1]),
    "only errors": (events(call("read", None, None, {"error": "down"})), "--model register", [3, 3, 0]),
    "order": (events(call("write", 1, time=5), call("read", time=1)), "--follow", [0, 1]),
    "workload": (events(call("read", workload="a"), call("read", None, 1, workload="b")), "--model register", [0, 1]),
    "torn tail": (events(call("write", 1), call("read", None, 1)) + '{"pro', "--follow", [0]),
    "second meaning": (events(call("write", 1, 7), call("cas", [1, 2], 0)), "--meaning write=ignored", [1, 0]),
    "echo or sum": (table("op,value,result", "increment,1,1", "increment,1,1"), "", [1, 0]),
    "revision in request": (
        events(
            call("put", "a", None, {"rev": 4}),
            call("put", "b", None, {"rev": 5}, rev=4),
            call("put", "c", None, {"rev": 6}, rev=4),
        ),
        "",
        [0, 1],
    ),
    "functions of versioned": (events(call("put", 1), call("update", 2), call("get", None, 1)), "", [1]),
    "no final read": (events(*LAGGING, call("read", None, None, {"type": "info"}, **FINAL)), "", [1, 3]),
    "value in a record": (events(call("put", 1), call("get", None, {"v": 1, "ttl": 9})), "--model key-value", [0, 1]),
    "revision in a document": (events(*DOCUMENTS), "", [0, 0, 1]),
    "nested metadata": (events(call("put", {"m": {"a": 1}}), call("get", None, {"m": {"a": 1, "b": 2}})), "", [0, 1]),
    "written back": (
        events(*DOCUMENTS, call("put", {"n": 1, "_rev": "1-a"}), call("get", None, {"n": 1, "_rev": "2-a"})),
        "",
        [0, 0, 1],
    ),
    "empty record": (
        events(call("get", None, {}), call("put", 1), call("get", None, {"v": 1})),
        "--model key-value",
        [0, 1],
    ),
    "value in a list": (events(call("write", "a"), call("read", None, ["a", 830])), "--model register", [0, 1]),
    "key in a record": (
        events(*(call("put", {"id": n, "v": n}) for n in (1, 2)), call("get", {"id": 1}, 1)),
        "",
        [0, 1],
    ),
    "two databases": (
        events(
            call("txn", [["append", 1, 1]], [["append", 1, 1]], db=1),
            call("txn", [["r", 1, None]], [["r", 1, []]], db=2),
        ),
        "--follow",
        [0, 1],
    ),
    "always nil": (events(call("add", 1), call("read")), "", 1),
    "no dequeue succeeded": (events(call("enqueue", 1), call("dequeue", response={"type": "info"})), "", 3),
    "nothing succeeded": (events(call("write", 1, type="invoke", response={"type": "info"})), "--model register", 3),
    "no read succeeded": (events(call("write", 1), call("read", response={"type": "fail"})), "", 3),
    "only HTTP errors": (events(call("put", 1, None, {"status": 503})), "--follow", 3),
    "no transaction": (events(call("txn", [["append", 1, 1]], None, {"type": "info"})), "", 3),
    "one dead key": (events(call("read", key=1), call("write", 1, None, {"type": "info"}, key=2)), "", 0),
    "new counter": (events(call("read"), call("add", 2), call("read", None, 2)), "", 0),
    "lost counter": (events(call("add", 2), call("read", None, 2), call("read")), "--model counter", 1),
    "key in a list": (events(call("write", ["x", 5]), call("write", ["y", 6]), call("read", ["x"], ["x", 5])), "", 0),
    "header": (
        (
            "# @object atomic-stack\n[1] call push(8)\n[1] return\n[1] call push(9)\n[1] return\n"
            "[1] call pop\n[1] return 8"
        ),
        "",
        1,
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_printed_commands_lead_to_verdicts(name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    text, options, expected = CASES[name]
    path = tmp_path / "my history"
    path.write_text(text)
    assert run_with_all_answers(["check", str(path), "--idle", "0.001", *options.split()], capsys) == expected


@pytest.mark.parametrize(
    "name",
    [
        "key or replica",
        pytest.param("value in a record", marks=pytest.mark.thorough),
        pytest.param("header", marks=pytest.mark.thorough),
    ],
)
def test_a_report_changes_no_answer(name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    text, options, expected = CASES[name]
    (tmp_path / "history").write_text(text)
    arguments = ["check", str(tmp_path / "history"), "--report", "--out", str(tmp_path / "out"), *options.split()]
    assert run_with_all_answers(arguments, capsys) == expected


def test_answers_name_only_the_file_in_question(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "a").write_text(DIVERGED)
    (tmp_path / "b").write_text(CASES["new counter"][0])
    assert run_with_all_answers(["check", str(tmp_path / "a"), str(tmp_path / "b"), "--json"], capsys) == [0, 1]


def test_a_shell_splits_the_answer_into_the_same_words(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "my history"
    path.write_text(DIVERGED)
    assert run_check([str(path)]) == 2
    command = list_printed_commands(capsys.readouterr().err)[0]
    words = subprocess.check_output(["sh", "-c", f"printf '%s\\n' {command}"], text=True).splitlines()
    assert run_command_line(words[1:]) == 0


@pytest.mark.parametrize(
    "text, blamed",
    [
        (events(*LAGGING, call("read", None, 2, **FINAL)), "process 2 at event 5 gave 2"),
        (events(*DOCUMENTS, call("put", {"n": 2}), DOCUMENTS[1]), "process 3 returned {n: 1}"),
        (table("op,value,status", "put,a,200") + ",,800,,\n", "line 3: an operation without a function"),
        (table("op,value,status", "put,a,200") + "Total,,800,,\n", "line 3: an operation without a start"),
        (table("op,value,status", "put,a,200", "put,b,reset"), "line 3: column 'status': 'reset'"),
    ],
    ids=["final read", "stale document", "total", "total as function", "odd status"],
)
def test_the_real_fault_is_blamed(text: str, blamed: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "history").write_text(text)
    assert run_check([str(tmp_path / "history")]) in {1, 2}
    assert blamed in "".join(capsys.readouterr())

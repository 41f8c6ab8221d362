"""`splitbrain check FILE` and `python -m checker FILE`: bad input is a sentence with its place and exit 2, never a traceback."""

from __future__ import annotations

import doctest
import errno
import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any, Self

import pytest
import simulate

from splitbrain import checker
from splitbrain.checker import Interrupted, Op, Verdict, make_model
from splitbrain.checker.__main__ import main
from splitbrain.checker.command import parse_memory_size
from splitbrain.checker.formats import files
from splitbrain.checker.verify_witness import find_witness_error
from splitbrain.harness.__main__ import run_command_line

INVOKE = '{"i":0,"t":5,"type":"invoke","process":0,"f":"write","key":"k","value":1}\n'
OK = '{"i":1,"t":6,"type":"ok","process":0,"f":"write","key":"k","value":1}\n'
GOOD = INVOKE + OK
STALE = (
    GOOD
    + '{"type":"invoke","process":1,"f":"read","key":"k"}\n{"type":"ok","process":1,"f":"read","key":"k","value":null}\n'
)
DOCUMENTED = {
    "verdict",
    "reason",
    "model",
    "way",
    "operations",
    "seconds",
    "explanation_seconds",
    "first_impossible",
    "core",
    "explanation",
}
"""What `check --json` has at least."""

Door = Callable[[list[str]], int]


def of_the_product(arguments: list[str]) -> int:
    return run_command_line(["check", *arguments])


@pytest.fixture(params=[main, of_the_product], ids=["python -m checker", "splitbrain check"])
def door(request: pytest.FixtureRequest) -> Door:
    given: Door = request.param
    return given


BAD: dict[str, tuple[bytes, str]] = {
    "torn": (GOOD.encode() + INVOKE.encode()[:20], "line 3: the file is truncated: expected one JSON object per line"),
    "two-open": (
        (INVOKE + INVOKE.replace('"i":0', '"i":1')).encode(),
        "line 2: process 0 invokes write while its write (line 1) is still open",
    ),
    "other-key": (
        (INVOKE + OK.replace('"key":"k"', '"key":"l"')).encode(),
        "line 2: process 0 invoked write of key 'k' (line 1), but this completes one of key 'l'",
    ),
    "back-in-time": (
        (INVOKE + OK.replace('"t":6', '"t":4')).encode(),
        "line 2: this completes write of process 0 at 4, before it was invoked (line 1), at 5",
    ),
    "no-invocation": (
        (GOOD + OK.replace('"i":1', '"i":2')).encode(),
        "line 3: ok of process 0 completes nothing: expected an invoke of that process before it",
    ),
    "unknown-type": (
        GOOD.replace('"ok"', '"okay"').encode(),
        "line 2: unknown type 'okay', expected one of invoke, ok, fail, info",
    ),
    "binary": (bytes(range(256)), "not text: byte 0x80 is not UTF-8, expected a text file in UTF-8 or UTF-16"),
    "code-page": (GOOD.replace("k", "Zürich").encode("cp1252"), "line 1: not text: byte 0xfc is not UTF-8"),
    "torn-utf-16": (GOOD.encode("utf-16")[:-1], "not text: it begins as UTF-16, but byte"),
    "prose": (
        b"Dear reader,\n",
        "line 1: not a history: expected JSON lines, EDN, JSON, Jepsen log lines or a table with names of columns; this begins with 'Dear reader,'",
    ),
    "windows": (GOOD.replace("\n", "\r\n").replace('"ok"', '"okay"').encode(), "line 2: unknown type 'okay'"),
    "huge-line": (
        INVOKE.encode()[:-3] + b'"' + b"x" * 3_000_000 + b"\n",
        'line 1: expected one JSON object per line, this is \'{"i":0',
    ),
    "deep": (GOOD.encode() + b'{"value":' + b"[" * 50_000 + b"\n", "line 3: a value that can't be read"),
    "no-process": (
        GOOD.replace('"process":0', '"process":[0]').encode(),
        'line 1: an event needs a "process" (a number or a name), this one has [0]',
    ),
    "no-pair": (
        INVOKE.replace("write", "cas").encode(),
        "line 1: cas of process 0: the value of a cas must be [expected, new], this is 1",
    ),
    "no-time": (
        INVOKE.replace('"t":5', '"t":"soon"').encode(),
        "line 1: 'soon' is not a time",
    ),
}


@pytest.mark.parametrize("name", BAD)
def test_a_bad_file_is_a_sentence_with_its_place(
    name: str, tmp_path: Path, door: Door, capsys: pytest.CaptureFixture[str]
) -> None:
    """Exit 2 with the line number and what was expected."""
    data, sentence = BAD[name]
    (tmp_path / name).write_bytes(data)
    assert door([str(tmp_path / name), "--model", "register"]) == 2
    out, err = capsys.readouterr()
    assert out == ""
    assert f"{tmp_path / name}: " in err
    assert sentence in err
    assert "Traceback" not in err
    assert len(err) < 400 + len(str(tmp_path))


@pytest.mark.parametrize(
    "arguments,sentence",
    [
        (["missing", "--model", "register"], "cannot read missing: No such file or directory"),
        ([".", "--model", "register"], "cannot read .: the folder has no history.jsonl, history.edn, history.txt"),
        (
            ["good", "--model", "append"],
            "good: line 1: write of process 0: model append does not know the function 'write', expected one of append, read",
        ),
        (["good", "--model", "append", "--init", "3"], "the initial value of model append must be a list, not 3"),
        (
            ["good", "--model", "register", "--init", "{"],
            "--init must be a JSON value, for example 0, null or \"x\", not '{'",
        ),
        (["good", "--model", "register", "--format", "edn"], "good: line 1: not EDN"),
        (["good", "--model", "register", "--format", "jepsen-log"], "good: line 1: no event in the whole log"),
        (["good", "--model", "register", "--format", "limo"], "good: line 1: expected '[1] call push(5)'"),
    ],
)
def test_a_wrong_option_is_a_sentence(
    arguments: list[str],
    sentence: str,
    tmp_path: Path,
    door: Door,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("good").write_text(GOOD)
    assert door(arguments) == 2
    out, err = capsys.readouterr()
    assert out == ""
    assert sentence in err
    assert "Traceback" not in err


@pytest.mark.parametrize("budget", ["0", "-1", "nan", "soon"])
def test_a_budget_must_be_a_time(budget: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "good").write_text(GOOD)
    assert of_the_product([str(tmp_path / "good"), "--budget", budget]) == 2
    assert "--budget" in capsys.readouterr().err


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize(
    "text", [STALE, STALE.replace("\n", "\r\n"), STALE.replace("\n", "\r"), STALE.rstrip(), "\n\n" + STALE + "\n"]
)
def test_marks_and_encodings_of_editors_change_no_verdict(text: str, encoding: str, tmp_path: Path, door: Door) -> None:
    (tmp_path / "h").write_bytes(text.encode(encoding))
    assert door([str(tmp_path / "h"), "--model", "register"]) == 1


def test_a_torn_tail_is_dropped_on_request_with_a_warning(
    tmp_path: Path, door: Door, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "torn").write_bytes(BAD["torn"][0])
    assert door([str(tmp_path / "torn"), "--model", "register", "--allow-torn-tail", "--json"]) == 0
    out, err = capsys.readouterr()
    assert "line 3: the file is truncated, its last event is ignored" in err
    assert json.loads(out)["warnings"] == [err.partition("torn: ")[2].strip()]


@pytest.mark.parametrize("text,status,verdict", [(GOOD, 0, "valid"), (STALE, 1, "invalid")])
def test_json_has_the_documented_keys_and_nothing_else_is_printed(
    text: str, status: int, verdict: str, tmp_path: Path, door: Door, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "h").write_text(text)
    assert door([str(tmp_path / "h"), "--model", "register", "--json"]) == status
    answer = json.loads(capsys.readouterr().out)
    assert set(answer) >= DOCUMENTED
    assert answer["verdict"] == verdict
    assert (
        bool(answer["explanation"])
        == bool(answer["first_impossible"])
        == bool(answer["core"])
        == (verdict == "invalid")
    )
    assert answer["operations"] == text.count("invoke")


def test_help_shows_examples(capsys: pytest.CaptureFixture[str]) -> None:
    assert of_the_product(["--help"]) == 0
    page = capsys.readouterr().out
    assert "splitbrain check history.edn --model register --init 0 --json" in page
    assert "Exit status: 0 valid, 1 invalid, 2" in page


def test_the_package_works_as_its_page_shows() -> None:
    """The checker is usable alone."""
    result = doctest.testmod(checker)
    assert result.attempted > 5
    assert result.failed == 0


def test_the_package_loads_nothing_else_of_ours_and_little_of_others() -> None:
    code = "import sys, checker; print(sorted({name.partition('.')[0] for name in sys.modules}))"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert not {"harness", "raftnode", "workloads", "numba", "pandas", "pyarrow", "httpx", "docker"} & set(
        json.loads(done.stdout.replace("'", '"'))
    )


def test_of_several_workloads_one_is_chosen_and_its_model_with_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    append = {"process": 1, "f": "append", "key": "a", "value": 1, "workload": "append"}
    events = [{**json.loads(line), "i": None, "workload": "register"} for line in GOOD.splitlines()] + [
        {**append, "type": "invoke"},
        {**append, "type": "ok"},
    ]
    path = tmp_path / "history.jsonl"
    path.write_text("".join(json.dumps(event) + "\n" for event in events))
    assert of_the_product([str(path)]) == 2
    assert "it has several workloads (append, register)" in capsys.readouterr().err
    assert of_the_product([str(path), "--workload", "append", "--json"]) == 0
    answer = json.loads(capsys.readouterr().out)
    assert (answer["model"], answer["operations"]) == ("append", 1)
    assert of_the_product([str(path), "--workload", "register", "--model", "append"]) == 2


@pytest.mark.parametrize("text", ["", "\n"])
def test_a_history_without_an_operation_is_refused(
    text: str, door: Door, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A recorder that failed would be green else."""
    (tmp_path / "empty.jsonl").write_text(text)
    assert door([str(tmp_path / "empty.jsonl"), "--model", "register"]) == 2
    assert "it has no operations" in capsys.readouterr().err


@pytest.mark.parametrize(
    "text, amount",
    [
        ("1", 1),
        ("5 kB", 5000),
        ("500MB", 500_000_000),
        ("2GiB", 2 << 30),
        ("0.5KiB", 512),
        ("3g", 3 * 10**9),
        ("1TiB", 1 << 40),
    ],
)
def test_an_amount_of_memory_has_a_unit(text: str, amount: int) -> None:
    assert parse_memory_size(text) == amount


@pytest.mark.parametrize("text", ["", "GiB", "-1GB", "0", "1XB", "nan", "1e3"])
def test_what_is_no_amount_of_memory_is_refused(
    text: str, door: Door, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "h").write_text(GOOD)
    assert door([str(tmp_path / "h"), "--model", "register", f"--memory={text}"]) == 2
    out, err = capsys.readouterr()
    assert out == ""
    assert "--memory must be an amount of memory above 0, for example 2GiB or 500MB" in err


READ = '{"type":"invoke","process":1,"f":"read","key":"l"}\n'


def test_the_model_is_found_by_the_functions_of_the_history_where_only_one_knows_them(
    door: Door, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "h"
    for text, model in (
        (GOOD, "cas-register"),
        (GOOD.replace("write", "append") + READ, "append"),
        (GOOD.replace("write", "put"), "kv"),
    ):
        path.write_text(text.replace('"value":1', '"value":"a"'))
        assert door([str(path), "--json"]) in {0, 1}
        assert json.loads(capsys.readouterr().out)["model"] == model
    for f, sentence in (
        ("read", "several models know the functions of this history (read)"),
        ("fly", "no model knows all functions"),
    ):
        path.write_text(GOOD.replace("write", f))
        assert door([str(path)]) == 2
        assert sentence in capsys.readouterr().err


def test_a_budget_of_steps_is_the_same_everywhere(
    door: Door, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Sixteen clients that write and read few values, each for long: no near-linear way applies."""
    history = simulate.register_history(Random(5), operations=150, clients=16, unanswered=0.3, values=4)
    lines = []
    for op in history.operations:
        asked = {"process": op.process, "f": op.f, "key": op.key, "value": op.value}
        lines.append((op.invoked, {**asked, "type": "invoke"}))
        if op.returned is not None:
            lines.append((op.returned, {**asked, "type": op.type, "value": op.result, "error": op.error}))
    lines.sort(key=lambda line: line[0])
    (tmp_path / "h").write_text("".join(json.dumps(line) + "\n" for _, line in lines))
    reasons = []
    for _ in range(2):
        assert door([str(tmp_path / "h"), "--steps", "150", "--json"]) == 3
        reasons.append(json.loads(capsys.readouterr().out)["reason"])
    assert reasons[0] == reasons[1]
    assert "the budget of 150 steps was used up" in reasons[0]
    assert "the hardest part is the window of events" in reasons[0]


def test_the_worst_of_several_files_decides(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "good").write_text(GOOD)
    (tmp_path / "stale").write_text(STALE)
    paths = [str(tmp_path / name) for name in ("good", "stale", "good")]
    assert of_the_product(paths) == 1
    assert capsys.readouterr().out.count("2 operations") == 1
    assert of_the_product([*paths, "--json"]) == 1
    answer = json.loads(capsys.readouterr().out)
    assert answer["verdict"] == "invalid"
    assert [(run["file"], run["verdict"]) for run in answer["runs"]] == list(
        zip(paths, ["valid", "invalid", "valid"], strict=True)
    )
    assert of_the_product([paths[0], paths[2]]) == 0
    assert of_the_product([*paths, "--follow"]) == 2


@pytest.mark.parametrize("order", [("stale", "missing"), ("missing", "torn", "stale")])
def test_a_file_that_can_not_be_read_hides_no_violation_of_another(
    order: tuple[str, ...], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Invalid beats unknown beats valid, and nothing turns a violation into anything else."""
    (tmp_path / "stale").write_text(STALE)
    (tmp_path / "torn").write_bytes(BAD["torn"][0])
    paths = [str(tmp_path / name) for name in order]
    assert of_the_product([*paths, "--model", "register"]) == 1
    out, err = capsys.readouterr()
    assert "invalid" in out
    assert f"cannot read {tmp_path / 'missing'}: No such file or directory" in err
    assert of_the_product([*paths, "--model", "register", "--json"]) == 1
    out, err = capsys.readouterr()
    answer = json.loads(out)
    assert answer["verdict"] == "invalid"
    assert [run["file"] for run in answer["runs"]] == paths
    for name, run in zip(order, answer["runs"], strict=True):
        if name == "stale":
            assert run["verdict"] == "invalid"
        else:
            assert set(run) == {"file", "error"}
            assert f"splitbrain: {run['error']}\n" in err


def test_where_no_violation_is_proved_a_file_that_can_not_be_read_is_the_answer(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "good").write_text(GOOD)
    paths = [str(tmp_path / name) for name in ("good", "missing")]
    assert of_the_product(paths) == 2
    out, err = capsys.readouterr()
    assert "valid" in out
    assert "No such file or directory" in err
    assert of_the_product([*paths, "--json"]) == 2
    answer = json.loads(capsys.readouterr().out)
    assert answer["verdict"] == "unknown"  # nobody knows what the other one holds
    assert [run.get("verdict") for run in answer["runs"]] == ["valid", None]
    assert of_the_product([*paths, "--model", "append", "--init", "3"]) == 2
    assert capsys.readouterr().err.count("the initial value of model append must be a list, not 3") == 1


def test_a_runs_folder_stands_for_its_history(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    run = Path("results/runs/20260101T000000.000Z-local-current-7")
    run.mkdir(parents=True)
    (run / "history.jsonl").write_text(STALE)
    Path("results/latest").symlink_to(run.relative_to("results"))
    assert of_the_product(["results/latest", "--model", "register", "--json"]) == 1
    assert json.loads(capsys.readouterr().out)["operations"] == 2
    Path("good").write_text(GOOD)
    assert of_the_product(["good", "results/latest", "--json"]) == 1
    assert [row["file"] for row in json.loads(capsys.readouterr().out)["runs"]] == [
        "good",
        "results/latest/history.jsonl",
    ]


def of_workloads(run: Path, **histories: str) -> Path:
    """A run's folder, whose events name their workloads."""
    run.mkdir(parents=True)
    (run / "run.json").write_text("{}")
    lines = [{**json.loads(line), "workload": name} for name, text in histories.items() for line in text.splitlines()]
    text = "".join(json.dumps({**line, "i": place}) + "\n" for place, line in enumerate(lines))
    (run / "history.jsonl").write_text(text)
    return run


APPENDS = STALE.replace("write", "append").replace('"key":"k"', '"key":"a"').replace("null", "[1]")
APPENDS = APPENDS.replace('"process":0', '"process":5').replace('"process":1', '"process":6')


def test_a_runs_folder_knows_its_workloads_and_each_is_checked(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run = of_workloads(tmp_path / "run", register=STALE, append=APPENDS)
    assert of_the_product([str(run), "--json"]) == 1
    answer = json.loads(capsys.readouterr().out)
    told = [(row["workload"], row["model"], row["verdict"]) for row in answer["runs"]]
    assert told == [("register", "cas-register", "invalid"), ("append", "append", "valid")]
    assert answer["verdict"] == "invalid"
    assert of_the_product([str(run), "--workload", "append", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["verdict"] == "valid"
    assert of_the_product([str(run), "--model", "append", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["model"] == "append"


def test_of_a_runs_folder_only_what_was_asked_is_checked_by_the_model_of_its_workload(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Reads alone fit several models; which one it is the folder knows."""
    run = of_workloads(tmp_path / "run", register=GOOD.replace("write", "read"))
    assert of_the_product([str(run), "--json"]) == 1  # nobody wrote the 1
    assert json.loads(capsys.readouterr().out)["model"] == "cas-register"


def test_a_witness_of_a_runs_folder_with_several_workloads_is_of_one_of_them(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run = of_workloads(tmp_path / "run", register=GOOD, append=APPENDS)
    asked = [str(run), "--witness", str(tmp_path / "order")]
    assert of_the_product(asked) == 2
    assert "give --workload register or append with it" in capsys.readouterr().err
    assert of_the_product([*asked, "--workload", "append"]) == 0
    assert (tmp_path / "order").exists()


def test_a_witness_is_an_order_that_can_be_replayed(
    door: Door, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A valid history has a witness order, on request, verified by replay against the model."""
    path, order = tmp_path / "h", tmp_path / "order"
    read = (
        GOOD.replace('"i":0,', "").replace('"i":1,', "").replace("write", "read").replace('"process":0', '"process":1')
    )
    path.write_text(GOOD + read)
    assert door([str(path), "--model", "register", "--witness", str(order)]) == 0
    rows = [json.loads(line) for line in order.read_text().splitlines()]
    assert [(row["place"], row["f"], row["result"]) for row in rows] == [(1, "write", 1), (2, "read", 1)]
    order.unlink()
    path.write_text(STALE)
    assert door([str(path), "--model", "register", "--witness", str(order)]) == 1
    assert "no witness was written: the verdict is invalid" in capsys.readouterr().err
    assert not order.exists()


@pytest.mark.parametrize("link", ["same", "symlink", "hardlink"])
def test_a_witness_never_takes_the_place_of_the_history(
    link: str, door: Door, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path, order = tmp_path / "h", tmp_path / "order"
    path.write_text(GOOD)
    if link == "same":
        order = tmp_path / "." / "h"
    elif link == "symlink":
        order.symlink_to(path)
    else:
        order.hardlink_to(path)
    assert door([str(path), "--model", "register", "--witness", str(order)]) == 2
    assert "is the history itself: choose another file" in capsys.readouterr().err
    assert path.read_text() == GOOD


class FullDisk:
    """A file on a disk on which nothing is free."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def write(self, data: bytes) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")


def test_a_witness_that_can_not_be_written_is_named_and_a_full_disk_is_no_mistake_of_the_user(
    door: Door, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The checker alone has no status 4 (infrastructure)."""
    path, order = tmp_path / "h", tmp_path / "no" / "order"
    path.write_text(GOOD)
    arguments = [str(path), "--model", "register", "--witness", str(order)]
    assert door(arguments) == 2
    assert "cannot write" in (err := capsys.readouterr().err)
    assert f"{order}: No such file or directory" in err
    monkeypatch.setattr("splitbrain.checker.command.open", lambda *_: FullDisk(), raising=False)
    assert door(arguments) == (2 if door is main else 4)
    assert f"{order}: No space left on device" in capsys.readouterr().err


def test_a_wrong_order_is_no_witness() -> None:
    write = Op(process=0, f="write", value=1, type="ok", invoked=0, returned=1)
    late = Op(process=1, f="write", value=2, type="ok", invoked=2, returned=3)
    read = Op(process=2, f="read", result=2, type="ok", invoked=4, returned=5)
    failed = Op(process=3, f="write", value=3, type="fail", invoked=6, returned=7)
    ops = [write, late, read, failed]
    model = make_model("register")
    assert find_witness_error(model, ops, [write, late, read]) == ""
    for order, wrong in (
        ([late, write, read], "write of process 0 returned before an earlier one was invoked"),
        ([write, read, late], "read of process 2 is illegal"),
        ([write, late], "an answered operation is missing"),
        ([write, late, read, read], "an operation stands in it twice"),
        ([write, late, read, failed], "an operation is in it that did not happen"),
    ):
        assert find_witness_error(model, ops, order).startswith(wrong)
    assert (
        find_witness_error(model, [write, late], [late, write])
        == "write of process 0 returned before an earlier one was invoked"
    )


@pytest.mark.parametrize("word, status", [("invalid", 1), ("unknown", 3), ("valid", 3)])
def test_ctrl_c_tells_what_is_known_so_far(
    word: str,
    status: int,
    tmp_path: Path,
    door: Door,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Ctrl-C: 1 if a violation was proved, else 3."""

    def interrupted(*_: Any, **__: Any) -> Verdict:
        raise Interrupted(Verdict(verdict=word, per_key=[{"key": 1, "verdict": word}]))

    for place in ("splitbrain.checker.__main__.check_file", "splitbrain.harness.commands.check.check_file"):
        monkeypatch.setattr(place, interrupted)
    (tmp_path / "h").write_text(GOOD)
    assert door([str(tmp_path / "h"), "--model", "register", "--json"]) == status
    answer = json.loads(capsys.readouterr().out)
    assert (answer["verdict"], answer["per_key"]) == (word, [{"key": 1, "verdict": word}])


@pytest.mark.parametrize(
    "place", ["splitbrain.checker.command.files.load", "splitbrain.checker.models.transactions.Dependencies.judge"]
)
def test_ctrl_c_before_anything_is_known_is_an_answer_as_well(
    place: str, tmp_path: Path, door: Door, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """`--json` on every command that answers something, one object on standard output."""
    txn = {"process": 0, "f": "txn", "value": [["append", 1, 1]]}
    (tmp_path / "h").write_text("".join(json.dumps({**txn, "type": kind}) + "\n" for kind in ("invoke", "ok")))
    assert door([str(tmp_path / "h"), "--model", "list-append"]) == 0
    capsys.readouterr()
    monkeypatch.setattr(place, interrupt)
    assert door([str(tmp_path / "h"), "--model", "list-append", "--json"]) == 3
    answer = json.loads(capsys.readouterr().out)
    assert answer["verdict"] == "unknown"
    assert answer["reason"] == "interrupted before anything was decided"


def interrupt(*_: Any, **__: Any) -> Any:
    raise KeyboardInterrupt


def test_ctrl_c_while_it_is_explained_or_ordered_keeps_what_was_proved(
    tmp_path: Path, door: Door, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Ctrl-C: 1 if a violation was proved, else 3."""
    monkeypatch.setattr("splitbrain.checker.explain.explanation.explain", interrupt)
    monkeypatch.setattr("splitbrain.checker.command.witness", interrupt)
    path, order = tmp_path / "h", tmp_path / "order"
    path.write_text(STALE)
    assert door([str(path), "--model", "register", "--json"]) == 1
    assert json.loads(capsys.readouterr().out)["verdict"] == "invalid"
    path.write_text(GOOD)
    assert door([str(path), "--model", "register", "--witness", str(order), "--json"]) == 3
    assert json.loads(capsys.readouterr().out)["verdict"] == "valid"
    assert not order.exists()


def test_of_several_files_those_before_ctrl_c_are_told(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    load = files.load

    def unless_cut(path: Path, *given: Any, **more: Any) -> Any:
        return (interrupt if path.name == "cut" else load)(path, *given, **more)

    monkeypatch.setattr("splitbrain.checker.command.files.load", unless_cut)
    for name, text in (("stale", STALE), ("good", GOOD), ("cut", GOOD)):
        (tmp_path / name).write_text(text)
    for first, status, word in (("stale", 1, "invalid"), ("good", 3, "unknown")):
        paths = [str(tmp_path / name) for name in (first, "cut", "good")]
        assert of_the_product([*paths, "--model", "register", "--json"]) == status
        answer = json.loads(capsys.readouterr().out)
        assert answer["verdict"] == word
        assert [run["verdict"] for run in answer["runs"]] == [{"stale": "invalid"}.get(first, "valid"), "unknown"]


PAIRS = """{"process":0,"type":"invoke","f":"write","value":1,"time":1}
{"process":0,"type":"ok","f":"write","value":1,"time":9}
{"process":1,"type":"invoke","f":"read","time":2}
{"process":1,"type":"ok","f":"read","value":null,"time":3}
"""
"""Written down in pairs: as the events stand the read is stale, by their times it ran beside the write."""


def test_a_verdict_that_depends_on_contradicting_times_is_refused(
    tmp_path: Path, door: Door, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "h"
    path.write_text(PAIRS)
    assert door([str(path), "--model", "register"]) == 2
    assert (
        "times go back at line 3 (t=2 after t=9), and the verdict depends on it: the history is invalid in the order of its "
        "events and valid in the order of their times. Use --order time if all times come from one clock, otherwise --order events"
    ) in capsys.readouterr().err
    assert door([str(path), "--model", "register", "--order", "time"]) == 0
    assert door([str(path), "--model", "register", "--order", "events"]) == 1
    numbered = [{"index": place, **json.loads(line)} for place, line in enumerate(PAIRS.splitlines())]
    path.write_text("\n".join(map(json.dumps, numbered)))
    assert door([str(path), "--model", "register"]) == 1  # a recorder that counts knows the order
    path.write_text(PAIRS.replace('"value":null', '"value":1'))
    assert door([str(path), "--model", "register"]) == 0  # in both orders
    path.write_text(STALE)
    assert door([str(path), "--model", "register", "--order", "time"]) == 2
    assert "read of process 1 has no time" in capsys.readouterr().err


STEERING = "\x1b[31mZürich\x9b2J\u202e"


def test_no_key_value_or_name_steers_the_terminal(
    tmp_path: Path, door: Door, capsys: pytest.CaptureFixture[str]
) -> None:
    """Neither in a verdict nor in a warning or an error."""
    path = tmp_path / f"{STEERING}.jsonl"
    events = [json.loads(line) for line in STALE.splitlines()]
    named = [{**event, "key": STEERING, "process": f"{event['process']}{STEERING}"} for event in events]
    for changed, status in (
        (named, 1),
        ([{**event, "value": STEERING} if event["f"] == "write" else event for event in named], 1),
        ([{**event, "f": STEERING} for event in named], 2),
        ([{**event, "type": STEERING} for event in named], 2),
        ([{**event, "time": 9 - place} for place, event in enumerate([*named[::2], *named[1::2]])], 2),
    ):
        path.write_text("".join(json.dumps(event) + "\n" for event in changed))
        for more in ([], ["--json"]):
            assert door([str(path), "--model", "register", *more]) == status
            answered = capsys.readouterr()
            assert not set("\x1b\x9b\u202e") & set(answered.out + answered.err)
            if more and status == 1:
                assert json.loads(answered.out)["key"] == STEERING


@pytest.mark.parametrize("program", [["checker", "--json"], ["splitbrain.harness", "check"]])
def test_a_terminal_that_lacks_letters_gets_the_verdict_with_their_codes(program: list[str], tmp_path: Path) -> None:
    path = tmp_path / "h"
    path.write_text(STALE.replace('"k"', '"Zürich\U0001f600"'))
    done = subprocess.run(
        [sys.executable, "-m", *program, str(path), "--model", "register"],
        env={**os.environ, "PYTHONIOENCODING": "ascii"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 1
    assert "Traceback" not in done.stderr
    if "--json" in program:
        assert json.loads(done.stdout)["key"] == "Zürich\U0001f600"
    else:
        assert "invalid" in done.stdout
        assert "Z\\u00fcrich\\ud83d\\ude00" in done.stdout

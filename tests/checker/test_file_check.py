"""Tests `splitbrain check FILE`.

Bad input must produce a message with its location and exit status 2, never a traceback.
"""

from __future__ import annotations

import doctest
import errno
import json
import os
import subprocess
import sys
from pathlib import Path
from random import Random
from typing import Any, Self

import pytest

from splitbrain import checker
from splitbrain.checker import Interrupted, Op, Verdict, make_model
from splitbrain.checker.file_check import parse_memory_size
from splitbrain.checker.formats import history_loader
from splitbrain.checker.witness import find_linearization_error
from tests.support.checker import random_histories as simulate
from tests.support.checker.command_line import run_check

INVOKE = '{"i":0,"t":5,"type":"invoke","process":0,"f":"write","key":"k","value":1}\n'
OK = '{"i":1,"t":6,"type":"ok","process":0,"f":"write","key":"k","value":1}\n'
GOOD = INVOKE + OK
STALE = (
    GOOD
    + '{"type":"invoke","process":1,"f":"read","key":"k"}\n'
    + '{"type":"ok","process":1,"f":"read","key":"k","value":null}\n'
)
DOCUMENTED_KEYS = {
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
"""The output of `check --json` has at least these keys."""

BAD_FILES: dict[str, tuple[bytes, str]] = {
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
    "binary": (bytes(range(256)), "not text: byte 0xd8 is not UTF-16-BE, expected a text file in UTF-8 or UTF-16"),
    "code-page": (GOOD.replace("k", "Zürich").encode("cp1252"), "line 1: not text: byte 0xfc is not UTF-8"),
    "torn-utf-16": (GOOD.encode("utf-16")[:-1], "line 2: not text: byte 0x0a is not UTF-16-LE"),
    "prose": (
        b"Dear reader,\n",
        (
            "line 1: not a history: expected JSON lines, EDN, JSON, Jepsen log lines or a table with column "
            "names; this begins with 'Dear reader,'"
        ),
    ),
    "windows": (GOOD.replace("\n", "\r\n").replace('"ok"', '"okay"').encode(), "line 2: unknown type 'okay'"),
    "huge-line": (
        INVOKE.encode()[:-3] + b'"' + b"x" * 3_000_000 + b"\n",
        'line 1: expected one JSON object per line, this is \'{"i":0',
    ),
    "deep": (GOOD.encode() + b'{"value":' + b"[" * 500_000 + b"\n", "line 3: a value that can't be read"),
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


@pytest.mark.parametrize("name", BAD_FILES)
def test_bad_file_exits_with_status_2_and_a_located_message(
    name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    data, message = BAD_FILES[name]
    (tmp_path / name).write_bytes(data)
    assert run_check([str(tmp_path / name), "--model", "register"]) == 2
    out, err = capsys.readouterr()
    assert out == ""
    assert f"{tmp_path / name}: " in err
    assert message in err
    assert "Traceback" not in err
    assert len(err.replace(str(tmp_path), "").replace(sys.executable, "")) < 400


@pytest.mark.parametrize(
    "arguments,message",
    [
        (["missing", "--model", "register"], "cannot read missing: No such file or directory"),
        ([".", "--model", "register"], "cannot read .: the folder has no history.jsonl, history.edn, history.txt"),
        (
            ["good", "--model", "append"],
            (
                "good: line 1: write of process 0: model append does not know the function 'write', "
                "expected one of append, read"
            ),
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
def test_bad_option_exits_with_status_2_and_a_message(
    arguments: list[str],
    message: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("good").write_text(GOOD)
    assert run_check(arguments) == 2
    out, err = capsys.readouterr()
    assert out == ""
    assert message in err
    assert "Traceback" not in err


@pytest.mark.parametrize("budget", ["0", "-1", "nan", "soon"])
def test_budget_must_be_a_positive_duration(budget: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "good").write_text(GOOD)
    assert run_check([str(tmp_path / "good"), "--budget", budget]) == 2
    assert "--budget" in capsys.readouterr().err


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize(
    "text", [STALE, STALE.replace("\n", "\r\n"), STALE.replace("\n", "\r"), STALE.rstrip(), "\n\n" + STALE + "\n"]
)
def test_encodings_and_line_endings_do_not_change_the_verdict(text: str, encoding: str, tmp_path: Path) -> None:
    (tmp_path / "h").write_bytes(text.encode(encoding))
    assert run_check([str(tmp_path / "h"), "--model", "register"]) == 1


def test_torn_tail_is_dropped_on_request_with_a_warning(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "torn").write_bytes(BAD_FILES["torn"][0])
    assert run_check([str(tmp_path / "torn"), "--model", "register", "--allow-torn-tail", "--json"]) == 0
    out, err = capsys.readouterr()
    assert "line 3: the file is truncated, its last event is ignored" in err
    assert json.loads(out)["warnings"] == [err.partition("torn: ")[2].strip()]


@pytest.mark.parametrize("text,status,verdict", [(GOOD, 0, "valid"), (STALE, 1, "invalid")])
def test_json_has_the_documented_keys_and_nothing_else_is_printed(
    text: str, status: int, verdict: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "h").write_text(text)
    assert run_check([str(tmp_path / "h"), "--model", "register", "--json"]) == status
    output = json.loads(capsys.readouterr().out)
    assert set(output) >= DOCUMENTED_KEYS
    assert output["verdict"] == verdict
    assert (
        bool(output["explanation"])
        == bool(output["first_impossible"])
        == bool(output["core"])
        == (verdict == "invalid")
    )
    assert output["operations"] == text.count("invoke")


def test_help_shows_examples(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_check(["--help"]) == 0
    page = capsys.readouterr().out
    assert "splitbrain check history.edn --model register --init 0 --json" in page
    assert "Exit status: 0 valid, 1 invalid, 2" in page


def test_package_docstring_examples_pass() -> None:
    result = doctest.testmod(checker)
    assert result.attempted > 5
    assert result.failed == 0


def test_importing_the_checker_loads_no_other_packages_or_heavy_dependencies() -> None:
    code = "import sys, checker; print(sorted({name.partition('.')[0] for name in sys.modules}))"
    process = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert not {"harness", "raftnode", "workloads", "numba", "pandas", "pyarrow", "httpx", "docker"} & set(
        json.loads(process.stdout.replace("'", '"'))
    )


def test_workload_option_selects_the_operations_and_the_model(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    append = {"process": 1, "f": "append", "key": "a", "value": 1, "workload": "append"}
    events = [{**json.loads(line), "i": None, "workload": "register"} for line in GOOD.splitlines()] + [
        {**append, "type": "invoke"},
        {**append, "type": "ok"},
    ]
    path = tmp_path / "history.jsonl"
    path.write_text("".join(json.dumps(event) + "\n" for event in events))
    assert run_check([str(path)]) == 2
    assert "it has several workloads (append, register)" in capsys.readouterr().err
    assert run_check([str(path), "--workload", "append", "--json"]) == 0
    output = json.loads(capsys.readouterr().out)
    assert (output["model"], output["operations"]) == ("append", 1)
    assert run_check([str(path), "--workload", "register", "--model", "append"]) == 2


@pytest.mark.parametrize("text", ["", "\n"])
def test_empty_history_is_rejected(text: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Otherwise, a broken recorder would make the check pass."""
    (tmp_path / "empty.jsonl").write_text(text)
    assert run_check([str(tmp_path / "empty.jsonl"), "--model", "register"]) == 2
    assert "it has no operations" in capsys.readouterr().err


@pytest.mark.parametrize(
    "text, size_bytes",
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
def test_memory_size_is_parsed_with_its_unit(text: str, size_bytes: int) -> None:
    assert parse_memory_size(text) == size_bytes


@pytest.mark.parametrize("text", ["", "GiB", "-1GB", "0", "1XB", "nan", "1e3"])
def test_invalid_memory_size_is_rejected(text: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "h").write_text(GOOD)
    assert run_check([str(tmp_path / "h"), "--model", "register", f"--memory={text}"]) == 2
    out, err = capsys.readouterr()
    assert out == ""
    assert "--memory must be an amount of memory above 0, for example 2GiB or 500MB" in err


READ = '{"type":"invoke","process":1,"f":"read","key":"l"}\n'


def test_model_is_inferred_if_only_one_knows_all_functions(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "h"
    for text, model in (
        (GOOD, "cas-register"),
        (GOOD.replace("write", "append") + READ, "append"),
        (GOOD.replace("write", "put"), "kv"),
    ):
        path.write_text(text.replace('"value":1', '"value":"a"'))
        assert run_check([str(path), "--json"]) != 2
        assert json.loads(capsys.readouterr().out)["model"] == model
    for f, message in (
        ("read", "several models know the functions of this history (read)"),
        ("fly", "no model knows all functions"),
    ):
        path.write_text(GOOD.replace("write", f))
        assert run_check([str(path)]) == 2
        assert message in capsys.readouterr().err


def test_step_budget_is_deterministic(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """With sixteen clients, few distinct values and long operations, no near-linear algorithm applies."""
    history = simulate.register_history(Random(5), operations=150, clients=16, unanswered=0.3, values=4)
    lines = []
    for op in history.operations:
        fields = {"process": op.process, "f": op.f, "key": op.key, "value": op.value}
        lines.append((op.invoked, {**fields, "type": "invoke"}))
        if op.returned is not None:
            lines.append((op.returned, {**fields, "type": op.type, "value": op.result, "error": op.error}))
    lines.sort(key=lambda line: line[0])
    (tmp_path / "h").write_text("".join(json.dumps(line) + "\n" for _, line in lines))
    reasons = []
    for _ in range(2):
        assert run_check([str(tmp_path / "h"), "--steps", "150", "--json"]) == 3
        reasons.append(json.loads(capsys.readouterr().out)["reason"])
    assert reasons[0] == reasons[1]
    assert "the budget of 150 steps was used up" in reasons[0]
    assert "the hardest part is the window of events" in reasons[0]


def test_worst_verdict_of_several_files_is_the_result(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "good").write_text(GOOD)
    (tmp_path / "stale").write_text(STALE)
    paths = [str(tmp_path / name) for name in ("good", "stale", "good")]
    assert run_check(paths) == 1
    assert capsys.readouterr().out.count("2 operations") == 1
    assert run_check([*paths, "--json"]) == 1
    output = json.loads(capsys.readouterr().out)
    assert output["verdict"] == "invalid"
    assert [(run["file"], run["verdict"]) for run in output["runs"]] == list(
        zip(paths, ["valid", "invalid", "valid"], strict=True)
    )
    assert run_check([paths[0], paths[2]]) == 0
    assert run_check([*paths, "--follow"]) == 2


@pytest.mark.parametrize("file_names", [("stale", "missing"), ("missing", "torn", "stale")])
def test_unreadable_file_does_not_hide_a_violation_in_another(
    file_names: tuple[str, ...], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A violation takes precedence over every other result, including errors."""
    (tmp_path / "stale").write_text(STALE)
    (tmp_path / "torn").write_bytes(BAD_FILES["torn"][0])
    paths = [str(tmp_path / name) for name in file_names]
    assert run_check([*paths, "--model", "register"]) == 1
    out, err = capsys.readouterr()
    assert "invalid" in out
    assert f"cannot read {tmp_path / 'missing'}: No such file or directory" in err
    assert run_check([*paths, "--model", "register", "--json"]) == 1
    out, err = capsys.readouterr()
    output = json.loads(out)
    assert output["verdict"] == "invalid"
    assert [run["file"] for run in output["runs"]] == paths
    for name, run in zip(file_names, output["runs"], strict=True):
        if name == "stale":
            assert run["verdict"] == "invalid"
        else:
            assert set(run) == {"file", "error"}
            assert f"splitbrain: {run['error']}\n" in err


def test_unreadable_file_sets_the_exit_status_if_there_is_no_violation(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "good").write_text(GOOD)
    paths = [str(tmp_path / name) for name in ("good", "missing")]
    assert run_check(paths) == 2
    out, err = capsys.readouterr()
    assert "valid" in out
    assert "No such file or directory" in err
    assert run_check([*paths, "--json"]) == 2
    output = json.loads(capsys.readouterr().out)
    assert output["verdict"] == "unknown"  # The missing file could have had a violation.
    assert [run.get("verdict") for run in output["runs"]] == ["valid", None]
    assert run_check([*paths, "--model", "append", "--init", "3"]) == 2
    assert capsys.readouterr().err.count("the initial value of model append must be a list, not 3") == 1


def test_run_folder_can_be_given_instead_of_its_history(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    run = Path("results/runs/20260101T000000.000Z-local-current-7")
    run.mkdir(parents=True)
    (run / "history.jsonl").write_text(STALE)
    Path("results/latest").symlink_to(run.relative_to("results"))
    assert run_check(["results/latest", "--model", "register", "--json"]) == 1
    assert json.loads(capsys.readouterr().out)["operations"] == 2
    Path("good").write_text(GOOD)
    assert run_check(["good", "results/latest", "--json"]) == 1
    assert [row["file"] for row in json.loads(capsys.readouterr().out)["runs"]] == [
        "good",
        "results/latest/history.jsonl",
    ]


def make_run_folder(run: Path, **histories: str) -> Path:
    """Creates a run folder whose history has the given events for each workload."""
    run.mkdir(parents=True)
    (run / "run.json").write_text("{}")
    events = []
    for name, history in histories.items():
        events += [{**json.loads(line), "workload": name} for line in history.splitlines()]
    text = "".join(json.dumps({**event, "i": index}) + "\n" for index, event in enumerate(events))
    (run / "history.jsonl").write_text(text)
    return run


APPENDS = STALE.replace("write", "append").replace('"key":"k"', '"key":"a"').replace("null", "[1]")
APPENDS = APPENDS.replace('"process":0', '"process":5').replace('"process":1', '"process":6')


def test_every_workload_in_a_run_folder_is_checked(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    run = make_run_folder(tmp_path / "run", register=STALE, append=APPENDS)
    assert run_check([str(run), "--json"]) == 1
    output = json.loads(capsys.readouterr().out)
    results = [(row["workload"], row["model"], row["verdict"]) for row in output["runs"]]
    assert results == [("register", "cas-register", "invalid"), ("append", "append", "valid")]
    assert output["verdict"] == "invalid"
    assert run_check([str(run), "--workload", "append", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["verdict"] == "valid"
    assert run_check([str(run), "--model", "append", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["model"] == "append"


def test_workload_of_a_run_folder_determines_the_model(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """A history of only reads fits several models, so the workload's name must decide."""
    run = make_run_folder(tmp_path / "run", register=GOOD.replace("write", "read"))
    assert run_check([str(run), "--json"]) == 1  # No operation wrote the 1 that was read.
    assert json.loads(capsys.readouterr().out)["model"] == "cas-register"


def test_witness_for_several_workloads_requires_the_workload_option(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run = make_run_folder(tmp_path / "run", register=GOOD, append=APPENDS)
    arguments = [str(run), "--witness", str(tmp_path / "order")]
    assert run_check(arguments) == 2
    assert "give --workload register or append with it" in capsys.readouterr().err
    assert run_check([*arguments, "--workload", "append"]) == 0
    assert (tmp_path / "order").exists()


def test_witness_is_written_only_for_a_valid_history(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path, witness_path = tmp_path / "h", tmp_path / "order"
    read = (
        GOOD.replace('"i":0,', "").replace('"i":1,', "").replace("write", "read").replace('"process":0', '"process":1')
    )
    path.write_text(GOOD + read)
    assert run_check([str(path), "--model", "register", "--witness", str(witness_path)]) == 0
    rows = [json.loads(line) for line in witness_path.read_text().splitlines()]
    assert [(row["place"], row["f"], row["result"]) for row in rows] == [(1, "write", 1), (2, "read", 1)]
    witness_path.unlink()
    path.write_text(STALE)
    assert run_check([str(path), "--model", "register", "--witness", str(witness_path)]) == 1
    assert "no witness was written: the verdict is invalid" in capsys.readouterr().err
    assert not witness_path.exists()


@pytest.mark.parametrize("link", ["same", "symlink", "hardlink"])
def test_witness_never_overwrites_the_history(link: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path, witness_path = tmp_path / "h", tmp_path / "order"
    path.write_text(GOOD)
    if link == "same":
        witness_path = tmp_path / "." / "h"
    elif link == "symlink":
        witness_path.symlink_to(path)
    else:
        witness_path.hardlink_to(path)
    assert run_check([str(path), "--model", "register", "--witness", str(witness_path)]) == 2
    assert "is the history itself: choose another file" in capsys.readouterr().err
    assert path.read_text() == GOOD


class FullDisk:
    """A file whose writes fail with ENOSPC."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def write(self, data: bytes) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")


def test_witness_write_errors_name_the_file_and_set_the_exit_status(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A full disk is an infrastructure error (status 4)."""
    path, witness_path = tmp_path / "h", tmp_path / "no" / "order"
    path.write_text(GOOD)
    arguments = [str(path), "--model", "register", "--witness", str(witness_path)]
    assert run_check(arguments) == 2
    err = capsys.readouterr().err
    assert "cannot write" in err
    assert f"{witness_path}: No such file or directory" in err
    monkeypatch.setattr("splitbrain.checker.file_check.open", lambda *_: FullDisk(), raising=False)
    assert run_check(arguments) == 4
    assert f"{witness_path}: No space left on device" in capsys.readouterr().err


def test_invalid_witness_orders_are_rejected() -> None:
    write = Op(process=0, f="write", value=1, type="ok", invoked=0, returned=1)
    late = Op(process=1, f="write", value=2, type="ok", invoked=2, returned=3)
    read = Op(process=2, f="read", result=2, type="ok", invoked=4, returned=5)
    failed = Op(process=3, f="write", value=3, type="fail", invoked=6, returned=7)
    ops = [write, late, read, failed]
    model = make_model("register")
    assert find_linearization_error(model, ops, [write, late, read]) == ""
    for order, expected_error in (
        ([late, write, read], "write of process 0 returned before an earlier one was invoked"),
        ([write, read, late], "read of process 2 is illegal"),
        ([write, late], "a completed operation is missing"),
        ([write, late, read, read], "an operation appears twice"),
        ([write, late, read, failed], "it includes an operation that did not happen"),
    ):
        assert find_linearization_error(model, ops, order).startswith(expected_error)
    assert (
        find_linearization_error(model, [write, late], [late, write])
        == "write of process 0 returned before an earlier one was invoked"
    )


@pytest.mark.parametrize("verdict, status", [("invalid", 1), ("unknown", 3), ("valid", 3)])
def test_ctrl_c_prints_the_partial_verdict(
    verdict: str,
    status: int,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """After Ctrl-C, the exit status is 1 if a violation was proved, and otherwise 3."""

    def raise_interrupted(*_: Any, **__: Any) -> Verdict:
        raise Interrupted(Verdict(verdict=verdict, per_key=[{"key": 1, "verdict": verdict}]))

    monkeypatch.setattr("splitbrain.harness.commands.check.check_file", raise_interrupted)
    (tmp_path / "h").write_text(GOOD)
    assert run_check([str(tmp_path / "h"), "--model", "register", "--json"]) == status
    output = json.loads(capsys.readouterr().out)
    assert (output["verdict"], output["per_key"]) == (verdict, [{"key": 1, "verdict": verdict}])


@pytest.mark.parametrize(
    "patch_target",
    [
        "splitbrain.checker.file_check.history_loader.load",
        "splitbrain.checker.models.transactions.DependencyGraphModel.judge",
    ],
)
def test_ctrl_c_before_any_result_prints_unknown(
    patch_target: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """With `--json`, standard output must have one JSON object even in this case."""
    txn = {"process": 0, "f": "txn", "value": [["append", 1, 1]]}
    (tmp_path / "h").write_text("".join(json.dumps({**txn, "type": kind}) + "\n" for kind in ("invoke", "ok")))
    assert run_check([str(tmp_path / "h"), "--model", "list-append"]) == 0
    capsys.readouterr()
    monkeypatch.setattr(patch_target, interrupt)
    assert run_check([str(tmp_path / "h"), "--model", "list-append", "--json"]) == 3
    output = json.loads(capsys.readouterr().out)
    assert output["verdict"] == "unknown"
    assert output["reason"] == "interrupted before anything was decided"


def interrupt(*_: Any, **__: Any) -> Any:
    raise KeyboardInterrupt


def test_ctrl_c_during_explanation_or_witness_keeps_the_verdict(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """After Ctrl-C, the exit status is 1 if a violation was proved, and otherwise 3."""
    monkeypatch.setattr("splitbrain.checker.explain.explanation.add_explanation_to_verdict", interrupt)
    monkeypatch.setattr("splitbrain.checker.file_check.find_linearization_witness", interrupt)
    path, witness_path = tmp_path / "h", tmp_path / "order"
    path.write_text(STALE)
    assert run_check([str(path), "--model", "register", "--json"]) == 1
    assert json.loads(capsys.readouterr().out)["verdict"] == "invalid"
    path.write_text(GOOD)
    assert run_check([str(path), "--model", "register", "--witness", str(witness_path), "--json"]) == 3
    assert json.loads(capsys.readouterr().out)["verdict"] == "valid"
    assert not witness_path.exists()


def test_ctrl_c_reports_the_files_that_were_already_checked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    load = history_loader.load

    def load_or_interrupt(path: Path, *args: Any, **kwargs: Any) -> Any:
        if path.name == "cut":
            raise KeyboardInterrupt
        return load(path, *args, **kwargs)

    monkeypatch.setattr("splitbrain.checker.file_check.history_loader.load", load_or_interrupt)
    for name, text in (("stale", STALE), ("good", GOOD), ("cut", GOOD)):
        (tmp_path / name).write_text(text)
    for first, first_verdict, status, verdict in (("stale", "invalid", 1, "invalid"), ("good", "valid", 3, "unknown")):
        paths = [str(tmp_path / name) for name in (first, "cut", "good")]
        assert run_check([*paths, "--model", "register", "--json"]) == status
        output = json.loads(capsys.readouterr().out)
        assert output["verdict"] == verdict
        assert [run["verdict"] for run in output["runs"]] == [first_verdict, "unknown"]


CONTRADICTORY_TIMES = """{"process":0,"type":"invoke","f":"write","value":1,"time":1}
{"process":0,"type":"ok","f":"write","value":1,"time":9}
{"process":1,"type":"invoke","f":"read","time":2}
{"process":1,"type":"ok","f":"read","value":null,"time":3}
"""
"""In file order, the read is stale. According to the times, it is concurrent with the write."""


def test_verdict_that_depends_on_contradictory_times_is_rejected(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "h"
    path.write_text(CONTRADICTORY_TIMES)
    assert run_check([str(path), "--model", "register"]) == 2
    assert (
        "times go back at line 3 (t=2 after t=9), and the verdict depends on it: the history is invalid in the order "
        "of its events and valid in the order of their times. Use --order time if all times come from one clock, "
        "otherwise --order events"
    ) in capsys.readouterr().err
    assert run_check([str(path), "--model", "register", "--order", "time"]) == 0
    assert run_check([str(path), "--model", "register", "--order", "events"]) == 1
    numbered = [{"index": index, **json.loads(line)} for index, line in enumerate(CONTRADICTORY_TIMES.splitlines())]
    path.write_text("\n".join(map(json.dumps, numbered)))
    assert run_check([str(path), "--model", "register"]) == 2  # Indices do not settle the question.
    path.write_text(CONTRADICTORY_TIMES.replace('"value":null', '"value":1'))
    assert run_check([str(path), "--model", "register"]) == 0  # This history is valid in both orders.
    path.write_text(STALE)
    assert run_check([str(path), "--model", "register", "--order", "time"]) == 2
    assert "read of process 1 has no time" in capsys.readouterr().err


CONTROL_SEQUENCES = "\x1b[31mZürich\x9b2J\u202e"


def test_control_sequences_in_the_input_never_reach_the_terminal(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """This applies to verdicts, warnings and errors."""
    path = tmp_path / f"{CONTROL_SEQUENCES}.jsonl"
    events = [json.loads(line) for line in STALE.splitlines()]
    named = [
        {**event, "key": CONTROL_SEQUENCES, "process": f"{event['process']}{CONTROL_SEQUENCES}"} for event in events
    ]
    write_events, read_events = named[:2], named[2:]
    for changed, status in (
        (named, 1),
        ([{**event, "value": CONTROL_SEQUENCES} for event in write_events] + read_events, 1),
        ([{**event, "f": CONTROL_SEQUENCES} for event in named], 2),
        ([{**event, "type": CONTROL_SEQUENCES} for event in named], 2),
        ([{**event, "time": 9 - index} for index, event in enumerate([*named[::2], *named[1::2]])], 2),
    ):
        path.write_text("".join(json.dumps(event) + "\n" for event in changed))
        for options in ([], ["--json"]):
            assert run_check([str(path), "--model", "register", *options]) == status
            captured = capsys.readouterr()
            assert not set("\x1b\x9b\u202e") & set(captured.out + captured.err)
            if options and status == 1:
                assert json.loads(captured.out)["key"] == CONTROL_SEQUENCES


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("program", [["check", "--json"], ["check"]])
def test_ascii_terminal_gets_escaped_characters(program: list[str], tmp_path: Path) -> None:
    path = tmp_path / "h"
    path.write_text(STALE.replace('"k"', '"Zürich\U0001f600"'))
    process = subprocess.run(
        [sys.executable, "-m", "splitbrain", *program, str(path), "--model", "register"],
        env={**os.environ, "PYTHONIOENCODING": "ascii"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert process.returncode == 1
    assert "Traceback" not in process.stderr
    if "--json" in program:
        assert json.loads(process.stdout)["key"] == "Zürich\U0001f600"
    else:
        assert "invalid" in process.stdout
        assert "Z\\u00fcrich\\ud83d\\ude00" in process.stdout

"""Tests `--field NAME=ROLE` in all kinds of formats."""

from __future__ import annotations

import json
from pathlib import Path

import pandas as pd
import pytest

from splitbrain.checker import History, HistoryError
from splitbrain.checker.file_check import check_file
from splitbrain.checker.formats.convert import convert
from splitbrain.checker.formats.field_roles import parse_field_options
from splitbrain.harness.__main__ import run_command_line
from tests.support.checker.concurrent_clients import Event, sequential_events

ROLES = {"wer": "process", "was": "function", "wo": "key", "ein": "value", "aus": "result"}
ROLES |= {"von_ms": "start", "bis_ms": "end", "status": "ignored"}
FRAME = pd.DataFrame(
    [["a", "write", "x", "v", None, 1, 2, 500, "root"], ["b", "read", "x", None, "v", 3, 4, 500, "root"]],
    columns=[*ROLES, "user"],
)


def save_events(folder: Path, *calls: tuple[Event, Event]) -> Path:
    path = folder / "events.jsonl"
    path.write_text("".join(f"{json.dumps(event)}\n" for event in sequential_events(*calls)))
    return path


@pytest.mark.parametrize("layout", ["csv", "json", "parquet", "frame"])
def test_roles_replace_every_guess_about_columns(layout: str, tmp_path: Path) -> None:
    FRAME.rename(columns={"wer": "Wer"}).to_csv(tmp_path / "csv", index=False, sep=";")
    FRAME.to_json(tmp_path / "json", orient="records", lines=True)
    FRAME.to_parquet(tmp_path / "parquet")
    if layout == "frame":
        history = History.from_frame(FRAME, fields=ROLES)
    else:
        history = History.open(tmp_path / layout, fields=ROLES)
    assert [(op.process, op.f, op.key, op.value, op.type, op.result, op.return_time) for op in history] == [
        ("a", "write", "x", "v", "ok", None, 2_000_000),
        ("b", "read", "x", None, "ok", "v", 4_000_000),
    ]
    assert [(ignored.name, ignored.count) for ignored in history.ignored] == [("status", 2)]
    assert history.operations[0].fields == {"user column": "root"}


@pytest.mark.parametrize("suffix", [".jsonl", ".edn", ".json", ".parquet", ".porcupine.json"])
def test_declared_versions_are_checked(suffix: str, tmp_path: Path) -> None:
    updates = [({"f": "put", "value": value, "seen": "t0"}, {"token": value}) for value in ("t1", "t2")]
    path = tmp_path / f"history{suffix}"
    convert(save_events(tmp_path, ({"f": "put", "value": "a"}, {"token": "t0"}), *updates), path)
    assert check_file(path).verdict == "valid"
    assert check_file(path, fields={"token": "etag", "seen": "if-match"}).verdict == "invalid"


def test_convert_applies_roles(tmp_path: Path) -> None:
    FRAME.to_csv(tmp_path / "in.csv", index=False)
    options = [f"--field={name}={role}" for name, role in ROLES.items()]
    assert run_command_line(["convert", str(tmp_path / "in.csv"), str(tmp_path / "out.edn"), *options]) == 0
    assert check_file(tmp_path / "out.edn").verdict == "valid"


@pytest.mark.parametrize(
    "options, message",
    [
        ("bucket", "needs NAME=ROLE"),
        ("bucket=kye", "cannot have the role 'kye', expected process"),
        ("buckt=key", "no field 'buckt'; it has bucket, f"),
        ("bucket=value value=value", "cannot both be the value"),
    ],
)
def test_wrong_roles_are_rejected(options: str, message: str, tmp_path: Path) -> None:
    path = save_events(tmp_path, ({"f": "put", "value": 1, "bucket": "b"}, {}))
    with pytest.raises(HistoryError, match=message):
        check_file(path, fields=parse_field_options(options.split()))


def test_timeout_among_results_is_a_question_with_an_answer(tmp_path: Path) -> None:
    path = tmp_path / "history.csv"
    path.write_text("process,f,value,Reply,start,end\n0,write,2,timeout,1,2\n1,write,3,fail,3,4\n2,read,,2,5,6\n")
    with pytest.raises(HistoryError) as question:
        History.open(path)
    [(_, arguments)] = question.value.answers
    history = History.open(path, fields=parse_field_options(arguments[1:]))
    assert [(op.type, op.result) for op in history] == [("info", None), ("fail", None), ("ok", 2)]


def test_ignored_fields_get_one_hint(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = save_events(tmp_path, ({"f": "write", "value": 1, "colour": "red", "shape": "round"}, {}))
    assert run_command_line(["check", str(path)]) == 0
    assert capsys.readouterr().out.count("--field NAME=ROLE") == 1

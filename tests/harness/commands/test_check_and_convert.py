"""Tests `splitbrain check` and `splitbrain convert` on small history files."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.harness.cli import RunCli
from tests.support.source_tree import ROOT

INVOKE = '{"type":"invoke","process":0,"f":"write","key":"k","value":1}'
OK = '{"type":"ok","process":0,"f":"write","key":"k","value":1}'


def write_history(path: Path, *lines: str) -> str:
    path.write_text("".join(line + "\n" for line in lines))
    return str(path)


@pytest.mark.parametrize(
    "lines, line, expected",
    [
        ((INVOKE, INVOKE), "2", "process 0"),
        ((INVOKE, OK, OK), "3", "invo"),
        ((INVOKE, OK.replace("ok", "maybe", 1)), "2", "maybe"),
        ((INVOKE, OK[:30]), "2", ""),
    ],
)
def test_malformed_history_exits_2_with_its_line_number(
    tmp_path: Path, lines: tuple[str, ...], line: str, expected: str, splitbrain: RunCli
) -> None:
    result = splitbrain("check", write_history(tmp_path / "h.jsonl", *lines), "--model", "register")
    assert result.returncode == 2
    assert f"line {line}" in result.stderr
    assert expected in result.stderr
    assert not result.stdout


def test_binary_history_exits_2(tmp_path: Path, splitbrain: RunCli) -> None:
    (tmp_path / "h").write_bytes(bytes(range(256)))
    result = splitbrain("check", str(tmp_path / "h"), "--model", "register")
    assert result.returncode == 2
    assert "text" in result.stderr


def test_history_can_be_read_from_a_pipe(splitbrain: RunCli) -> None:
    """This happens in `cat h.jsonl | splitbrain check /dev/stdin`."""
    reader, writer = os.pipe()
    os.write(writer, f"{INVOKE}\n{OK}\n".encode())
    os.close(writer)
    result = splitbrain("check", f"/dev/fd/{reader}", "--json")
    os.close(reader)
    assert (result.returncode, json.loads(result.stdout)["operations"]) == (0, 1)


def test_folder_without_a_history_exits_2_with_one_line(tmp_path: Path, splitbrain: RunCli) -> None:
    result = splitbrain("check", str(tmp_path))
    assert result.returncode == 2
    assert result.stderr.startswith(f"splitbrain: cannot read {tmp_path}: the folder has no history.jsonl, ")
    assert result.stderr.count("\n") == 1


def test_valid_history_exits_0_and_invalid_history_exits_1_with_an_explanation(
    tmp_path: Path, splitbrain: RunCli
) -> None:
    read = '{"type":"invoke","process":1,"f":"read","key":"k","value":null}'
    read_result = '{"type":"ok","process":1,"f":"read","key":"k","value":%s}'
    valid = splitbrain(
        "check", write_history(tmp_path / "good", INVOKE, OK, read, read_result % 1), "--model", "register", "--json"
    )
    assert (valid.returncode, json.loads(valid.stdout)["verdict"]) == (0, "valid")
    invalid = splitbrain(
        "check",
        write_history(tmp_path / "bad", INVOKE, OK, read, read_result % "null"),
        "--model",
        "register",
        "--json",
    )
    verdict = json.loads(invalid.stdout)
    assert (invalid.returncode, verdict["verdict"]) == (1, "invalid")
    assert verdict["explanation"]
    assert verdict["first_impossible"]["f"] == "read"
    documented = {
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
    assert documented <= set(verdict)


def test_convert_reports_its_result_and_leaves_no_file_after_an_error(tmp_path: Path, splitbrain: RunCli) -> None:
    source = write_history(tmp_path / "h.jsonl", INVOKE, OK)
    result = splitbrain("convert", source, str(tmp_path / "h.edn"), "--json")
    assert result.returncode == 0
    output = json.loads(result.stdout)
    (lost,) = output.pop("lost")
    assert "{key}" in lost
    assert output == {
        "source": source,
        "target": str(tmp_path / "h.edn"),
        "source_format": "jsonl",
        "target_format": "edn",
        "operations": 1,
        "files": [str(tmp_path / "h.edn")],
        "warnings": [],
    }
    assert splitbrain("check", str(tmp_path / "h.edn"), "--model", "register").returncode == 0
    assert (
        "1 operation from edn to porcupine"
        in splitbrain("convert", str(tmp_path / "h.edn"), str(tmp_path / "page"), "--to", "porcupine").stdout
    )
    for arguments, message in (
        ((source, str(tmp_path / "h.txt")), "h.jsonl: porcupine-kv can't hold write"),
        ((source, source), "h.jsonl is the history itself: choose another file"),
        ((source, str(tmp_path / "h")), "the name h has no known suffix"),
        ((source, str(tmp_path / "no" / "h.edn")), "No such file or directory"),
        ((str(tmp_path / "none"), str(tmp_path / "h.edn")), "none: No such file or directory"),
        ((source, "h.edn", "--from", "ednn"), "unknown format 'ednn'; did you mean edn"),
        ((source, "h.edn", "--to", "etcd"), "unknown format 'etcd'"),
        ((write_history(tmp_path / "bad", INVOKE, INVOKE), str(tmp_path / "h.log")), "bad: line 2: process 0 invokes"),
    ):
        rejected = splitbrain("convert", *arguments)
        assert (rejected.returncode, rejected.stdout) == (2, "")
        assert message in rejected.stderr
    assert Path(source).read_text() == f"{INVOKE}\n{OK}\n"
    assert sorted(path.name for path in tmp_path.iterdir()) == ["bad", "h.edn", "h.jsonl", "page"]


def test_violation_exits_1_even_if_the_output_pipe_is_closed(tmp_path: Path) -> None:
    lines = [line.replace('"k"', f'"{key}"') for key in range(300) for line in (INVOKE, OK)]
    stale = [line.replace('"write"', '"read"').replace('"value":1', '"value":2') for line in lines[-2:]]
    path = write_history(tmp_path / "h.jsonl", *lines, *stale)
    command = [sys.executable, "-m", "splitbrain", "check", path, "--model", "register", "--json"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        assert process.stdout is not None
        process.stdout.close()
    assert process.returncode == 1

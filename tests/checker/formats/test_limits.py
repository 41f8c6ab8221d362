"""Tests gzip, the limits on lines and nesting, and the budget while a history is read."""

from __future__ import annotations

import gzip
import json
from pathlib import Path

import pytest

from splitbrain.checker import Budget, HistoryError
from splitbrain.checker.file_check import check_file
from splitbrain.checker.follow import FollowOptions, check_growing_history_file
from splitbrain.checker.formats import input_limits
from splitbrain.checker.formats.history_loader import load, load_from_bytes
from splitbrain.checker.value_interning import MAX_NESTING

TEMPLATES = {
    "jsonl": '{"process": 0, "type": "invoke", "f": "write", "value": %s}\n{"process": 0, "type": "ok"}\n',
    "edn": "{:process 0, :type :invoke, :f :write, :value %s}\n{:process 0, :type :ok}\n",
    "txt": "0\t:invoke\t:write\t%s\n0\t:ok\t:write\tnil\n",
    "csv": "write,%s,1,2\n",
}


def history_of_writes(format_name: str, value: str = "1", count: int = 1) -> bytes:
    text = TEMPLATES[format_name] % value * count
    if format_name == "csv":
        text = "op,value,start,end\n" + text
    return text.encode()


@pytest.mark.parametrize("format_name", TEMPLATES)
def test_gzip_is_read(format_name: str) -> None:
    assert list(load_from_bytes(gzip.compress(history_of_writes(format_name)))) == list(
        load_from_bytes(history_of_writes(format_name))
    )


def test_gzip_is_found_in_a_folder_and_rejected_if_truncated(tmp_path: Path) -> None:
    compressed = gzip.compress(history_of_writes("edn", count=100))
    (tmp_path / "history.edn.gz").write_bytes(compressed)
    assert len(load(tmp_path)) == 100
    with pytest.raises(HistoryError, match="the gzip data is truncated or damaged"):
        load_from_bytes(compressed[:-12])


@pytest.mark.parametrize("format_name", TEMPLATES)
@pytest.mark.parametrize("compressed", [False, True])
def test_long_line_is_rejected(format_name: str, *, compressed: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(input_limits, "MAX_LINE_BYTES", 1 << 20)
    data = history_of_writes(format_name, count=2) + b"x" * (3 << 20)
    long_line_number = data.count(b"\n") + 1
    if compressed:
        data = gzip.compress(data)
    with pytest.raises(HistoryError, match="longer than the limit of 1 MiB") as raised:
        load_from_bytes(data)
    assert raised.value.line == long_line_number


def test_a_followed_file_has_the_same_limits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(input_limits, "MAX_LINE_BYTES", 1 << 20)
    path = tmp_path / "history.jsonl"
    for data, message in [
        (b"x" * (3 << 20), "longer than"),
        (history_of_writes("jsonl", "[" * 200 + "]" * 200), "too deep"),
    ]:
        path.write_bytes(data)
        with pytest.raises(HistoryError, match=message):
            check_growing_history_file(FollowOptions(path, None, idle_seconds=0.0))


@pytest.mark.parametrize("format_name", TEMPLATES)
def test_nesting_has_an_exact_limit(format_name: str) -> None:
    deepest = "[" * MAX_NESTING + "]" * MAX_NESTING
    assert load_from_bytes(history_of_writes(format_name, deepest)).operations[0].value == json.loads(deepest)
    with pytest.raises(HistoryError, match=f"too deep .the limit is {MAX_NESTING} levels"):
        load_from_bytes(history_of_writes(format_name, f"[{deepest}]"))


@pytest.mark.parametrize(
    "data",
    [
        history_of_writes("jsonl", count=15_000),
        history_of_writes("txt", count=1000),
        history_of_writes("csv", count=1000),
        history_of_writes("edn", "#{" + "1 " * 2000 + "}"),
    ],
    ids=["fast reader", "general reader", "table", "one long event"],
)
def test_time_budget_covers_reading(data: bytes, tmp_path: Path) -> None:
    path = tmp_path / "history"
    path.write_bytes(data)
    verdict = check_file(path, budget=Budget(seconds=0))
    assert verdict.verdict == "unknown"
    assert verdict.reason.startswith("the history was not read to its end")
    assert "--budget" in verdict.reason


def test_memory_budget_covers_decompressed_gzip_data(tmp_path: Path) -> None:
    path = tmp_path / "history.txt.gz"
    path.write_bytes(gzip.compress(history_of_writes("txt")) + gzip.compress(b"\n" * (1 << 20)) * 500)
    verdict = check_file(path, budget=Budget(seconds=None, bytes=10_000_000))
    assert verdict.verdict == "unknown"
    assert "a larger --memory" in verdict.reason

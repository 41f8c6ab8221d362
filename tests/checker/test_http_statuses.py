"""Tests that HTTP statuses decide the outcomes of operations, in tables and in event streams."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checker import HistoryError
from splitbrain.checker.file_check import check_file
from tests.support.checker.concurrent_clients import sequential_events
from tests.support.sampling import tiered_params

Row = tuple[str, Any, Any, Any]
"""The function, its argument, its result and its status."""
Save = Callable[[Path, str, list[Row]], Path]
PUT: Row = ("put", 1, None, 200)


def save_lines(folder: Path, heading: str, rows: list[str]) -> Path:
    path = folder / "history.csv"
    lines = [f"{row},{2 * index},{2 * index + 1}" for index, row in enumerate(rows)]
    path.write_text("\n".join([f"{heading},start,end", *lines]))
    return path


def format_cell(cell: Any) -> str:
    if cell is None:
        return ""
    return f'"{cell}"'


def save_table(folder: Path, name: str, rows: list[Row]) -> Path:
    lines = [",".join(map(format_cell, row)) for row in rows]
    return save_lines(folder, f"op,value,result,{name}", lines)


def save_events(folder: Path, name: str, rows: list[Row]) -> Path:
    calls = [({"f": f, "value": value}, {"value": result, name: status}) for f, value, result, status in rows]
    path = folder / "history.jsonl"
    path.write_text("".join(f"{json.dumps(event)}\n" for event in sequential_events(*calls)))
    return path


def get(result: Any, status: int = 200) -> Row:
    return "get", None, result, status


@pytest.mark.parametrize("save", [save_table, save_events])
@pytest.mark.parametrize(
    "name", tiered_params(["status", "http_status", "statusCode", "response_code"], gate=["status", "statusCode"])
)
@pytest.mark.parametrize(
    "rows,expected",
    [
        ([PUT, ("put", 2, None, 503), get(1)], "valid"),
        ([PUT, ("put", 2, None, 408), get(1), get(2)], "valid"),
        ([PUT, ("put", 2, None, 0), get(1), get(2)], "valid"),
        ([PUT, ("put", 2, None, None), get(1)], "valid"),
        ([PUT, ("put", 2, None, "403 Forbidden"), get(1)], "valid"),
        ([PUT, ("put", 2, None, 403), get(2)], "invalid"),
        ([PUT, ("put", 2, None, 204), get(1)], "invalid"),
        ([PUT, get(None, 500), get(1)], "valid"),
        ([get("no such key", 404), PUT, get(1)], "valid"),
        ([PUT, get(1), get(None, 404)], "invalid"),
        ([PUT, ("cas", [2, 3], None, 412), get(1)], "valid"),
        ([PUT, ("cas", [1, 3], None, 412), get(1)], "invalid"),
    ],
)
def test_a_status_decides_the_outcome(tmp_path: Path, save: Save, name: str, rows: list[Row], expected: str) -> None:
    verdict = check_file(save(tmp_path, name, rows))
    assert verdict.verdict == expected
    assert any(f"{name!r} was read as HTTP statuses" in warning for warning in verdict.warnings)
    assert name not in [ignored.name for ignored in verdict.ignored]


@pytest.mark.parametrize("name", ["status", "http_status", "result"])
@pytest.mark.parametrize(
    "second,expected", [("put,c,e0,,412", "valid"), ("put,c,e0,e2,200", "invalid"), ("put,c,e1,,412", "invalid")]
)
def test_a_status_decides_whether_a_conditional_write_was_refused(
    tmp_path: Path, name: str, second: str, expected: str
) -> None:
    rows = ["put,a,,e0,200", "put,b,e0,e1,200", "get,b,,e1,200", second]
    assert check_file(save_lines(tmp_path, f"method,value,if_match,etag,{name}", rows)).verdict == expected


@pytest.mark.parametrize("save", [save_table, save_events])
@pytest.mark.parametrize(
    "status,read,expected", [(503, 1, "valid"), (503, 2, "valid"), (412, 1, "valid"), (503, 3, "invalid")]
)
def test_a_status_in_the_result_decides_the_outcome(
    tmp_path: Path, save: Save, status: int, read: int, expected: str
) -> None:
    rows: list[Row] = [("put", 1, 200, None), ("put", 2, status, None), ("get", None, read, None)]
    assert check_file(save(tmp_path, "note", rows)).verdict == expected


def test_statuses_are_not_taken_for_written_values(tmp_path: Path) -> None:
    with pytest.raises(HistoryError, match="whether 'body' holds it"):
        check_file(save_lines(tmp_path, "op,body,result", ["put,a,200", "put,b,412", "get,a,200"]))


def test_a_status_field_with_other_content_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(HistoryError, match="its field 'status_code' is 503"):
        check_file(save_table(tmp_path, "status_code", [("put", 1, None, 7), ("put", 2, None, 503), get(1)]))

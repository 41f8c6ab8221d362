"""Loading a history of long values takes less memory than its file has bytes."""

from __future__ import annotations

import json
import tracemalloc
from collections.abc import Callable
from pathlib import Path

import pyarrow.parquet as pq
import pytest

from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.reports.parquet import make_schema, write_rows
from splitbrain.harness.reports.run_loader import read_run


@pytest.mark.parametrize(
    "load",
    [
        lambda folder: [event["value"] for event in read_json_lines(folder / "history.jsonl")],
        lambda folder: [event.value for event in read_run(folder).events],
    ],
    ids=["analysis", "report"],
)
def test_long_values_are_held_once(load: Callable[[Path], list[str]], tmp_path: Path) -> None:
    values = [str(number // 4) + "." * 100_000 for number in range(200)]
    events = ({"type": ("invoke", "ok")[i % 2], "process": 0, "f": "put", "value": v} for i, v in enumerate(values))
    history = tmp_path / "history.jsonl"
    history.write_text("".join(f"{json.dumps(event)}\n" for event in events) + '{"type": "inv')
    (tmp_path / "run.json").write_text("{}")
    tracemalloc.start()
    try:
        loaded = load(tmp_path)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert loaded == values
    assert peak_bytes < 0.6 * history.stat().st_size


@pytest.mark.parametrize("count, group_count", [(0, 0), (3, 1), (100, 3)])
def test_table_of_long_values_is_written_in_groups(count, group_count, tmp_path):
    rows = [(number, str(number) + "." * 100_000) for number in range(count)]
    write_rows(tmp_path / "table", iter(rows), make_schema({"number": "int64", "text": "str"}))
    file = pq.ParquetFile(tmp_path / "table")
    assert [tuple(row.values()) for row in file.read().to_pylist()] == rows
    assert file.num_row_groups == group_count

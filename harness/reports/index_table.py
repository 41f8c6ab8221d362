"""Writes the list of runs as runs.parquet."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq

from splitbrain.harness.reports.index_row import RunIndexRow
from splitbrain.harness.reports.parquet import build_table, encode_table
from splitbrain.harness.util.files import (
    write_atomically,
)
from splitbrain.harness.util.own_files import choose_own_path

_COLUMN_TYPES: dict[object, pa.DataType] = {
    str: pa.string(),
    int: pa.int64(),
    float: pa.float64(),
    float | None: pa.float64(),
    bool: pa.bool_(),
}
RUN_SCHEMA = pa.schema([(field.name, _COLUMN_TYPES[field.type]) for field in msgspec.structs.fields(RunIndexRow)])


def _is_table_of_runs(path: Path) -> bool:
    return not path.stat().st_size or {"outcome", "wall_seconds", "link"} <= set(pq.read_schema(path).names)


def build_runs_table(rows: list[RunIndexRow]) -> pa.Table:
    return build_table(map(msgspec.structs.astuple, rows), RUN_SCHEMA)


def write_runs_table(results: Path, rows: list[RunIndexRow]) -> None:
    path = choose_own_path(results / "runs.parquet", _is_table_of_runs)
    write_atomically(path, encode_table(build_runs_table(rows)))

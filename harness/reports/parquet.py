"""Builds Arrow tables and Parquet files without pandas, which takes longer to import than a run's tables to write.

Arrays are made from buffers, because `pyarrow.array` imports pandas. Types have pandas' names: "Int64" may be missing.
Import this module only where a table is needed: a run must not wait for pyarrow before its first operation.
"""

from __future__ import annotations

import io
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

_CHARACTERS_PER_ROW_GROUP = 4 << 20
_ARROW_TYPES = {"int64": pa.int64(), "Int64": pa.int64(), "str": pa.large_string()}


def make_schema(dtype_by_column: Mapping[str, str]) -> pa.Schema:
    """Includes the metadata from which pandas restores each column's type, as described in its developer guide."""
    columns = [
        {
            "name": name,
            "field_name": name,
            "pandas_type": "object" if dtype == "str" else "int64",
            "numpy_type": dtype,
            "metadata": None,
        }
        for name, dtype in dtype_by_column.items()
    ]
    metadata = msgspec.json.encode({"index_columns": [], "column_indexes": [], "columns": columns})
    return pa.schema([(name, _ARROW_TYPES[dtype]) for name, dtype in dtype_by_column.items()], {"pandas": metadata})


def build_table(rows: Iterable[Sequence[Any]], schema: pa.Schema) -> pa.Table:
    columns = list(zip(*rows, strict=True)) or [()] * len(schema)
    arrays = [_build_array(values, field.type) for values, field in zip(columns, schema, strict=True)]
    return pa.Table.from_arrays(arrays, schema=schema)


def encode_table(table: pa.Table) -> bytes:
    content = io.BytesIO()
    pq.write_table(table, content)
    return content.getvalue()


def write_rows(path: Path, rows: Iterable[Sequence[Any]], schema: pa.Schema) -> None:
    """Writes a Parquet file in row groups, because converting long values takes several times their memory."""
    with pq.ParquetWriter(path, schema) as writer:
        group, characters = [], 0
        for row in rows:
            group.append(row)
            characters += sum(len(cell) for cell in row if isinstance(cell, str))
            if characters >= _CHARACTERS_PER_ROW_GROUP:
                writer.write_table(build_table(group, schema))
                group, characters = [], 0
        if group:
            writer.write_table(build_table(group, schema))


def _build_array(values: Sequence[Any], type_: pa.DataType) -> pa.Array:
    """Takes strings, booleans, or numbers. Only numbers may be None."""
    buffers: list[Any]
    if type_ in {pa.string(), pa.large_string()}:
        texts = [value.encode() for value in values]
        offsets = np.cumsum([0, *map(len, texts)], dtype=np.int32 if type_ == pa.string() else np.int64)
        buffers = [None, offsets, b"".join(texts)]
    elif type_ == pa.bool_():
        buffers = [None, _pack_bits(values)]
    else:
        numbers = [0 if value is None else value for value in values]
        dtype = np.float64 if type_ == pa.float64() else np.int64
        buffers = [_pack_bits([value is not None for value in values]), np.array(numbers, dtype)]
    return pa.Array.from_buffers(type_, len(values), [None if each is None else pa.py_buffer(each) for each in buffers])


def _pack_bits(flags: Sequence[bool]) -> bytes:
    return np.packbits(np.array(flags, dtype=bool), bitorder="little").tobytes()

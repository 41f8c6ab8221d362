"""Reads and writes histories as Parquet files with one row per operation.

pyarrow is imported on first use, because importing it and pandas would double the checker's startup time.
"""

from __future__ import annotations

import io
from typing import Any, BinaryIO

import numpy as np

from ..history import History, HistoryError
from ..history_columns import NAMED_PROCESS_BASE, NEVER, OPTIONAL_FIELDS, UNKNOWN, Columns
from ..ignored_input import Ignored, IgnoredKind
from ..value_interning import ValueTable
from .edn import parse_top_level_values, to_edn
from .input_limits import raise_if_over_memory_budget
from .pandas_frames import ALL_COLUMNS, INTEGER_COLUMNS, OUTCOMES, VALUE_COLUMNS, from_frame
from .source import Source

MAGIC = b"PAR1"
_METADATA_KEY = b"splitbrain"
"""This key in the schema metadata marks a file that `write_parquet_history` produced."""
_BYTES_PER_CELL = 8


def write_parquet_history(history: History, file: BinaryIO) -> list[str]:
    """Writes a Parquet file. Keys, values, results and errors are stored as EDN text, so that 6 and "6" stay distinct.

    Raises `HistoryError` if a process, index or time does not fit in a 64-bit integer.
    """
    import pyarrow as pa
    import pyarrow.parquet as pq

    columns = history.columns
    if history.kept:
        op = next(iter(history.kept.values()))
        raise HistoryError(
            f"parquet holds whole numbers of 64 bits: {op.f} of process {op.process!r} has others", op.line
        )
    edn_by_code = [None, *(to_edn(columns.values[code]) for code in range(1, len(columns.values)))]
    value_dictionary = pa.array(edn_by_code, pa.string())
    arrays: dict[str, Any] = {
        "process": _encode_processes(columns),
        "f": _encode_dictionary_column(columns.f, pa.array(columns.names, pa.string())),
    }
    for name in (*VALUE_COLUMNS, *OPTIONAL_FIELDS):
        codes = getattr(columns, name)
        if codes is not None:
            arrays[name] = _encode_dictionary_column(codes, value_dictionary)
    arrays["type"] = _encode_dictionary_column(columns.type, pa.array(list(OUTCOMES)))
    for name in INTEGER_COLUMNS:
        numbers = getattr(columns, name)
        arrays[name] = pa.array(numbers, mask=numbers == _null_sentinel(name))
    table = pa.table(arrays).replace_schema_metadata({_METADATA_KEY: b"operations, values as EDN"})
    pq.write_table(table, file)
    return []


def _null_sentinel(column_name: str) -> int:
    """Returns the integer that stands for null in this column of the in-memory history."""
    if column_name == "returned":
        return NEVER
    return UNKNOWN


def _encode_processes(columns: Columns) -> Any:
    """Returns the process IDs as a Parquet column: integers if all IDs are numbers, and otherwise EDN strings."""
    import pyarrow as pa

    if np.all(columns.process > NAMED_PROCESS_BASE):
        return columns.process
    numbers, indices = np.unique(columns.process, return_inverse=True)
    dictionary = pa.array([to_edn(columns.decode_process(number)) for number in numbers.tolist()], pa.string())
    return pa.DictionaryArray.from_arrays(pa.array(indices.astype(np.int32)), dictionary)


def _encode_dictionary_column(codes: Any, dictionary: Any) -> Any:
    """Returns a dictionary-encoded column with the values `dictionary[codes]`. Unused entries are dropped."""
    import pyarrow as pa

    used_codes, indices = np.unique(codes, return_inverse=True)
    entries = dictionary.take(pa.array(used_codes))
    # A Parquet dictionary cannot contain nulls. So drop its null entries, and set the rows that used them to null.
    is_null = entries.is_null().to_numpy(zero_copy_only=False)
    new_index = np.cumsum(~is_null) - 1
    masked_indices = pa.array(new_index[indices].astype(np.int32), mask=is_null[indices])
    return pa.DictionaryArray.from_arrays(masked_indices, entries.drop_null())


def load(source: Source) -> History:
    """Reads a file from `write_parquet_history`, or any table that `from_frame` accepts.

    Raises `HistoryError` if the file is not valid Parquet or holds no valid history.
    """
    import pyarrow as pa
    import pyarrow.parquet as pq

    try:
        data = source.read_bytes()
        metadata = pq.read_metadata(io.BytesIO(data))
        raise_if_over_memory_budget(metadata.num_rows * metadata.num_columns * _BYTES_PER_CELL)
        table = pq.read_table(io.BytesIO(data))
    except (pa.ArrowException, OSError) as error:
        raise HistoryError(f"not a Parquet file, or an incomplete one: {error}") from None
    if _METADATA_KEY not in (table.schema.metadata or {}):
        return from_frame(table.to_pandas(), source.fields)

    try:
        columns = _decode_columns(table)
    except (ValueError, LookupError, AttributeError, pa.ArrowException) as error:
        raise HistoryError(f"a Parquet file of Splitbrain that was changed later: {error}") from None
    if not (np.all(columns.invoked < columns.returned) and np.all(columns.invoked[:-1] <= columns.invoked[1:])):
        raise HistoryError("a Parquet file of Splitbrain that was changed later: its operations are out of order")
    history = History.of_columns(columns)
    extra_names = [name for name in table.column_names if name not in ALL_COLUMNS]
    history.ignored = [Ignored(IgnoredKind.FIELD, name, len(table) - table[name].null_count) for name in extra_names]
    return history


def _decode_columns(table: Any) -> Columns:
    """Converts a table that `write_parquet_history` produced back into `Columns`."""
    values = ValueTable()
    arrays: dict[str, Any] = {
        "process": _decode_processes(table["process"], values),
        "line": np.full(len(table), UNKNOWN, dtype=np.int64),
    }
    function_names, arrays["f"] = _decode_dictionary_column(table["f"])
    outcomes, indices = _decode_dictionary_column(table["type"])
    arrays["type"] = np.array([OUTCOMES.index(outcome) for outcome in outcomes], dtype=np.int8)[indices]
    for name in (*VALUE_COLUMNS, *OPTIONAL_FIELDS):
        if name in table.column_names:
            entries, indices = _decode_dictionary_column(table[name])
            codes = [values.intern(_parse_edn_cell(entry)) for entry in [*entries, None]]
            arrays[name] = np.array(codes, dtype=np.int64)[indices]
    for name in INTEGER_COLUMNS:
        arrays[name] = table[name].fill_null(_null_sentinel(name)).to_numpy()
    return Columns(names=function_names, values=values, **arrays)


def _decode_processes(column: Any, values: ValueTable) -> Any:
    if not _is_dictionary_encoded(column):
        return column.to_numpy()
    entries, indices = _decode_dictionary_column(column)
    numbers = []
    for process in map(_parse_edn_cell, entries):
        if isinstance(process, int):
            numbers.append(process)
        else:
            numbers.append(NAMED_PROCESS_BASE - values.intern(process))
    return np.array(numbers, dtype=np.int64)[indices]


def _is_dictionary_encoded(column: Any) -> bool:
    return hasattr(column.type, "value_type")


def _decode_dictionary_column(column: Any) -> tuple[list[Any], Any]:
    """Returns a column's dictionary and each row's index into it. A null row gets the index `len(dictionary)`."""
    if _is_dictionary_encoded(column):
        array = column.unify_dictionaries().combine_chunks()
    else:
        array = column.combine_chunks().dictionary_encode()
    if hasattr(array, "chunk") and hasattr(array, "num_chunks"):  # `combine_chunks` may return a ChunkedArray.
        array = array.chunk(0)
    entries = array.dictionary.to_pylist()
    return entries, array.indices.fill_null(len(entries)).to_numpy(zero_copy_only=False).astype(np.int64)


def _parse_edn_cell(text: str | None) -> Any:
    if text is None:
        return None
    if text.isascii() and text.isdigit():
        return int(text)
    ((_, value),) = parse_top_level_values(f"[{text}\n]")
    return value

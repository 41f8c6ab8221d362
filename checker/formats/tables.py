"""Histories as tables: pandas data frames and Parquet files, one row an operation.

pandas and pyarrow are loaded when a table is made or read: a checker that only checks would wait for them twice as long.
"""

from __future__ import annotations

import importlib
import io
import json
from collections.abc import Collection, Iterator
from typing import Any, BinaryIO

import msgspec
import numpy as np

from ..columns import EXTRA_FIELDS, NAMED_PROCESS_BASE, NEVER, OPTIONAL_FIELDS, UNKNOWN, Columns
from ..history import EVENT_FIELDS, INFO, OK, TYPES, History, HistoryError, Op, split_result
from ..ignored import Ignored, IgnoredKind
from ..values import ValueTable, freeze, thaw
from .edn import read_forms, to_edn
from .http_fields import apply_http_statuses
from .limits import require_memory, within_budget
from .source import Source
from .tabular.cells import normalize_cell
from .tabular.rows import TableRow, is_header, read_table
from .tabular.timestamps import means_never

MAGIC = b"PAR1"
_VALUES = ("key", "value", "result", "error")
_NUMBERS = ("invoked", "returned", "invoke_index", "return_index", "invoke_time", "return_time")
_COLUMNS = ("process", "f", *_VALUES, "type", *_NUMBERS, *OPTIONAL_FIELDS)
_TYPES = TYPES[1:]
_EVENT = frozenset({"i", "t", "type", "process", "f", "key", "value"})
"""The columns by which a table of events is told: a run's history.parquet, one row an event."""
_MARK = b"splitbrain"
_CELL_BYTES = 8


def to_frame(history: History) -> Any:
    """The history as a pandas `DataFrame`, in the order of invocations.

    Columns: process, f, key, value, result, error, type (ok, fail, info), invoked and returned (places in the order of
    events), invoke_index, return_index, invoke_time, return_time (nanoseconds), node, op, workload, and fields and
    result_fields if any operation has extra fields. What is not known is None
    in columns of objects and missing (`pandas.NA`) in columns of numbers.
    """
    pandas = importlib.import_module("pandas")
    operations = [
        {**msgspec.structs.asdict(op), "key": thaw(op.key), "workload": op.workload or None} for op in history
    ]
    table = {name: pandas.Series([op[name] for op in operations], dtype=object) for name in _COLUMNS}
    for name in EXTRA_FIELDS:
        if table[name].isna().all():
            del table[name]
    for name in ("process", *_NUMBERS):
        if all(value is None or (type(value) is int and abs(value) < NEVER) for value in table[name]):
            table[name] = table[name].astype("Int64")
    return pandas.DataFrame(table)


def from_frame(frame: Any) -> History:
    """The history that a data frame holds, one row an operation, in any order; or one row an event, as a run's history.parquet.

    Needs `process`, `f` and `type`, and the order of events: `invoked` and `returned` as places of which no two are equal, or
    `invoke_time` and `return_time` as closed intervals. All other columns of `to_frame` may be missing. An operation without a
    return is unknown (info). Other tables are read by the names that people give their columns (`rows`). Raises
    `HistoryError`, with the number of the row as its line (from 1).
    """
    names = set(map(str, frame.columns))
    if names >= _EVENT:
        return _of_events(frame)
    if not {"invoked", "invoke_time"} & names and is_header(frame.columns):
        rows = [TableRow(line, list(row.values())) for line, row in _rows(frame)]
        return apply_http_statuses(read_table([TableRow(0, list(frame.columns)), *rows], 0))
    places = "invoked" in names
    needed = {"process", "f", "type"} | ({"invoked", "returned"} if places else {"invoke_time", "return_time"})
    if not needed <= names:
        raise HistoryError(
            f"a table of a history needs the columns process, f, type, and invoked and returned, or invoke_time and "
            f"return_time; it lacks {', '.join(sorted(needed - names))}"
        )
    operations = [_operation(row, line) for line, row in _rows(frame)]
    return History(operations) if places else History.from_intervals(operations)


def _rows(frame: Any) -> Iterator[tuple[int, dict[Any, Any]]]:
    """The rows with their numbers, from 1; what is missing is None."""
    cells = frame.astype(object)
    cells = cells.where(cells.notna(), None)
    names = list(frame.columns)
    for number, row in enumerate(within_budget(cells.itertuples(index=False, name=None)), 1):
        yield number, dict(zip(names, row, strict=True))


def _of_events(frame: Any) -> History:
    """The history in a table of events, in their order: values and errors are JSON, and what was no text among the keys as well.

    A key stays the text that it is written as: 7 and "7" are one, which no run has side by side.
    """
    return History.paired((line, _event(row, line)) for line, row in _rows(frame))


def _event(row: dict[str, Any], line: int) -> dict[str, Any]:
    event = {name: cell for name, cell in row.items() if name in EVENT_FIELDS and cell is not None}
    event = {name: cell for name, cell in event.items() if cell != "" or name in {"f", "key"}}
    event |= _extra_cells(row, EVENT_FIELDS)
    try:
        for name in {"value", "error"} & event.keys():
            event[name] = json.loads(event[name])
    except (TypeError, ValueError) as error:
        raise HistoryError(f"expected the values of a table of events as JSON, this is {row} ({error})", line) from None
    if str(event.get("process")).isdecimal():
        event["process"] = int(event["process"])
    if event.get("key") == "null":
        del event["key"]
    return event


def _extra_cells(row: dict[Any, Any], known: Collection[str]) -> dict[str, Any]:
    """Returns the filled cells of the other columns. Cells that are neither numbers nor text become text."""
    return {
        str(name): cell if isinstance(cell, str | int | float) else str(cell)
        for name, cell in row.items()
        if name not in known and normalize_cell(cell)
    }


def _operation(row: dict[str, Any], line: int) -> Op:
    facts = {name: value for name, value in row.items() if value is not None and name in _COLUMNS}
    if extra := _extra_cells(row, _COLUMNS):
        facts["fields"] = {**facts.get("fields", {}), **extra}
    if facts.get("type") == OK and means_never(facts.get("return_time")):
        facts["type"] = INFO
        del facts["return_time"]
        facts["result"], facts["result_fields"] = split_result(INFO, facts.get("value"), facts.get("result"))
    for name in ("process", *_NUMBERS):
        value = facts.get(name)
        if isinstance(value, np.integer) or (isinstance(value, float) and value.is_integer()):
            facts[name] = int(value)  # a column of numbers with gaps is one of floats in pandas
    if facts.get("type") not in _TYPES or not isinstance(facts.get("f"), str) or "process" not in facts:
        raise HistoryError(f"expected a process, a function and a type ({', '.join(_TYPES)}), this is {row}", line)
    if facts["type"] == INFO:
        facts.pop("returned", None)
    elif not ({"returned"} <= facts.keys() or {"return_time"} <= facts.keys()):
        raise HistoryError(f"an operation that ended as {facts['type']} needs a time of its return", line)
    facts["key"] = freeze(facts.get("key"))
    return Op(**{"invoked": 0, **facts})


def write(history: History, file: BinaryIO) -> list[str]:
    """Writes a Parquet file; keys, values, results and errors are EDN texts, so that 6 and "6" stay apart.

    Raises `HistoryError` for numbers beyond 64 bits and times with fractions.
    """
    arrow, parquet = importlib.import_module("pyarrow"), importlib.import_module("pyarrow.parquet")
    columns = history.columns
    if history.kept:
        op = next(iter(history.kept.values()))
        raise HistoryError(
            f"parquet holds whole numbers of 64 bits: {op.f} of process {op.process!r} has others", op.line
        )
    texts = arrow.array(
        [None, *(to_edn(columns.values[code]) for code in range(1, len(columns.values)))], arrow.string()
    )
    table: dict[str, Any] = {
        "process": _processes(arrow, columns),
        "f": _coded(arrow, columns.f, arrow.array(columns.names, arrow.string())),
    }
    for name in (*_VALUES, *OPTIONAL_FIELDS):
        codes = getattr(columns, name)
        if codes is not None:
            table[name] = _coded(arrow, codes, texts)
    table["type"] = _coded(arrow, columns.type, arrow.array(list(_TYPES)))
    for name in _NUMBERS:
        numbers = getattr(columns, name)
        table[name] = arrow.array(numbers, mask=numbers == (NEVER if name == "returned" else UNKNOWN))
    whole = arrow.table(table)
    parquet.write_table(whole.replace_schema_metadata({_MARK: b"operations, values as EDN"}), file)
    return []


def _processes(arrow: Any, columns: Columns) -> Any:
    """Numbers; texts as other values are where a process has a name."""
    if bool(np.all(columns.process > NAMED_PROCESS_BASE)):
        return columns.process
    numbers, places = np.unique(columns.process, return_inverse=True)
    texts = arrow.array([to_edn(columns.decode_process(number)) for number in numbers.tolist()], arrow.string())
    return arrow.DictionaryArray.from_arrays(arrow.array(places.astype(np.int32)), texts)


def _coded(arrow: Any, codes: Any, dictionary: Any) -> Any:
    """A column of texts by number; those that the dictionary has as missing are missing."""
    used, places = np.unique(codes, return_inverse=True)
    texts = dictionary.take(arrow.array(used))
    missing = texts.is_null().to_numpy(zero_copy_only=False)
    shifted = np.cumsum(~missing) - 1  # a dictionary in Parquet can't hold what is missing, places can
    indices = arrow.array(shifted[places].astype(np.int32), mask=missing[places])
    return arrow.DictionaryArray.from_arrays(indices, texts.drop_null())


def load(source: Source) -> History:
    """The history in a Parquet file: one of ours, or a table as `from_frame` takes it. Raises `HistoryError`."""
    arrow, parquet = importlib.import_module("pyarrow"), importlib.import_module("pyarrow.parquet")
    try:
        data = source.read_bytes()
        metadata = parquet.read_metadata(io.BytesIO(data))
        require_memory(metadata.num_rows * metadata.num_columns * _CELL_BYTES)
        table = parquet.read_table(io.BytesIO(data))
    except (arrow.ArrowException, OSError) as error:
        raise HistoryError(f"not a Parquet file, or an incomplete one: {error}") from None
    if _MARK in (table.schema.metadata or {}):
        try:
            columns = _columns(table)
        except (ValueError, LookupError, AttributeError, arrow.ArrowException) as error:
            raise HistoryError(f"a Parquet file of Splitbrain that was changed later: {error}") from None
        if not (np.all(columns.invoked < columns.returned) and np.all(columns.invoked[:-1] <= columns.invoked[1:])):
            raise HistoryError("a Parquet file of Splitbrain that was changed later: its operations are out of order")
        history = History.of_columns(columns)
        added = [name for name in table.column_names if name not in _COLUMNS]
        history.ignored = [Ignored(IgnoredKind.FIELD, name, len(table) - table[name].null_count) for name in added]
        return history
    return from_frame(table.to_pandas())


def _columns(table: Any) -> Columns:
    """The columns of a table that `write` made."""
    values = ValueTable()
    processes = table["process"]
    if hasattr(processes.type, "value_type"):
        texts, places = _decoded(processes)
        known = [_read(text) for text in texts[:-1]]
        numbers = [each if isinstance(each, int) else NAMED_PROCESS_BASE - values.intern(each) for each in known]
        processes = np.array(numbers, dtype=np.int64)[places]
    else:
        processes = processes.to_numpy()
    arrays: dict[str, Any] = {
        "process": processes,
        "line": np.full(len(table), UNKNOWN, dtype=np.int64),
    }
    names, arrays["f"] = _decoded(table["f"])
    kinds, types = _decoded(table["type"])
    arrays["type"] = np.array([_TYPES.index(kind) for kind in kinds[:-1]], dtype=np.int8)[types]
    for name in (*_VALUES, *OPTIONAL_FIELDS):
        if name in table.column_names:
            texts, places = _decoded(table[name])
            codes = [values.intern(None if text is None else _read(text)) for text in texts]
            arrays[name] = np.array(codes, dtype=np.int64)[places]
    for name in _NUMBERS:
        arrays[name] = table[name].fill_null(NEVER if name == "returned" else UNKNOWN).to_numpy()
    return Columns(names=names[:-1], values=values, **arrays)


def _decoded(column: Any) -> tuple[list[Any], Any]:
    """The dictionary of a column, and the places in it."""
    whole = (
        column.combine_chunks().dictionary_encode()
        if not hasattr(column.type, "value_type")
        else column.unify_dictionaries().combine_chunks()
    )
    chunk = whole.chunk(0) if hasattr(whole, "chunk") and hasattr(whole, "num_chunks") else whole
    texts = [*chunk.dictionary.to_pylist(), None]
    return texts, chunk.indices.fill_null(len(texts) - 1).to_numpy(zero_copy_only=False).astype(np.int64)


def _read(text: str) -> Any:
    if text.isascii() and text.isdigit():
        return int(text)
    ((_, value),) = read_forms(f"[{text}\n]")
    return value

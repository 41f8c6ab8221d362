"""Converts histories to and from pandas data frames.

pandas is imported on first use, because importing it and pyarrow would double the checker's startup time.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from typing import Any

import msgspec
import numpy as np

from ..history import (
    EVENT_FIELDS,
    INFO,
    OK,
    TYPES,
    History,
    HistoryError,
    Op,
    parse_completion_value_as_result,
)
from ..history_columns import EXTRA_FIELDS, NEVER, OPTIONAL_FIELDS
from ..value_interning import freeze, thaw
from .field_roles import FieldRoles
from .http_status import set_outcomes_from_http_statuses
from .input_limits import iter_with_budget_checks
from .tabular.cell_parsing import strip_and_lowercase_cell
from .tabular.column_roles import is_header_row
from .tabular.rows import TableRow, read_history_from_table
from .tabular.timestamps import is_never_returned_sentinel

VALUE_COLUMNS = ("key", "value", "result", "error")
INTEGER_COLUMNS = ("invoked", "returned", "invoke_index", "return_index", "invoke_time", "return_time")
ALL_COLUMNS = ("process", "f", *VALUE_COLUMNS, "type", *INTEGER_COLUMNS, *OPTIONAL_FIELDS)
OUTCOMES = TYPES[1:]
"""The event types without `invoke`, in the order of their codes in `Columns.type`."""
_EVENT_TABLE_COLUMNS = frozenset({"i", "t", "type", "process", "f", "key", "value"})
"""These columns identify a table with one row per event, such as the `history.parquet` of a run."""


def to_frame(history: History) -> Any:
    """Returns the history as a pandas `DataFrame` with one row per operation, in invocation order.

    The columns are:

    - process, f, key, value, result, error, node, op and workload.
    - type: ok, fail or info.
    - invoked and returned: positions in the event order.
    - invoke_index and return_index: the indices that the events had in the input.
    - invoke_time and return_time: times in nanoseconds.
    - fields and result_fields: present only if some operation has extra fields.

    An unknown value is `pandas.NA` in an integer column, and None in any other column.
    """
    import pandas as pd

    rows = [{**msgspec.structs.asdict(op), "key": thaw(op.key), "workload": op.workload or None} for op in history]
    table = {name: pd.Series([row[name] for row in rows], dtype=object) for name in ALL_COLUMNS}
    for name in EXTRA_FIELDS:
        if table[name].isna().all():
            del table[name]
    for name in ("process", *INTEGER_COLUMNS):
        if all(value is None or (type(value) is int and abs(value) < NEVER) for value in table[name]):
            table[name] = table[name].astype("Int64")
    return pd.DataFrame(table)


def from_frame(frame: Any, fields: FieldRoles | None = None) -> History:
    """Reads a history from a data frame. Raises `HistoryError`, whose line number is the faulty row, counted from 1.

    Three layouts are accepted:

    - One row per operation, in any order, with the columns of `to_frame`.
    - One row per event, as in the `history.parquet` of a run.
    - Any other table whose column names `tabular.column_roles` recognizes.

    The first layout needs the columns `process`, `f` and `type`. It also needs one of these pairs of columns:

    - `invoked` and `returned`: event numbers, which must all be different.
    - `invoke_time` and `return_time`: times. If one operation ends exactly when another begins, they overlap.

    An operation that has no return is indeterminate (`info`).
    """
    if fields is not None and fields.roles:
        frame = frame.set_axis(fields.rename_columns(frame.columns), axis="columns")
    names = set(map(str, frame.columns))
    if names >= _EVENT_TABLE_COLUMNS:
        return History.paired((line, _row_to_event(row, line)) for line, row in _iter_rows(frame))
    if not {"invoked", "invoke_time"} & names and is_header_row(frame.columns):
        header = TableRow(0, list(frame.columns))
        rows = [TableRow(line, list(row.values())) for line, row in _iter_rows(frame)]
        return set_outcomes_from_http_statuses(read_history_from_table([header, *rows], 0))

    has_positions = "invoked" in names
    if has_positions:
        required = {"process", "f", "type", "invoked", "returned"}
    else:
        required = {"process", "f", "type", "invoke_time", "return_time"}
    if missing := required - names:
        raise HistoryError(
            "a table of a history needs the columns process, f, type, and invoked and returned, or invoke_time and "
            f"return_time; it lacks {', '.join(sorted(missing))}"
        )
    operations = [_row_to_operation(row, line) for line, row in _iter_rows(frame)]
    if has_positions:
        return History(operations)
    return History.from_intervals(operations)


def _iter_rows(frame: Any) -> Iterator[tuple[int, dict[Any, Any]]]:
    """Yields each row with its number, starting at 1. Missing values become None."""
    cells = frame.astype(object)
    cells = cells.where(cells.notna(), None)
    names = list(frame.columns)
    for number, row in enumerate(iter_with_budget_checks(cells.itertuples(index=False, name=None)), 1):
        yield number, dict(zip(names, row, strict=True))


def _row_to_event(row: dict[str, Any], line: int) -> dict[str, Any]:
    """Converts a data frame row to an event, and decodes the JSON text in its `value` and `error` cells.

    The `key` cell is not decoded. So if the keys were saved as text, the keys 7 and "7" become the same key. That is
    harmless for Splitbrain's own histories, which never have both.
    """
    event = {name: cell for name, cell in row.items() if name in EVENT_FIELDS and cell is not None}
    event = {name: cell for name, cell in event.items() if cell != "" or name in {"f", "key"}}
    event |= _collect_extra_cells(row, EVENT_FIELDS)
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


def _collect_extra_cells(row: dict[Any, Any], known: Collection[str]) -> dict[str, Any]:
    """Returns the row's non-empty cells that are not in the `known` columns, each as a number or a string."""
    extra = {}
    for name, cell in row.items():
        if name not in known and strip_and_lowercase_cell(cell):
            if not isinstance(cell, str | int | float):
                cell = str(cell)
            extra[str(name)] = cell
    return extra


def _row_to_operation(row: dict[str, Any], line: int) -> Op:
    fields = {name: value for name, value in row.items() if value is not None and name in ALL_COLUMNS}
    if extra := _collect_extra_cells(row, ALL_COLUMNS):
        fields["fields"] = {**fields.get("fields", {}), **extra}
    if fields.get("type") == OK and is_never_returned_sentinel(fields.get("return_time")):
        fields["type"] = INFO
        del fields["return_time"]
        fields["result"], fields["result_fields"] = parse_completion_value_as_result(
            INFO, fields.get("value"), fields.get("result")
        )
    for name in ("process", *INTEGER_COLUMNS):
        value = fields.get(name)
        if isinstance(value, np.integer) or (isinstance(value, float) and value.is_integer()):
            fields[name] = int(value)  # pandas stores an integer column with missing values as floats.
    if fields.get("type") not in OUTCOMES or not isinstance(fields.get("f"), str) or "process" not in fields:
        raise HistoryError(f"expected a process, a function and a type ({', '.join(OUTCOMES)}), this is {row}", line)
    if fields["type"] == INFO:
        fields.pop("returned", None)
    elif "returned" not in fields and "return_time" not in fields:
        raise HistoryError(f"an operation that ended as {fields['type']} needs a return time", line)
    fields["key"] = freeze(fields.get("key"))
    fields.setdefault("invoked", 0)
    return Op(**fields)

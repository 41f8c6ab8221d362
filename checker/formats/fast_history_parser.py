"""The fast path for reading histories: pairs invocations with completions and writes them directly into columns.

The general reader (`history_loader.py` and `history.EventPairer`) handles the special cases of every format and
produces all error messages. The fast path handles only ordinary JSON lines and EDN, at about 100 bytes and 2
microseconds per operation. It raises `FastPathError` at the first unusual event, and the general reader then starts
over. The fast path therefore never changes the meaning of a history; a test compares the two readers.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec
import numpy as np
from msgspec import UNSET, UnsetType

from ..history import FAIL, INFO, INVOKE, NEMESIS, OK, History, has_kafka_style_messages
from ..history_columns import (
    FAIL_CODE,
    INFO_CODE,
    NAMED_PROCESS_BASE,
    NEVER,
    OK_CODE,
    OPTIONAL_FIELDS,
    UNKNOWN,
    Columns,
    ColumnsBuilder,
)
from ..ignored_input import NEMESIS_EVENTS, IgnoredKind, IgnoredTally
from ..value_interning import NONE_CODE
from .reader_helpers import unwrap_jepsen_independent_transaction

_TYPE_CODES = {OK: OK_CODE, FAIL: FAIL_CODE, INFO: INFO_CODE}
_COMPLETION_DEFAULTS = {
    "result": NONE_CODE,
    "type": INFO_CODE,
    "returned": NEVER,
    "return_index": UNKNOWN,
    "return_time": UNKNOWN,
}
"""The columns that a completion fills in, with their values for an operation that has not completed."""
_LAZY_COLUMNS = ("key", "error", *OPTIONAL_FIELDS)
"""Many histories do not use these columns, so they are allocated only when the first value appears."""
_INT64_BYTES = 8


class FastPathError(Exception):
    """Raised when the fast reader cannot handle the input, so that the caller falls back to the general reader."""


class FastEvent(msgspec.Struct, gc=False, forbid_unknown_fields=True):
    """An event with the standard fields.

    For some fields, it matters whether the field is absent or null. Those fields are UNSET when they are absent.
    """

    type: str
    process: int | str
    f: str | UnsetType | None = UNSET
    key: Any = None
    value: Any = None
    error: Any = None
    i: int | UnsetType | None = UNSET
    index: int | None = None
    t: int | UnsetType | None = UNSET
    time: int | None = None
    node: str | UnsetType | None = UNSET
    op: str | None = None
    workload: str | None = None
    # The event's non-standard fields. `jsonl.convert_json_object_to_event_struct` sets this attribute after decoding.
    # The attribute has an unlikely JSON name so that a real field called "extra" is not decoded into it.
    extra: dict[str, Any] | None = msgspec.field(default=None, name="extra fields of the event")


class FastRunEvent(FastEvent, kw_only=True):
    """An event from a Splitbrain run. Its extra fields, such as `attempts`, are accepted but not decoded."""

    worker: int
    workload: str
    patience: msgspec.Raw = msgspec.Raw()
    final: Any = None
    readonly: Any = None
    attempts: msgspec.Raw = msgspec.Raw()
    waited: msgspec.Raw = msgspec.Raw()
    request_kinds: msgspec.Raw = msgspec.Raw()


class FastHistoryBuilder:
    """Builds a history from events. Call `add_events` for each block of events in order, then call `finish`."""

    def __init__(self) -> None:
        self._builder = ColumnsBuilder()
        for name in _LAZY_COLUMNS:
            del self._builder.columns[name]
        self._row_count = 0
        self._next_position = 0
        self._last_index = -1
        self._open_rows: dict[int, int] = {}  # Maps each process to the row number of its pending operation.
        self._final_indexes: set[int] = set()
        self._skipped = IgnoredTally()
        # True if the value of some "fail" or "info" event is a list that differs from the invocation's value. This
        # matters if the values later turn out to be Jepsen's [key value] pairs. Only the slower, general parser can
        # split the key off such an event, so this parser must then give up.
        self._has_differing_list_value = False

    def add_events(self, events: Sequence[FastEvent], lines: Iterable[int]) -> None:
        """Adds a block of events with their line numbers.

        Raises `FastPathError` at an event that only the general reader can handle.
        """
        self._reserve_rows(len(events))
        # This loop runs once per event, so attributes and bound methods are looked up in advance.
        columns, intern = self._builder.columns, self._builder.values.intern
        add_process, add_f, add_value = (columns[name].append for name in ("process", "f", "value"))
        add_invoked, add_line = columns["invoked"].append, columns["line"].append
        add_index, add_time = columns["invoke_index"].append, columns["invoke_time"].append
        open_rows, set_lazy = self._open_rows, self._set_optional_column_value
        row, position, last_index = self._row_count, self._next_position, self._last_index
        for event, line in zip(events, lines, strict=False):
            process = event.process
            if type(process) is not int:
                if process == NEMESIS:
                    self._skipped.add(IgnoredKind.EVENT, NEMESIS_EVENTS, line)
                    continue
                if not process or process[0] == ":":  # type: ignore[index]
                    raise FastPathError
                process = NAMED_PROCESS_BASE - intern(process)
            elif not -NEVER < process < NEVER:
                raise FastPathError
            index = event.index if event.i is UNSET else event.i
            time = event.time if event.t is UNSET else event.t
            if index is None:
                index = UNKNOWN
            elif last_index < index < NEVER:
                last_index = index
            else:
                raise FastPathError
            if time is None:
                time = UNKNOWN
            elif not 0 <= time < NEVER:
                raise FastPathError
            if event.type == INVOKE:
                f = event.f
                if process in open_rows or type(f) is not str:
                    raise FastPathError
                open_rows[process] = row
                add_process(process)
                add_f(self._function_code(f))
                add_value(NONE_CODE if event.value is None else intern(event.value))
                add_invoked(position)
                add_index(index)
                add_time(time)
                add_line(line)
                if event.key is not None:
                    set_lazy("key", row, event.key)
                if event.node is not UNSET and event.node is not None:
                    set_lazy("node", row, event.node)
                if event.op is not None:
                    set_lazy("op", row, event.op)
                if event.workload:
                    set_lazy("workload", row, event.workload)
                    if type(event) is FastRunEvent and event.final is True:
                        self._final_indexes.add(index)
                if event.extra is not None:
                    set_lazy("fields", row, event.extra)
                row += 1
            elif process in open_rows:
                self._complete_row(open_rows.pop(process), event, position, index, time)
            else:
                raise FastPathError
            position += 1
        self._row_count, self._next_position, self._last_index = row, position, last_index

    def _reserve_rows(self, count: int) -> None:
        """Grows the preallocated columns to fit `count` more operations. The new rows hold default values."""
        columns = self._builder.columns
        missing = max(0, self._row_count + count - len(columns["type"]))
        for name, default in _COMPLETION_DEFAULTS.items():
            columns[name].extend(array(columns[name].typecode, [default]) * missing)
        for name in _LAZY_COLUMNS:
            if name in columns:
                columns[name].frombytes(bytes(_INT64_BYTES * missing))

    def _complete_row(self, row: int, event: FastEvent, position: int, index: int, time: int) -> None:
        builder = self._builder
        columns = builder.columns
        type_code = _TYPE_CODES.get(event.type)
        if (
            type_code is None
            or (event.f is not UNSET and builder.names.get(event.f) != columns["f"][row])  # type: ignore[arg-type]
            or (event.key is not None and not self._has_key(row, event.key))
            or 0 <= time < columns["invoke_time"][row]
        ):
            raise FastPathError
        columns["type"][row] = type_code
        columns["return_index"][row] = index
        columns["return_time"][row] = time
        if type_code != INFO_CODE:
            columns["returned"][row] = position
        if type_code == OK_CODE or has_kafka_style_messages(event.value):
            if event.value is not None:
                columns["result"][row] = builder.values.intern(event.value)
        elif event.value is not None and event.value != builder.values[columns["value"][row]]:
            event.extra = {**(event.extra or {}), "value": event.value}
            self._has_differing_list_value |= isinstance(event.value, list)
        if event.extra is not None:
            self._set_optional_column_value("result_fields", row, event.extra)
        if event.error is not None:
            self._set_optional_column_value("error", row, event.error)
        if event.node is not UNSET:
            self._set_optional_column_value("node", row, event.node)

    def _function_code(self, f: str) -> int:
        code = self._builder.names.get(f)
        if code is None:
            if f.startswith(":"):
                # A name such as ":read" must become "read". This fast parser cannot do that, so fall back to the slower
                # one.
                raise FastPathError
            code = self._builder.intern_function(f)
        return code

    def _has_key(self, row: int, key: Any) -> bool:
        keys = self._builder.columns.get("key")
        return keys is not None and self._builder.values.intern(key) == keys[row]

    def _set_optional_column_value(self, name: str, row: int, value: Any) -> None:
        """Stores a value in an optional column (see `_LAZY_COLUMNS`), and creates the column on first use."""
        column = self._builder.columns.get(name)
        if column is None:
            column = self._builder.columns[name] = _make_zero_column(len(self._builder.columns["type"]))
        column[row] = self._builder.values.intern(value)
        if name in OPTIONAL_FIELDS and type(value) is str and value.startswith(":"):
            raise FastPathError

    def finish(self) -> History:
        """Returns the finished history. If its values are Jepsen's [key value] pairs, the keys are split off.

        Raises `FastPathError` if the history needs the slower, general reader.
        """
        for column in self._builder.columns.values():
            if len(column) > self._row_count:
                del column[self._row_count :]
        for name in ("key", "error"):
            if name not in self._builder.columns:
                self._builder.columns[name] = _make_zero_column(self._row_count)
        columns, _ = self._builder.finish()
        if _has_keyed_transactions(columns):
            raise FastPathError
        if has_jepsen_independent_tuples(columns):
            if self._has_differing_list_value:
                raise FastPathError
            _split_key_value_pairs(columns)
        history = History.of_columns(columns)
        history.final_indexes = self._final_indexes
        history.ignored = self._skipped.sorted_records()
        return history


def _make_zero_column(length: int) -> array[int]:
    return array("q", bytes(_INT64_BYTES * length))


def _has_keyed_transactions(columns: Columns) -> bool:
    """Checks whether the transactions have the form [key transaction], which `jepsen.independent` produces.

    Only the first two-element value in the history is tested. See `unwrap_jepsen_independent_transaction`.
    """
    first_items, _ = columns.values.element_codes()
    pair_codes = columns.value[first_items[columns.value] >= 0]
    if not len(pair_codes):
        return False
    pair = columns.values[int(pair_codes[0])]
    return unwrap_jepsen_independent_transaction(pair) is not pair


def has_jepsen_independent_tuples(columns: Columns) -> bool:
    """Returns whether the values are [key value] pairs, as in histories from `jepsen.independent`.

    This is decided by looking at the reads. Every read must be invoked with [key nil], and every successful read must
    return a pair. In a history without keys, a read has no argument at all.
    """
    is_read = columns.f == columns.function_code("read")
    if not is_read.any():
        return False
    arguments = columns.value[is_read]
    if not arguments.all():
        return False
    first_items, second_items = columns.values.element_codes()
    results = columns.result[is_read & (columns.type == OK_CODE)]
    is_key_and_nil = (first_items[arguments] >= 0) & (second_items[arguments] == NONE_CODE)
    return bool(np.all(is_key_and_nil) and np.all(first_items[results] >= 0))


def _split_key_value_pairs(columns: Columns) -> None:
    """Splits each [key value] pair into the key column and the value or result column.

    Raises `FastPathError` if an invocation and its result name different keys.
    """
    first_items, second_items = columns.values.element_codes()
    value_is_pair = first_items[columns.value] >= 0
    columns.key = np.where(value_is_pair, first_items[columns.value], columns.key)
    columns.value = np.where(value_is_pair, second_items[columns.value], columns.value)
    result_keys = first_items[columns.result]
    result_is_pair = result_keys >= 0
    if np.any(result_is_pair & (result_keys != NONE_CODE) & (result_keys != columns.key)):
        raise FastPathError
    columns.result = np.where(result_is_pair, second_items[columns.result], columns.result)

"""Defines operations and histories, pairs events into operations, and rejects malformed histories.

An event is a mapping, like one line of `history.jsonl`. An operation (`Op`) is an invocation together with its
completion.

Operations are ordered by the positions of their events, never by timestamps. Timestamps from one recorder can be equal,
and those from different machines are not comparable. If timestamps made an operation seem shorter than it was, a
correct store could look wrong.

The meaning of operations belongs in `checker/models/`, and file formats belong in `checker/formats/`.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice, pairwise
from pathlib import Path
from types import NoneType
from typing import Any, overload

import msgspec
import numpy as np

from .garbage_collection import pause_cycle_collector
from .history_columns import (
    EXTRA_FIELDS,
    FAIL_CODE,
    FIELDS,
    INFO_CODE,
    NAMED_PROCESS_BASE,
    NEVER,
    OK_CODE,
    OPTIONAL_FIELDS,
    UNKNOWN,
    Columns,
    list_distinct_codes,
    pack_integers,
)
from .ignored_input import Ignored
from .questions import InputError
from .value_interning import (
    NONE_CODE,
    TOO_DEEP,
    Integers,
    ValueTable,
    has_tuple,
    is_too_deep,
    make_plain,
    short_repr,
    thaw,
)
from .value_interning import freeze as freeze  # noqa: PLC0414 - most modules import it from here

INVOKE, OK, FAIL, INFO = "invoke", "ok", "fail", "info"
TYPES = (INVOKE, OK, FAIL, INFO)
NEMESIS = "nemesis"
"""The process that injects faults. Its events are not client operations."""

EVENT_FIELDS = frozenset(
    {"type", "process", "f", "key", "value", "error", "i", "index", "t", "time", "node", "op", "workload"}
)
"""The fields of an event that correspond to attributes of `Op`."""
RUN_FIELDS = frozenset({"worker", "patience", "final", "readonly", "attempts", "waited", "request_kinds", "contacted"})
"""The bookkeeping fields that a Splitbrain run adds to its events. Such events have both `worker` and `workload`."""
_EVENT_AND_RUN_FIELDS = EVENT_FIELDS | RUN_FIELDS

OPS_PER_BLOCK = 4096
"""The number of `Op` objects that are created at a time when iterating over a columnar history."""
_FIRST_BLOCK_STARTS = (0, 16, 128, 1024)
"""The first blocks are small, because many loops end after a few operations."""

_TYPE_CODES = {OK: OK_CODE, FAIL: FAIL_CODE, INFO: INFO_CODE}
_TYPE_NAMES = (OK, FAIL, INFO)
_NUMBERS_FOR_NONE = {
    "returned": NEVER,
    **dict.fromkeys(("invoke_index", "return_index", "invoke_time", "return_time", "line"), UNKNOWN),
}
_LOG_FUNCTIONS = ("send", ":send", "poll", ":poll")
_OMITTED_FROM_JSON = frozenset({"invoked", "returned", "workload", "line", *EXTRA_FIELDS})


class HistoryError(InputError):
    """Raised when a history is malformed.

    `problem` describes what is wrong and what was expected. `line` is the line number, starting at 1, if it is known.
    """

    def __init__(self, problem: str, line: int | None = None) -> None:
        message = problem
        if line is not None:
            message = f"line {line}: {problem}"
        super().__init__(message)
        self.problem = problem
        self.line = line


class Op(msgspec.Struct, frozen=True):
    """One operation of a client: an invocation together with its completion.

    The client `process` called the function `f` on `key` with the argument `value`. `type` is the outcome:

    - "ok": the operation took effect and returned `result`.
    - "fail": the operation certainly did not take effect.
    - "info": the outcome is unknown, for example after a timeout. The operation may take effect at any time after its
      invocation, or never.

    `invoked` and `returned` are the positions of the two events in the history. `returned` is None for "info".
    """

    process: int | str
    f: str
    invoked: int
    key: Hashable = None
    value: Any = None
    type: str = INFO
    result: Any = None
    error: Any = None
    returned: int | None = None
    invoke_index: int | None = None
    return_index: int | None = None
    invoke_time: int | None = None
    return_time: int | None = None
    node: str | None = None
    op: str | None = None
    workload: str = ""  # the workload that issued the operation, since a run can have several
    line: int | None = None  # The line number of the invocation in the history file.
    # The invocation's extra fields, such as `if_match`, or None if there are none. If the history was read from a table
    # with one row per operation, all extra columns go here.
    fields: Mapping[str, Any] | None = None
    # The completion's extra fields, such as `etag`, or None if there are none. The value of a "fail" or "info"
    # completion normally goes here too, under "value" (see `parse_completion_value_as_result`).
    result_fields: Mapping[str, Any] | None = None

    def as_dict(self) -> dict[str, Any]:
        """Returns the operation as a JSON object.

        `invoke_index` and `return_index` are the `i` fields of its two events. Times are in nanoseconds.
        """
        attributes = {name: getattr(self, name) for name in self.__struct_fields__ if name not in _OMITTED_FROM_JSON}
        if self.fields:
            attributes["fields"] = self.fields
        if self.result_fields:
            attributes["result_fields"] = self.result_fields
        return attributes


class _OpenInvocation(msgspec.Struct):
    """An invocation whose completion has not arrived yet."""

    position: int
    line: int | None
    event: Mapping[str, Any]


class EventPairer:
    """Pairs invocations with completions as events arrive, and rejects the first event that is malformed.

    In a well-formed history, a process has at most one open operation, every completion matches an open invocation of
    the same function, and indices increase. A process may continue after an `info` completion. That operation stays
    open forever, so it may also take effect after the later operations of the process.
    """

    def __init__(self) -> None:
        self.position = 0
        self.open: dict[Any, _OpenInvocation] = {}
        self.final_indexes: set[int] = set()
        self._last_index: int | None = None

    def add_event(self, event: Mapping[str, Any], line: int | None = None) -> Op | None:
        """Adds the next event, and returns the operation that it completes, if any.

        Nemesis events are skipped. A malformed event raises `HistoryError` and is not recorded.
        """
        if type(event) is not dict and not isinstance(event, Mapping):
            raise HistoryError(f"an event must be a map, this is {_quote_value(event)}", line)
        process = get_event_process(event)
        if process == NEMESIS:
            return None
        if not isinstance(process, int | str) or isinstance(process, bool) or process == "":
            raise HistoryError(
                f'an event needs a "process" (a number or a name), this one has {_quote_value(process)}', line
            )
        event_type = event.get("type")
        if event_type is None:
            raise HistoryError(f'an event needs a "type", one of {", ".join(TYPES)}', line)
        if event_type not in TYPES:
            raise HistoryError(f"unknown type {_quote_value(event_type)}, expected one of {', '.join(TYPES)}", line)
        index = self._validate_index(event, line)
        time = event.get("t", event.get("time"))
        if time is not None and (not isinstance(time, int | float) or isinstance(time, bool)):
            raise HistoryError(
                f"the time of an event must be a number of nanoseconds, this is {_quote_value(time)}", line
            )
        completed = None
        if event_type == INVOKE:
            self._add_invocation(process, _OpenInvocation(self.position, line, event))
            if index is not None and event.get("final") is True:
                self.final_indexes.add(index)
        else:
            completed = self._add_completion(process, self.position, line, event)
        self._last_index = index
        self.position += 1
        return completed

    def unfinished_operations(self) -> list[Op]:
        """Returns the operations that have no completion, as `info` operations in invocation order."""
        still_open = sorted(self.open.items(), key=lambda item: item[1].position)
        return [_make_operation(process, invocation, None, INFO, {}) for process, invocation in still_open]

    def _validate_index(self, event: Mapping[str, Any], line: int | None) -> int | None:
        """Raises `HistoryError` if the event has an index that is not an integer greater than the previous index.

        Returns the event's index, or the previous index if the event has none.
        """
        index = event.get("i", event.get("index"))
        if index is None:
            return self._last_index
        if not isinstance(index, int) or isinstance(index, bool):
            raise HistoryError(f"the index of an event must be a whole number, this is {_quote_value(index)}", line)
        if self._last_index is not None and index <= self._last_index:
            raise HistoryError(
                f"index {index} after {self._last_index}: events must be in the order of their indices", line
            )
        return index

    def _add_invocation(self, process: int | str, invocation: _OpenInvocation) -> None:
        f = invocation.event.get("f")
        if not isinstance(f, str):
            raise HistoryError(
                f'an event needs an "f" (the function name), this one has {_quote_value(f)}', invocation.line
            )
        previous = self.open.get(process)
        if previous is not None:
            raise HistoryError(
                f"process {process} invokes {f} while its {previous.event['f']}{_format_line_suffix(previous.line)} "
                "is still open: expected the completion of that one first",
                invocation.line,
            )
        self.open[process] = invocation

    def _add_completion(self, process: int | str, position: int, line: int | None, event: Mapping[str, Any]) -> Op:
        invocation = self.open.get(process)
        event_type = event["type"]
        if invocation is None:
            raise HistoryError(
                f"{event_type} of process {process} completes nothing: expected an invoke of that process before it",
                line,
            )
        f = invocation.event["f"]
        completed_f = event.get("f", f)
        if f != completed_f:
            raise HistoryError(
                f"process {process} invoked {f}{_format_line_suffix(invocation.line)}, "
                f"but this completes {_quote_value(completed_f)}",
                line,
            )
        key = invocation.event.get("key")
        completed_key = event.get("key")
        if completed_key is not None and completed_key != key:
            raise HistoryError(
                f"process {process} invoked {f} of key {_quote_value(key)}{_format_line_suffix(invocation.line)}, "
                f"but this completes one of key {_quote_value(completed_key)}",
                line,
            )
        invoke_time = invocation.event.get("t", invocation.event.get("time"))
        return_time = event.get("t", event.get("time"))
        if invoke_time is not None and return_time is not None and return_time < invoke_time:
            raise HistoryError(
                f"this completes {f} of process {process} at {_quote_value(return_time)}, "
                f"before it was invoked{_format_line_suffix(invocation.line)}, at {_quote_value(invoke_time)}",
                line,
            )
        del self.open[process]
        return _make_operation(process, invocation, position, event_type, event)


def get_event_process(event: Mapping[str, Any]) -> Any:
    """Returns the process of an event. Many recorders call this field `client`."""
    process = event.get("process")
    if process is None:
        return event.get("client")
    return process


class ColumnarOperations(Sequence[Op]):
    """Presents `Columns` as a sequence of operations, and creates each `Op` on demand.

    `inexact_ops` maps row numbers to the operations that columns cannot represent exactly, such as those with
    fractional times.
    """

    def __init__(self, columns: Columns, inexact_ops: Mapping[int, Op]) -> None:
        self.columns = columns
        self._inexact_ops = inexact_ops

    def __len__(self) -> int:
        return len(self.columns)

    @overload
    def __getitem__(self, index: int) -> Op: ...
    @overload
    def __getitem__(self, index: slice) -> list[Op]: ...
    def __getitem__(self, index: int | slice) -> Op | list[Op]:
        if isinstance(index, slice):
            start, stop, step = index.indices(len(self))
            if step == 1:
                return self._decode_rows(start, max(start, stop))
            return [self[row] for row in range(start, stop, step)]
        if not -len(self) <= index < len(self):
            raise IndexError(f"operation {index} of {len(self)}")
        row = index % len(self)
        return self._decode_rows(row, row + 1)[0]

    def __iter__(self) -> Iterator[Op]:
        starts = chain(_FIRST_BLOCK_STARTS, range(OPS_PER_BLOCK, len(self) + OPS_PER_BLOCK, OPS_PER_BLOCK))
        return chain.from_iterable(
            self._decode_rows(start, stop) for start, stop in pairwise(starts) if start < len(self)
        )

    def _decode_rows(self, start: int, stop: int) -> list[Op]:
        stop = min(stop, len(self))
        # Positional arguments are several times as fast as keywords.
        operations = list(map(Op, *(_decode_column(self.columns, name, start, stop) for name in Op.__struct_fields__)))
        if self._inexact_ops:
            return list(map(self._inexact_ops.get, range(start, stop), operations))
        return operations


class HistoryBuilder:
    """Collects operations, in any order, into columns, so that a loader need not hold a list of them all."""

    def __init__(self, *, keeps_tuples: bool = False) -> None:
        """With `keeps_tuples`, an operation with a tuple is kept whole: a user's model may tell that from a list."""
        self._keeps_tuples = keeps_tuples
        self._values = ValueTable()
        self._functions: dict[str, int] = {}
        self._blocks: dict[str, list[Integers]] = {name: [pack_integers([])] for name in FIELDS}
        self._inexact_ops: dict[int, Op] = {}
        self._row_count = 0

    def add_all(self, operations: Iterable[Op]) -> HistoryBuilder:
        operations = iter(operations)
        while block := list(islice(operations, OPS_PER_BLOCK)):
            self._encode_block(block)
        return self

    def _encode_block(self, operations: list[Op]) -> None:
        """Works column by column, which takes a third of the time."""
        for name, items in zip(
            Op.__struct_fields__, zip(*map(msgspec.structs.astuple, operations), strict=True), strict=False
        ):
            try:
                numbers, inexact_offsets = self._encode_column(name, items)
            except RecursionError:
                line = next((op.line for op in operations if is_too_deep(getattr(op, name))), None)
                raise HistoryError(TOO_DEEP, line) from None
            self._blocks[name].append(pack_integers(numbers))
            self._inexact_ops |= {self._row_count + offset: operations[offset] for offset in inexact_offsets}
        self._row_count += len(operations)

    def _encode_column(self, name: str, items: Sequence[Any]) -> tuple[Sequence[int], Iterable[int]]:
        """Returns the numbers, and the offsets of those that have lost information."""
        if name == "f":
            codes = {f: self._functions.setdefault(f, len(self._functions)) for f in dict.fromkeys(items)}
            return list(map(codes.__getitem__, items)), ()
        if name == "type":
            return list(map(_TYPE_CODES.__getitem__, items)), ()
        if name in {"invoked", "returned"}:
            return [NEVER if position is None else position for position in items], ()
        types = set(map(type, items))
        if name == "process" or name in _NUMBERS_FOR_NONE:
            known = items if types == {int} else [item for item in items if item is not None]
            if types <= {int, NoneType} and min(known, default=0) >= 0 and max(known, default=0) < NEVER:
                return items if known is items else [UNKNOWN if item is None else item for item in items], ()
            encoded = list(map(self._encode_process if name == "process" else _encode_number, items))
            return [number for number, _ in encoded], [offset for offset, each in enumerate(encoded) if not each[1]]
        if types == {NoneType}:
            return [NONE_CODE] * len(items), ()
        if name == "key" and not types <= {int, str}:
            # Keys and values share one table, in which (1, 2) and [1, 2] are the same entry. If the tuple were stored
            # first, a later result [1, 2] would be read back as a tuple.
            items = list(map(thaw, items))
        elif name == "workload" or name in EXTRA_FIELDS:
            items = [item or None for item in items]
        if name == "key" or not self._keeps_tuples or types.isdisjoint({tuple, list, dict}):
            return self._values.intern_all(items), ()
        offsets = [offset for offset, item in enumerate(items) if has_tuple(item)]
        if offsets:  # A list that equals one of these must not come back as a tuple.
            items = [make_plain(item) if has_tuple(item) else item for item in items]
        return self._values.intern_all(items), offsets

    def _encode_process(self, process: Any) -> tuple[int, bool]:
        if type(process) is int and -NEVER < process < NEVER:
            return process, True
        return NAMED_PROCESS_BASE - self._values.intern(process), isinstance(process, str)

    def finish(self) -> History:
        """Returns the history of all added operations. The builder must not be used afterwards."""
        arrays: dict[str, Any] = {name: np.concatenate(self._blocks.pop(name)) for name in FIELDS}
        arrays = {name: column for name, column in arrays.items() if name not in OPTIONAL_FIELDS or column.any()}
        arrays["type"] = arrays["type"].astype(np.int8)
        invoked, inexact_ops = arrays["invoked"], self._inexact_ops
        if not np.all(invoked[:-1] <= invoked[1:]):
            order = np.argsort(invoked, kind="stable")
            for name, column in arrays.items():
                arrays[name] = column[order]
            inexact_ops = renumber_ops_for_selected_rows(inexact_ops, order)
        return History.of_columns(Columns(names=list(self._functions), values=self._values, **arrays), inexact_ops)


def renumber_ops_for_selected_rows(ops_by_row: Mapping[int, Op], rows: Integers) -> dict[int, Op]:
    """Updates the row numbers in `ops_by_row` after the rows of a history were filtered or reordered.

    `ops_by_row` maps row numbers to the operations that cannot be stored exactly in integer columns, such as one with
    a fractional timestamp. `rows[i]` is the old number of the row that is now row i.
    """
    if not ops_by_row:
        return {}
    return {new_row: ops_by_row[row] for new_row, row in enumerate(rows.tolist()) if row in ops_by_row}


class History:
    """A well-formed history: a sequence of operations (`Op`) in the order of their invocations.

    Create one with `from_events`, `from_intervals`, `from_frame` or `open`. A history supports `len` and iteration.

    It has two equivalent representations: `operations` are objects, and `columns` are arrays of integers. One of them
    is stored, depending on where the history came from, and the other is created on demand.
    """

    def __init__(self, operations: Iterable[Op]) -> None:
        self._op_list: list[Op] | None = sorted(operations, key=lambda op: op.invoked)
        self._columns: Columns | None = None
        self._inexact_ops: Mapping[int, Op] = {}
        self.warnings: list[str] = []
        self.ignored: list[Ignored] = []
        """The lines, events, sheets and files of the input that the reader skipped."""
        self.has_separate_results = False
        """True if results had a separate column or field. A result that equals the argument is then a real result,
        whereas Jepsen's completions just repeat the argument."""
        self.has_only_completions = False
        """True if the input does not say when operations began. They are then all concurrent."""
        self.declared_model: str | None = None
        """The model that the file's header or the roles of its fields call for."""
        self.final_indexes: set[int] = set()
        """The `invoke_index` of each final read, which a run makes after all faults have healed."""
        self.shape_examples: Sequence[Op] | None = None
        """One operation of each shape, cached by `version_examples.pick_examples`."""

    @staticmethod
    def of_columns(columns: Columns, kept: Mapping[int, Op] | None = None) -> History:
        """Creates a history from columns of integers.

        `kept` maps row numbers to the operations that the columns cannot represent exactly, such as those with
        fractional times.
        """
        history = History(())
        history._op_list = None
        history._columns = columns
        history._inexact_ops = kept or {}
        return history

    @property
    def operations(self) -> Sequence[Op]:
        """The operations in the order of their invocations."""
        if self._op_list is not None:
            return self._op_list
        assert self._columns is not None
        return ColumnarOperations(self._columns, self._inexact_ops)

    @property
    def columns(self) -> Columns:
        """The operations as columns of integers."""
        if self._columns is None:
            assert self._op_list is not None
            columnar = HistoryBuilder().add_all(self._op_list).finish()
            self._columns = columnar.columns
            self._inexact_ops = columnar.kept
        return self._columns

    @property
    def kept(self) -> Mapping[int, Op]:
        """Maps a row number to its full `Op`, for the operations that do not fit into integer columns.

        An example is an operation with a fractional timestamp.
        """
        # This access is here for its side effect: building `columns` also fills `_inexact_ops`.
        assert self.columns is not None
        return self._inexact_ops

    @staticmethod
    def open(path: str | Path, format_name: str | None = None, *, fields: Mapping[str, str] | None = None) -> History:
        """Reads a history from a file or a folder. The format is detected from the content unless it is given.

        Raises `HistoryError` if the history is malformed, and `OSError` if it cannot be read. See
        `formats.history_loader.load`.
        """
        from .formats import history_loader  # Imported late because the readers import this module.

        return history_loader.load(path, format_name, fields=fields)

    def to_frame(self) -> Any:
        """Returns a pandas `DataFrame` with one row per operation. See `formats.pandas_frames.to_frame`."""
        from .formats import pandas_frames  # Imported late because the readers import this module.

        return pandas_frames.to_frame(self)

    @staticmethod
    def from_frame(frame: Any, *, fields: Mapping[str, str] | None = None) -> History:
        """Creates a history from a pandas `DataFrame`. See `pandas_frames.from_frame`.

        Raises `HistoryError` if the frame is not a valid history.
        """
        from .formats import history_loader  # Imported late because the readers import this module.

        return history_loader.load_from_frame(frame, fields)

    def __len__(self) -> int:
        return len(self.operations)

    def __iter__(self) -> Iterator[Op]:
        return iter(self.operations)

    def workloads(self) -> list[str]:
        """Returns the sorted names of the workloads that issued operations. The empty name is left out."""
        if self._op_list is not None:
            return sorted({op.workload for op in self._op_list} - {""})
        columns = self.columns
        if columns.workload is None:
            return []
        return sorted({str(columns.values[code]) for code in list_distinct_codes(columns.workload) if code})

    def functions(self) -> list[str]:
        """Returns the sorted names of the functions (`Op.f`) that occur in the history."""
        if self._op_list is not None:
            return sorted({op.f for op in self._op_list})
        return sorted(self.columns.names[number] for number in list_distinct_codes(self.columns.f))

    def of_workload(self, name: str) -> History:
        """Returns a history with only the operations of one workload. Events are not renumbered."""
        if self._op_list is not None:
            return History(op for op in self._op_list if op.workload == name).with_notes_of(self)
        columns = self.columns
        code = columns.values.find_code(name or None)
        if code is None:
            code = -1  # The workload does not occur in this history. -1 matches no row, so the result is empty.
        workload_codes = columns.workload
        if workload_codes is None:
            workload_codes = np.zeros(len(columns), dtype=np.int64)
        rows: Integers = np.flatnonzero(workload_codes == code)
        return History.of_columns(
            columns.take(rows), renumber_ops_for_selected_rows(self._inexact_ops, rows)
        ).with_notes_of(self)

    def with_notes_of(self, original: History) -> History:
        """Copies the parser's warnings and its list of ignored input from `original` to this history. Returns self."""
        self.warnings = list(original.warnings)
        self.ignored = list(original.ignored)
        self.has_separate_results = original.has_separate_results
        self.has_only_completions = original.has_only_completions
        self.declared_model = original.declared_model
        self.final_indexes = original.final_indexes
        return self

    @staticmethod
    def from_events(
        events: Iterable[Mapping[str, Any]],
        lines: Iterable[int] | None = None,
        *,
        fields: Mapping[str, str] | None = None,
    ) -> History:
        """Creates a history from events, which must be in the order in which they happened.

        An event is a mapping such as `{"process": 0, "type": "invoke", "f": "write", "key": "x", "value": 1}`. The type
        of a completion is "ok", "fail" or "info". An invocation without a completion becomes an "info" operation.
        `lines` gives the line number of each event for error messages; by default, events are numbered from 1.
        `fields` maps the names of fields to their roles, as `--field` does.

        Raises `HistoryError` if the history is malformed.
        """
        if lines is None:
            lines = range(1, NEVER)
        if fields:
            from .formats import history_loader  # Imported late because the readers import this module.

            return history_loader.load_from_events(zip(lines, events, strict=False), fields)
        return History.paired(zip(lines, events, strict=False), keeps_tuples=True)

    @staticmethod
    def paired(numbered: Iterable[tuple[int | None, Mapping[str, Any]]], *, keeps_tuples: bool = False) -> History:
        """Creates a history from (line number, event) pairs. See `from_events`."""
        pairer = EventPairer()

        def iter_operations() -> Iterator[Op]:
            for line, event in numbered:
                if (op := pairer.add_event(event, line)) is not None:
                    yield op
            yield from pairer.unfinished_operations()

        operations = iter_operations()
        with pause_cycle_collector():
            first_block = list(islice(operations, OPS_PER_BLOCK))
            if len(first_block) < OPS_PER_BLOCK:  # A short history is converted to columns only when needed.
                history = History(first_block)
            else:
                history = HistoryBuilder(keeps_tuples=keeps_tuples).add_all(chain(first_block, operations)).finish()
        history.final_indexes = pairer.final_indexes
        return history

    @staticmethod
    def from_intervals(operations: Sequence[Op]) -> History:
        """Creates a history from operations that are ordered only by their `invoke_time` and `return_time`.

        A `return_time` of None means that the operation never returned.

        If one operation returns at the same time as another is invoked, the two count as concurrent. A coarse clock
        cannot tell which came first, and assuming an order could report a false violation.
        """
        spans: list[tuple[int, int | None]] = []
        for op in operations:
            if op.type == INFO:
                spans.append((op.invoke_time or 0, None))
            else:
                spans.append((op.invoke_time or 0, op.return_time))
        return History.placed(operations, spans)

    @staticmethod
    def placed(operations: Sequence[Op], spans: Sequence[tuple[int, int | None]]) -> History:
        """Creates a history from operations and their (start, end) times. The times may be in any unit.

        `end` is None if the operation never returned. Operations that share an endpoint count as concurrent. Raises
        `HistoryError` if an operation ends before it starts.
        """
        for op, (start, end) in zip(operations, spans, strict=True):
            if end is not None and end < start:
                raise HistoryError(
                    f"{op.f} of process {op.process} returned at {end}, before it was called at {start}", op.line
                )
        # The sort is stable, so invocations come first at equal times.
        times: list[Any] = [start for start, _ in spans] + [end for _, end in spans]
        endpoints = sorted((endpoint for endpoint, time in enumerate(times) if time is not None), key=times.__getitem__)
        positions: list[int | None] = [None] * len(times)
        for position, endpoint in enumerate(endpoints):
            positions[endpoint] = position
        return History(
            msgspec.structs.replace(op, invoked=invoked, returned=returned)
            for op, invoked, returned in zip(operations, positions, positions[len(spans) :], strict=False)
        )


def require_history_instance(history: object) -> None:
    """Raises `HistoryError` if the argument is not a `History`."""
    if not isinstance(history, History):
        raise HistoryError(
            "expected a History, such as History.from_events(events) makes, "
            f"this is of the type {type(history).__name__}"
        )


def _decode_column(columns: Columns, name: str, start: int, stop: int) -> Iterable[Any]:
    column = getattr(columns, name)
    if column is None:
        return ["" if name == "workload" else None] * (stop - start)
    numbers: list[int] = column[start:stop].tolist()
    if name in _NUMBERS_FOR_NONE:
        absent = _NUMBERS_FOR_NONE[name]
        return [None if number == absent else number for number in numbers] if absent in numbers else numbers
    if name == "invoked" or (name == "process" and min(numbers, default=0) > NAMED_PROCESS_BASE):
        return numbers
    if name == "process":
        return map(columns.decode_process, numbers)
    if name in {"f", "type"}:
        names = columns.names if name == "f" else _TYPE_NAMES
        return [names[number] for number in numbers]
    values = columns.values.decode_all(numbers)
    if name == "workload":
        return [value or "" for value in values]
    return map(freeze, values) if name == "key" else values


def _encode_number(number: float | None) -> tuple[int, bool]:
    """Returns the entry of an index, a time or a line, and True if no information was lost."""
    if number is None:
        return UNKNOWN, True
    if -NEVER < number < NEVER:
        return int(number), type(number) is int and number != UNKNOWN
    return UNKNOWN, False


def has_kafka_style_messages(value: Any) -> bool:
    """Checks whether a completion's value lists messages that were sent to or polled from a log such as Kafka.

    Such a value matters even if the operation failed or timed out, because the client still saw those messages.
    """
    if not isinstance(value, list):
        return False
    for step in value:  # noqa: SIM110 - this runs for each failed operation, and a generator takes thrice as long
        if isinstance(step, list) and step and step[0] in _LOG_FUNCTIONS:
            return True
    return False


def extract_nonstandard_event_fields(event: Mapping[str, Any]) -> dict[str, Any] | None:
    """Returns the fields of an event that `Op` has no attribute for. A null field counts as absent."""
    known = EVENT_FIELDS
    if "worker" in event and "workload" in event:
        known = _EVENT_AND_RUN_FIELDS
    if known.issuperset(event):
        return None
    extra = {name: content for name, content in event.items() if name not in known and content is not None}
    if event.get("process") is None:
        extra.pop("client", None)  # This field names the process; see `get_event_process`.
    return extra or None


def rename_columns_clashing_with_event_fields(extra: Mapping[str, Any]) -> dict[str, Any]:
    """Renames the extra columns of a table, such as a CSV file, that have the name of a standard event field.

    For example, "index" becomes "index column".
    """
    fields = {}
    for name, content in extra.items():
        if name in EVENT_FIELDS:
            fields[f"{name} column"] = content
        else:
            fields[name] = content
    return fields


def parse_completion_value_as_result(kind: str, argument: Any, returned: Any) -> tuple[Any, dict[str, Any] | None]:
    """Decides where to store the value that an operation returned. Returns (`Op.result`, `Op.result_fields`).

    - If the operation succeeded, the value is its result.
    - Kafka-style messages are the result even if the operation did not succeed, because the client has seen them.
    - Any other value goes into `result_fields`. It is dropped if it is None, or equal to the operation's `argument`.
    """
    if kind == OK or has_kafka_style_messages(returned):
        return returned, None
    if returned is None or returned == argument:
        return None, None
    return None, {"value": returned}


def _make_operation(
    process: int | str,
    invocation: _OpenInvocation,
    return_position: int | None,
    op_type: str,
    completion: Mapping[str, Any],
) -> Op:
    """Creates an operation from an invocation and its completion. `completion` is empty if there was none."""
    request = invocation.event
    result, result_fields = parse_completion_value_as_result(op_type, request.get("value"), completion.get("value"))
    extra = extract_nonstandard_event_fields(completion)
    if extra is not None:
        result_fields = extra | (result_fields or {})
    if op_type == INFO:
        return_position = None
    return Op(
        process=process,
        f=request["f"],
        key=freeze(request.get("key")),
        value=request.get("value"),
        type=op_type,
        result=result,
        error=completion.get("error"),
        invoked=invocation.position,
        returned=return_position,
        invoke_index=request.get("i", request.get("index")),
        return_index=completion.get("i", completion.get("index")),
        invoke_time=request.get("t", request.get("time")),
        return_time=completion.get("t", completion.get("time")),
        node=completion.get("node", request.get("node")),
        op=request.get("op"),
        workload=str(request.get("workload") or ""),
        line=invocation.line,
        fields=extract_nonstandard_event_fields(request),
        result_fields=result_fields,
    )


def _quote_value(value: Any) -> str:
    if value is None:
        return "nothing"
    return short_repr(value)


def _format_line_suffix(line: int | None) -> str:
    if line is None:
        return ""
    return f" (line {line})"

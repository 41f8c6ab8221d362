"""Helpers that all writers share: turning operations back into events, and reporting what a format loses."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec
import numpy as np
import numpy.typing as npt

from ..history import FAIL, INFO, INVOKE, OK, History, HistoryError, Op, rename_columns_clashing_with_event_fields
from ..history_columns import INFO_CODE, NEVER, UNKNOWN, Columns
from ..value_interning import NONE_CODE, Integers, thaw
from .reader_helpers import has_jepsen_independent_tuples, is_transaction

ECHOED_FUNCTIONS = frozenset({"write", "put", "cas", "append", "add", "insert", "enqueue", "push"})
"""In Jepsen's histories, the completion of these updates repeats the argument.

Jepsen's tools rely on this: they would conclude that a write which completes with nil has written nil.
"""


def iter_events(history: History, *, echo: bool = False) -> Iterator[dict[str, Any]]:
    """Yields the events of a history in order, with Splitbrain's field names. Fields that are None are omitted.

    With `echo`, the completion of an update such as a write repeats the argument if there is no result. Jepsen's tools
    expect this.

    Raises `HistoryError` if the events could not be read back, for example because a process has two pending
    operations.
    """
    if has_jepsen_independent_tuples(history.columns):
        raise HistoryError("every read has the value [key nil], so the file would be read as a history with keys")
    rows, is_completion = _sort_events(history.columns)
    operations = iter(history)
    pending: dict[int, Op] = {}
    latest_row: dict[int | str, int] = {}
    for row, completes in zip(rows.tolist(), is_completion.tolist(), strict=True):
        if completes:
            if row in pending:
                yield _build_completion_event(pending.pop(row), echo=echo)
            continue
        op = next(operations)
        previous = pending.pop(latest_row.get(op.process, -1), None)
        if previous is not None:
            if previous.type != INFO:
                raise HistoryError(
                    f"process {op.process} invokes {op.f} while another of its operations is open: "
                    "such a history could not be read back",
                    op.line,
                )
            # The process is starting a new operation, so first end its previous one with an `info` event.
            yield _build_completion_event(previous, echo=echo)
        latest_row[op.process] = row
        pending[row] = op
        yield _build_invocation_event(op)


def _sort_events(columns: Columns) -> tuple[Integers, npt.NDArray[np.bool_]]:
    """Puts the invocations and completions of all operations into the order in which they happened.

    Returns two arrays with one element per event. The first holds the index of the event's operation in `columns`. The
    second is True for a completion, and False for an invocation.
    """
    completed_rows = np.flatnonzero(columns.returned < NEVER)
    info_rows = _rows_with_info_event(columns)
    rows = np.concatenate([np.arange(len(columns)), completed_rows, info_rows])
    positions = np.concatenate(
        [columns.invoked, columns.returned[completed_rows], _info_event_positions(columns, info_rows)]
    )
    is_completion = np.arange(len(rows)) >= len(columns)
    # An invocation and a completion at the same position count as overlapping. Put the invocation first, so that the
    # operations still overlap in the output.
    order = np.lexsort((is_completion, positions))
    return rows[order], is_completion[order]


def _rows_with_info_event(columns: Columns) -> Integers:
    """Returns the row numbers of the operations that ended with an `info` event, in the order of those events.

    An indeterminate operation either ended with an `info` event or never ended at all. The two cases are told apart by
    data that only a completion provides: a return time, a return index, an error or a result.
    """
    has_completion_data = (
        (columns.return_index != UNKNOWN)
        | (columns.return_time != UNKNOWN)
        | (columns.error != NONE_CODE)
        | (columns.result != NONE_CODE)
    )
    if columns.result_fields is not None:
        has_completion_data |= columns.result_fields != NONE_CODE
    rows = np.flatnonzero((columns.type == INFO_CODE) & has_completion_data)
    return rows[np.lexsort((columns.return_time[rows], columns.return_index[rows]))]


def _info_event_positions(columns: Columns, rows: Integers) -> Integers:
    """Chooses where each `info` event goes in the output, because the history does not store its position.

    Any position after the operation's invocation is correct. To restore the original order where possible, this fills
    the gaps in the numbering of the other events. For example, if those are numbered 0, 1 and 3, the first `info` event
    becomes number 2. An `info` event that gets no suitable gap goes at the end.
    """
    used = np.concatenate([columns.invoked, columns.returned[columns.returned < NEVER]])
    end = int(used.max(initial=-1)) + 1
    unused = np.setdiff1d(np.arange(min(end, 2 * len(used) + len(rows))), used)
    if len(unused) < len(rows):
        unused = np.concatenate([unused, np.arange(end, end + len(rows) - len(unused))])
    positions = unused[: len(rows)]
    return np.where(positions > columns.invoked[rows], positions, end + len(rows))


def _build_invocation_event(op: Op) -> dict[str, Any]:
    event = _build_standard_fields(op, op.invoke_index, op.invoke_time, INVOKE, op.value)
    event |= rename_columns_clashing_with_event_fields(op.fields or {})
    return {name: value for name, value in event.items() if value is not None}


def _build_completion_event(op: Op, *, echo: bool) -> dict[str, Any]:
    result = op.result
    if result is None and (op.type != OK or (echo and op.f in ECHOED_FUNCTIONS)):
        result = op.value
    event = _build_standard_fields(op, op.return_index, op.return_time, op.type, result)
    event["error"] = op.error
    event |= op.result_fields or {}
    return {name: value for name, value in event.items() if value is not None}


def _build_standard_fields(op: Op, index: int | None, time: int | None, event_type: str, value: Any) -> dict[str, Any]:
    """Returns the standard fields of an event, in the order in which they are written."""
    return {
        "i": index,
        "t": time,
        "type": event_type,
        "process": op.process,
        "node": op.node,
        "f": op.f,
        "key": thaw(op.key),
        "value": value,
        "op": op.op,
        "workload": op.workload or None,
        "error": None,
    }


def describe_information_lost(history: History, format_name: str) -> list[str]:
    """Returns messages about what is lost in a format that stores only processes, functions, keys, values and types."""
    columns = history.columns
    affected_rows = {
        "the index of its events": (columns.invoke_index != UNKNOWN) | (columns.return_index != UNKNOWN),
        "times": (columns.invoke_time != UNKNOWN) | (columns.return_time != UNKNOWN),
        "an error": columns.error != NONE_CODE,
    }
    optional_columns = {
        "a node": columns.node,
        "an identifier": columns.op,
        "a workload": columns.workload,
        "the extra fields of an invocation": columns.fields,
        "the extra fields of a completion": columns.result_fields,
    }
    for label, codes in optional_columns.items():
        if codes is not None:
            affected_rows[label] = codes != NONE_CODE
    return [
        f"{format_name} does not hold {label}: {mask.sum():,} of {len(history):,} operations lose it"
        for label, mask in affected_rows.items()
        if mask.any()
    ]


def remove_fail_and_info_events(history: History, format_name: str) -> tuple[History, list[str]]:
    """Adapts a history to a format that has numeric process IDs and no `fail` or `info` events.

    Returns the adapted history, and messages that tell the user what information was lost.
    """
    history, renumbering_messages = renumber_processes(history, format_name)
    history, info_messages = _start_new_process_after_info(history, format_name)
    losses = [*describe_information_lost(history, format_name), *renumbering_messages, *info_messages]
    failure_count = sum(op.type == FAIL for op in history)
    if failure_count:
        losses.append(
            f"{format_name} can't hold failed operations: {failure_count:,} are left out, which changes nothing"
        )
        history = History(op for op in history if op.type != FAIL)
    return history, losses


def _start_new_process_after_info(history: History, format_name: str) -> tuple[History, list[str]]:
    """Gives a process a new ID after each operation with an unknown outcome, as Jepsen does.

    Some formats cannot record a timeout, so such an operation appears to be still running. A process can run only one
    operation at a time, so its later operations need another process ID.
    """
    first_unused = next_number = int(history.columns.process.max(initial=0)) + 1
    numbers: dict[int | str, int | str] = {}
    operations = []
    for op in history:
        operations.append(msgspec.structs.replace(op, process=numbers.get(op.process, op.process)))
        if op.type == INFO:
            numbers[op.process] = next_number
            next_number += 1
    if not any(int(op.process) >= first_unused for op in operations):
        return history, []
    message = f"{format_name} gives a process a new number after an operation with an unknown outcome"
    return History(operations), [message]


def renumber_processes(history: History, format_name: str) -> tuple[History, list[str]]:
    """Renumbers the processes from 0, unless all process IDs are already non-negative integers.

    Returns the history, and a message for the user if it was renumbered.
    """
    if np.all(history.columns.process >= 0):
        return history, []
    numbers: dict[int | str, int] = {}
    for op in history:
        numbers.setdefault(op.process, len(numbers))
    renumbered = History(msgspec.structs.replace(op, process=numbers[op.process]) for op in history)
    first_process = next(iter(numbers))
    message = (
        f"{format_name} numbers its processes: they are numbered in the order in which they began, "
        f"{first_process!r} as 0"
    )
    return renumbered, [message]


def can_write_as_key_value_pairs(history: History) -> bool:
    """Checks whether the history can be written with Jepsen's [key value] pairs and still be read back correctly."""
    columns = history.columns
    read_arguments = columns.value[columns.f == columns.function_code("read")]
    return bool(len(read_arguments) and np.all(columns.key != NONE_CODE) and np.all(read_arguments == NONE_CODE))


def require_json_representable(value: Any, line: int | None = None) -> None:
    """Raises `HistoryError` for a value that JSON would change, such as a set or a map with non-string keys."""
    if isinstance(value, Mapping):
        invalid_key = next((key for key in value if not isinstance(key, str)), None)
        if invalid_key is not None:
            raise HistoryError(f"JSON can't hold a map with the key {invalid_key!r}: its keys are strings", line)
        value = list(value.values())
    if isinstance(value, list | tuple):
        for item in value:
            require_json_representable(item, line)
    elif not isinstance(value, str | int | float | bool | None):
        raise HistoryError(f"JSON can't hold {value!r}: expected numbers, strings, lists and maps", line)


def convert_micro_op_names_for_output(function_name: str, value: Any, *, keywords: bool) -> Any:
    """Turns the step names of a transaction into keywords (for EDN) or plain strings (for JSON).

    A value that is not a transaction is returned unchanged.
    """
    if function_name != "txn" or not is_transaction(value):
        return value
    steps = []
    for name, *arguments in value:
        name = name.removeprefix(":")
        if keywords:
            name = f":{name}"
        steps.append([name, *arguments])
    return steps

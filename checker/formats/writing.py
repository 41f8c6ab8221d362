"""What the writers of all formats share: the events of a history in their order, and what a format can't hold."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec
import numpy as np
import numpy.typing as npt

from ..columns import INFO_CODE, NEVER, UNKNOWN, Columns
from ..history import FAIL, INFO, INVOKE, OK, History, HistoryError, Op, as_event_fields
from ..values import NONE_CODE, Integers, thaw
from .fast_reader import has_key_value_pairs
from .reading import is_transaction

ECHOED_FUNCTIONS = frozenset({"write", "put", "cas", "append", "add", "insert", "enqueue", "push"})
"""Updates whose answer repeats what was asked, in histories of Jepsen's kind: there a write answered with nil has written nil."""


def iter_events(history: History, *, echo: bool = False) -> Iterator[dict[str, Any]]:
    """The events of a history in their order, named as ours are; what is None is left out.

    With `echo` the updates that were answered with nothing are answered with their value (`ECHOED`).
    Operations of which places are equal run at once, so invocations come first. Raises `HistoryError` for a history that no
    reader would take back, such as one with two open operations of one process.
    """
    if has_key_value_pairs(history.columns):
        raise HistoryError("every read has the value [key nil], so the file would be read as a history with keys")
    rows, ends = _ordered(history.columns)
    operations = iter(history)
    open_: dict[int, Op] = {}
    latest_row: dict[int | str, int] = {}
    for row, end in zip(rows.tolist(), ends.tolist(), strict=True):
        if end:
            if row in open_:
                yield _completion(open_.pop(row), echo=echo)
            continue
        op = next(operations)
        before = open_.pop(latest_row.get(op.process, -1), None)
        if before is not None and before.type != INFO:
            raise HistoryError(
                f"process {op.process} invokes {op.f} while another of its operations is open: "
                "such a history could not be read back",
                op.line,
            )
        if before is not None:  # A process that continues has given up on its previous operation.
            yield _completion(before, echo=echo)
        latest_row[op.process] = row
        open_[row] = op
        yield _event(op, ends=False)


def _completion(op: Op, *, echo: bool) -> dict[str, Any]:
    if echo and op.result is None and op.type == OK and op.f in ECHOED_FUNCTIONS:
        op = msgspec.structs.replace(op, result=op.value)
    return _event(op, ends=True)


def _ordered(columns: Columns) -> tuple[Integers, npt.NDArray[np.bool_]]:
    """The rows of the events in their order, and which of these are completions."""
    answered = np.flatnonzero(columns.returned < NEVER)
    told = (columns.return_index != UNKNOWN) | (columns.return_time != UNKNOWN) | (columns.error != NONE_CODE)
    told |= columns.result != NONE_CODE
    if columns.result_fields is not None:
        told |= columns.result_fields != NONE_CODE
    unanswered = np.flatnonzero((columns.type == INFO_CODE) & told)  # but a completion said so, in this order
    unanswered = unanswered[np.lexsort((columns.return_time[unanswered], columns.return_index[unanswered]))]
    rows = np.concatenate([np.arange(len(columns)), answered, unanswered])
    places = np.concatenate([columns.invoked, columns.returned[answered], _gaps(columns, unanswered)])
    ends = np.arange(len(rows)) >= len(columns)
    order = np.lexsort((ends, places))
    return rows[order], ends[order]


def _gaps(columns: Columns, rows: Integers) -> Integers:
    """A place for each completion that says "unknown": those that pairing events left free, as far as they go.

    Nothing depends on these places but that they come after the invocation; in a history of events these are the old ones.
    """
    taken = np.concatenate([columns.invoked, columns.returned[columns.returned < NEVER]])
    last = int(taken.max(initial=-1)) + 1
    free = np.setdiff1d(np.arange(min(last, 2 * len(taken) + len(rows))), taken)
    if len(free) < len(rows):
        free = np.concatenate([free, np.arange(last, last + len(rows) - len(free))])
    places = free[: len(rows)]
    return np.where(places > columns.invoked[rows], places, last + len(rows))


def _event(op: Op, *, ends: bool) -> dict[str, Any]:
    """The completion of an operation, or its invocation."""
    event = {
        "i": op.return_index if ends else op.invoke_index,
        "t": op.return_time if ends else op.invoke_time,
        "type": op.type if ends else INVOKE,
        "process": op.process,
        "node": op.node,
        "f": op.f,
        "key": thaw(op.key),
        "value": op.result if ends and (op.type == OK or op.result is not None) else op.value,
        "op": op.op,
        "workload": op.workload or None,
        "error": op.error if ends else None,
    }
    event |= (op.result_fields or {}) if ends else as_event_fields(op.fields or {})
    return {name: part for name, part in event.items() if part is not None}


def describe_losses(history: History, name: str) -> list[str]:
    """What a format that has only processes, functions, keys, values and types would lose, in sentences."""
    columns = history.columns
    optional = {"a node": columns.node, "an identifier": columns.op, "a workload": columns.workload}
    optional |= {"the extra fields of an invocation": columns.fields}
    optional |= {"the extra fields of a completion": columns.result_fields}
    masks = {
        "the index of its events": (columns.invoke_index != UNKNOWN) | (columns.return_index != UNKNOWN),
        "times": (columns.invoke_time != UNKNOWN) | (columns.return_time != UNKNOWN),
        "an error": columns.error != NONE_CODE,
        **{part: codes != NONE_CODE for part, codes in optional.items() if codes is not None},
    }
    return [
        f"{name} does not hold {part}: {mask.sum():,} of {len(history):,} operations lose it"
        for part, mask in masks.items()
        if mask.any()
    ]


def without_failures(history: History, name: str) -> tuple[History, list[str]]:
    """The history for a format that numbers its processes and has no failures, and what is lost."""
    history, renamed = renumber_processes(history, name)
    history, continued = _with_new_process_after_info(history, name)
    warnings = [*describe_losses(history, name), *renamed, *continued]
    failed = sum(op.type == FAIL for op in history)
    if failed:
        warnings.append(f"{name} can't hold failed operations: {failed:,} are left out, which changes nothing")
        history = History(op for op in history if op.type != FAIL)
    return history, warnings


def _with_new_process_after_info(history: History, name: str) -> tuple[History, list[str]]:
    """Renumbers the processes that continue after an `info`, for formats in which that operation never returns."""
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
    return History(operations), [f"{name} gives a process a new number after an operation with an unknown outcome"]


def renumber_processes(history: History, name: str) -> tuple[History, list[str]]:
    """The history for a format that numbers its processes: those with names, or numbers below zero, become others; and the sentence on it."""
    if np.all(history.columns.process >= 0):
        return history, []
    numbers: dict[int | str, int] = {}
    for op in history:
        numbers.setdefault(op.process, len(numbers))
    renamed = History(msgspec.structs.replace(op, process=numbers[op.process]) for op in history)
    first = next(iter(numbers))
    return renamed, [
        f"{name} numbers its processes: they are numbered in the order in which they began, {first!r} as 0"
    ]


def can_write_keys_as_pairs(history: History) -> bool:
    """Whether values written as [key value], Jepsen's way, would be read back as keys and values."""
    columns = history.columns
    asked = columns.value[columns.f == columns.function_code("read")]
    return bool(len(asked) and np.all(columns.key != NONE_CODE) and np.all(asked == NONE_CODE))


def require_json(value: Any, line: int | None = None) -> None:
    """Raises `HistoryError` for a value that JSON would change: a set, or a map whose keys are no strings."""
    if isinstance(value, Mapping):
        strange = next((key for key in value if not isinstance(key, str)), None)
        if strange is not None:
            raise HistoryError(f"JSON can't hold a map with the key {strange!r}: its keys are strings", line)
        value = [*value.values()]
    if isinstance(value, list | tuple):
        for item in value:
            require_json(item, line)
    elif not isinstance(value, str | int | float | bool | None):
        raise HistoryError(f"JSON can't hold {value!r}: expected numbers, strings, lists and maps", line)


def with_step_names(f: str, value: Any, *, keywords: bool) -> Any:
    """The steps of a transaction with their names as keywords, as EDN has them, or as plain strings, as JSON has them."""
    if f != "txn" or not is_transaction(value):
        return value
    names = [step[0].removeprefix(":") for step in value]
    return [[f":{name}" if keywords else name, *step[1:]] for name, step in zip(names, value, strict=True)]

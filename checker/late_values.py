"""Handles updates whose value is only in their completion, as when the client or the store chooses it.

Models take an update's value from its invocation. So each such *late* update would write nil, and a store that lost all
of them would pass. A completion may also hold a revision or the old value, so the values count only once a read has
returned one of them.

For example:

    invoke write nil, ok write 5, then a read of 5      is checked as a write of 5, with a warning
    invoke write nil, ok write 5, then a read of nil    is an error, which asks the user

In the second history, either the write was lost, or it wrote nil and 5 is its revision. Either verdict would be a
guess. An indeterminate late update is an error too: nothing shows its value, so it may have written anything.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterable, Mapping
from typing import Any

import numpy as np
from msgspec.structs import replace

from .history import FAIL, INFO, OK, ColumnarOperations, History, HistoryError, Op
from .history_columns import OK_CODE
from .models.history_warnings import iter_nested_scalars
from .models.results.meanings import parse_success_flag
from .questions import Answer
from .value_interning import NONE_CODE
from .verdict import UNKNOWN, VALID, Verdict

_UPDATES = frozenset({"write", "put", "set", "append", "add", "cas"})
_READS = frozenset({"read", "get"})


def use_late_values(history: History) -> History:
    """Moves them into the invocations. Raises `HistoryError` if that would be a guess."""
    late = _list_late_updates(history)
    if not late or _may_return_replaced_values(history, late):
        return history
    requested = {leaf for op in history if op.f != "cas" for leaf in iter_nested_scalars(op.value)}
    values = {leaf for op in late for leaf in iter_nested_scalars(op.result)} - requested
    first, functions = late[0], {op.f for op in late}
    problem = f"this {first.f} has its value only in its completion"
    remedy = "record each value in the invocation"
    if unknown := next((op for op in history if op.type == INFO and op.f in functions and _has_gap(op.value)), None):
        raise HistoryError(
            f"{problem}, so nothing shows what the indeterminate {unknown.f} of process {unknown.process}"
            f" may have written: {remedy}",
            first.line,
        )
    if all(values.isdisjoint(iter_nested_scalars(op.result)) for op in history if op.f in _READS):
        meanings = ",".join(f"{f}=ignored" for f in sorted(functions))
        raise HistoryError(
            f"{problem}, and no read returned such a value. Either all were lost, or they are no values: {remedy}",
            first.line,
        ).with_answers(Answer(f"if {first.f} really writes nil", ["--meaning", meanings]))
    filled = {op.invoked: replace(op, value=op.result) for op in late}
    result = History(filled.get(op.invoked, op) for op in history).with_notes_of(history)
    result.warnings.append(f"the values of {' and '.join(sorted(functions))} were taken from the completions")
    return result


def reject_updates_without_values(history: History, verdict: Verdict, *, has_init: bool) -> None:
    """Raises `HistoryError` if no update has a value, as when a column was left out. They would all write nil.

    With an initial value, a read of nil does show such an update, and so a valid verdict stands.
    """
    functions = set(history.functions()) & _UPDATES
    if verdict.verdict == UNKNOWN or (verdict.verdict == VALID and has_init) or "cas" in functions:
        return
    first = None
    for op in history if functions else ():
        if op.f in functions:
            if op.value is not None:
                return
            if first is None and op.type != FAIL:
                first = op
    if first is not None:
        meanings = ",".join(f"{f}=ignored" for f in sorted(functions))
        raise HistoryError(
            f"no {first.f} has a value, so nothing shows what a read should return: record the value of each {first.f}",
            first.line,
        ).with_answers(Answer(f"if {first.f} really writes nil", ["--meaning", meanings]))


def _list_late_updates(history: History) -> list[Op]:
    """Leaves out the functions whose results are something else, such as revisions."""
    functions = set(history.functions())
    if not functions <= _UPDATES | _READS | {"delete"} or functions.isdisjoint(_READS):
        return []
    late, others = [], set()
    for op in _iter_updates_with_results(history):
        if parse_success_flag(op.result) is not None:
            continue
        if _fills_gaps(op.result, op.value):
            late.append(op)
        else:
            others.add(op.f)
        if others >= functions & _UPDATES:
            return []
    # An add without an amount counts, and one that returns a row is that of the model `monotonic`.
    if late and any(isinstance(op.result, int if op.f in _READS else Mapping) for op in history):
        others.add("add")
    return [op for op in late if op.f not in others]


def _may_return_replaced_values(history: History, late: Iterable[Op]) -> bool:
    """A real write of nil may return the old value, which an earlier update must then have written."""
    first_written: dict[Hashable, int] = {}
    for op in history:
        if op.f in _UPDATES and op.type != FAIL:
            value = op.value[-1:] if op.f == "cas" and isinstance(op.value, list) else op.value
            for leaf in iter_nested_scalars(value):
                first_written.setdefault((op.key, leaf), op.invoked)
    return all(
        first_written.get((op.key, leaf), math.inf) < (op.returned or 0)
        for op in late
        for leaf in iter_nested_scalars(op.result[-1:] if op.f == "cas" and isinstance(op.result, list) else op.result)
    )


def _iter_updates_with_results(history: History) -> Iterable[Op]:
    operations: Iterable[Op] = history
    if isinstance(history.operations, ColumnarOperations):
        columns = history.columns
        is_update = np.array([name in _UPDATES for name in columns.names], np.bool_)[columns.f]
        differs = (columns.type == OK_CODE) & (columns.result != NONE_CODE) & (columns.result != columns.value)
        operations = (history.operations[row] for row in np.flatnonzero(is_update & differs).tolist())
    return (op for op in operations if op.f in _UPDATES and op.type == OK and op.result not in (None, op.value))


def _fills_gaps(result: Any, value: Any) -> bool:
    """For example, ["x", 5] fills the gap of ["x", nil]."""
    if isinstance(value, list) and isinstance(result, list) and len(value) == len(result):
        return all(map(_fills_gaps, result, value))
    return value is None or bool(value == result)


def _has_gap(value: Any) -> bool:
    return value is None or (isinstance(value, list) and any(map(_has_gap, value[-1:])))

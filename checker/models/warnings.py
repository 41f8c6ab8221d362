"""What a reader of a verdict should know of the history: that nothing was tested, or that values differ by their type alone."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import Any

import numpy as np

from ..columns import OK_CODE
from ..history import FAIL, INFO, OK, ColumnarOperations, History, Op
from ..values import freeze, thaw, untyped_text
from .base import Model, show
from .micro_operations import READS

_READS = frozenset({"read", "get"})
_OBSERVATIONS = _READS | {"head", "contains", "range", "dequeue", "pop", "poll", "receive", "drain", "release"}
"""Functions that can only reveal or undo what another function did."""
_BATCH = 64
"""So many values are taken apart at once: few enough that they are gone before the garbage collector looks at them."""


def history_warnings(history: History, model: Model) -> list[str]:
    """The remarks on a history that was judged by this model, those of the model itself last."""
    return [*_untested(history, model), *_twins_of_keys(history), *model.remarks(history)]


def type_mismatch_warnings(history: History) -> list[str]:
    """A value that was answered and never asked, where the same was asked in another type: often all that is wrong."""
    asked = _all_leaves(chain(_field(history, "key"), _field(history, "value")))
    unasked = _all_leaves(_field(history, "result")) - asked
    texts = {untyped_text(leaf): leaf for leaf in asked} if unasked else {}
    alike = {leaf for leaf in unasked if untyped_text(leaf) in texts}
    if not alike:
        return []
    first = next(leaf for op in history for leaf in scalar_leaves(op.result) if leaf in alike)
    return [
        f"the answer {show(first)} and the value {show(texts[untyped_text(first)])} are different: types are never converted"
    ]


def _field(history: History, name: str) -> Iterator[Any]:
    """Each key, value or result of the operations at least once. If the history has columns, no operation is made."""
    if isinstance(history.operations, ColumnarOperations):
        columns = history.columns
        return map(columns.values.__getitem__, np.flatnonzero(np.bincount(getattr(columns, name))).tolist())
    return (thaw(op.key) if name == "key" else getattr(op, name) for op in history)


def _all_leaves(values: Iterator[Any]) -> set[Hashable]:
    """The `leaves` of many values. Lists are taken apart level by level: a call for each element takes longer than the verdict."""
    found: set[Hashable] = set()
    while level := list(islice(values, _BATCH)):
        while not (kinds := set(map(type, level))) <= {int, str, type(None)}:
            if not kinds <= {list, tuple}:
                nested = []
                for item in level:
                    kind = type(item)
                    if kind is int or kind is str or item is None:
                        found.add(item)
                    elif kind is list or kind is tuple:
                        nested.append(item)
                    else:
                        found.update(scalar_leaves(item))
                level = nested
            level = list(chain.from_iterable(level))
        found.update(level)
    return found - {None}


def _untested(history: History, model: Model) -> list[str]:
    """Warns if no operation, no read or no update succeeded: a valid verdict then says little about the store."""
    if isinstance(history.operations, ColumnarOperations):
        columns = history.columns
        succeeded = {columns.names[f] for f in np.unique(columns.f[columns.type == OK_CODE]).tolist()}
    else:
        succeeded = {op.f for op in history if op.type == OK}
    functions = history.functions()
    reads = _READS.intersection(functions)
    lacks_reads = not succeeded or (bool(reads) and reads.isdisjoint(succeeded))
    if functions and lacks_reads and not any(op.type == FAIL and model.observes(op) for op in history):
        return [f"no {min(reads) if succeeded else 'operation'} succeeded, so nothing was tested"]
    updates = [f for f in functions if f not in _OBSERVATIONS]
    if updates and succeeded.isdisjoint(updates):
        may_have_succeeded = any(op.type == INFO and op.f in updates for op in history)
        outcome = "was acknowledged" if may_have_succeeded else "succeeded"
        return [f"no {' or '.join(updates)} {outcome}, so the verdict says little about updates"]
    if updates == ["txn"] and not any(op.type == OK and _writes(op) for op in history) and any(map(_writes, history)):
        return ["no transaction that writes succeeded, so the verdict says little about updates"]
    return []


def _writes(transaction: Op) -> bool:
    """Returns false only for a list of micro-operations that are all reads."""
    if not isinstance(transaction.value, list | tuple):
        return True
    return not all(isinstance(step, list | tuple) and step and str(step[0]) in READS for step in transaction.value)


def _twins_of_keys(history: History) -> list[str]:
    """Two keys that are one to the eye: a client that mixes them asks two objects."""
    if isinstance(history.operations, ColumnarOperations):
        columns = history.columns
        keys: Iterable[Hashable] = (columns.values.frozen_value(code) for code in np.unique(columns.key).tolist())
    else:
        keys = {op.key: None for op in history}
    seen: dict[str, Hashable] = {}
    for key in keys:
        if isinstance(key, int | float | str):
            other = seen.setdefault(untyped_text(key), key)
            if other != key:
                return [f"keys {show(other)} and {show(key)} are different keys: types are never converted"]
    return []


def scalar_leaves(value: Any) -> Iterator[Hashable]:
    """The numbers, strings and booleans in a value, frozen."""
    if isinstance(value, Mapping):
        value = [*value, *value.values()]
    if isinstance(value, list | tuple | set | frozenset):
        for item in value:
            yield from scalar_leaves(item)
    elif isinstance(value, int | float | str):
        yield freeze(value)

"""Warns if a history has poor test coverage, or has values or keys that differ only in type, such as 1 and "1"."""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import Any

import numpy as np

from ..history import FAIL, INFO, OK, ColumnarOperations, History, Op
from ..history_columns import OK_CODE, list_distinct_codes
from ..value_interning import freeze, stringify_value_ignoring_type, thaw
from .base import Model, format_frozen_value
from .micro_operations import READS

_READS = frozenset({"read", "get"})
_OBSERVATIONS = _READS | {"head", "contains", "range", "dequeue", "pop", "poll", "receive", "drain", "release"}
"""The functions that do not count as updates, because they only read or undo the effects of other functions."""
_FEW_SHARE = 0.1
_MIN_OPERATIONS = 20
_BATCH_SIZE = 64
"""Values are flattened in batches this small, so that they are freed before the garbage collector scans them."""


def collect_history_warnings(
    history: History, model: Model, *, is_invalid: bool = False, is_whole: bool = False
) -> list[str]:
    """Returns the warnings about a checked history: first the general ones, then those specific to the model.

    Warnings about poor test coverage are left out if the history is invalid, because the test did find a violation.
    A single function without a success is named only if the history `is_whole`, and not a part of a larger one.
    """
    coverage_warnings = [] if is_invalid else _coverage_warnings(history, model, is_whole=is_whole)
    return [*coverage_warnings, *_key_type_warnings(history), *model.remarks(history)]


def collect_type_mismatch_warnings(history: History) -> list[str]:
    """Warns if a result and an operation's argument differ only in type, as when 1 is written and "1" is read.

    Such a mismatch is often the only reason why a history is invalid.
    """
    requested = _collect_nested_scalars(chain(_iter_field(history, "key"), _iter_field(history, "value")))
    only_returned = _collect_nested_scalars(_iter_field(history, "result")) - requested
    if not only_returned:
        return []
    requested_by_text = {stringify_value_ignoring_type(leaf): leaf for leaf in requested}
    mismatched = {leaf for leaf in only_returned if stringify_value_ignoring_type(leaf) in requested_by_text}
    if not mismatched:
        return []
    result = next(leaf for op in history for leaf in iter_nested_scalars(op.result) if leaf in mismatched)
    value = requested_by_text[stringify_value_ignoring_type(result)]
    return [
        (
            f"the result {format_frozen_value(result)} and the value {format_frozen_value(value)} are different: types "
            "are never converted"
        )
    ]


def _iter_field(history: History, name: str) -> Iterator[Any]:
    """Yields the contents of one field (key, value or result) across the history. Duplicates may be left out.

    If the history is stored as columns, this reads the column directly instead of creating `Op` objects.
    """
    if isinstance(history.operations, ColumnarOperations):
        columns = history.columns
        codes = np.flatnonzero(np.bincount(getattr(columns, name))).tolist()
        return map(columns.values.__getitem__, codes)
    if name == "key":
        return (thaw(op.key) for op in history)
    return (getattr(op, name) for op in history)


def _collect_nested_scalars(values: Iterator[Any]) -> set[Hashable]:
    """Returns the set of all numbers, strings and booleans that occur in these values, at any depth.

    For speed, this flattens many lists together, one level at a time, instead of recursing into each element.
    """
    leaves: set[Hashable] = set()
    while level := list(islice(values, _BATCH_SIZE)):
        while True:
            types = set(map(type, level))
            if types <= {int, str, type(None)}:
                break
            if not types <= {list, tuple}:
                nested: list[Iterable[Any]] = []
                for item in level:
                    item_type = type(item)
                    if item_type is int or item_type is str or item is None:
                        leaves.add(item)
                    elif item_type is list or item_type is tuple:
                        nested.append(item)
                    elif item_type is dict:
                        nested.append(item.values())
                    else:
                        leaves.update(iter_nested_scalars(item))
                level = nested
            level = list(chain.from_iterable(level))
        leaves.update(level)
    return leaves - {None}


def _coverage_warnings(history: History, model: Model, *, is_whole: bool) -> list[str]:
    """Warns if none or only a few of the operations, the reads or the updates succeeded.

    A "valid" verdict on such a history says little about the store.
    """
    totals, successes = _count_by_function(history)
    succeeded = {f for f, count in successes.items() if count}
    functions = history.functions()
    reads = _READS.intersection(functions)
    lacks_reads = not succeeded or (bool(reads) and reads.isdisjoint(succeeded))
    if functions and lacks_reads and not any(op.type == FAIL and model.observes(op) for op in history):
        if succeeded:
            return [f"no {min(reads)} succeeded, so nothing was tested"]
        return ["no operation succeeded, so nothing was tested"]
    updates = [f for f in functions if f not in _OBSERVATIONS]
    if updates and succeeded.isdisjoint(updates):
        outcome = "succeeded"
        if any(op.type == INFO and op.f in updates for op in history):
            outcome = "was acknowledged"
        return [f"no {' or '.join(updates)} {outcome}, so the verdict says little about updates"]
    if (
        updates in (["write"], ["put"])
        and not model.fields
        and all(op.value is None for op in history if op.f in updates)
    ):
        return [f"no {updates[0]} has a value, so a store that lost them all would pass too"]
    if updates == ["txn"]:
        has_successful_write = any(op.type == OK and _may_write(op) for op in history)
        if not has_successful_write and any(map(_may_write, history)):
            return ["no transaction that writes succeeded, so the verdict says little about updates"]
    warnings = _warn_of_few_successes(history, model, totals, successes)
    if is_whole:
        warnings += [f"no {f} succeeded, of {totals[f]:,} tried" for f in functions if f not in succeeded]
    return warnings


def _count_by_function(history: History) -> tuple[Counter[str], Counter[str]]:
    """Counts all operations, and those that succeeded."""
    if isinstance(history.operations, ColumnarOperations):
        columns = history.columns
        totals, successes = (
            Counter(dict(zip(columns.names, np.bincount(codes).tolist(), strict=False)))
            for codes in (columns.f, columns.f[columns.type == OK_CODE])
        )
    else:
        totals, successes = Counter(op.f for op in history), Counter(op.f for op in history if op.type == OK)
    return totals, successes


def _warn_of_few_successes(history: History, model: Model, totals: Counter[str], successes: Counter[str]) -> list[str]:
    """A refusal that says something about the state, such as that of a cas, is as good as a success."""
    for noun, functions in {"operations": set(totals), "updates": set(totals) - _OBSERVATIONS, "reads": _READS}.items():
        total, succeeded = (sum(counts[f] for f in functions) for counts in (totals, successes))
        if total < _MIN_OPERATIONS or succeeded > _FEW_SHARE * total:
            continue
        refused = sum(op.f in functions and op.type == FAIL and model.observes(op) for op in history)
        if succeeded + refused <= _FEW_SHARE * total:
            return [f"only {succeeded:,} of {total:,} {noun} succeeded, so the verdict says little"]
    return []


def _may_write(transaction: Op) -> bool:
    """Returns whether the transaction might write. If its value is not a list of steps, it is assumed to write."""
    if not isinstance(transaction.value, list | tuple):
        return True
    return not all(isinstance(mop, list | tuple) and mop and str(mop[0]) in READS for mop in transaction.value)


def _key_type_warnings(history: History) -> list[str]:
    return [
        f"keys {format_frozen_value(first)} and {format_frozen_value(key)} are different keys: types are never "
        "converted"
        for key, first in islice(find_lookalike_keys(history).items(), 1)
    ]


def find_lookalike_keys(history: History) -> dict[Hashable, Hashable]:
    """Maps each key such as "1" to the first key that differs from it only in type, such as 1."""
    if isinstance(history.operations, ColumnarOperations):
        columns = history.columns
        keys: Iterable[Hashable] = (columns.values.frozen_value(code) for code in list_distinct_codes(columns.key))
    else:
        keys = {op.key: None for op in history}
    keys_by_text: dict[str, Hashable] = {}
    lookalikes: dict[Hashable, Hashable] = {}
    for key in keys:
        if isinstance(key, int | float | str):
            first = keys_by_text.setdefault(stringify_value_ignoring_type(key), key)
            if first != key:
                lookalikes[key] = first
    return lookalikes


def iter_nested_scalars(value: Any) -> Iterator[Hashable]:
    """Yields the numbers, strings and booleans in a nested value, but not the keys of maps, which JSON makes strings.

    Each is converted with `freeze`, because Python would otherwise treat True and 1 as equal.
    """
    if isinstance(value, Mapping):
        value = list(value.values())
    if isinstance(value, list | tuple | set | frozenset):
        for item in value:
            yield from iter_nested_scalars(item)
    elif isinstance(value, int | float | str):
        yield freeze(value)

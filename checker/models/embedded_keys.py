"""Handles histories that record the key as part of an operation's value, instead of in a separate field.

For example, a write with the value ["x", 5] writes 5 to the key "x". A read of that key is invoked with "x" or ["x",
nil].
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import Any

import msgspec

from ..history import OK, ColumnarOperations, History, HistoryError, Op, freeze
from ..value_interning import short_repr
from .base import Model, needs_whole_history
from .history_warnings import iter_nested_scalars
from .user_model_validation import is_builtin_model

_READS = frozenset({"read", "get"})
_LOOKUPS = _READS | frozenset({"delete", "dequeue", "pop"})
"""These functions take no argument. If such a lookup has a value anyway, the value is its key."""


def split_keys_from_values(history: History) -> History:
    """Splits values such as ["x", 5] into the key "x" and the value 5.

    The history is changed only if all of its operations record their key inside their value.
    """
    functions = _LOOKUPS.intersection(history.functions())
    if not functions:
        return history
    first_lookup = next((op for op in history if op.f in functions), None)
    if first_lookup is None or first_lookup.value is None or first_lookup.key is not None:
        return history
    operations = list(history)
    lookups = [op for op in operations if op.f in functions]
    updates = [op for op in operations if op.f not in functions]
    if not all(map(_is_lookup_by_key, lookups)) or not any(map(may_have_key_in_value, lookups)):
        return history
    if not updates or not all(map(_has_embedded_key, updates)) or _are_pairs_plain_values(lookups, updates):
        return history
    keyed_history = History(map(_split_key, operations))
    keyed_history.warnings = history.warnings
    return keyed_history


def may_have_key_in_value(op: Op) -> bool:
    """Returns whether this is a lookup that could make `split_keys_from_values` split its history."""
    if op.f not in _LOOKUPS or not _is_lookup_by_key(op):
        return False
    is_jepsen_read = op.f == "read" and isinstance(op.value, list | tuple) and len(op.value) == 2
    return is_jepsen_read or _has_argument_distinct_from_result(op)


def _are_pairs_plain_values(lookups: Sequence[Op], updates: Sequence[Op]) -> bool:
    """Returns True if write(["x", 5]) stores the whole list in this history, rather than storing 5 under the key "x".

    Two conditions must hold:

    - Some read returned a list that does not start with the key that was read. For example, read("y") returned
      ["x", 5].
    - Every non-null result of a read equals a whole list that was written.
    """
    written = {freeze(op.value) for op in updates}
    responses: set[tuple[Hashable, Any]] = {
        (freeze(_lookup_key(op)), freeze(op.result)) for op in lookups if op.type == OK and op.result is not None
    }
    return all(result in written for _, result in responses) and any(result[0] != key for key, result in responses)


def has_keyed_and_unkeyed_operations(history: History) -> bool:
    """Returns whether some operations have a key and others do not."""
    if isinstance(history.operations, ColumnarOperations):
        return bool(history.columns.key.any()) and not history.columns.key.all()
    return len({op.key is None for op in history}) > 1


def require_keys_on_reads(history: History, model: Model) -> None:
    """Raises `HistoryError` if some reads lack a key, although all other operations have one."""
    if not is_builtin_model(model) or needs_whole_history(type(model)):
        return
    functions = _READS.intersection(history.functions())
    if functions and has_keyed_and_unkeyed_operations(history):
        keyless = [op for op in history if op.key is None]
        if all(op.f in functions for op in keyless):
            raise HistoryError(
                f"{keyless[0].f} of process {keyless[0].process} has no key, while other operations have one: "
                "give each read the key that it reads",
                keyless[0].line,
            )


def reject_reads_with_key_in_value_field(history: History, model: Model) -> None:
    """Raises `HistoryError` if reads seem to name different keys, although the history has no `key` field.

    For example, a history has read("x") and read("y"), and "x" and "y" never occur as values. They are then probably
    keys. The checker has treated all keys as one register, which can make a correct history look invalid.

    Call this before reporting that a history is invalid.
    """
    first_read = next((op for op in history if op.f in _READS), None)
    if not is_builtin_model(model) or first_read is None or first_read.value is None:
        return
    if any(op.key is not None for op in history):
        return
    reads_by_argument: dict[Hashable, Op] = {}
    values: set[Hashable] = set()
    for op in history:
        if op.f not in _READS:
            values.update(iter_nested_scalars(op.value))
            continue
        values.update(iter_nested_scalars(op.result))
        if _is_lookup_by_key(op) and _has_argument_distinct_from_result(op):
            reads_by_argument[freeze(op.value)] = op
    if len(reads_by_argument) > 1 and values.isdisjoint(reads_by_argument):
        first, second, *_ = reads_by_argument.values()
        raise HistoryError(
            f"reads ask for {short_repr(first.value)} and {short_repr(second.value)}, "
            'and the other operations do not name their key: put the keys into a field "key"',
            second.line,
        )


def _has_argument_distinct_from_result(op: Op) -> bool:
    """Returns whether a successful read has an argument that differs from its result, and so may be a key.

    Some test clients just copy a read's result into its argument. Such an argument is not a key.
    """
    return op.type == OK and op.value is not None and freeze(op.value) != freeze(op.result)


def _is_lookup_by_key(op: Op) -> bool:
    return op.key is None and isinstance(_lookup_key(op), int | str)


def _lookup_key(op: Op) -> Any:
    """Returns the key from a read's argument, which is the key itself, [key] or [key, nil]."""
    if isinstance(op.value, list | tuple) and op.value and list(op.value[1:]) in ([], [None]):
        return op.value[0]
    return op.value


def _has_embedded_key(op: Op) -> bool:
    value = op.value
    if op.key is not None or not isinstance(value, list | tuple) or len(value) not in {2, 3}:
        return False
    is_plain_cas = op.f == "cas" and len(value) == 2 and not isinstance(value[1], list | tuple)
    return isinstance(value[0], int | str) and not is_plain_cas


def _split_key(op: Op) -> Op:
    if op.f in _LOOKUPS:
        key = freeze(_lookup_key(op))
        value = None
    else:
        key = freeze(op.value[0])
        value = _strip_key(op.value)
    result: Any = op.result
    if isinstance(result, list | tuple) and len(result) in {2, 3} and freeze(result[0]) == key:
        result = _strip_key(result)
    return msgspec.structs.replace(op, key=key, value=value, result=result)


def _strip_key(items: Sequence[Any]) -> Any:
    """Removes the key from a list: [key, value] becomes value, and [key, expected, new] becomes [expected, new]."""
    if len(items) == 2:
        return items[1]
    return items[1:]

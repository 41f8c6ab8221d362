"""Values that hold keys: ["x", 5] is written, and a read that asks for "x", or for ["x", nil], gives 5."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import Any

import msgspec

from ..history import OK, ColumnarOperations, History, HistoryError, Op, freeze
from ..values import short_repr
from .base import Model, needs_whole_history
from .user_model_guard import is_builtin_model
from .warnings import scalar_leaves

_READS = frozenset({"read", "get"})
_ASKING = _READS | frozenset({"delete", "dequeue", "pop"})
"""Functions that need no value: one that has any names a key by it."""


def split_keys_from_values(history: History) -> History:
    """The history with the keys out of its values, where operations that ask for something name a key alone; else the same one."""
    functions = _ASKING.intersection(history.functions())
    first = next((op for op in history if op.f in functions), None) if functions else None
    if first is None or first.value is None or first.key is not None:
        return history
    operations = list(history)
    asking = [op for op in operations if op.f in functions]
    others = [op for op in operations if op.f not in functions]
    named = all(map(_names_a_key, asking)) and any(map(_asks, asking))
    if not others or not named or not all(map(_holds_a_key, others)) or _are_values(asking, others):
        return history
    apart = History(map(_apart, operations))
    apart.warnings = history.warnings
    return apart


def _are_values(asking: Sequence[Op], others: Sequence[Op]) -> bool:
    """Whether reads gave the pairs as they were written, and not those of the keys that they seem to name: these are something else."""
    written = {freeze(op.value) for op in others}
    answers: set[tuple[Hashable, Any]] = {
        (freeze(_key(op)), freeze(op.result)) for op in asking if op.type == OK and op.result is not None
    }
    return all(answer in written for _, answer in answers) and any(answer[0] != key for key, answer in answers)


def has_partial_keys(history: History) -> bool:
    """Whether some operations have a key and others have none."""
    if isinstance(history.operations, ColumnarOperations):
        return bool(history.columns.key.any()) and not history.columns.key.all()
    return len({op.key is None for op in history}) > 1


def require_keys_on_reads(history: History, model: Model) -> None:
    """Raises `HistoryError` where reads ask for none of several keys, and nothing says which one."""
    if not is_builtin_model(model) or needs_whole_history(type(model)):
        return
    functions = _READS.intersection(history.functions())
    if functions and has_partial_keys(history):
        keyless = [op for op in history if op.key is None]
        if all(op.f in functions for op in keyless):
            raise HistoryError(
                f"{keyless[0].f} of process {keyless[0].process} has no key, while other operations have one: give each read the key that it reads",
                keyless[0].line,
            )


def reject_implicit_keys(history: History, model: Model) -> None:
    """Raises `HistoryError` where an invalid history has no keys, and its reads ask for several things that may be keys, as they are no values."""
    first = next((op for op in history if op.f in _READS), None)
    if not is_builtin_model(model) or first is None or first.value is None or any(op.key is not None for op in history):
        return
    asked = {freeze(op.value): op for op in history if op.f in _READS and _names_a_key(op) and _asks(op)}
    values = {value for op in history for value in scalar_leaves(op.result if op.f in _READS else op.value)}
    if len(asked) > 1 and not values & asked.keys():
        one, other = [*asked.values()][:2]
        raise HistoryError(
            f"reads ask for {short_repr(one.value)} and {short_repr(other.value)}, and nothing says which of them other operations are of: "
            'put the keys into a field "key"',
            other.line,
        )


def _asks(op: Op) -> bool:
    """Whether a value was asked for by another one: some recorders give invocations the value that was answered."""
    return op.type == OK and op.value is not None and freeze(op.value) != freeze(op.result)


def _names_a_key(op: Op) -> bool:
    return op.key is None and isinstance(_key(op), int | str)


def _key(op: Op) -> Any:
    """What an operation that asks for something names: a key alone, or [key, nil] as Jepsen's independent keys have it."""
    named = isinstance(op.value, list | tuple) and len(op.value) == 2 and op.value[1] is None
    return op.value[0] if named else op.value


def _holds_a_key(op: Op) -> bool:
    value = op.value
    if op.key is not None or not isinstance(value, list | tuple) or len(value) not in {2, 3}:
        return False
    expected_and_new = op.f == "cas" and len(value) == 2 and not isinstance(value[1], list | tuple)
    return isinstance(value[0], int | str) and not expected_and_new


def _apart(op: Op) -> Op:
    key, value = (_key(op), None) if op.f in _ASKING else (op.value[0], _rest(op.value))
    answer: Any = op.result
    if isinstance(answer, list | tuple) and len(answer) in {2, 3} and freeze(answer[0]) == freeze(key):
        answer = _rest(answer)
    return msgspec.structs.replace(op, key=freeze(key), value=value, result=answer)


def _rest(value: Sequence[Any]) -> Any:
    """What stands behind the key: a value, or the two of a cas."""
    return value[1] if len(value) == 2 else value[1:]

"""Detects violations that come from a client mixing up numbers and numeric strings.

The checker never converts values: 6 and "6" are different, and a client that mixes them up causes a violation. If that
is the only problem, the explanation says so, which saves the user from looking for a bug in the store.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from .. import algorithms
from ..budget import BudgetMeter
from ..history import Op
from ..models.base import Model
from ..models.history_warnings import iter_nested_scalars
from ..models.revisions.etcd import EtcdModel
from ..models.revisions.versioned import Versioned
from ..subhistories import SelectedOperations
from ..value_interning import Truth
from ..verdict import Valid
from . import text_formatting


def detect_number_string_mixup(
    model: Model, impossible_op: Op, all_ops: Sequence[Op], meter: BudgetMeter
) -> str | None:
    """Describes a value that was written as one type and read back as another, or returns None if there is none.

    The description also says whether the mismatch is the history's only problem. To find out, the history is checked
    again with strings such as "7" converted to integers.
    """
    if isinstance(model, EtcdModel | Versioned):
        # Do not look for type mismatches if responses also contain version numbers, as in etcd. If a client writes the
        # string "6" and a response has version 6, the string would seem to have been read back as a number.
        return None
    mismatch = _find_mismatch(impossible_op, all_ops)
    if mismatch is None:
        return None
    written, observed = mismatch
    text = (
        f"{text_formatting.format_value(written)} was written as {_describe_type(written)} and read back as "
        f"{_describe_type(observed)}, which are different values: values are never converted here"
    )
    converted = [_parse_integers_in_operation(op) for op in all_ops]
    if model.init == _parse_integers(model.init) and isinstance(
        algorithms.check_object_linearizability(model, converted, meter), Valid
    ):
        return f"{text}. If they were, this object would be linearizable: the type mismatch is its only problem"
    return text


def _find_mismatch(impossible: Op, all_ops: Sequence[Op]) -> tuple[Any, Any] | None:
    """Looks for a value that was written with one type and read back with another, such as 6 and "6".

    Returns the written and the observed value, or None.
    """
    expected = None
    if impossible.f == "cas" and isinstance(impossible.value, list | tuple):
        expected = impossible.value[0]
    observed_by_counterpart = {}
    for observed in iter_nested_scalars([impossible.result, impossible.error, expected]):
        counterpart = _swap_number_and_string(observed)
        if counterpart is not None:
            observed_by_counterpart[counterpart] = observed
    if not observed_by_counterpart:
        return None
    # Fast path: if a read returned "6" but 6 occurs nowhere in the history, there is no type mismatch. Looking that up
    # in the table of distinct values avoids creating an `Op` for every operation.
    if isinstance(all_ops, SelectedOperations) and not any(
        map(all_ops.columns.values.may_contain, observed_by_counterpart)
    ):
        return None

    arguments = (op.value for op in all_ops if op is not impossible or op.f != "cas")
    written = {leaf for argument in arguments for leaf in iter_nested_scalars(argument)}
    for counterpart, observed in observed_by_counterpart.items():
        if counterpart in written and observed not in written:
            return counterpart, observed
    return None


def _swap_number_and_string(leaf: Any) -> Any:
    """Converts a numeric string to a number and a number to a string. Returns None for booleans and other strings."""
    if isinstance(leaf, Truth):
        return None
    if not isinstance(leaf, str):
        return str(leaf)
    number = _parse_integers(leaf)
    if isinstance(number, str):
        return None
    return number


def _parse_integers(value: Any) -> Any:
    """Recursively converts strings that are integers in canonical form, such as "-7" but not "07", to numbers."""
    if isinstance(value, str):
        digits = value.removeprefix("-")
        if digits.isascii() and digits.isdigit() and str(int(value)) == value:
            return int(value)
    elif isinstance(value, Mapping):
        return {name: _parse_integers(item) for name, item in value.items()}
    elif isinstance(value, list | tuple):
        return type(value)(_parse_integers(item) for item in value)
    return value


def _parse_integers_in_operation(op: Op) -> Op:
    return msgspec.structs.replace(
        op, value=_parse_integers(op.value), result=_parse_integers(op.result), error=_parse_integers(op.error)
    )


def _describe_type(leaf: Any) -> str:
    if isinstance(leaf, str):
        return "a string"
    return "a number"

"""Mixed-up types: whether an object would be linearizable if numbers in strings counted as numbers.

Values are never converted: 6 and "6" are different values, and a client that mixes them gets a violation. But if that is the whole
violation, the explanation says so, and nobody has to look for a fault in the store.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from .. import algorithms
from ..budget import BudgetMeter
from ..by_key import SelectedOperations
from ..history import Op
from ..models.base import Model
from ..models.etcd import Etcd
from ..models.versioned import Versioned
from ..models.warnings import scalar_leaves
from ..values import Truth
from ..verdict import Valid
from . import phrases


def says(model: Model, impossible: Op, everything: Sequence[Op], meter: BudgetMeter) -> str:
    """A sentence, if some value was asked in one type and answered in another; empty if none was.

    Whether that is all is found out by a check of the converted operations.
    """
    if isinstance(model, Etcd | Versioned):
        return ""  # their versions are numbers, whatever the values are
    pair = _mixed(impossible, everything)
    if pair is None:
        return ""
    asked, answered = pair
    text = (
        f"{phrases.format_value(asked)} was written as {_kind(asked)} and read back as {_kind(answered)}, which are different "
        "values: values are never converted here"
    )
    converted = [_converted(op) for op in everything]
    if model.init == _plain(model.init) and isinstance(algorithms.decide(model, converted, meter), Valid):
        return f"{text}. If they were, this object would be linearizable: types are all that is wrong with it"
    return text


def _mixed(impossible: Op, everything: Sequence[Op]) -> tuple[Any, Any] | None:
    """A value that was asked, and the same in another type that the operation met and that nobody asked."""
    expected = impossible.value[0] if impossible.f == "cas" and isinstance(impossible.value, list | tuple) else None
    met = scalar_leaves([impossible.result, impossible.error, expected])
    twins = {twin: leaf for leaf in met if (twin := _twin(leaf)) is not None}
    if not twins or (
        isinstance(everything, SelectedOperations) and not any(map(everything.columns.values.may_contain, twins))
    ):
        return None
    others = (op.value for op in everything if op is not impossible or op.f != "cas")
    asked = {leaf for value in others for leaf in scalar_leaves(value)}
    return next(((twin, leaf) for twin, leaf in twins.items() if twin in asked and leaf not in asked), None)


def _twin(leaf: Any) -> Any:
    """The number for a string that is one, and the other way round; None for what has no twin."""
    if isinstance(leaf, Truth):
        return None
    if not isinstance(leaf, str):
        return str(leaf)
    number = _plain(leaf)
    return None if isinstance(number, str) else number


def _plain(value: Any) -> Any:
    """The value with strings that are whole numbers, written as these are, as numbers."""
    if isinstance(value, str):
        digits = value.removeprefix("-")
        return int(value) if digits.isascii() and digits.isdigit() and str(int(value)) == value else value
    if isinstance(value, Mapping):
        return {name: _plain(item) for name, item in value.items()}
    return type(value)(_plain(item) for item in value) if isinstance(value, list | tuple) else value


def _converted(op: Op) -> Op:
    return msgspec.structs.replace(op, value=_plain(op.value), result=_plain(op.result), error=_plain(op.error))


def _kind(leaf: Any) -> str:
    return "a string" if isinstance(leaf, str) else "a number"

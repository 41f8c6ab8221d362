"""Splits a history into objects, which are the parts that can be checked independently.

An object is usually one key, but `Model.partition` can define it otherwise. A large history that is stored as arrays is
split without creating an `Op` for each operation.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import overload

import numpy as np

from .history import ColumnarOperations, History, Op, renumber_ops_for_selected_rows
from .history_columns import Columns, list_distinct_codes
from .models.base import Model, needs_whole_history
from .models.embedded_keys import has_keyed_and_unkeyed_operations
from .models.user_model_validation import get_validated_partition_key, is_builtin_model
from .value_interning import Integers

_MIN_OPS_FOR_COLUMNS = 200
"""The minimum number of operations for splitting a history as arrays. With fewer, `Op` objects are faster."""


class SelectedOperations(Sequence[Op]):
    """A sequence of `Op` objects that are created on demand from a history stored as arrays.

    `rows` selects the operations. None selects all of them.
    """

    def __init__(self, history_columns: Columns, inexact_ops: Mapping[int, Op], rows: Integers | None) -> None:
        self.history_columns = history_columns
        self._inexact_ops = inexact_ops
        self._rows = rows
        if rows is None:
            self._length = len(history_columns)
        else:
            self._length = len(rows)

    @property
    def columns(self) -> Columns:
        """The selected operations as arrays, with one array per field."""
        if self._rows is None:
            return self.history_columns
        return self.history_columns.take(self._rows)

    @property
    def rows(self) -> Integers:
        """The row numbers of the selected operations in the whole history."""
        if self._rows is None:
            return np.arange(len(self.history_columns), dtype=np.int64)
        return self._rows

    @property
    def returned(self) -> Integers:
        """The event number at which each operation returned.

        This is cheaper than `columns.returned`, which would copy all the other arrays too.
        """
        if self._rows is None:
            return self.history_columns.returned
        return self.history_columns.returned[self._rows]

    @property
    def is_exact(self) -> bool:
        """True if converting the history's operations to columns lost no information."""
        return not self._inexact_ops

    def operations_at(self, indices: Integers) -> tuple[Op, ...]:
        """Returns the operations at the given indices of this sequence, in the order of `indices`."""
        rows = indices
        if self._rows is not None:
            rows = self._rows[indices]
        return tuple(
            ColumnarOperations(self.history_columns.take(rows), renumber_ops_for_selected_rows(self._inexact_ops, rows))
        )

    def __len__(self) -> int:
        return self._length

    @overload
    def __getitem__(self, index: int) -> Op: ...
    @overload
    def __getitem__(self, index: slice) -> Sequence[Op]: ...
    def __getitem__(self, index: int | slice) -> Op | Sequence[Op]:
        if isinstance(index, slice):
            return self.operations_at(np.arange(len(self), dtype=np.int64)[index])
        if not -len(self) <= index < len(self):
            raise IndexError(f"operation {index} of {len(self)}")
        return self.operations_at(np.array([index % len(self)]))[0]

    def __iter__(self) -> Iterator[Op]:
        if self._rows is None:
            return iter(ColumnarOperations(self.history_columns, self._inexact_ops))
        return iter(self.operations_at(np.arange(len(self), dtype=np.int64)))


def concatenate_per_key_operations(objects: Sequence[SelectedOperations]) -> tuple[Columns, Integers]:
    """Joins the operations of several keys of one history into a single table.

    Also returns an array that gives, for each row, the index in `objects` that the row came from.
    """
    rows_by_object = [operations.rows for operations in objects]
    object_indices = np.repeat(np.arange(len(objects)), [len(rows) for rows in rows_by_object])
    return objects[0].history_columns.take(np.concatenate(rows_by_object)), object_indices


def is_user_model_without_partition_method(model: Model) -> bool:
    """Checks whether a model is user-defined and does not say how to split a history by key (`Model.partition`).

    The state of such a model may describe one key or all keys, and the checker cannot tell which.
    """
    return (
        type(model).partition is Model.partition
        and not is_builtin_model(model)
        and not needs_whole_history(type(model))
    )


def find_keyless_operation_name(history: History, model: Model) -> str | None:
    """Returns the name of a keyless operation, such as "clear", that prevents checking each key separately.

    Such an operation may affect every key. Returns None unless both of these are true:

    - The history has operations with a key and operations without one.
    - The model is user-defined and has no `partition` method.
    """
    if not is_user_model_without_partition_method(model) or not has_keyed_and_unkeyed_operations(history):
        return None
    return next(op.f for op in history if op.key is None)


def split_into_independent_objects(history: History, model: Model) -> dict[Hashable, Sequence[Op]]:
    """Returns the operations of each object. The objects are in order of first appearance."""
    if find_keyless_operation_name(history, model):
        return {None: history.operations}
    is_columnar = isinstance(history.operations, ColumnarOperations) and len(history) >= _MIN_OPS_FOR_COLUMNS
    if is_columnar and type(model).partition is Model.partition:
        return _split_columns_by_key(history.columns, history.kept)
    ops_by_object: dict[Hashable, list[Op]] = {}
    for op in history:
        ops_by_object.setdefault(get_validated_partition_key(model, op), []).append(op)
    return dict(ops_by_object)


def _split_columns_by_key(columns: Columns, inexact_ops: Mapping[int, Op]) -> dict[Hashable, Sequence[Op]]:
    key_codes = list_distinct_codes(columns.key)
    decode_key = columns.values.frozen_value
    if len(key_codes) <= 1:
        return {decode_key(code): SelectedOperations(columns, inexact_ops, None) for code in key_codes}
    # NumPy sorts integers of up to 16 bits in linear time.
    index_by_code = np.zeros(key_codes[-1] + 1, dtype=np.min_scalar_type(len(key_codes)))
    index_by_code[key_codes] = np.arange(len(key_codes))
    key_indices = index_by_code[columns.key]
    rows_by_key = np.split(np.argsort(key_indices, kind="stable"), np.cumsum(np.bincount(key_indices))[:-1])
    return {
        decode_key(key_codes[index]): SelectedOperations(columns, inexact_ops, rows_by_key[index])
        for index in np.argsort([rows[0] for rows in rows_by_key])
    }

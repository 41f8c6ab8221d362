"""The objects of a history: which operations belong to each, kept as rows of its columns where it has columns."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import overload

import numpy as np

from .columns import Columns
from .history import ColumnarOperations, History, Op
from .models.base import Model, needs_whole_history
from .models.embedded_keys import has_partial_keys
from .models.user_model_guard import is_builtin_model, partition_key
from .values import Integers

_MIN_OPS_FOR_COLUMNS = 200
"""Smaller histories are quicker handled as operations."""


class SelectedOperations(Sequence[Op]):
    """Some operations of a history that is kept as columns, in its order; an operation is made when it is asked for."""

    def __init__(self, columns: Columns, kept: Mapping[int, Op], rows: Integers | None) -> None:
        self.history_columns = columns  # of the whole history
        self._kept, self._rows = kept, rows
        self._size = len(columns) if rows is None else len(rows)

    @property
    def columns(self) -> Columns:
        """The columns of these operations alone."""
        return self.history_columns if self._rows is None else self.history_columns.take(self._rows)

    @property
    def rows(self) -> Integers:
        """Where these operations stand in the history."""
        return np.arange(len(self.history_columns), dtype=np.int64) if self._rows is None else self._rows

    @property
    def returned(self) -> Integers:
        """Their returns alone, without the other columns."""
        return self.history_columns.returned if self._rows is None else self.history_columns.returned[self._rows]

    @property
    def is_exact(self) -> bool:
        """Whether columns hold all of the history's operations exactly."""
        return not self._kept

    def operations_at(self, places: Integers) -> tuple[Op, ...]:
        """The operations in these places, in the order given."""
        rows = places if self._rows is None else self._rows[places]
        kept = {place: self._kept[row] for place, row in enumerate(rows.tolist()) if row in self._kept}
        return tuple(ColumnarOperations(self.history_columns.take(rows), kept))

    def __len__(self) -> int:
        return self._size

    @overload
    def __getitem__(self, place: int) -> Op: ...
    @overload
    def __getitem__(self, place: slice) -> Sequence[Op]: ...
    def __getitem__(self, place: int | slice) -> Op | Sequence[Op]:
        if isinstance(place, slice):
            return self.operations_at(np.arange(len(self), dtype=np.int64)[place])
        if not -len(self) <= place < len(self):
            raise IndexError(f"operation {place} of {len(self)}")
        return self.operations_at(np.array([place % len(self)]))[0]

    def __iter__(self) -> Iterator[Op]:
        if self._rows is None:
            return iter(ColumnarOperations(self.history_columns, self._kept))
        return iter(self.operations_at(np.arange(len(self), dtype=np.int64)))


def concatenate_objects(objects: Sequence[SelectedOperations]) -> tuple[Columns, Integers]:
    """The columns of several objects of one history, one behind the other, and the number of the object of each row."""
    rows = [each.rows for each in objects]
    owners = np.repeat(np.arange(len(rows)), [len(each) for each in rows])
    return objects[0].history_columns.take(np.concatenate(rows)), owners


def has_unspecified_partition(model: Model) -> bool:
    """Whether this is a user's own model that does not say what its objects are: `step` may know one key, or all."""
    return (
        type(model).partition is Model.partition
        and not is_builtin_model(model)
        and not needs_whole_history(type(model))
    )


def find_keyless_function(history: History, model: Model) -> str:
    """The function of an operation without a key where others have one, so that it concerns all; empty if there is none, or if the model knows."""
    if not has_unspecified_partition(model) or not has_partial_keys(history):
        return ""
    return next(op.f for op in history if op.key is None)


def split_by_object(history: History, model: Model) -> dict[Hashable, Sequence[Op]]:
    """The operations of each object, the objects in the order in which they first appear."""
    if find_keyless_function(history, model):
        return {None: history.operations}
    columnar = isinstance(history.operations, ColumnarOperations) and len(history) >= _MIN_OPS_FOR_COLUMNS
    if not columnar or type(model).partition is not Model.partition:
        grouped: dict[Hashable, list[Op]] = {}
        for op in history:
            grouped.setdefault(partition_key(model, op), []).append(op)
        return dict(grouped)
    columns, kept = history.columns, history.kept
    keys, first, places = np.unique(columns.key, return_index=True, return_inverse=True)
    if len(keys) <= 1:
        return {columns.values.frozen_value(int(key)): SelectedOperations(columns, kept, None) for key in keys}
    rows = np.split(np.argsort(places, kind="stable"), np.cumsum(np.bincount(places))[:-1])
    return {
        columns.values.frozen_value(int(keys[at])): SelectedOperations(columns, kept, rows[at])
        for at in np.argsort(first)
    }

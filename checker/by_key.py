"""The objects of a history: which operations belong to each, kept as rows of its columns where it has columns."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import overload

import numpy as np

from .columns import Columns
from .history import History, Op, Operations
from .models.base import Model, looks_at_whole_histories
from .models.keyed import some_lack_keys
from .models.user_model_guard import is_ours, object_of
from .values import Integers

_WORTH_IT = 200
"""Smaller histories are quicker handled as operations."""


class Selected(Sequence[Op]):
    """Some operations of a history that is kept as columns, in its order; an operation is made when it is asked for."""

    def __init__(self, columns: Columns, kept: Mapping[int, Op], rows: Integers | None) -> None:
        self.history = columns  # of the whole history
        self._kept, self._rows = kept, rows
        self._size = len(columns) if rows is None else len(rows)

    @property
    def columns(self) -> Columns:
        """The columns of these operations alone."""
        return self.history if self._rows is None else self.history.take(self._rows)

    @property
    def rows(self) -> Integers:
        """Where these operations stand in the history."""
        return np.arange(len(self.history), dtype=np.int64) if self._rows is None else self._rows

    @property
    def returned(self) -> Integers:
        """Their returns alone, without the other columns."""
        return self.history.returned if self._rows is None else self.history.returned[self._rows]

    @property
    def exact(self) -> bool:
        """Whether columns hold all of the history's operations exactly."""
        return not self._kept

    def pick(self, places: Integers) -> tuple[Op, ...]:
        """The operations in these places, in the order given."""
        rows = places if self._rows is None else self._rows[places]
        kept = {place: self._kept[row] for place, row in enumerate(rows.tolist()) if row in self._kept}
        return tuple(Operations(self.history.take(rows), kept))

    def __len__(self) -> int:
        return self._size

    @overload
    def __getitem__(self, place: int) -> Op: ...
    @overload
    def __getitem__(self, place: slice) -> Sequence[Op]: ...
    def __getitem__(self, place: int | slice) -> Op | Sequence[Op]:
        if isinstance(place, slice):
            return self.pick(np.arange(len(self), dtype=np.int64)[place])
        if not -len(self) <= place < len(self):
            raise IndexError(f"operation {place} of {len(self)}")
        return self.pick(np.array([place % len(self)]))[0]

    def __iter__(self) -> Iterator[Op]:
        if self._rows is None:
            return iter(Operations(self.history, self._kept))
        return iter(self.pick(np.arange(len(self), dtype=np.int64)))


def joined(objects: Sequence[Selected]) -> tuple[Columns, Integers]:
    """The columns of several objects of one history, one behind the other, and the number of the object of each row."""
    rows = [each.rows for each in objects]
    owners = np.repeat(np.arange(len(rows)), [len(each) for each in rows])
    return objects[0].history.take(np.concatenate(rows)), owners


def leaves_objects_open(model: Model) -> bool:
    """Whether this is a user's own model that does not say what its objects are: `step` may know one key, or all."""
    return type(model).partition is Model.partition and not is_ours(model) and not looks_at_whole_histories(type(model))


def over_all_keys(history: History, model: Model) -> str:
    """The function of an operation without a key where others have one, so that it concerns all; empty if there is none, or if the model knows."""
    if not leaves_objects_open(model) or not some_lack_keys(history):
        return ""
    return next(op.f for op in history if op.key is None)


def by_object(history: History, model: Model) -> dict[Hashable, Sequence[Op]]:
    """The operations of each object, the objects in the order in which they first appear."""
    if over_all_keys(history, model):
        return {None: history.operations}
    columnar = isinstance(history.operations, Operations) and len(history) >= _WORTH_IT
    if not columnar or type(model).partition is not Model.partition:
        grouped: dict[Hashable, list[Op]] = {}
        for op in history:
            grouped.setdefault(object_of(model, op), []).append(op)
        return dict(grouped)
    columns, kept = history.columns, history.kept
    keys, first, places = np.unique(columns.key, return_index=True, return_inverse=True)
    if len(keys) <= 1:
        return {columns.values.frozen(int(key)): Selected(columns, kept, None) for key in keys}
    rows = np.split(np.argsort(places, kind="stable"), np.cumsum(np.bincount(places))[:-1])
    return {columns.values.frozen(int(keys[at])): Selected(columns, kept, rows[at]) for at in np.argsort(first)}

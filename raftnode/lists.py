"""Lists that grew by appends. An append costs the same however long the list is, and the shorter list stays as it was.

Values are never changed in place: entries, answers, snapshots and transactions that are undone share them. Copying a list for each new
element would hold up every replica for milliseconds once it has a million. So a grown list consists of pieces, and shares all but
the last one with the list that it grew from.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Any

import msgspec

PIECE = 256
"""Elements of a piece. An append copies the last piece, and every so many appends the references to all pieces."""

_encode = msgspec.json.Encoder().encode


class Grown:
    """An immutable list. Encoders write it as any other list if their `enc_hook` is `list`."""

    __slots__ = ("_first", "_last", "_length", "_pieces", "_size")

    def __init__(
        self, first: list[Any], pieces: tuple[list[Any], ...] = (), last: list[Any] | None = None, size: int = 0
    ) -> None:
        self._first = first  # as a client wrote it, so it is no longer than a request
        self._pieces = pieces  # each full
        self._last = last or []
        self._length = len(first) + len(pieces) * PIECE + len(self._last)
        self._size = size  # of the elements behind `first` in JSON, each with a comma

    @classmethod
    def from_list(cls, elements: list[Any]) -> Grown:
        """The same elements in pieces. This takes as long as the list is, so it is not for a step of the core."""
        pieces = [elements[start : start + PIECE] for start in range(0, len(elements), PIECE)]
        size = sum(len(_encode(piece)) - 1 for piece in pieces)
        last = pieces.pop() if pieces and len(pieces[-1]) < PIECE else []
        return cls([], tuple(pieces), last, size)

    def append(self, element: Any) -> Grown:
        """The list with one element more."""
        size = self._size + len(_encode(element)) + 1
        last = [*self._last, element]
        if len(last) < PIECE:
            return Grown(self._first, self._pieces, last, size)
        return Grown(self._first, (*self._pieces, last), [], size)

    @property
    def size(self) -> int:
        """The bytes of its JSON."""
        return len(_encode(self._first)) + self._size - (not self._first and self._size > 0)

    @property
    def chunks(self) -> Iterator[list[Any]]:
        """All elements in order, in lists none of which is longer than a request can make it."""
        return iter((self._first, *self._pieces, self._last))

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(self.chunks)

    def __reversed__(self) -> Iterator[Any]:
        return chain.from_iterable(map(reversed, (self._last, *reversed(self._pieces), self._first)))

    def __len__(self) -> int:
        return self._length

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Grown | list) and len(self) == len(other) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment] # as a list

    def __repr__(self) -> str:
        return repr(list(self))

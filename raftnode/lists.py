"""Provides `Grown`, an immutable list with cheap appends, for the values that clients append to.

Stored values must be immutable, because log entries, responses, snapshots and transaction rollbacks share them. But
copying a list of a million elements on every append would stall the node for milliseconds. So a `Grown` list consists
of chunks. An append copies only the last chunk, and shares the other chunks with the old list.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Any

import msgspec

CHUNK_LENGTH = 256
"""The number of elements in a full chunk.

An append copies the last chunk. When that chunk becomes full, the append also copies the references to all chunks.
"""

_encode = msgspec.json.Encoder().encode


class Grown:
    """An immutable list with cheap appends. To serialize it with msgspec, pass `enc_hook=list`."""

    __slots__ = ("_appended_bytes", "_full_chunks", "_head", "_length", "_tail")

    def __init__(
        self, head: list[Any], full_chunks: tuple[list[Any], ...] = (), tail: list[Any] | None = None, size: int = 0
    ) -> None:
        # The list is stored in chunks of limited size. The first chunk, `head`, holds the elements that the list was
        # created with. It need not be split, because it came from one client request or one part of a Raft snapshot,
        # and both have a size limit.
        self._head = head
        self._full_chunks = full_chunks
        self._tail = tail or []
        self._length = len(head) + len(full_chunks) * CHUNK_LENGTH + len(self._tail)
        self._appended_bytes = size  # The JSON size of the appended elements in bytes, with one comma for each.

    @classmethod
    def from_list(cls, elements: list[Any]) -> Grown:
        """Builds a chunked list from a plain one. This takes linear time, so do not call it on the event loop."""
        full_chunks = [elements[start : start + CHUNK_LENGTH] for start in range(0, len(elements), CHUNK_LENGTH)]
        size = sum(len(_encode(chunk)) - 1 for chunk in full_chunks)
        tail = []
        if full_chunks and len(full_chunks[-1]) < CHUNK_LENGTH:
            tail = full_chunks.pop()
        return cls([], tuple(full_chunks), tail, size)

    def append(self, element: Any) -> Grown:
        """Returns a new list with `element` at the end."""
        size = self._appended_bytes + len(_encode(element)) + 1
        tail = [*self._tail, element]
        if len(tail) < CHUNK_LENGTH:
            return Grown(self._head, self._full_chunks, tail, size)
        return Grown(self._head, (*self._full_chunks, tail), [], size)

    @property
    def size(self) -> int:
        """Returns the size of the list's JSON encoding in bytes."""
        size = len(_encode(self._head)) + self._appended_bytes
        if not self._head and self._appended_bytes > 0:
            size -= 1  # Each appended element was counted with a comma, but a list's first element needs none.
        return size

    @property
    def chunks(self) -> Iterator[list[Any]]:
        """Returns the elements in consecutive chunks of bounded size."""
        return iter((self._head, *self._full_chunks, self._tail))

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(self.chunks)

    def __reversed__(self) -> Iterator[Any]:
        return chain.from_iterable(map(reversed, (self._tail, *reversed(self._full_chunks), self._head)))

    def __len__(self) -> int:
        return self._length

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Grown | list) and len(self) == len(other) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment] # Unhashable, like a list.

    def __repr__(self) -> str:
        return repr(list(self))

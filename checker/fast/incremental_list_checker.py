"""Checks an append-only list while its history is still growing. This is the online version of `append_only.py`.

The longest list that has been read so far is called the chain. Each new read is compared with the chain, and with the
times at which its elements were appended.

All reads must be prefixes of one *chain* of elements. That forces an order: the reads of length i, the append of
element i + 1, the reads of length i + 1, and so on, and finally the appends that were never read. An operation that
returned before another one was invoked must come first in this order (`append_only.py` has the proof).

Among successful operations, only the return of a read can violate these conditions, and only in the following ways:

- The read disagrees with the chain, contains an element whose append has not been invoked, or contains a duplicate.
- It lacks an element whose append returned before the read was invoked, or before the append of an element that the
  read contains was invoked.
- It is shorter than a read that returned before it was invoked.
- It extends the chain by an element whose append returned before the append of an earlier element was invoked.

A failed append never took effect. If its element has been read, the first read that contained it is the violation. If
an element is appended twice, its position in the chain is ambiguous, and the object cannot be checked online.

The checker keeps the chain and a small record for each append. It keeps the return of a past append only as long as an
open operation was invoked before that return.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Hashable

import msgspec

from ..history import FAIL, INFO, OK, Op, freeze
from ..models.lists import AppendList
from ..search.incremental_linearizability_search import raise_if_not_checkable_online


class DuplicateAppendError(Exception):
    """Raised when an element is appended twice, so that its value no longer determines its position in the list."""


class _InvokedAppend(msgspec.Struct):
    """An append that has been invoked."""

    invoked: int
    returned: int | None = None
    # The element's position in the list, counted from 1. It is 0 until a read has returned the element.
    chain_length: int = 0
    # The first read that returned this element. If the append later fails, this read is the violation.
    first_reader: Op | None = None


class OnlineListChecker:
    """Checks one list incrementally. Call `invoke` and `complete` for each operation, in the order of the events."""

    def __init__(self, model: AppendList) -> None:
        self._model = model
        self.chain: list[Hashable] = list(model.init)
        self._appends: dict[Hashable, _InvokedAppend] = {}
        # The latest event index at which any append was invoked whose element is in `chain`, the longest list read.
        self._latest_chain_invocation = -1
        self._longest_read = len(model.init)
        # The appends that were acknowledged before any read had returned their element, in the order of their returns.
        self._unread_appends: deque[_InvokedAppend] = deque()
        # These two lists describe acknowledged appends that some read has seen: list position and return position.
        # Both lists are sorted, so a binary search can tell whether a read missed an acknowledged append.
        self._chain_lengths: list[int] = []
        self._chain_returns: list[int] = []
        # The keys of the next two dictionaries are the event indices at which operations were invoked.
        # Each running read must return at least this many elements, because an earlier read already did.
        self._min_read_lengths: dict[int, int] = {}
        self._open_ops: dict[int, None] = {}

    def invoke(self, position: int, f: str, value: object) -> None:
        """Records an invocation. Raises `DuplicateAppendError`."""
        self._open_ops[position] = None
        if f == "read":
            self._min_read_lengths[position] = self._longest_read
            return
        element = freeze(value)
        if element in self._appends:
            raise DuplicateAppendError(f"the element {element!r} is appended twice")
        self._appends[element] = _InvokedAppend(position)

    def complete(self, op: Op) -> Op | None:
        """Records the completion of an operation. Returns a read that is now proved wrong, or None if there is none.

        That read is either `op` itself, or an earlier read that returned the element of an append that has now failed.
        Raises `CannotCheckOnlineError`.
        """
        raise_if_not_checkable_online(self._model, op)
        del self._open_ops[op.invoked]
        if op.f == "read":
            min_length = self._min_read_lengths.pop(op.invoked)
            is_violation = op.type == OK and not self._accept_read(op, min_length)
            self._discard_old_returns()
            if is_violation:
                return op
            return None
        append = self._appends[freeze(op.value)]
        if op.type == FAIL:
            del self._appends[freeze(op.value)]
            return append.first_reader
        if op.type == INFO or op.returned is None:
            return None
        append.returned = op.returned
        append.first_reader = None
        if not append.chain_length:
            self._unread_appends.append(append)
        elif not self._chain_lengths or append.chain_length > self._chain_lengths[-1]:
            self._chain_lengths.append(append.chain_length)
            self._chain_returns.append(op.returned)
        return None

    def _accept_read(self, op: Op, min_length: int) -> bool:
        """Adds the read's new elements to the known order of the list. Returns False if the read contradicts earlier
        events.
        """
        elements = [freeze(item) for item in op.result or ()]
        length = len(elements)
        known_length = len(self.chain)
        if length < min_length or elements[:known_length] != self.chain[:length]:
            return False
        for element in elements[known_length:]:
            if not self._extend_chain(element, op):
                return False

        # An append that no read has seen must take effect after this read, and after all appends that were seen.
        # That is impossible if the unseen append returned before one of those operations began.
        unread = self._unread_appends
        while unread and unread[0].chain_length:
            unread.popleft()
        if unread and (unread[0].returned or 0) < max(op.invoked, self._latest_chain_invocation):
            return False

        # This read is stale if it lacks an element whose append had returned before the read began.
        first_missing = bisect_right(self._chain_lengths, length)
        if first_missing < len(self._chain_returns) and self._chain_returns[first_missing] < op.invoked:
            return False
        self._longest_read = max(self._longest_read, length)
        return True

    def _extend_chain(self, element: Hashable, reader: Op) -> bool:
        """Adds an element to the end of the known order (the chain). Returns False if the element cannot come next."""
        append = self._appends.get(element)
        if append is None or append.chain_length:
            return False
        if append.returned is not None and append.returned < self._latest_chain_invocation:
            return False
        self.chain.append(element)
        append.chain_length = len(self.chain)
        self._latest_chain_invocation = max(self._latest_chain_invocation, append.invoked)
        if append.returned is None:
            append.first_reader = reader
            return True
        while self._chain_returns and self._chain_returns[-1] >= append.returned:
            self._chain_lengths.pop()
            self._chain_returns.pop()
        self._chain_lengths.append(append.chain_length)
        self._chain_returns.append(append.returned)
        return True

    def _discard_old_returns(self) -> None:
        """Frees memory by forgetting the return positions of old appends, which are kept to detect stale reads.

        Every running or future read must contain all appends that returned before the oldest running operation began.
        Remembering the newest of these is enough, because a read that contains its element contains the earlier ones
        too.
        """
        oldest_invocation = next(iter(self._open_ops), None)
        if oldest_invocation is None:
            old_count = len(self._chain_returns)
        else:
            old_count = bisect_right(self._chain_returns, oldest_invocation)
        del self._chain_lengths[: max(0, old_count - 1)]
        del self._chain_returns[: max(0, old_count - 1)]

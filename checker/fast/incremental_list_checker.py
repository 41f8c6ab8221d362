"""Checks an append-only list while its history is still growing. This is the online version of `append_only.py`.

The checker remembers the longest list that has been read so far, called the chain. If the chain is [1, 2], the only
possible order is: append(1), the reads of [1], append(2), the reads of [1, 2], and then all unread appends. This works
only if no element is appended twice.

A violation can show up at two kinds of events:

- A read returns. Its result must be a prefix of the chain or extend it, and the order above must respect real time.
- An append fails, although a read has already returned its element.

Memory is needed only for the chain, the running operations, and a small record for each append.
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
    # The first read that returned this element before the append was acknowledged. It is kept so that it can be
    # reported as a violation if the append later fails.
    first_reader: Op | None = None


class OnlineListChecker:
    """Checks one list incrementally. Call `invoke` and `complete` for each operation, in the order of the events."""

    def __init__(self, model: AppendList) -> None:
        self._model = model
        self.chain: list[Hashable] = list(model.init)
        self._appends: dict[Hashable, _InvokedAppend] = {}
        # This is used to detect a skipped append. If append(1) finished before append(2) began, no read may contain 2
        # without 1. So take the appends whose elements have been read, and store the event number at which the last one
        # began. Any append that finished before that event must have been read too.
        self._latest_chain_invocation = -1
        self._longest_read = len(model.init)
        # Appends that were acknowledged before any read saw their element, in the order of acknowledgment.
        self._unread_appends: deque[_InvokedAppend] = deque()
        # These parallel arrays are used to detect stale reads. Entry i says that a read that begins after the event
        # `_chain_returns[i]` must return at least `_chain_lengths[i]` elements, because the append of the last of those
        # was acknowledged at that event. Both arrays are sorted, to allow a binary search.
        self._chain_lengths: list[int] = []
        self._chain_returns: list[int] = []
        # Maps each running read, by the event index of its invocation, to the minimum number of elements that it must
        # return. The minimum is the length of the longest read that had finished when this read began.
        self._min_read_lengths: dict[int, int] = {}
        # The event indices at which the running operations were invoked, oldest first.
        self._open_ops: dict[int, None] = {}

    def invoke(self, position: int, f: str, value: object) -> None:
        """Records an invocation. Raises `DuplicateAppendError` if the element has been appended before."""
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

        If `op` is a read, the wrong read is `op` itself. If `op` is a failed append, the wrong read is an earlier one
        that saw the appended element.

        Raises `CannotCheckOnlineError` if the operation cannot be checked incrementally.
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
        """Checks a completed read, and records any new elements that it shows.

        Returns False if the read contradicts earlier events.
        """
        elements = [freeze(item) for item in op.result or ()]
        length = len(elements)
        known_length = len(self.chain)
        # The read must not be shorter than a read that finished before it began. It must also agree with the longest
        # list read so far.
        if length < min_length or elements[:known_length] != self.chain[:length]:
            return False
        for element in elements[known_length:]:
            if not self._extend_chain(element, op):
                return False

        # Check that no acknowledged append was skipped. If no read has returned X so far, append(X) must take effect
        # after this read and after the appends of all elements read so far. That is impossible if append(X) returned
        # before one of those operations began. It is enough to test the X that was acknowledged first.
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
        # Reject an element that no client has appended, or that is already in the list.
        if append is None or append.chain_length:
            return False
        # Reject the element if its position contradicts real time: it follows an element X in the list, but its append
        # finished before append(X) began.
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
        """Frees memory by discarding acknowledgment times that are no longer needed to detect stale reads.

        Suppose that the list is [1, 2, 3], and all three appends were acknowledged before any running operation began.
        Every read from now on must contain all three elements. But a read that contains 3 also contains 1 and 2, so
        only the acknowledgment time of 3 is kept.
        """
        oldest_invocation = next(iter(self._open_ops), None)
        if oldest_invocation is None:
            old_count = len(self._chain_returns)
        else:
            old_count = bisect_right(self._chain_returns, oldest_invocation)
        del self._chain_lengths[: max(0, old_count - 1)]
        del self._chain_returns[: max(0, old_count - 1)]

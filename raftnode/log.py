"""Holds the replicated log in memory, with appending, truncation, compaction and lookups by index.

The entries up to `base` have been replaced by a snapshot. This module knows nothing about disks or commit rules.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from hashlib import blake2b

import msgspec

from .messages import DIGEST_BYTES, NO_LOG, Base, Entry

_encode = msgspec.msgpack.Encoder().encode


class Log:
    """The Raft log in memory. It holds the entries from index `base + 1` to `last_index`; a snapshot covers the rest.

    Each index has a digest, which hashes the entry and the previous digest. Equal digests at an index therefore prove
    that two logs are equal up to that index. This makes the log matching property checkable.
    """

    __slots__ = ("_digests", "_entries", "_run_starts", "_run_terms", "_sizes", "base", "last_index", "last_term")

    def __init__(self, entries: Sequence[Entry] = (), base: Base = NO_LOG) -> None:
        self._entries: list[Entry] = []
        # For each log index from `base` on, `_digests` holds the hash of all entries up to that index, and `_sizes`
        # holds the running total of the entries' sizes in bytes.
        self._digests: list[bytes] = []
        self._sizes = array("Q", (0,))
        # These two lists record where each term starts in the log. After a rejected AppendEntries, they let the leader
        # go back a whole term at a time.
        self._run_starts: list[int] = []
        self._run_terms: list[int] = []
        self.base = self.last_index = self.last_term = 0  # Callers may read these fields but must not change them.
        self.reset(base)
        self.append(entries)

    def reset(self, base: Base) -> None:
        """Discards all entries. The log continues after `base`, the last entry of a snapshot.

        See the Raft paper, figure 13, step 7.
        """
        self._entries.clear()
        self._digests[:] = [base.digest]
        self._sizes[:] = array("Q", (0,))
        self._run_starts.clear()
        self._run_terms.clear()
        if base.index:
            self._run_starts.append(base.index)
            self._run_terms.append(base.term)
        self.base = self.last_index = base.index
        self.last_term = base.term

    def compact(self, index: int) -> None:
        """Discards the entries up to and including `index`. A snapshot must already cover them."""
        count = index - self.base
        if count <= 0:
            return
        run = bisect_right(self._run_starts, index) - 1
        del self._run_starts[:run], self._run_terms[:run]
        self._run_starts[0] = max(self._run_starts[0], index)
        del self._entries[:count], self._digests[:count], self._sizes[:count]
        self.base = index

    def term_at(self, index: int) -> int | None:
        """Returns the term at `index`: 0 for index 0, and None before `base` or after `last_index`."""
        position = index - self.base
        if position < 0 or index > self.last_index:
            return None
        if position > 0:
            return self._entries[position - 1].term
        if index:
            return self._run_terms[0]
        return 0

    def at(self, index: int) -> Base:
        """Returns the index, term and digest of the entry at `index`, which must be in `base..last_index`."""
        return Base(index, self.term_at(index) or 0, self._digests[index - self.base])

    def entry(self, index: int) -> Entry:
        return self._entries[index - self.base - 1]

    def entries_from(
        self, first: int, max_entries: int | None = None, max_bytes: int | None = None
    ) -> tuple[Entry, ...]:
        """Returns the entries starting at index `first`, limited by `max_entries` and `max_bytes`.

        The first entry is included even if it alone exceeds `max_bytes`.
        """
        start = first - self.base - 1
        if max_entries is None and max_bytes is None:
            return tuple(self._entries[start:])
        end = len(self._entries)
        if max_entries is not None:
            end = min(end, start + max_entries)
        sizes = self._sizes
        if max_bytes is not None and end > start + 1 and sizes[end] - sizes[start] > max_bytes:
            end = max(start + 1, bisect_right(sizes, sizes[start] + max_bytes, start + 1, end) - 1)
        return tuple(self._entries[start:end])

    def last_within(self, index: int, last: int, max_bytes: int) -> int:
        """Returns the index at which to end a batch of entries so that the batch fits into `max_bytes`.

        The batch starts at `index + 1`, and ends no later than `last`. It always has at least one entry, even if that
        entry alone is too large.
        """
        sizes = self._sizes
        start = index - self.base
        end = last - self.base
        size_limit = sizes[start] + max_bytes
        if sizes[end] <= size_limit:
            return last
        return self.base + max(start + 1, bisect_right(sizes, size_limit, start, end) - 1)

    def bytes_after(self, index: int) -> int:
        """Returns the encoded size of the entries after `index` that have not been compacted."""
        return self._sizes[-1] - self._sizes[max(min(index, self.last_index) - self.base, 0)]

    def earliest_base_within(self, max_bytes: int) -> int:
        """Returns the index up to which the log must be compacted to shrink it to at most `max_bytes`."""
        return self.base + bisect_left(self._sizes, self._sizes[-1] - max_bytes)

    def digest_at(self, index: int) -> str:
        """Returns a hash of all log entries up to `index`, as 16 hexadecimal digits."""
        return self._digests[index - self.base].hex()

    @property
    def chain(self) -> Sequence[bytes]:
        """Returns one hash for each log index from `base` on. Each hash covers all entries up to its index.

        The result is not a copy, so it stays up to date as the log changes. The simulator relies on this to compare the
        nodes' logs cheaply after every step.
        """
        return self._digests

    def append(self, entries: Sequence[Entry]) -> None:
        digests = self._digests
        sizes = self._sizes
        digest = digests[-1]
        size = sizes[-1]
        for index, entry in enumerate(entries, self.last_index + 1):
            if entry.term != self.last_term or not self._run_terms:
                self._run_starts.append(index)
                self._run_terms.append(entry.term)
                self.last_term = entry.term
            encoded = _encode(entry)
            digest = blake2b(digest + encoded, digest_size=DIGEST_BYTES).digest()
            digests.append(digest)
            size += len(encoded)
            sizes.append(size)
        self._entries += entries
        self.last_index = self.base + len(self._entries)

    def cut(self, first: int) -> None:
        """Truncates the log: removes the entries from index `first` on, which must be greater than `base`."""
        position = first - self.base
        del self._entries[position - 1 :]
        self.last_index = self.base + len(self._entries)
        del self._digests[position:]
        del self._sizes[position:]
        while self._run_starts and self._run_starts[-1] >= first:
            self._run_starts.pop()
            self._run_terms.pop()
        if self._run_terms:
            self.last_term = self._run_terms[-1]
        else:
            self.last_term = 0

    def first_of_term_at(self, index: int) -> int:
        """Returns the index of the first entry in the log that has the same term as the entry at `index`."""
        return self._run_starts[bisect_right(self._run_starts, index) - 1]

    def last_of_term(self, term: int) -> int | None:
        """Returns the last index with this term, or None if there is none.

        Terms never decrease along a log (Raft paper, section 5.3), so a binary search works.
        """
        run = bisect_right(self._run_terms, term) - 1
        if run < 0 or self._run_terms[run] != term:
            return None
        if run + 1 < len(self._run_starts):
            return self._run_starts[run + 1] - 1
        return self.last_index

"""The store's key-value data: a dict that can also iterate over its keys in sorted order, for scans.

The keys are kept in several sorted lists, which are merged as they grow, as in an LSM tree. With a million keys, one
page of a scan takes a millisecond. Inserting a key takes half a microsecond longer than in a plain dict, and
overwriting a key costs nothing extra.

Two simpler designs are too slow. Sorted blocks, as in `sortedcontainers`, cost eight times as much as a plain dict.
Sorting all keys at the first scan would block the node for a second.

This module knows nothing about Raft, sessions or commands.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping
from heapq import merge

from .messages import Value

MAX_UNSORTED_KEYS = 4096
"""The number of new keys that are collected before they are sorted into the index, which takes 1 to 2 ms."""
MAX_MERGED_RUN_KEYS = 16 * MAX_UNSORTED_KEYS
"""Sorted lists with at least this many keys are not merged further, so that a write takes a few ms at most."""
# The number of keys that one cleanup pass examines. These passes gradually remove deleted keys from the sorted index.
KEYS_PER_PURGE = 1024
REMOVALS_PER_PURGE = 64


class SortedStore(dict[str, Value]):
    """A dict that also maintains a sorted index of its keys.

    Modify it only through `put`, `remove` and `add_all`. The ordinary dict methods do not update the index.
    """

    __slots__ = ("_purge_cursor", "_removals", "_runs", "_tombstones", "_unsorted_keys", "response_bytes")

    def __init__(self, items: Mapping[str, Value] | None = None) -> None:
        super().__init__()
        # The total size of the responses that applying log entries has produced. Large responses are slow to build, so
        # the Raft logic pauses applying entries when this number grows too much in one go. Reads that bypass the log do
        # not count.
        self.response_bytes = 0
        # The index of the keys consists of several sorted lists (`_runs`) and one unsorted list (`_unsorted_keys`).
        # Every key is in one of these lists. Deleting a key does not remove it from its list at once; that happens
        # later.
        self._runs: list[list[str]] = []
        self._unsorted_keys: list[str] = []
        self._tombstones: dict[str, None] = {}  # deleted keys that have not been purged from the sorted index yet
        self._removals = 0
        # Deleted keys are removed from the sorted lists a few at a time. This is where that cleanup continues, as
        # (index of the list in `_runs`, position in that list).
        self._purge_cursor = (0, 0)
        if items:
            self.add_all(items)

    def add_all(self, items: Mapping[str, Value]) -> None:
        """Adds key-value pairs whose keys are not in the store yet.

        Split large inputs over several calls. Each call holds the GIL while it sorts its keys, which blocks other
        threads.
        """
        self.update(items)
        self._add_run(sorted(items))

    def put(self, key: str, value: Value) -> None:
        size_before = len(self)
        self[key] = value
        if len(self) == size_before:
            return
        if key in self._tombstones:
            del self._tombstones[key]
            return
        self._unsorted_keys.append(key)
        if len(self._unsorted_keys) >= MAX_UNSORTED_KEYS:
            run = self._unsorted_keys
            self._unsorted_keys = []
            run.sort()
            self._add_run(run)

    def remove(self, key: str) -> bool:
        """Removes a key, and returns whether it existed."""
        if key not in self:
            return False
        del self[key]
        self._tombstones[key] = None
        self._removals += 1
        if self._removals % REMOVALS_PER_PURGE == 0:
            self._purge_tombstones()
        return True

    def keys_from(self, start: str, *, behind: bool) -> Iterator[str]:
        """Iterates over the keys in sorted order, beginning at `start`. If `behind` is true, skips `start` itself."""
        self._unsorted_keys.sort()
        find_position = bisect_left
        if behind:
            find_position = bisect_right
        tails = []
        for run in (*self._runs, self._unsorted_keys):
            # Read the sorted keys by index, because a slice would copy all remaining keys.
            tails.append(map(run.__getitem__, range(find_position(run, start), len(run))))
        return (key for key in merge(*tails) if key not in self._tombstones)

    def _add_run(self, run: list[str]) -> None:
        """Adds a sorted list of keys to the index. Lists of similar length are merged, as in an LSM tree."""
        runs = self._runs
        runs.append(run)
        max_bits = MAX_MERGED_RUN_KEYS.bit_length()
        while len(runs) > 1 and len(runs[-2]).bit_length() <= len(runs[-1]).bit_length() < max_bits:
            last = runs.pop()
            runs[-1] += last
            runs[-1].sort()  # list.sort detects the two sorted halves and merges them in linear time

    def _purge_tombstones(self) -> None:
        """Examines the next KEYS_PER_PURGE keys of the sorted index, and drops those that were deleted."""
        run_number, start = self._purge_cursor
        budget = KEYS_PER_PURGE
        for _ in range(len(self._runs)):
            if run_number >= len(self._runs):
                run_number = start = 0
            run = self._runs[run_number]
            examined = run[start : start + budget]
            live_keys = [key for key in examined if key not in self._tombstones]
            run[start : start + budget] = live_keys
            for key in examined:
                self._tombstones.pop(key, None)
            start += len(live_keys)
            budget -= len(examined)
            if start < len(run):
                break
            if run:
                run_number += 1
            else:
                del self._runs[run_number]
            start = 0
        self._purge_cursor = (run_number, start)

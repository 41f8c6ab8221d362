"""Keys with their values, and the keys in order. Nothing about Raft, sessions or commands lives here.

A dict holds the values; scans also need the keys in order. These are kept in sorted runs that are merged as they grow, as in a
log-structured merge tree. With a million keys a page of a scan takes a millisecond, and a new key costs half a microsecond more than
the dict alone; blocks as in `sortedcontainers` cost eight times the dict, and sorting at the first scan would stop the node for a
second. Writing an existing key costs nothing extra.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping
from heapq import merge

from .messages import Value

MAX_UNSORTED_KEYS = 4096
"""New keys that are gathered before they are sorted: in a millisecond or two."""
MAX_MERGED_RUN_KEYS = 16 * MAX_UNSORTED_KEYS
"""Runs of this length are merged no further: no write is to wait for more than a few milliseconds."""
KEYS_PER_PURGE, REMOVALS_PER_PURGE = 1024, 64
"""So many keys are looked at together, to forget removed ones, after so many removals: a scan passes over those that are left."""


class SortedStore(dict[str, Value]):
    """The data of the store. Keys are put and removed by `put` and `remove` alone, so that their order keeps up."""

    __slots__ = ("_place", "_removals", "_runs", "_tombstones", "_unsorted_keys", "response_bytes")

    def __init__(self, items: Mapping[str, Value] | None = None) -> None:
        super().__init__()
        self.response_bytes = 0  # bytes of values in answers to commands, ever: what these cost
        # Invariant: every key is in just one of the runs or in `_fresh`, and so are those of `_gone`, which are removed.
        self._runs: list[list[str]] = []
        self._unsorted_keys: list[str] = []  # in no order
        self._tombstones: dict[str, None] = {}
        self._removals = 0
        self._place = 0, 0  # the run whose turn it is to forget removed keys, and from where on
        if items:
            self.add_all(items)

    def add_all(self, items: Mapping[str, Value]) -> None:
        """Takes in many keys, none of which is there. A million at once would stop every thread while they are sorted."""
        self.update(items)
        self._add_run(sorted(items))

    def put(self, key: str, value: Value) -> None:
        count = len(self)
        self[key] = value
        if len(self) == count:
            return
        if key in self._tombstones:
            del self._tombstones[key]
            return
        self._unsorted_keys.append(key)
        if len(self._unsorted_keys) >= MAX_UNSORTED_KEYS:
            fresh, self._unsorted_keys = self._unsorted_keys, []
            fresh.sort()
            self._add_run(fresh)

    def remove(self, key: str) -> bool:
        """Whether the key was there."""
        if key not in self:
            return False
        del self[key]
        self._tombstones[key] = None
        self._removals += 1
        if self._removals % REMOVALS_PER_PURGE == 0:
            self._sweep()
        return True

    def keys_from(self, key: str, *, behind: bool) -> Iterator[str]:
        """The keys from this one on, which need not be there, or behind it, in the order of their code points."""
        self._unsorted_keys.sort()
        place = bisect_right if behind else bisect_left
        parts = [map(run.__getitem__, range(place(run, key), len(run))) for run in (*self._runs, self._unsorted_keys)]
        return (each for each in merge(*parts) if each not in self._tombstones)

    def _add_run(self, run: list[str]) -> None:
        """Runs grow together with one behind them that is about as long."""
        runs = self._runs
        runs.append(run)
        while (
            len(runs) > 1
            and len(runs[-2]).bit_length() <= len(runs[-1]).bit_length() < MAX_MERGED_RUN_KEYS.bit_length()
        ):
            last = runs.pop()
            runs[-1] += last
            runs[-1].sort()  # it finds the two runs and merges them

    def _sweep(self) -> None:
        """Forgets the removed keys among the next ones of the runs."""
        (number, start), room = self._place, KEYS_PER_PURGE
        for _ in range(len(self._runs)):
            if number >= len(self._runs):
                number = start = 0
            run = self._runs[number]
            looked_at = run[start : start + room]
            kept = [key for key in looked_at if key not in self._tombstones]
            run[start : start + room] = kept
            for key in looked_at:
                self._tombstones.pop(key, None)
            start, room = start + len(kept), room - len(looked_at)
            if start < len(run):
                break
            if run:
                number += 1
            else:
                del self._runs[number]
            start = 0
        self._place = number, start

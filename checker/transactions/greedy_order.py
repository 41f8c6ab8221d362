"""Runs transactions one after the other until all are done, or until it is stuck: an order that fits is found in about linear time.

A version stays until all its readers are done. So a node waits for those that must precede it, the writers of what it reads among
them, and, before it writes a key, for the readers of the present version. What harms nobody runs at once: readers, and writers whose
versions are read at once. Of the others the earliest runs, unless a reader of its versions still waits for another
writer of the key, which then has to come first. That is a guess now and then, so being stuck proves nothing.
"""

from __future__ import annotations

from heapq import heappop, heappush

from ..budget import BudgetMeter
from .constraints import OrderConstraints

_STRIDE = 64
"""So many nodes count as a step of the budget."""
_FAR = 32
"""So many nodes are looked at to see whether another writer has to come first; a wrong guess may leave the search stuck."""


class GreedyScheduler:
    """Which nodes are done, and what the others wait for."""

    def __init__(self, constraints: OrderConstraints, meter: BudgetMeter) -> None:
        count = len(constraints.ranks)
        self._meter = meter
        self._ranks = constraints.ranks
        self._readers = constraints.readers
        self._before: list[list[int]] = [[] for _ in range(count)]
        self._after: list[list[int]] = [[] for _ in range(count)]
        self._writes: list[list[int]] = [[] for _ in range(count)]
        self._reads: list[list[int]] = [[] for _ in range(count)]
        for one, other in constraints.edges:
            self._join(one, other)
        for key, (writers, readers) in enumerate(zip(constraints.writers, constraints.readers, strict=True)):
            for writer in writers:
                self._writes[writer].append(key)
            for writer, nodes in readers.items():
                for reader in nodes:
                    self._reads[reader].append(key)
                    self._join(writer, reader)
        self._waits = [len(nodes) for nodes in self._before]
        self._done = [False] * count
        self._present = [-1] * len(constraints.writers)
        self._unread = [0] * len(constraints.writers)
        self._blocked: list[list[int]] = [[] for _ in constraints.writers]
        self._ready: list[tuple[int, int]] = []
        self._doubtful: list[tuple[int, int]] = []
        self._doubted = [False] * count

    def _join(self, one: int, other: int) -> None:
        self._before[other].append(one)
        self._after[one].append(other)

    def left_over(self) -> list[int]:
        """Runs what it can, and returns the other nodes, the earliest first: none if an order was found. Raises `OutOfBudgetError`."""
        left = len(self._ranks)
        for node, waits in enumerate(self._waits):
            if not waits:
                heappush(self._ready, (self._ranks[node], node))
        while self._ready or self._doubtful:
            sure = bool(self._ready)
            _, node = heappop(self._ready if sure else self._doubtful)
            if self._done[node] or self._waits[node] or (not sure and not self._doubted[node]):
                continue
            self._doubted[node] = False
            if self._is_blocked(node):
                continue
            if sure and self._late_readers(node):
                self._doubted[node] = True
                heappush(self._doubtful, (self._ranks[node], node))
                continue
            if not sure and self._is_put_back(node):
                continue
            self._finish(node)
            left -= 1
            if left % _STRIDE == 0:
                self._meter.spend(1)
        return sorted((node for node, done in enumerate(self._done) if not done), key=self._ranks.__getitem__)

    def _is_blocked(self, node: int) -> bool:
        """Whether the node would write over a version that others still have to read; then it waits for them."""
        for key in self._writes[node]:
            if self._unread[key] > self._reads[node].count(key):
                self._blocked[key].append(node)
                return True
        return False

    def _late_readers(self, node: int) -> list[tuple[int, int]]:
        """The readers of the node's versions, each with its key, that can't run at once after it: they wait for others, or write."""
        return [
            (key, reader)
            for key in self._writes[node]
            for reader in self._readers[key].get(node, ())
            if self._waits[reader] > 1 or self._writes[reader]
        ]

    def _is_put_back(self, node: int) -> bool:
        """Has the node wait for other writers of its keys that must precede its readers, and so itself; whether there are any."""
        found = set()
        for key, reader in self._late_readers(node):
            seen = {node, reader}
            ahead = [reader]
            while ahead and len(seen) < _FAR:
                for other in self._needed(ahead.pop()):
                    if other not in seen:
                        seen.add(other)
                        ahead.append(other)
                        if key in self._writes[other]:
                            found.add(other)
            self._meter.spend(1 + len(seen) // _STRIDE)
        for other in found:
            self._join(other, node)
        self._waits[node] += len(found)
        return bool(found)

    def _needed(self, node: int) -> list[int]:
        """What has to run before a node does: those that it waits for, and the readers of what it writes over."""
        needed = [other for other in self._before[node] if not self._done[other]]
        for key in self._writes[node]:
            if self._unread[key]:
                needed += [each for each in self._readers[key][self._present[key]] if not self._done[each]]
        return needed

    def _finish(self, node: int) -> None:
        self._done[node] = True
        for key in self._reads[node]:
            self._unread[key] -= 1
            if self._unread[key] <= 1:  # the last reader may be a writer that waits for the others
                self._wake(self._blocked[key])
                self._blocked[key] = []
        for key in self._writes[node]:
            self._present[key] = node
            self._unread[key] = len(self._readers[key].get(node, ()))
        for other in self._after[node]:
            self._waits[other] -= 1
            if not self._waits[other]:
                heappush(self._ready, (self._ranks[other], other))
            elif self._waits[other] == 1:
                self._wake([each for each in self._before[other] if self._doubted[each]])

    def _wake(self, nodes: list[int]) -> None:
        for node in nodes:
            heappush(self._ready, (self._ranks[node], node))

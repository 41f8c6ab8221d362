"""Virtual time: one heap of events, a clock that jumps from one to the next, and named streams of randomness.

Events are ordered by time, and at the same time by the order in which they were scheduled. Each link, disk, clock, timeout and client
draws from a stream of its own, named by text ("link/n1/n2", "disk/n3"), so removing one leaves the draws of the others as they were.

The digest of a run (`trace_hash`) covers time, order and the nodes' states. It is the same within one minor version of Python and one
build, both of which `run.json` names.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable
from hashlib import blake2b
from heapq import heapify, heappop, heappush
from itertools import count
from random import Random
from typing import Any

Action = Callable[[Any, Any], None]

TRACE = 20_000  # numbers that are remembered before they go into the digest


class SimulationScheduler:
    """The clock (`now`, nanoseconds) and what is to happen.

    Another `salt` is another world (delays, disks, clocks, timeouts) for the same load and faults, which have been drawn
    elsewhere.
    """

    __slots__ = ("_past", "_seed", "_trace", "event_count", "heap", "now_ns", "numbers")

    def __init__(self, seed: int, salt: int = 0) -> None:
        self._seed = f"{seed}~{salt}" if salt else f"{seed}"
        self.now_ns = 0
        self.event_count = 0  # that have happened
        # What is to happen, and the numbers that keep what happens at the same time in order. Links push by themselves.
        self.heap: list[tuple[int, int, Action, Any, Any]] = []
        self.numbers = count()
        self._past = blake2b(digest_size=8)
        self._trace = array("Q")  # what is not in `_past` yet

    def call_at(self, time: int, action: Action, one: Any = None, other: Any = None) -> None:
        """Calls `action(one, other)` when the clock shows `time` (ns)."""
        heappush(self.heap, (time, next(self.numbers), action, one, other))

    def cancel_events_of(self, other: Any) -> int:
        """Takes back all that was to be called with this very object as `other`; returns how much that was."""
        left = [event for event in self.heap if event[4] is not other]
        gone = len(self.heap) - len(left)
        if gone:
            self.heap[:] = left
            heapify(self.heap)
        return gone

    def create_rng(self, entity: str) -> Random:
        """The randomness of one entity. Seeding by text does not depend on the hash seed of the process."""
        return Random(f"{self._seed}/{entity}")  # noqa: S311 - a simulation, not a secret

    def draw_once(self, entity: str) -> float:
        """The one number, from 0 up to 1, of an entity that draws no second one: a stream takes seven times as long to seed."""
        digest = blake2b(f"{self._seed}/{entity}".encode(), digest_size=8).digest()
        return (int.from_bytes(digest, "big") >> 11) / (1 << 53)

    def mix_into_hash(self, *numbers: int) -> None:
        """Lets the digest depend on each of `numbers` (0 to 2**64 - 1) and on their order, too."""
        self._trace.extend(numbers)

    @property
    def trace_hash(self) -> str:
        """Sums up the order and the time of all that has happened, and what was mixed in: two runs of one digest went the same way."""
        self._sum_up()
        return self._past.hexdigest()

    def _sum_up(self) -> None:
        self._past.update(self._trace.tobytes())
        del self._trace[:]

    def run_until(self, until: int, reports: list[Any], most: int) -> None:
        """Lets time pass to `until` (ns), or until `reports` is no longer empty or `most` events have happened."""
        if len(self._trace) > TRACE:
            self._sum_up()
        heap, happened = self.heap, self._trace.append
        for _ in range(most):
            if not heap or heap[0][0] > until:
                self.now_ns = max(self.now_ns, until)
                return
            self.now_ns, number, action, one, other = heappop(heap)
            self.event_count += 1
            happened(self.now_ns)
            happened(number)
            action(one, other)
            if reports:
                return

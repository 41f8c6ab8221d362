"""Schedules the events of a simulation in virtual time, and provides its seeded random number generators.

Events run in time order. Events with the same time run in the order in which they were scheduled.

Each link, disk, clock, timeout and client has its own random generator, with a name such as "disk/n3". So removing one
client, for example, does not change the random numbers that the other components get.

The scheduler also hashes the time and order of all events, and the nodes' states, so that two runs can be compared.
This "trace hash" is reproducible with the same build and the same minor version of Python. `run.json` records both.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable
from hashlib import blake2b
from heapq import heapify, heappop, heappush
from itertools import count
from random import Random
from typing import Any

EventCallback = Callable[[Any, Any], None]
"""Every scheduled callback takes exactly two arguments, so that scheduling an event allocates no closure."""

MAX_BUFFERED_HASH_INPUTS = 20_000


class SimulationScheduler:
    """Holds the virtual clock and the heap of future events.

    `salt` is a second seed. It changes message delays, disks, clocks and timeouts, but not a run's operations and
    faults. So the same test can be repeated with different timing.
    """

    __slots__ = ("_hash", "_hash_inputs", "_seed", "event_count", "heap", "now_ns", "sequence_numbers")

    def __init__(self, seed: int, salt: int = 0) -> None:
        self._seed = f"{seed}~{salt}" if salt else f"{seed}"
        self.now_ns = 0
        self.event_count = 0
        # Each heap item is (time, sequence number, callback, first argument, second argument).
        # The heap is public so that network links can push to it directly, which saves one call for each message.
        self.heap: list[tuple[int, int, EventCallback, Any, Any]] = []
        self.sequence_numbers = count()
        self._hash = blake2b(digest_size=8)
        self._hash_inputs = array("Q")

    def call_at(self, time_ns: int, callback: EventCallback, first: Any = None, second: Any = None) -> None:
        """Schedules `callback(first, second)` for the given virtual time."""
        heappush(self.heap, (time_ns, next(self.sequence_numbers), callback, first, second))

    def cancel_events_of(self, owner: object) -> int:
        """Cancels the scheduled events that belong to `owner`, such as the messages in flight on one network link.

        An event belongs to `owner` if its callback would be called as `callback(..., owner)`. Returns how many events
        were cancelled.
        """
        remaining = [event for event in self.heap if event[4] is not owner]
        cancelled_count = len(self.heap) - len(remaining)
        if cancelled_count:
            self.heap[:] = remaining
            heapify(self.heap)
        return cancelled_count

    def create_rng(self, stream_name: str) -> Random:
        """Returns a random number generator that is seeded with the run's seed and `stream_name`.

        The two are combined into a string. This is reproducible, because Python's hash randomization does not affect
        how `Random` uses a string seed.
        """
        return Random(f"{self._seed}/{stream_name}")  # noqa: S311 - a simulation needs no cryptographic randomness

    def draw_once(self, stream_name: str) -> float:
        """Returns one random number in [0, 1), derived from the seed and the name.

        This is seven times faster than creating a random number generator for a single draw.
        """
        digest = blake2b(f"{self._seed}/{stream_name}".encode(), digest_size=8).digest()
        return (int.from_bytes(digest, "big") >> 11) / (1 << 53)

    def mix_into_hash(self, *numbers: int) -> None:
        """Mixes unsigned 64-bit numbers into the run's trace hash, which shows whether two runs behaved identically."""
        self._hash_inputs.extend(numbers)

    @property
    def trace_hash(self) -> str:
        """Returns a hash of all events so far. Equal hashes mean that two runs behaved identically."""
        self._flush_hash_inputs()
        return self._hash.hexdigest()

    def _flush_hash_inputs(self) -> None:
        self._hash.update(self._hash_inputs.tobytes())
        del self._hash_inputs[:]

    def run_until(self, until_ns: int, reports: list[Any], max_events: int) -> None:
        """Runs the events that are due by `until_ns`, but at most `max_events` of them.

        Returns early if an event appends to the list `reports`, so that the caller can react to it immediately.
        """
        if len(self._hash_inputs) > MAX_BUFFERED_HASH_INPUTS:
            self._flush_hash_inputs()
        heap = self.heap
        add_hash_input = self._hash_inputs.append
        for _ in range(max_events):
            if not heap or heap[0][0] > until_ns:
                self.now_ns = max(self.now_ns, until_ns)
                return
            self.now_ns, sequence_number, callback, first, second = heappop(heap)
            self.event_count += 1
            add_hash_input(self.now_ns)
            add_hash_input(sequence_number)
            callback(first, second)
            if reports:
                return

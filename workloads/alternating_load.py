"""Generates the load for a fair speed comparison of two versions ("builds") of a store on one machine.

Each version is tested by a separate run. Both runs start together, and take turns sending operations in short time
slices. So fluctuations in the machine's speed affect both versions alike. The schedule of turns depends only on the
seed and the time, so the runs agree on it without communicating.

The load has three phases:

1. The latency phase has one operation in flight at a time, so that latencies include no queueing.
2. In the throughput phase, all participating clients send operations at once.
3. Then the turns end, and both runs get their regular load at the same time.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from splitbrain.workloads.generator import Op
from splitbrain.workloads.load import MILLISECOND, SECOND, GeneratedLoad, Invocation

THROUGHPUT_TURN_NS = 100 * MILLISECOND
LATENCY_PHASE_FRACTION = 2 / 3
"""The latency phase takes this fraction of the time in which the runs alternate."""
REGULAR_LOAD_FRACTION = 0.25
"""The request rate after the benchmark phases, as a fraction of the measured throughput, if no rate is configured."""
MIN_OPS_PER_SECOND = 20.0


class AlternatingLoad:
    """Generates load for one of two concurrent benchmark runs, which take turns so that only one is busy at a time.

    The early turns measure latency, and the later ones throughput. After the last turn, the regular load begins.

    Args:
        closed_loop: Generates the operations during this run's turns.
        regular: Generates the operations after the turns have ended.
        seed: Determines the order of the turns. Both runs must use the same seed.
        first: True for one of the two runs and False for the other.
        until: The time in nanoseconds at which the turns end.
        clients: The workers that send operations during the turns.
        short: How long each turn lasts while latency is measured, in nanoseconds.
    """

    def __init__(
        self,
        closed_loop: GeneratedLoad,
        regular: GeneratedLoad,
        seed: int,
        *,
        first: bool,
        until: int,
        clients: range,
        short: int,
    ) -> None:
        self._closed_loop = closed_loop
        self._regular = regular
        self._seed = seed
        self._is_first = first
        self._clients = clients
        self._turns_end_ns = until
        self._latency_end_ns = LATENCY_PHASE_FRACTION * until
        self._latency_turn_ns = short
        self._turn_ns = short
        self._now_ns = 0
        self._ok_count = 0  # the number of successful operations while throughput is being measured

    def next_invocation(self, now: int, free: Sequence[int]) -> Invocation | None:
        self._now_ns = now
        if now < self._latency_end_ns:
            self._turn_ns = self._latency_turn_ns
        else:
            self._turn_ns = THROUGHPUT_TURN_NS
        if now < self._turns_end_ns:
            return self._closed_loop.next_invocation(now, self._eligible_workers(free))
        if not self._regular.rate:
            self._regular.rate = self._sustainable_rate()
        return self._regular.next_invocation(now, free)

    def _sustainable_rate(self) -> float:
        """Returns the request rate to use after the benchmark phases, in operations per second.

        The rate is a fraction of the average rate in the throughput phase, so that the cluster is not overloaded.
        """
        active_seconds = (1 - LATENCY_PHASE_FRACTION) * self._turns_end_ns / 2 / SECOND
        return max(MIN_OPS_PER_SECOND, REGULAR_LOAD_FRACTION * self._ok_count / active_seconds)

    def _eligible_workers(self, free: Sequence[int]) -> list[int]:
        """Returns the workers that may invoke an operation now, starting with the one that has been idle longest."""
        idle = [number for number in free if number in self._clients]
        if self._now_ns < self._latency_end_ns and len(idle) < len(self._clients):
            # While latency is measured, only one operation may run at a time. A worker is still busy, so no other
            # worker may start.
            return []
        if not self._owns_time_slice(self._now_ns // self._turn_ns):
            return []
        return idle

    def _owns_time_slice(self, turn: int) -> bool:
        """Returns True if this run may send operations in time slice number `turn`, and False if the other run may.

        Two benchmark runs share the machine, and each gets one of every two slices. The order within each pair of
        slices is random, so that periodic noise cannot favor either run.
        """
        rng = Random(f"{self._seed}/turns/{turn // 2}")  # noqa: S311 - not used for cryptography
        first_run_starts = rng.random() < 0.5
        return (first_run_starts == self._is_first) == (turn % 2 == 0)

    def next_due_ns(self, free: Sequence[int]) -> int:
        if self._now_ns >= self._turns_end_ns:
            return self._regular.next_due_ns(free)
        next_turn_ns = (self._now_ns // self._turn_ns + 1) * self._turn_ns
        return min(next_turn_ns, self._closed_loop.next_due_ns(self._eligible_workers(free)), self._turns_end_ns)

    def observe(self, op: Op) -> None:
        if op.type == "ok" and self._now_ns >= self._latency_end_ns:
            self._ok_count += 1
        self._regular.observe(op)

    def final_ops(self) -> list[Op]:
        return self._regular.final_ops()

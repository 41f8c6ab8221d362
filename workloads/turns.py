"""The load of two runs that take turns: while the clients of one ask, those of the other rest.

So both builds of a comparison meet the same moods of the machine, and what is left between them is the builds' own. The turns follow from the
seed and the time alone, so both runs know them, as long as they have begun at the same moment.

At first only one operation is under way at a time: its latency is the store's, and no time in a queue. Then all clients ask at once, which shows throughput.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from splitbrain.workloads.arrivals import MILLISECOND, NANOSECONDS, GeneratedLoad, Invocation
from splitbrain.workloads.generator import Op

TURN = 100 * MILLISECOND  # while all clients ask at once
LATENCY_PHASE_FRACTION = 2 / 3  # of the time of turns has one operation at a time
SHARE = 0.25  # of what a build can answer is asked of it later, when both are asked at once
LEAST_RATE = 20.0


class AlternatingLoad:
    """A `Load` in turns at first, by a few clients that never rest in their own; later the usual one, at a rate that it can answer if it has none."""

    def __init__(
        self,
        calm: GeneratedLoad,
        usual: GeneratedLoad,
        seed: int,
        *,
        first: bool,
        until: int,
        clients: range,
        short: int,
    ) -> None:
        """`first`: which of the two runs this is; `until`: when the turns end; `clients`: those that ask in turns; `short`: the length of a turn before all ask at once."""
        self._calm, self._usual, self._answered = calm, usual, 0
        self._seed, self._first, self._until, self._clients = seed, first, until, clients
        self._now, self._turn, self._short = 0, short, short

    def next_invocation(self, now: int, free: Sequence[int]) -> Invocation | None:
        self._now, self._turn = now, self._short if now < LATENCY_PHASE_FRACTION * self._until else TURN
        if now >= self._until:
            own_seconds = (1 - LATENCY_PHASE_FRACTION) * self._until / 2 / NANOSECONDS
            self._usual.rate = self._usual.rate or max(LEAST_RATE, SHARE * self._answered / own_seconds)
            return self._usual.next_invocation(now, free)
        return self._calm.next_invocation(now, self._asking(free))

    def _asking(self, free: Sequence[int]) -> list[int]:
        """The clients that may ask now, the one that has rested longest first."""
        idle = [number for number in free if number in self._clients]
        waits = self._now < LATENCY_PHASE_FRACTION * self._until and len(idle) < len(self._clients)
        return idle if not waits and self._asks(self._now // self._turn) else []

    def _asks(self, turn: int) -> bool:
        """Of each two turns one belongs to either run, in an order that is drawn: nothing that comes regularly favours one."""
        drawn = Random(f"{self._seed}/turns/{turn // 2}").random() < 0.5  # noqa: S311 - a load, not a secret
        return (drawn == self._first) == (turn % 2 == 0)

    def next_due_ns(self, free: Sequence[int]) -> int:
        if self._now >= self._until:
            return self._usual.next_due_ns(free)
        return min((self._now // self._turn + 1) * self._turn, self._calm.next_due_ns(self._asking(free)), self._until)

    def observe(self, op: Op) -> None:
        self._answered += op.type == "ok" and self._now >= LATENCY_PHASE_FRACTION * self._until
        self._usual.observe(op)

    def final_ops(self) -> list[Op]:
        return self._usual.final_ops()

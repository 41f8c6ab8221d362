"""Decides where and for how long the threads of one process are held. It has no clock: the time is an argument.

At first all places are armed. A place that is reached is disarmed and queued. The queued places are armed again one by
one, the least tried first. The others stay armed, so rare code is caught at its first execution.

Each hold is paid for with time in which the process runs freely. What is not paid yet is the *debt*. It is limited,
because one request can run through hundreds of armed places, and the process would seem to hang.

The *turnaround* is the time until the next update has been both sent and acknowledged. Most holds last a few
turnarounds: in a shorter one, no request can overtake the thread.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Mapping
from random import Random

from splitbrain.harness.util.units import MILLISECOND, SECOND

SHORT_HOLD_TURNAROUNDS = (1, 5)
TURNAROUND_MS = (2, 80)  # The limits keep short holds below the usual election timeouts.
LONG_HOLD_MS = (50, 500)
LONG_HOLD_SHARE = 0.05
KILL_HOLD_MS = (100, 300)  # long enough for background threads to make a half-done state durable

HELD_SHARE = 0.5
STALLED_HELD_SHARE = 0.1
MAX_DEBT_NS = SECOND
# The warm-up has no holds. It queues the busy places, which would otherwise always be held in the order of the code.
WARM_UP_NS = 250 * MILLISECOND
MIN_PLACES_FOR_WARM_UP = 8


class Pacer:
    """Allows one hold at a time. Set `is_stalled` while the clients' operations do not succeed."""

    def __init__(self, tries: Mapping[int, int], seed: int, now_ns: int, *, kills: bool) -> None:
        """`tries` has all places, with the number of earlier holds at each."""
        self.is_stalled = False
        self.turnaround_ms = 0.0
        self._tries = dict(tries)
        self._kills = kills
        self._rng = Random(seed)  # noqa: S311 - not used for security
        self._queue: list[tuple[int, float, int]] = []
        self._is_holding = False
        self._warm_at_ns = now_ns + (WARM_UP_NS if len(tries) >= MIN_PLACES_FOR_WARM_UP else 0)
        self._paid_at_ns = self._warm_at_ns

    def choose_place_to_arm(self, now_ns: int) -> int | None:
        """Returns None during a hold and its debt: a thread that has not left its place would be held there again."""
        if self._is_holding or now_ns < self._paid_at_ns or not self._queue:
            return None
        return heapq.heappop(self._queue)[-1]

    def begin_hold(self, place: int, now_ns: int) -> int | None:
        """Returns for how many nanoseconds to hold the thread that has reached a place, or None to let it go on."""
        duration_ns = None
        if self._may_hold(place, now_ns):
            self._is_holding = True
            self._tries[place] += 1
            duration_ns = self._draw_duration_ns()
        heapq.heappush(self._queue, (self._tries[place], self._rng.random(), place))
        return duration_ns

    def end_hold(self, started_ns: int, now_ns: int) -> None:
        self._is_holding = False
        held_share = STALLED_HELD_SHARE if self.is_stalled else HELD_SHARE
        self._paid_at_ns = max(self._paid_at_ns, started_ns) + round((now_ns - started_ns) / held_share)

    def _may_hold(self, place: int, now_ns: int) -> bool:
        if self._is_holding or now_ns < self._warm_at_ns:
            return False
        if self._kills:  # There is only one hold, so no less tried place may be waiting.
            return not self._queue or self._tries[place] <= self._queue[0][0]
        # Tried places give up earlier. Otherwise the start of a rare code path would always leave nothing for its end.
        return self._paid_at_ns - now_ns <= MAX_DEBT_NS / (1 + self._tries[place])

    def _draw_duration_ns(self) -> int:
        if self._kills:
            low_ms, high_ms = KILL_HOLD_MS
        elif self._rng.random() < LONG_HOLD_SHARE:
            low_ms, high_ms = LONG_HOLD_MS
        else:
            turnaround_ms = min(max(self.turnaround_ms, TURNAROUND_MS[0]), TURNAROUND_MS[1])
            low_ms, high_ms = (round(count * turnaround_ms) for count in SHORT_HOLD_TURNAROUNDS)
        return round(math.exp(self._rng.uniform(math.log(low_ms), math.log(high_ms))) * MILLISECOND)

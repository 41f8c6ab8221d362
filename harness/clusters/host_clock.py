"""Notices steps of the host's wall clock, as after a laptop's sleep. To the nodes, each is a clock fault."""

from __future__ import annotations

import time

from splitbrain.harness.record.subjects import ClockStep
from splitbrain.harness.util.units import MILLISECOND

MIN_STEP_NS = 100 * MILLISECOND  # the smallest jump of a clock fault; smaller steps count once they add up to it


class HostClockMonitor:
    """Follows the wall clock's offset from the monotonic clock. NTP's slewing moves both alike."""

    def __init__(self) -> None:
        self._low_ns, self._high_ns = _bound_offset_ns()
        self._checked_ns = 0

    def find_step(self, now_ns: int) -> ClockStep | None:
        low_ns, high_ns = _bound_offset_ns()
        since_ns, self._checked_ns = self._checked_ns, now_ns
        size_ns = max(0, low_ns - self._high_ns) + min(0, high_ns - self._low_ns)
        has_stepped = abs(size_ns) >= MIN_STEP_NS
        if has_stepped or self._high_ns - self._low_ns > MILLISECOND:
            self._low_ns, self._high_ns = low_ns, high_ns
        return ClockStep(since_ns, now_ns, size_ns) if has_stepped else None


def _bound_offset_ns() -> tuple[int, int]:
    """This thread may be preempted between two readings."""
    before_ns, wall_ns, after_ns = time.monotonic_ns(), time.time_ns(), time.monotonic_ns()
    return wall_ns - after_ns, wall_ns - before_ns

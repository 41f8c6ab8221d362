"""Simulates the monotonic clock of a host, which faults can skew.

Only timers read this clock, because Raft's safety does not depend on clocks.
"""

from __future__ import annotations

from splitbrain.harness.simenv.environment_parameters import PPM
from splitbrain.harness.simenv.scheduler import SimulationScheduler
from splitbrain.raftnode.replica import NEVER


class SimulatedClock:
    """A node's monotonic clock, which runs at its own rate and can jump ahead or freeze.

    Like a real monotonic clock, it never goes back. A backward jump would make correct nodes look buggy. For example, a
    leader with a hung disk must step down after a timeout. If its clock went back, it would step down too late.
    """

    __slots__ = ("_anchor_global_ns", "_anchor_local_ns", "_base_rate", "_rate", "_skewed_rates", "scheduler")

    def __init__(self, scheduler: SimulationScheduler, rate_ppm: int) -> None:
        self.scheduler = scheduler
        # Clock rates are in parts per million of the simulator's true time: 1,000,000 is normal speed, and 0 is frozen.
        self._base_rate = PPM + rate_ppm
        self._rate = self._base_rate
        # Each active clock fault adds one rate to this list, and the newest rate applies.
        self._skewed_rates: list[int] = []
        # The clock computes its time by extrapolating from the moment when it last jumped or changed its rate. These
        # fields hold that moment in the simulator's true (global) time and in this clock's own (local) time.
        self._anchor_global_ns = 0
        self._anchor_local_ns = 0

    def now(self) -> int:
        """Returns the local time in nanoseconds."""
        return self._anchor_local_ns + (self.scheduler.now_ns - self._anchor_global_ns) * self._rate // PPM

    @property
    def rate_ppm(self) -> int:
        """Returns how much faster this clock runs than the simulator's true time, in parts per million."""
        return self._rate - PPM

    def skew_ns(self) -> int:
        """Returns how far this clock is ahead of the time that it would show without any clock faults."""
        return self.now() - self.scheduler.now_ns * self._base_rate // PPM

    def to_global_time(self, local_ns: int) -> int:
        """Returns the simulator's time at which this clock will reach `local_ns`.

        Returns the current time if the clock has already reached `local_ns`. Returns a time in the far future if the
        clock is frozen before that point.
        """
        remaining_ns = local_ns - self.now()
        if remaining_ns <= 0:
            return self.scheduler.now_ns
        if not self._rate:
            return self.scheduler.now_ns + NEVER
        return self.scheduler.now_ns + remaining_ns * PPM // self._rate + 1

    def add_skew(self, rate_ppm: int | None, jump_ns: int = 0) -> None:
        """Moves the clock ahead by `jump_ns`, and changes its rate unless `rate_ppm` is None."""
        if rate_ppm is not None:
            self._skewed_rates.append(PPM + rate_ppm)
        self._move_anchor(jump_ns)

    def remove_skew(self, rate_ppm: int | None) -> None:
        """Undoes one fault's change of the clock rate. The clock does not jump, and other clock faults still apply."""
        if rate_ppm is not None:
            self._skewed_rates.remove(PPM + rate_ppm)
        self._move_anchor(0)

    def _move_anchor(self, jump_ns: int) -> None:
        self._anchor_local_ns = self.now() + jump_ns
        self._anchor_global_ns = self.scheduler.now_ns
        self._rate = self._skewed_rates[-1] if self._skewed_rates else self._base_rate

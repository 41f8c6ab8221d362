"""A simulated host's own monotonic clock, which a fault can bend. Only timers read it: Raft's safety rests on no clock."""

from __future__ import annotations

from splitbrain.harness.sim.env.config import PPM
from splitbrain.harness.sim.env.scheduler import SimulationScheduler
from splitbrain.raftnode.replica import NEVER


class SimulatedClock:
    """It runs at a rate of its own, jumps ahead and freezes, but never goes back: timers are kept by monotonic clocks.

    (Measured: after a jump back a leader does not notice in time that its disk hangs, which no real one would come to.)
    """

    __slots__ = ("_bends", "_home", "_local", "_rate", "_since", "scheduler")

    def __init__(self, world: SimulationScheduler, rate_ppm: int) -> None:
        self.scheduler = world
        self._rate = self._home = PPM + rate_ppm  # local nanoseconds in a million of the world's; 0: frozen
        self._bends: list[int] = []  # rates of the faults that bend it now; the last one is in force
        self._since = self._local = 0

    def now(self) -> int:
        """What the clock shows (ns)."""
        return self._local + (self.scheduler.now_ns - self._since) * self._rate // PPM

    @property
    def rate_ppm(self) -> int:
        """How far its rate is now from that of the world, in millionths."""
        return self._rate - PPM

    def skew_ns(self) -> int:
        """How much more it shows than if no fault had ever bent it (ns)."""
        return self.now() - self.scheduler.now_ns * self._home // PPM

    def to_global_time(self, local: int) -> int:
        """When in the world's time the clock will show `local`; for a frozen clock: not soon."""
        left = local - self.now()
        if left <= 0:
            return self.scheduler.now_ns
        return self.scheduler.now_ns + (left * PPM // self._rate + 1 if self._rate else NEVER)

    def add_skew(self, rate_ppm: int | None, jump_ns: int = 0) -> None:
        """Goes on at another rate (None: at the same), perhaps from another time (ns from what it shows)."""
        if rate_ppm is not None:
            self._bends.append(PPM + rate_ppm)
        self._go_on(jump_ns)

    def remove_skew(self, rate_ppm: int | None) -> None:
        """A fault is over: the clock goes on from what it shows as those that are left have it, or as it did at first."""
        if rate_ppm is not None:
            self._bends.remove(PPM + rate_ppm)
        self._go_on(0)

    def _go_on(self, jump: int) -> None:
        self._local = self.now() + jump
        self._since = self.scheduler.now_ns
        self._rate = self._bends[-1] if self._bends else self._home

"""Changes a generated load from one period to the next.

A period is a few seconds with its own rate, clients, keys, workloads and kinds of request. A run repeats its periods in
a cycle. The periods of an opening come first, once, and have no faults. After the last fault the load is steady again,
so that every workload can show that the store has recovered.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Annotated

import msgspec

from splitbrain.workloads.generator import Op
from splitbrain.workloads.load import MILLISECOND, NEVER, SECOND, GeneratedLoad, Invocation
from splitbrain.workloads.mix import WorkloadMix

# If the few clients of a period all wait this long, others take over. Otherwise a fault would stop the whole load.
TAKEOVER_NS = 50 * MILLISECOND


class LoadPeriod(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The defaults are the steady load."""

    seconds: Annotated[float, msgspec.Meta(ge=0.01, le=86400)]
    rate_scale: Annotated[float, msgspec.Meta(ge=0.01, le=100)] = 1.0
    clients: Annotated[int, msgspec.Meta(ge=0)] = 0  # how many send at a time; 0 means all
    key_scale: Annotated[float, msgspec.Meta(gt=0, le=100)] = 1.0
    resting_workloads: tuple[str, ...] = ()
    omitted_requests: tuple[str, ...] = ()
    # The clients go idle for this long at the next moment without faults, which may be in a later period.
    idle_seconds: Annotated[float, msgspec.Meta(ge=0, le=3600)] = 0.0
    is_opening: bool = False


STEADY_PERIOD = LoadPeriod(seconds=86400)


class VariedLoad:
    """A `Load` that follows `periods` until `steady_ns`. `load` takes its operations from `mix`."""

    def __init__(
        self, load: GeneratedLoad, mix: WorkloadMix, periods: Sequence[LoadPeriod], workers: int, steady_ns: int
    ) -> None:
        self._load = load
        self._mix = mix
        self._usual_rate = load.rate
        self._worker_count = workers
        self._steady_ns = steady_ns
        self._has_fixed_rate = load.rate > 0 and all(period.rate_scale == 1 for period in periods)
        cycle = [period for period in periods if not period.is_opening] or [STEADY_PERIOD]
        self._periods = itertools.chain([period for period in periods if period.is_opening], itertools.cycle(cycle))
        self._period_end_ns = 0
        self._client_limit = 0
        self._stuck_clients = 0
        self._last_invoked_ns = 0
        self._pending_idle_ns = 0
        self._is_silent = False

    def begin_pending_idle_period(self, now: int) -> int | None:
        """Returns when the idle period ends, if one was due. The caller keeps faults away until then."""
        end_ns, self._pending_idle_ns = now + self._pending_idle_ns, 0
        if not now < end_ns < self._steady_ns:
            return None
        self._period_end_ns = end_ns
        active_share = self._mix.vary(resting_workloads=self._mix.flexible_workloads)
        self._load.rate = self._usual_rate * active_share
        self._is_silent = not active_share
        return end_ns

    def _begin_next_period(self, now: int) -> None:
        if now >= self._steady_ns:
            period, self._period_end_ns = STEADY_PERIOD, NEVER
        else:
            period = next(self._periods)
            self._period_end_ns = min(self._period_end_ns + round(period.seconds * SECOND), self._steady_ns)
        self._mix.vary(period.resting_workloads, period.omitted_requests, period.key_scale)
        self._load.rate = self._usual_rate * period.rate_scale
        self._client_limit = period.clients
        self._stuck_clients = 0
        self._pending_idle_ns = round(period.idle_seconds * SECOND) or self._pending_idle_ns
        self._is_silent = False

    def _find_client_ready_ns(self, free: Sequence[int]) -> int:
        """Returns from when the period's limit on clients allows another operation, or 0 if it is not reached."""
        if self._worker_count - len(free) - self._stuck_clients < self._client_limit:
            return 0
        if self._has_fixed_rate:
            return min(self._last_invoked_ns, self._load.next_due_ns(free)) + TAKEOVER_NS
        return self._last_invoked_ns + TAKEOVER_NS

    def next_invocation(self, now: int, free: Sequence[int]) -> Invocation | None:
        while now >= self._period_end_ns:
            self._begin_next_period(now)
        if self._is_silent:
            return None
        if not self._client_limit:
            return self._load.next_invocation(now, free)
        busy_clients = self._worker_count - len(free)
        self._stuck_clients = min(self._stuck_clients, busy_clients)
        if ready_ns := self._find_client_ready_ns(free):
            if now < ready_ns:
                return None
            self._stuck_clients = busy_clients
        if invocation := self._load.next_invocation(now, free):
            self._last_invoked_ns = now
        return invocation

    def next_due_ns(self, free: Sequence[int]) -> int:
        if self._is_silent:
            return self._period_end_ns
        due_ns = self._load.next_due_ns(free)
        if self._client_limit:
            return max(due_ns, self._find_client_ready_ns(free))
        return due_ns

    def observe(self, op: Op) -> None:
        self._load.observe(op)

    def final_ops(self) -> list[Op]:
        return self._load.final_ops()

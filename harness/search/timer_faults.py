"""Plans the faults of chaos that outlast the timers of a workload, such as its leases.

The usual faults end within about two seconds, so no node would see a lease run out that another one keeps renewing.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random

from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.faults.compound.catalog import COMPOUND_FAULTS
from splitbrain.harness.faults.network.partition import PARTITION
from splitbrain.harness.faults.process.clock import CLOCK
from splitbrain.harness.faults.process.kill import KILL
from splitbrain.harness.faults.process.pause import PAUSE
from splitbrain.harness.faults.storage.stall import STALL
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.catalog import WORKLOADS

# A node that is killed forgets its timers, so the faults that leave it running come twice as often.
FAULT_TYPE_CYCLE = (STALL.name, PAUSE.name, PARTITION.name, STALL.name, PAUSE.name, PARTITION.name, KILL.name)
LEADER_PROBABILITY = 0.75
LENGTH_IN_TIMERS = (1.1, 1.7)
FAILOVER_SECONDS = 1.0
SECONDS_PER_FAULT = 30.0
AFTERMATH_SECONDS = 1.5  # Early expiry shows only to reads that succeed at once, so no other fault follows that soon.
SEEDS_PER_CLOCK_RUN = 3


def should_spare_clocks(plan: Plan) -> bool:
    """Timers cannot be judged across a clock fault, so most runs with timers have none, unless the user names one."""
    if plan.seed % SEEDS_PER_CLOCK_RUN == 0 or not any(WORKLOADS[name].timer_seconds for name in plan.workloads):
        return False
    clock_faults = {CLOCK.name, *(name for name, move in COMPOUND_FAULTS.items() if CLOCK.name in move.fault_types)}
    return all(clock_faults.isdisjoint(name.split(":")) for name in plan.faults if not name.startswith("-"))


class TimerFaults:
    def __init__(self, plan: Plan, kinds_by_type: Mapping[str, Sequence[str]]) -> None:
        self._plan, self._kinds_by_type = plan, kinds_by_type
        self._rng = Random(f"{plan.seed}/nemesis/timers")  # noqa: S311 - not used for security
        self._timer_seconds = max(WORKLOADS[name].timer_seconds for name in plan.workloads)
        self._fault_types = [name for name in FAULT_TYPE_CYCLE if name in kinds_by_type and self._timer_seconds]
        self._count = 0
        # Early in the run, since the faults at the end of a schedule may never start.
        self._first_seconds = self._rng.uniform(-0.1, 0.2) * min(plan.seconds, SECONDS_PER_FAULT)

    def take_due_kind(self, planned_seconds: float) -> str | None:
        """Returns the name of the next long fault, if one is due after so many seconds of faults."""
        if not self._fault_types or planned_seconds < self._first_seconds + self._count * SECONDS_PER_FAULT:
            return None
        kinds = self._kinds_by_type[self._fault_types[(self._plan.seed + self._count) % len(self._fault_types)]]
        self._count += 1
        if self._rng.random() < LEADER_PROBABILITY:
            kinds = [kind for kind in kinds if kind.endswith("leader")] or kinds
        return self._rng.choice(kinds)

    def prolong(self, fault: Fault, start_ns: int) -> Fault:
        seconds = self._timer_seconds * self._rng.uniform(*LENGTH_IN_TIMERS) + FAILOVER_SECONDS * self._plan.time_scale
        duration_ns = max(SECOND, min(round(round(seconds, 1) * SECOND), self._plan.faults_end_ns - start_ns))
        if fault.family == STALL.name:
            fault = replace(fault, parameters={**fault.parameters, "slow_ns": duration_ns})
        return replace(fault, until=start_ns + duration_ns)

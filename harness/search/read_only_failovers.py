"""Plans the read-only failovers of chaos: faults that replace or restart the leader while clients only read.

A new leader may serve stale reads until its first commit. Under the usual load, that commit comes at once.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random

from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.load_variation import ALL, LoadAspect
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.network.partition import PARTITION
from splitbrain.harness.faults.process.kill import KILL
from splitbrain.harness.faults.process.pause import PAUSE
from splitbrain.harness.util.units import SECOND

READ_ONLY_PARAMETER = "read_only"
TWO_LEADERS_PARAMETER = "two_leaders"  # see `harness/driver/failover_load.py`; scenarios of release 1.2 lack it
SECONDS_PER_FAILOVER = 30.0
FIRST_FAILOVER_SHARES = (0.02, 0.25)  # of that time, since the faults at the end of a schedule may never start
ELECTION_SECONDS = 2.0
# Failovers take these in turn. Each stands for the first of its (fault type, variant) that the run allows.
FAULT_CYCLE = (
    ((KILL.name, "all"), (KILL.name, "one")),
    ((KILL.name, "leader"),),
    ((PARTITION.name, "isolate-leader"), (PAUSE.name, "leader")),
)


def is_read_only_failover(fault: Fault) -> bool:
    return bool(fault.parameters.get(READ_ONLY_PARAMETER))


def has_two_leaders(fault: Fault) -> bool:
    return bool(fault.parameters.get(TWO_LEADERS_PARAMETER))


class ReadOnlyFailovers:
    def __init__(self, plan: Plan, kinds_by_type: Mapping[str, Sequence[str]]) -> None:
        self._plan = plan
        self._rng = Random(f"{plan.seed}/nemesis/read-only")  # noqa: S311 - not used for security
        self._cycle: list[list[str]] = []
        if plan.load_periods and {ALL, LoadAspect.REQUESTS}.intersection(plan.vary_load or [ALL]):
            self._cycle = [kinds for choices in FAULT_CYCLE if (kinds := _select_kinds(choices, kinds_by_type))]
        self._count = 0
        self._interval_seconds = SECONDS_PER_FAILOVER * max(1.0, plan.time_scale)
        self._first_seconds = self._rng.uniform(*FIRST_FAILOVER_SHARES) * min(plan.seconds, self._interval_seconds)

    def take_due_kind(self, planned_seconds: float) -> str | None:
        """Returns the name of the next failover's fault, if one is due after so many seconds of faults."""
        if not self._cycle or planned_seconds < self._first_seconds + self._count * self._interval_seconds:
            return None
        self._count += 1
        return self._rng.choice(self._cycle[(self._plan.seed + self._count) % len(self._cycle)])

    def mark(self, fault: Fault, start_ns: int) -> Fault:
        if not FAULT_TYPES[fault.family].kills_nodes:
            fault = replace(fault, until=start_ns + round(ELECTION_SECONDS * self._plan.time_scale * SECOND))
            fault = replace(fault, parameters={**fault.parameters, TWO_LEADERS_PARAMETER: True})
        return replace(fault, parameters={**fault.parameters, READ_ONLY_PARAMETER: True})


def _select_kinds(choices: Sequence[tuple[str, str]], kinds_by_type: Mapping[str, Sequence[str]]) -> list[str]:
    """With roles, a choice has a kind for each, such as `kill:db:leader`."""
    for fault_type, variant in choices:
        if kinds := [kind for kind in kinds_by_type.get(fault_type, ()) if kind.endswith(f":{variant}")]:
            return kinds
    return []

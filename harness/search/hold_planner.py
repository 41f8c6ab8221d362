"""Plans the holds of chaos, which must not take the time of the faults that find most bugs.

Holds *accompany* some mixtures, which costs no time. As a search *matures* and the other faults begin to repeat, holds
accompany those with several steps too, whose timing they may disturb, and get episodes of their own.

A hold widens a window only in code that runs, so such an episode has a *stimulus*: a fault that causes an election, a
snapshot or maintenance. It may end with a kill, since what a race has written to disk shows only if a node starts from
it before it is overwritten.

The planner has its own random stream, so the schedule of a store that cannot have holds does not depend on it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from random import Random

from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.faults.admin.maintenance import MAINTENANCE
from splitbrain.harness.faults.admin.snapshot import SNAPSHOT
from splitbrain.harness.faults.admin.transfer import TRANSFER
from splitbrain.harness.faults.catalog import FAULT_TYPES, is_exclusive_fault
from splitbrain.harness.faults.compound.catalog import makes_demands
from splitbrain.harness.faults.fault_type import copy_fault_without_parameters
from splitbrain.harness.faults.process.hold_records import HOLD_TYPE_NAME, KILL_KIND
from splitbrain.harness.faults.process.kill import KILL
from splitbrain.harness.faults.targets import ROLE_PARAMETER, find_role_targeted_by_fault
from splitbrain.harness.search.history import FaultKindStats, SearchHistory
from splitbrain.harness.util.units import SECOND

RAMP_SECONDS = (60.0, 180.0)  # the times under load between which the maturity grows from 0 to 1
MAX_TIME_SHARE = 0.35
ACCOMPANY_PROBABILITY = 0.6
# By variant; the others have 1. Holds at all nodes try most places in a second, and holds with kills fewest.
WEIGHTS = {"all": 6, "leader": 3, KILL_KIND: 6}
BACKGROUND_TYPES = (MAINTENANCE.name, SNAPSHOT.name, TRANSFER.name)
FAILOVER_PROBABILITY = 0.25  # Most races need requests, and few are served during an election.
FINAL_KILL_PROBABILITY = 0.6

FaultBuilder = Callable[[str, int, Random], Fault]
"""Builds a fault from its name, such as `hold:all`, and its start."""


class HoldPlanner:
    def __init__(
        self, plan: Plan, history: SearchHistory, kinds_by_type: Mapping[str, Sequence[str]], build: FaultBuilder
    ) -> None:
        self._plan, self._build = plan, build
        self._rng = Random(f"{plan.seed}/nemesis/holds")  # noqa: S311 - not used for security
        self.other_kinds = dict(kinds_by_type)
        kinds = () if HOLD_TYPE_NAME in plan.custom_faults else self.other_kinds.pop(HOLD_TYPE_NAME, ())
        self._weights = {kind: _weigh(kind, history.kinds.get(kind, FaultKindStats())) for kind in kinds}
        self._earlier_seconds = history.totals.seconds
        # As if a part of an episode had been played, so that even short runs get their share on average.
        self._used_seconds = self._rng.uniform(0.0, 6.0) * plan.time_scale

    def _rate_maturity(self, planned_seconds: float) -> float:
        start, end = RAMP_SECONDS
        return min(1.0, max(0.0, (self._earlier_seconds + planned_seconds - start) / (end - start)))

    def is_episode_due(self, planned_seconds: float) -> bool:
        is_behind = self._used_seconds < self._rate_maturity(planned_seconds) * MAX_TIME_SHARE * planned_seconds
        return bool(self._weights) and (is_behind or not self.other_kinds)

    def plan_episode(self, start_ns: int) -> list[Fault]:
        hold = self._draw_hold(list(self._weights), start_ns)
        faults = [hold]
        if hold.kind != KILL_KIND and self._can_overlap(hold):
            faults += self._plan_stimulus(
                start_ns + round(self._rng.uniform(0.2, 0.4) * (_find_end_ns(faults) - start_ns))
            )
            if self._rng.random() < FINAL_KILL_PROBABILITY:
                kill_ns = _find_end_ns(faults) + 1
                faults[0] = replace(hold, until=kill_ns + 1)  # Otherwise the kill would wait for the end of the holds.
                faults += self._plan_final_kill(hold, kill_ns)
        self._used_seconds += (_find_end_ns(faults) - start_ns) / SECOND
        return faults

    def accompany(self, episode: Sequence[Fault], start_ns: int, planned_seconds: float) -> list[Fault]:
        """Returns the episode, perhaps with holds that last as long. In a young search they leave the load as it is."""
        kinds = [kind for kind in self._weights if not kind.endswith(f":{KILL_KIND}")]
        is_mature = self._rng.random() < self._rate_maturity(planned_seconds)
        is_suitable = is_mature or not any(map(is_exclusive_fault, episode))
        is_suitable &= not any(map(makes_demands, episode))  # An outage must have only one possible cause.
        if not kinds or not episode or not is_suitable or self._rng.random() >= ACCOMPANY_PROBABILITY:
            return list(episode)
        hold = replace(self._draw_hold(kinds, start_ns), until=_find_end_ns(episode))
        if not is_mature:
            hold = copy_fault_without_parameters(hold, "hot_key")
        return [*episode, hold] if self._can_overlap(hold) else list(episode)

    def _draw_hold(self, kinds: Sequence[str], start_ns: int) -> Fault:
        (kind,) = self._rng.choices(kinds, [self._weights[kind] for kind in kinds])
        return self._build(kind, start_ns, self._rng)

    def _can_overlap(self, hold: Fault) -> bool:
        """Holds count as a pause, so they would keep other outages away from a role that limits those."""
        return not find_role_targeted_by_fault(hold, self._plan.topology).limits_outages

    def _plan_stimulus(self, start_ns: int) -> list[Fault]:
        if self._rng.random() < FAILOVER_PROBABILITY:
            types = [name for name in self.other_kinds if FAULT_TYPES[name].causes_failover]
        else:
            types = [name for name in BACKGROUND_TYPES if name in self.other_kinds]
        if not types:
            return []
        return [self._build(self._rng.choice(self.other_kinds[self._rng.choice(types)]), start_ns, self._rng)]

    def _plan_final_kill(self, hold: Fault, start_ns: int) -> list[Fault]:
        """All nodes restart, so that none falls behind and has its state replaced by the leader's."""
        for target in ("all", "one"):
            kind = ":".join(filter(None, (KILL.name, hold.parameters.get(ROLE_PARAMETER), target)))
            if kind in self.other_kinds.get(KILL.name, ()):
                return [self._build(kind, start_ns, self._rng)]
        return []


def _weigh(kind: str, stats: FaultKindStats) -> float:
    """A kind that has never taken effect becomes rarer, since it may be aimed at a role in another language."""
    weight = WEIGHTS.get(kind.rpartition(":")[2], 1)
    return weight if stats.tries else weight / (1 + stats.attempts)


def _find_end_ns(faults: Sequence[Fault]) -> int:
    return max(fault.until for fault in faults if isinstance(fault.until, int))

"""Plans a run of chaos on real nodes: a sequence of episodes, each with the faults that were tried least.

An episode is either one fault of an exclusive family, which is a script that needs the cluster for itself, or a
mixture of ordinary faults that overlap. Each type of episode gets a share of the time over all runs.

The schedule depends on the plan, its seed and the memory alone.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from random import Random

import msgspec

from splitbrain.harness.cluster import NANOSECONDS, Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.crash_coverage import NodePhase
from splitbrain.harness.faults.catalog import FAULT_TYPES, NODE_KILLING_TYPES, fault_type_of, schedule_policy_for
from splitbrain.harness.faults.crash import CRASH
from splitbrain.harness.faults.fault_type import shuffled_copy, without_parameters
from splitbrain.harness.faults.pause import PAUSE
from splitbrain.harness.faults.schedule import postpone_faults
from splitbrain.harness.search.fault_kinds import (
    VARIANT_PARAMETER,
    added_kinds,
    allowed_fault_kinds,
    excluded_fault_types,
)
from splitbrain.harness.search.memory import SearchMemory

MIXTURE = "mixture"
TIME_SHARES = {"compound": 0.40, "crash": 0.35, MIXTURE: 0.20, "maintenance": 0.05}
# A store has a dozen moves but about a hundred crash points. After a while the moves repeat themselves, so the points
# get most of the time until each has been tried.
BREADTH_SECONDS = 120.0
SHARES_WITH_UNTRIED_POINTS = {"compound": 0.27, "crash": 0.60, MIXTURE: 0.10, "maintenance": 0.03}
# A type falls behind while the user rules it out. Once it is allowed again, it gets this much of each run in addition.
MAX_CATCH_UP_SHARE = 0.3

# Most faults show a bug only if leadership or data moves meanwhile, so each mixture has one of these families.
FAILOVER_FAMILIES = ("partition", "kill", "power", "pause")
ONCE_PER_RUN = frozenset({"rot"})  # a second damaged node could leave the cluster without a majority
FAMILIES_PER_MIXTURE = 3
# A fault waits for seconds if it cannot take effect, such as a stall of a store that never syncs.
NO_EFFECT_WEIGHT = 10
ADDED_KINDS_AFTER_SHARE = 0.2  # of a run

WARM_UP_SECONDS = 0.5  # for the nodes to have some data
GAP_SECONDS = 0.3  # after a mixture
SCRIPT_SECONDS = 4.0  # the estimate for an exclusive fault of a store on which none has run yet
# Scripts may take less time than estimated, so the schedule has spare episodes. Those that do not fit never start.
SPARE_FACTOR = 1.5


def plan_chaos(plan: Plan, memory: SearchMemory, unavailable: Collection[str] = ()) -> tuple[Fault, ...]:
    """Returns the schedule of a run, without the families that the cluster cannot do."""
    faults = _Planner(plan, memory, allowed_fault_kinds(plan, unavailable)).plan_run(added_kinds(plan, unavailable))
    if PAUSE.name in excluded_fault_types(plan, unavailable):  # a crashed node is promoted by pausing leaders
        faults = [without_parameters(fault, "promote") if fault.family == CRASH.name else fault for fault in faults]
    return tuple(sorted(faults, key=lambda fault: (fault.at, fault.id)))


def _episode_type(family: str) -> str:
    return family if FAULT_TYPES[family].exclusive else MIXTURE


def _time_shares(memory: SearchMemory) -> Mapping[str, float]:
    # Points of a first start need no share: each run tries one before its load begins.
    phases = [record for phase, record in memory.crash_points.phases.items() if phase is not NodePhase.FIRST_START]
    if memory.totals.seconds >= BREADTH_SECONDS and any(record.has_untried_points for record in phases):
        return SHARES_WITH_UNTRIED_POINTS
    return TIME_SHARES


def _usage_so_far(memory: SearchMemory, families: Iterable[str], max_lag_seconds: float) -> dict[str, float]:
    """Maps each type of episode to its time divided by its share. The type with the lowest value is next."""
    shares = _time_shares(memory)
    usage: dict[str, float] = defaultdict(float)
    for family in families:
        episode_type = _episode_type(family)
        overlap = FAMILIES_PER_MIXTURE if episode_type == MIXTURE else 1
        usage[episode_type] += memory.stats_of_fault_type(family).seconds / overlap / shares[episode_type]
    highest = max(usage.values(), default=0.0)
    return {name: max(value, highest - max_lag_seconds / shares[name]) for name, value in usage.items()}


class _Planner:
    """Adds episodes to a schedule, and counts each as if it had been tried already."""

    def __init__(self, plan: Plan, memory: SearchMemory, kinds: Mapping[str, Sequence[str]]) -> None:
        self._plan, self._memory, self._kinds_by_family = plan, memory, kinds
        self._rng = Random(f"{plan.seed}/nemesis/search")  # noqa: S311 - a schedule, not a secret
        self._attempts = memory.attempts_by_kind()
        self._family_counts: Counter[str] = Counter()  # in this run
        self._usage = _usage_so_far(memory, kinds, MAX_CATCH_UP_SHARE * plan.seconds)

    def plan_run(self, added: Sequence[str]) -> list[Fault]:
        """Every run has the kinds that the user has `added`, once the store has been running for a while."""
        pending = list(added)
        faults: list[Fault] = []
        start_ns = round(WARM_UP_SECONDS * NANOSECONDS)
        expected_seconds = 0.0
        while self._usage and expected_seconds < SPARE_FACTOR * self._plan.seconds:
            if pending and expected_seconds >= ADDED_KINDS_AFTER_SHARE * self._plan.seconds:
                episode_type, episode = MIXTURE, [self._draw_kind(pending.pop(0), start_ns)]
            elif (episode_type := self._least(self._usage, self._usage)) == MIXTURE:
                episode = self._mixture(start_ns)
            else:
                episode = [self._draw(episode_type, start_ns)]
            end_ns = max((fault.until for fault in episode if isinstance(fault.until, int)), default=start_ns)
            if end_ns > self._plan.faults_end_ns:
                return faults or self._cut_short(episode)
            faults += episode
            if episode_type == MIXTURE:
                end_ns += self._to_ns(GAP_SECONDS)
            seconds = (end_ns - start_ns) / NANOSECONDS
            if episode_type != MIXTURE:
                seconds = max(seconds, self._expected_seconds(episode_type))
            self._usage[episode_type] += seconds / _time_shares(self._memory)[episode_type]
            expected_seconds += seconds
            start_ns = end_ns + 1
        return faults

    def _mixture(self, start_ns: int) -> list[Fault]:
        """Draws faults that start within a short time, so that they overlap."""
        candidates = [
            family
            for family in self._kinds_by_family
            if not FAULT_TYPES[family].exclusive and not (family in ONCE_PER_RUN and self._family_counts[family])
        ]
        faults: list[Fault] = []
        while candidates and len(faults) < FAMILIES_PER_MIXTURE:
            preferred = [family for family in candidates if (family in FAILOVER_FAMILIES) == (not faults)]
            family = self._least(preferred or candidates, self._family_attempts())
            delay_ns = self._to_ns(self._rng.uniform(0.0, 1.0))
            faults.append(self._draw(family, start_ns + delay_ns))
            # No node can be killed twice at the same time.
            candidates = [
                other for other in candidates if other != family and not {family, other} <= NODE_KILLING_TYPES
            ]
        first_ns = min((fault.at for fault in faults if isinstance(fault.at, int)), default=start_ns)
        return list(postpone_faults(faults, start_ns - first_ns))

    def _draw(self, family: str, start_ns: int) -> Fault:
        """Draws a fault of the family's least tried kind."""
        weights = Counter(self._kinds_by_family[family])
        # With the half, the weights hold from the first fault on. Otherwise the rare kinds would all come at the start.
        rounds = {kind: (self._attempts[kind] + 0.5) / weight for kind, weight in weights.items()}
        return self._draw_kind(self._least(weights, rounds), start_ns)

    def _draw_kind(self, kind: str, start_ns: int) -> Fault:
        family, _, card = kind.partition(":")
        self._attempts[kind] += 1
        self._family_counts[family] += 1
        deck = schedule_policy_for(family, ())
        end_ns = start_ns + self._to_ns(self._rng.uniform(*deck.timing.duration_seconds))
        order = shuffled_copy(self._rng, self._plan.node_ids)
        fault = deck.build_fault(family, self._family_counts[family], card, order, self._rng, start_ns, end_ns)
        return msgspec.structs.replace(fault, parameters={**fault.parameters, VARIANT_PARAMETER: card})

    def _family_attempts(self) -> Counter[str]:
        attempts: Counter[str] = Counter()
        for kind, count in self._attempts.items():
            attempts[fault_type_of(kind)] += count
        for family in attempts:
            record = self._memory.stats_of_fault_type(family)
            if record.attempts and not record.tries:
                attempts[family] *= NO_EFFECT_WEIGHT
        return attempts

    def _least(self, names: Iterable[str], counts: Mapping[str, float]) -> str:
        """Returns the name with the lowest count. The seed breaks ties."""
        return min(shuffled_copy(self._rng, list(names)), key=counts.__getitem__)

    def _expected_seconds(self, family: str) -> float:
        record = self._memory.stats_of_fault_type(family)
        if not record.attempts:
            return SCRIPT_SECONDS * self._plan.time_scale
        return record.seconds / record.attempts

    def _cut_short(self, episode: Sequence[Fault]) -> list[Fault]:
        """Fits the first episode into a run that is too short for it."""
        end_ns = self._plan.faults_end_ns
        started = [fault for fault in episode if isinstance(fault.at, int) and fault.at < end_ns]
        return [msgspec.structs.replace(fault, until=end_ns) for fault in started]

    def _to_ns(self, seconds: float) -> int:
        """Converts a duration, and scales it by the store's tempo."""
        return round(seconds * self._plan.time_scale * NANOSECONDS)

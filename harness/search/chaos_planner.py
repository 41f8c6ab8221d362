"""Plans the fault schedule of `--faults chaos` on real nodes, preferring faults that earlier runs have tried least.

The schedule is a sequence of time slots, which the code calls episodes. A slot holds one of the following:

- Up to three simple faults that overlap, such as a partition, a kill and a clock skew. This is called a mixture.
- One fault with several steps, which runs alone. For example, a `crash` fault kills a node at a chosen system call and
  restarts it, and a `compound` fault follows a scripted scenario.
- A request fault, alone or together with a fault that can cause a failover.
- Holds of single threads, which also accompany other faults (`hold_planner.py`).

Each kind of slot gets a share of the testing time, summed over all runs (`TIME_SHARES`). Untried compound faults and
untried crash points raise the share of their kind. A fault type or compound fault that several runs have not reached is
*overdue*, and comes first whatever the shares say.

The schedule depends only on the run's settings, its seed, and the record of what earlier runs have tried.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from random import Random

import msgspec

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.disk.crash_point_coverage import NodePhase
from splitbrain.harness.faults.catalog import (
    FAULT_TYPES,
    parse_fault_type_from_name,
)
from splitbrain.harness.faults.compound.catalog import COARSE_COMPOUND_FAULTS, COMPOUND, COMPOUND_FAULTS
from splitbrain.harness.faults.crashes.crash import CRASH
from splitbrain.harness.faults.crashes.records import CrashParameters
from splitbrain.harness.faults.fault_lifecycle import OPTIONAL_PARAMETER
from splitbrain.harness.faults.fault_type import VARIANT_PARAMETER, copy_fault_without_parameters, shuffled_copy
from splitbrain.harness.faults.network.request import REQUEST
from splitbrain.harness.faults.process.clock import CLOCK
from splitbrain.harness.faults.process.kill import KILL
from splitbrain.harness.faults.process.pause import PAUSE
from splitbrain.harness.faults.scheduling.aimed_faults import build_scheduling_rules_for_chosen_nodes
from splitbrain.harness.faults.scheduling.schedule import postpone_faults
from splitbrain.harness.faults.storage.disk import DISK
from splitbrain.harness.faults.storage.power import POWER
from splitbrain.harness.faults.storage.stall import STALL
from splitbrain.harness.faults.storage.write_faults import names_write_fault
from splitbrain.harness.search.allowed_faults import (
    allowed_variants_by_fault_type,
    excluded_fault_types,
    expand_targeted_and_custom_fault_names,
    list_avoided_fault_types,
    list_enabled_opt_in_faults,
)
from splitbrain.harness.search.fault_strengths import FaultStrengths
from splitbrain.harness.search.history import FaultKindStats, SearchHistory
from splitbrain.harness.search.hold_planner import HoldPlanner
from splitbrain.harness.search.read_only_failovers import ReadOnlyFailovers
from splitbrain.harness.search.timer_faults import AFTERMATH_SECONDS, TimerFaults, should_spare_clocks
from splitbrain.harness.util.units import SECOND

# Raise it when a change makes chaos hit bugs at other rates. Marks then learn their usual rates again.
PLANNER_VERSION = 1
MIXTURE = "mixture"
TIMER_FAULT = "timer fault"  # It has no share of the time, but a fixed pace (`timer_faults.py`).
READ_ONLY_FAILOVER = "read-only failover"  # likewise (`read_only_failovers.py`)
HOLDS = "holds"  # likewise (`hold_planner.py`)
WRITE_FAULT = "write fault"  # likewise
FIRST_WRITE_FAULT_SECONDS = 3.0
WRITE_FAULT_PERIOD_SECONDS = 30.0
TIME_SHARES = {"compound": 0.42, "crash": 0.32, MIXTURE: 0.15, "request": 0.06, "maintenance": 0.05}
# Each compound fault reaches a state of its own, so a new search plays them all early. The others catch up afterwards.
SHARES_WITH_UNTRIED_COMPOUNDS = {"compound": 0.62, "crash": 0.21, MIXTURE: 0.1, "request": 0.04, "maintenance": 0.03}
# Crash faults need more testing time than scripted scenarios (`compound` faults). A node can be crashed at about a
# hundred different file system calls, but there are only about a dozen scenarios. So once a store has been tested for
# this many seconds in total, the planner gives crashes a larger share of the time. It keeps doing so until a crash has
# been tried at every call.
FAVOR_CRASH_POINTS_AFTER_SECONDS = 120.0
SHARES_WITH_UNTRIED_POINTS = {"compound": 0.25, "crash": 0.56, MIXTURE: 0.09, "request": 0.07, "maintenance": 0.03}
# Each fault type should get a fixed share of the total testing time. A type can fall behind, for example because
# earlier runs excluded it. It then counts as behind, and the others as ahead, by at most this fraction of a run.
MAX_CATCH_UP_SHARE = 0.2

# A kind of fault that has never reached its state gets so many attempts before the other kinds are repeated.
ATTEMPTS_TO_REACH_STATE = 2
OVERDUE_AFTER_RUNS = 4
SYNC_FAULT_TYPES = (STALL.name, DISK.name)

FAULTS_PER_MIXTURE = 3
MEAN_OVERLAP = 2  # of the faults in a mixture, which start and end at different times
FAILOVER_WITH_REQUESTS_PROBABILITY = 0.4
# The penalty factor for a fault type that has never had any effect. With a factor of 10, the planner picks that type
# one tenth as often as the others. For example, stalling the disk has no effect on a store that never calls fsync.
NO_EFFECT_WEIGHT = 10
# Faults that the user has explicitly enabled start only after this fraction of the run has passed. By then, the store
# holds some data for them to affect.
OPT_IN_KINDS_AFTER_SHARE = 0.2
# File damage can excuse a node's later crashes, so mixtures have it only after this fraction of the run.
FILE_DAMAGE_AFTER_SHARE = 0.5

# The delay before the first fault, which gives the clients time to write some data.
WARM_UP_SECONDS = 0.5
GAP_AFTER_MIXTURE_SECONDS = 0.3
# The assumed durations of faults with several steps, until a run has measured them.
ASSUMED_SCRIPT_SECONDS = 2.5
ASSUMED_CRASH_SECONDS = 7.0  # A crash waits for several starts in a row.
# Later faults wait for a compound fault that overruns its slot, but do not move up if it ends early.
COMPOUND_SLOT_SECONDS = 1.0
# The length of the planned fault schedule, relative to the length of the run. For example, a run of 60 s gets 90 s of
# faults. Some faults finish early, so without the surplus, the last part of the run would have no faults. Faults that
# have not started when the run ends are skipped.
OVERBOOKING_FACTOR = 1.5


def plan_chaos_schedule(
    plan: Plan, search_history: SearchHistory, unavailable_types: Collection[str] = ()
) -> tuple[Fault, ...]:
    """Returns the fault schedule of a run, without the fault types that are unavailable on this cluster."""
    unavailable_types = (*unavailable_types, *list_avoided_fault_types(plan))
    kinds_by_type = allowed_variants_by_fault_type(plan, unavailable_types)
    if should_spare_clocks(plan):
        kinds_by_type = allowed_variants_by_fault_type(plan, (*unavailable_types, CLOCK.name)) or kinds_by_type
    excluded_types = excluded_fault_types(plan, unavailable_types)
    may_stop_clocks = CLOCK.name in kinds_by_type.keys() - excluded_types
    strengths = FaultStrengths(plan, search_history, may_stop_clocks=may_stop_clocks)
    planner = _EpisodePlanner(plan, search_history, kinds_by_type, strengths)
    # Every run must include the user-defined faults, and the faults that the user has aimed at a particular node or
    # group of nodes. If these had to compete with all other faults, they might never be chosen.
    added_kinds = [
        kinds[plan.seed % len(kinds)] for kinds in expand_targeted_and_custom_fault_names(plan, unavailable_types)
    ]
    custom_kinds = [kind for name in plan.custom_faults for kind in kinds_by_type.get(name, ())]
    required_kinds = [*added_kinds, *list_enabled_opt_in_faults(plan, unavailable_types), *custom_kinds]
    kept_kinds = [kind for kind in plan.kept_faults if kind in kinds_by_type.get(parse_fault_type_from_name(kind), ())]
    faults = planner.plan_all_episodes(list(dict.fromkeys((*required_kinds, *kept_kinds))))
    if PAUSE.name in excluded_types:
        # Pauses are excluded from this run, so remove the `promote` option from crash faults. That option would pause
        # other nodes to make the restarted node win the next election.
        faults = [
            copy_fault_without_parameters(fault, "promote") if fault.family == CRASH.name else fault for fault in faults
        ]
    return tuple(sorted(faults, key=lambda fault: (fault.at, fault.id)))


def _episode_type_of(fault_type: str) -> str:
    return fault_type if FAULT_TYPES[fault_type].exclusive or FAULT_TYPES[fault_type].hits_requests else MIXTURE


def _is_coarse(kind: str) -> bool:
    return kind.rpartition(":")[2] in COARSE_COMPOUND_FAULTS


def _list_opening_power_cuts(search_history: SearchHistory, kinds: Sequence[str]) -> list[str]:
    """Returns the power cuts of all nodes, if none has been tried yet or the store does not seem to sync."""
    cuts = [kind for kind in kinds if kind.endswith(":all")] or list(kinds[:1])
    sync_stats = [search_history.stats_of_fault_type(name) for name in SYNC_FAULT_TYPES]
    never_syncs = any(stats.attempts for stats in sync_stats) and not any(stats.tries for stats in sync_stats)
    return [kind for kind in cuts if never_syncs or kind not in search_history.kinds]


def _select_time_shares(search_history: SearchHistory, *, has_untried_compounds: bool) -> Mapping[str, float]:
    # Crash faults may get extra testing time while there is a file system call at which no crash has been tried. Calls
    # during a node's very first start do not count. The fault schedule begins after that start, so extra time would not
    # help to reach them.
    phases = [
        record for _, phase, record in search_history.crash_points.list_phases() if phase is not NodePhase.FIRST_START
    ]
    has_untried_points = any(record.has_untried_points for record in phases)
    if has_untried_points and search_history.totals.seconds >= FAVOR_CRASH_POINTS_AFTER_SECONDS:
        return SHARES_WITH_UNTRIED_POINTS
    return SHARES_WITH_UNTRIED_COMPOUNDS if has_untried_compounds else TIME_SHARES


def _compute_seconds_used(
    search_history: SearchHistory, fault_types: Iterable[str], shares: Mapping[str, float], max_lag_seconds: float
) -> dict[str, float]:
    """Returns the testing time that each category of faults counts as having had in earlier runs."""
    seconds_used: dict[str, float] = defaultdict(float)
    for fault_type in fault_types:
        episode_type = _episode_type_of(fault_type)
        overlap = MEAN_OVERLAP if episode_type == MIXTURE else 1
        seconds_used[episode_type] += search_history.stats_of_fault_type(fault_type).seconds / overlap
    # The planner picks the category that is furthest behind. If earlier runs excluded `crash` faults, for example, this
    # run would have only crashes. So limit how far a category counts as being from its share.
    total_seconds, total_share = sum(seconds_used.values()), sum(shares[name] for name in seconds_used)
    for name, seconds in seconds_used.items():
        fair_seconds = total_seconds * shares[name] / total_share
        seconds_used[name] = min(max(seconds, fair_seconds - max_lag_seconds), fair_seconds + max_lag_seconds)
    return dict(seconds_used)


class _EpisodePlanner:
    """Builds a fault schedule one time slot (episode) at a time, and fills each slot with the least tried faults.

    A fault counts as tried as soon as it is planned, so that the next slot gets a different fault.
    """

    def __init__(
        self,
        plan: Plan,
        search_history: SearchHistory,
        kinds_by_type: Mapping[str, Sequence[str]],
        strengths: FaultStrengths,
    ) -> None:
        self._holds = HoldPlanner(plan, search_history, kinds_by_type, self._plan_fault_of_kind)
        self._write_faults = list(filter(names_write_fault, kinds_by_type.get(DISK.name, ())))
        kinds_by_type = {
            name: others
            for name, kinds in self._holds.other_kinds.items()
            if (others := [kind for kind in kinds if kind not in self._write_faults])
        } or self._holds.other_kinds
        self._plan, self._search_history, self._kinds_by_type = plan, search_history, kinds_by_type
        self._rng = Random(f"{plan.seed}/nemesis/search")  # noqa: S311 - not used for security
        self._strengths = strengths
        self._timer_faults = TimerFaults(plan, kinds_by_type)
        self._read_only_failovers = ReadOnlyFailovers(plan, kinds_by_type)
        self._attempts_by_kind = search_history.attempts_by_kind()
        self._planned_count_by_type: Counter[str] = Counter()
        self._seconds_used = _compute_seconds_used(
            search_history, kinds_by_type, self._select_shares(), MAX_CATCH_UP_SHARE * plan.seconds
        )

    def _select_shares(self) -> Mapping[str, float]:
        compounds = [kind for kind in self._kinds_by_type.get(COMPOUND.name, ()) if not _is_coarse(kind)]
        has_untried_compounds = not all(self._attempts_by_kind[kind] for kind in compounds)
        return _select_time_shares(self._search_history, has_untried_compounds=has_untried_compounds)

    def plan_all_episodes(self, opt_in_kinds: Sequence[str]) -> list[Fault]:
        """Returns the faults of the whole run, including the `opt_in_kinds` that the user has explicitly enabled."""
        pending_opt_in_kinds = list(opt_in_kinds)
        power_cuts = _list_opening_power_cuts(self._search_history, self._kinds_by_type.get(POWER.name, ()))
        faults: list[Fault] = []
        start_ns = round(max(WARM_UP_SECONDS, self._plan.opening_seconds) * SECOND)
        planned_seconds = 0.0
        write_fault_seconds = FIRST_WRITE_FAULT_SECONDS
        has_faults = bool(self._seconds_used) or self._holds.is_episode_due(planned_seconds)
        while has_faults and planned_seconds < OVERBOOKING_FACTOR * self._plan.seconds:
            if power_cuts and not faults:
                episode_type, episode = MIXTURE, [self._plan_fault_of_kind(self._rng.choice(power_cuts), start_ns)]
            elif pending_opt_in_kinds and planned_seconds >= OPT_IN_KINDS_AFTER_SHARE * self._plan.seconds:
                episode_type, episode = MIXTURE, [self._plan_fault_of_kind(pending_opt_in_kinds.pop(0), start_ns)]
            elif self._write_faults and planned_seconds >= write_fault_seconds:
                write_fault_seconds += WRITE_FAULT_PERIOD_SECONDS * self._plan.time_scale
                episode_type, episode = WRITE_FAULT, [self._plan_write_fault(start_ns)]
            elif kind := self._timer_faults.take_due_kind(planned_seconds):
                fault = self._timer_faults.prolong(self._plan_fault_of_kind(kind, start_ns), start_ns)
                episode_type, episode = TIMER_FAULT, [fault]
            elif kind := self._read_only_failovers.take_due_kind(planned_seconds):
                fault = self._read_only_failovers.mark(self._plan_fault_of_kind(kind, start_ns), start_ns)
                episode_type, episode = READ_ONLY_FAILOVER, [fault]
            else:
                episode_type, episode = self._plan_least_used_episode(start_ns, planned_seconds)
            end_ns = max((fault.until for fault in episode if isinstance(fault.until, int)), default=start_ns)
            if end_ns > self._plan.faults_end_ns:
                return faults or self._truncate_episode(episode)
            faults += episode
            if episode_type in {MIXTURE, HOLDS, REQUEST.name, TIMER_FAULT, READ_ONLY_FAILOVER, WRITE_FAULT}:
                gap_seconds = AFTERMATH_SECONDS if episode_type == TIMER_FAULT else GAP_AFTER_MIXTURE_SECONDS
                end_ns += self._to_scaled_ns(gap_seconds)
                episode_seconds = (end_ns - start_ns) / SECOND
            else:
                episode_seconds = max((end_ns - start_ns) / SECOND, self._estimate_script_seconds(episode_type))
            if episode_type in self._seconds_used:
                self._seconds_used[episode_type] += episode_seconds
            planned_seconds += episode_seconds
            start_ns = end_ns + 1
        return faults

    def _plan_least_used_episode(self, start_ns: int, planned_seconds: float) -> tuple[str, list[Fault]]:
        """Plans the next faults, and takes them from the category that is most in need of testing.

        `TIME_SHARES` lists the categories, such as `crash`, and the share of the time that each should get. Returns the
        category's name and the planned faults.
        """
        if self._holds.is_episode_due(planned_seconds):
            return HOLDS, self._holds.plan_episode(start_ns)
        if overdue_types := self._list_overdue_types():
            fault_type = self._rng.choice(overdue_types)
            overdue = self._plan_least_tried_kind(fault_type, start_ns)
            return _episode_type_of(fault_type), self._holds.accompany([overdue], start_ns, planned_seconds)
        shares = self._select_shares()
        scores = {name: seconds / shares[name] for name, seconds in self._seconds_used.items()}
        episode_type = self._pick_lowest_scoring(scores, scores)
        if episode_type == MIXTURE:
            mixture = self._plan_overlapping_faults(start_ns, planned_seconds)
            return episode_type, self._holds.accompany(mixture, start_ns, planned_seconds)
        faults = [self._plan_least_tried_kind(episode_type, start_ns)]
        if episode_type == REQUEST.name and self._rng.random() < FAILOVER_WITH_REQUESTS_PROBABILITY:
            faults += self._plan_failover(start_ns + self._to_scaled_ns(self._rng.uniform(0.3, 1.0)))
        return episode_type, self._holds.accompany(faults, start_ns, planned_seconds)

    def _list_overdue_types(self) -> list[str]:
        """Lists `compound` once for each overdue compound fault. File damage must not come first."""
        if self._search_history.totals.runs < OVERDUE_AFTER_RUNS:
            return []
        attempts = self._weighted_attempts_by_type()
        types = [name for name in self._kinds_by_type if not attempts[name] and not FAULT_TYPES[name].damages_files]
        compounds = self._kinds_by_type.get(COMPOUND.name, ())
        return types + [COMPOUND.name for kind in compounds if not self._attempts_by_kind[kind]]

    def _plan_write_fault(self, start_ns: int) -> Fault:
        kind = self._pick_lowest_scoring(self._write_faults, self._attempts_by_kind)
        fault = self._plan_fault_of_kind(kind, start_ns)
        return msgspec.structs.replace(fault, parameters={**fault.parameters, OPTIONAL_PARAMETER: True})

    def _plan_failover(self, start_ns: int) -> list[Fault]:
        candidates = [name for name in self._kinds_by_type if FAULT_TYPES[name].causes_failover]
        if not candidates:
            return []
        fault_type = self._pick_lowest_scoring(candidates, self._weighted_attempts_by_type())
        return [self._plan_least_tried_kind(fault_type, start_ns)]

    def _plan_overlapping_faults(self, start_ns: int, planned_seconds: float) -> list[Fault]:
        """Plans a few overlapping faults of the least tried types, which start within a second of each other."""
        candidates = [fault_type for fault_type in self._kinds_by_type if self._can_join_mixture(fault_type)]
        if planned_seconds < FILE_DAMAGE_AFTER_SHARE * self._plan.seconds:
            candidates = [name for name in candidates if not FAULT_TYPES[name].damages_files] or candidates
        faults: list[Fault] = []
        while candidates and len(faults) < FAULTS_PER_MIXTURE:
            # Exactly one of the overlapping faults should be able to cause a leader change, as a kill can. So prefer
            # such a type for the first fault, and avoid such types for the remaining faults.
            wants_failover = not faults
            preferred = [name for name in candidates if FAULT_TYPES[name].causes_failover == wants_failover]
            fault_type = self._pick_lowest_scoring(preferred or candidates, self._weighted_attempts_by_type())
            delay_ns = self._to_scaled_ns(self._rng.uniform(0.0, 1.0))
            faults.append(self._plan_least_tried_kind(fault_type, start_ns + delay_ns))
            candidates.remove(fault_type)
            if FAULT_TYPES[fault_type].kills_nodes:
                # Allow only one fault that kills nodes, because a second one might target a node that is already down.
                candidates = [name for name in candidates if not FAULT_TYPES[name].kills_nodes]
        first_start_ns = min((fault.at for fault in faults if isinstance(fault.at, int)), default=start_ns)
        return list(postpone_faults(faults, start_ns - first_start_ns))

    def _can_join_mixture(self, fault_type: str) -> bool:
        # Damage to a second node could leave the cluster without a healthy majority.
        is_used_up = FAULT_TYPES[fault_type].damages_files and self._planned_count_by_type[fault_type] > 0
        return _episode_type_of(fault_type) == MIXTURE and not is_used_up

    def _plan_least_tried_kind(self, fault_type: str, start_ns: int) -> Fault:
        weights = Counter(self._kinds_by_type[fault_type])
        # Choose the least tried variant of this fault type. A variant with weight 2 should be tried twice as often, so
        # each count is divided by the weight. Adding 0.5 makes the weights matter even when the counts are 0.
        scores = {kind: (self._count_turns(kind) + 0.5) / weight for kind, weight in weights.items()}
        fault = self._plan_fault_of_kind(self._pick_lowest_scoring(weights, scores), start_ns)
        if fault_type in SYNC_FAULT_TYPES:
            fault = msgspec.structs.replace(fault, parameters={**fault.parameters, OPTIONAL_PARAMETER: True})
        is_new_search = self._search_history.totals.seconds < FAVOR_CRASH_POINTS_AFTER_SECONDS
        if fault_type == CRASH.name and is_new_search and not CrashParameters.from_fault(fault).spares_majority:
            # The most promising points come first and are not repeated for long, so their damage must not go unseen.
            fault = msgspec.structs.replace(fault, parameters={**fault.parameters, "promote": True})
        return self._strengths.vary(fault)

    def _count_turns(self, kind: str) -> float:
        """Returns a kind's attempts, plus a fraction that orders the compound faults within a round.

        First come those without restarts, which are quick, and last the retries and the coarse ones.
        """
        attempts, stats = self._attempts_by_kind[kind], self._search_history.kinds.get(kind, FaultKindStats())
        if stats.attempts and not stats.tries and attempts < ATTEMPTS_TO_REACH_STATE:
            return 0.5
        if parse_fault_type_from_name(kind) != COMPOUND.name:
            return attempts
        if _is_coarse(kind):
            return attempts + 0.75
        return attempts + 0.25 * (KILL.name in COMPOUND_FAULTS[kind.rpartition(":")[2]].fault_types)

    def _plan_fault_of_kind(self, kind: str, start_ns: int, rng: Random | None = None) -> Fault:
        rng = rng or self._rng
        fault_type, _, variant = kind.partition(":")
        self._attempts_by_kind[kind] += 1
        self._planned_count_by_type[fault_type] += 1
        policy = build_scheduling_rules_for_chosen_nodes(fault_type, self._plan.topology)
        end_ns = start_ns + self._to_scaled_ns(rng.uniform(*policy.timing.duration_seconds))
        if fault_type == COMPOUND.name:
            end_ns = start_ns + self._to_scaled_ns(COMPOUND_SLOT_SECONDS)
        order = shuffled_copy(rng, self._plan.node_ids)
        number = self._planned_count_by_type[fault_type]
        fault = policy.build_fault(fault_type, number, variant, order, rng, start_ns, end_ns)
        return msgspec.structs.replace(fault, parameters={**fault.parameters, VARIANT_PARAMETER: variant})

    def _weighted_attempts_by_type(self) -> Counter[str]:
        attempts: Counter[str] = Counter()
        for kind, count in self._attempts_by_kind.items():
            attempts[parse_fault_type_from_name(kind)] += count
        for fault_type in attempts:
            stats = self._search_history.stats_of_fault_type(fault_type)
            if stats.attempts and not stats.tries:
                attempts[fault_type] *= NO_EFFECT_WEIGHT
        return attempts

    def _pick_lowest_scoring(self, names: Iterable[str], scores: Mapping[str, float]) -> str:
        """Returns the name with the lowest score. The seed breaks ties."""
        return min(shuffled_copy(self._rng, list(names)), key=scores.__getitem__)

    def _estimate_script_seconds(self, fault_type: str) -> float:
        """Counts only the kinds that can be planned. A crash at the first start takes none of the run's time."""
        all_stats = [
            stats for kind, stats in self._search_history.kinds.items() if kind in self._kinds_by_type[fault_type]
        ]
        if attempts := sum(stats.attempts for stats in all_stats):
            return sum(stats.seconds for stats in all_stats) / attempts
        return (ASSUMED_CRASH_SECONDS if fault_type == CRASH.name else ASSUMED_SCRIPT_SECONDS) * self._plan.time_scale

    def _truncate_episode(self, episode: Sequence[Fault]) -> list[Fault]:
        """Shortens faults so that they fit into a very short run.

        Faults are allowed only until `faults_end_ns`. Each fault is made to end at that time, or is dropped if it would
        start later.
        """
        end_ns = self._plan.faults_end_ns
        started = [fault for fault in episode if isinstance(fault.at, int) and fault.at < end_ns]
        return [msgspec.structs.replace(fault, until=end_ns) for fault in started]

    def _to_scaled_ns(self, seconds: float) -> int:
        """Converts seconds to nanoseconds, multiplied by `time_scale`, which is above 1 for a slow store."""
        return round(seconds * self._plan.time_scale * SECOND)

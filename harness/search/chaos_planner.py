"""Plans the fault schedule of `--faults chaos` on real nodes, preferring faults that earlier runs have tried least.

The schedule is a sequence of *episodes*, each of which is one of the following:

- A *mixture*: up to three simple faults that overlap, such as a partition, a kill and a clock skew.
- One fault with several steps, which runs alone: a crash, a compound fault, a write fault or maintenance.
- Simple steps at random (`harness/faults/compound/random_steps.py`), which also run alone.
- A request fault, alone or together with a fault that can cause a failover.
- Holds of single threads, which also accompany other faults (`hold_planner.py`).

The first runs of a search or a night begin with the basics (`basics.py`).

Each type of episode gets a share of the testing time, summed over recent runs. The seed picks a run's first fault and
breaks all ties, so that simultaneous runs divide what is untried. Judge a change here with `benchmarks/states.py`.

The schedule depends only on the run's settings, its seed, and the record of what earlier runs have tried.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import chain
from random import Random

import msgspec

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.faults.admin.version import UPGRADE_KIND, VERSION
from splitbrain.harness.faults.catalog import FAULT_TYPES, get_named_kind, parse_fault_type_from_name
from splitbrain.harness.faults.compound.catalog import COMPOUND
from splitbrain.harness.faults.compound.simple_steps import REQUESTS, STEPS_MOVE
from splitbrain.harness.faults.crashes.crash import CRASH
from splitbrain.harness.faults.fault_lifecycle import OPTIONAL_PARAMETER
from splitbrain.harness.faults.fault_type import VARIANT_PARAMETER, copy_fault_without_parameters, shuffled_copy
from splitbrain.harness.faults.network.request import REQUEST
from splitbrain.harness.faults.process.clock import CLOCK
from splitbrain.harness.faults.process.pause import PAUSE
from splitbrain.harness.faults.scheduling.aimed_faults import build_scheduling_rules_for_chosen_nodes
from splitbrain.harness.faults.storage.disk import DISK
from splitbrain.harness.faults.storage.power import POWER
from splitbrain.harness.faults.storage.stall import STALL
from splitbrain.harness.search.allowed_faults import (
    allowed_variants_by_fault_type,
    excluded_fault_types,
    expand_targeted_and_custom_fault_names,
    list_avoided_fault_types,
    list_enabled_opt_in_faults,
)
from splitbrain.harness.search.basics import PART_BY_ABSENCE, Basic, choose_basics, make_basic
from splitbrain.harness.search.fault_strengths import FaultStrengths, choose_steps_seconds
from splitbrain.harness.search.history import SearchHistory
from splitbrain.harness.search.hold_planner import HoldPlanner
from splitbrain.harness.search.kind_order import draw_dense_move, has_untried_moves, score_kinds
from splitbrain.harness.search.known_outages import count_turns_by_kind, drop_known_outages
from splitbrain.harness.search.read_only_failovers import ReadOnlyFailovers
from splitbrain.harness.search.timer_faults import AFTERMATH_SECONDS, TimerFaults, should_spare_clocks
from splitbrain.harness.util.units import SECOND

# Raise it when a change makes chaos hit bugs at other rates. Marks then learn their usual rates again.
PLANNER_VERSION = 6
MIXTURE = "mixture"
WRITE_FAULT = "write fault"
TIMER_FAULT = "timer fault"  # It has no share of the time, but a fixed pace (`timer_faults.py`).
READ_ONLY_FAILOVER = "read-only failover"  # likewise (`read_only_failovers.py`)
HOLDS = "holds"  # likewise (`hold_planner.py`)
BASIC = "basic"  # It has no share either, and comes once.
TIME_SHARES = {
    STEPS_MOVE: 0.47,
    "compound": 0.29,
    "crash": 0.3,
    MIXTURE: 0.05,
    WRITE_FAULT: 0.028,
    "request": 0.02,
    "maintenance": 0.012,
}
# Without an operator's requests and `local_state`, steps reach and see little that the other episodes do not.
PLAIN_STEPS_SHARE = 0.12
# Multiplies the share of compound faults while one is untried, and then that of mixtures while a fault type is.
UNTRIED_BOOST = 2
# Each fault type should get a fixed share of the total testing time. A type can fall behind, for example because
# earlier runs excluded it. It then counts as behind, and the others as ahead, by at most this fraction of a run.
MAX_CATCH_UP_SHARE = 0.15

# Consecutive seeds open their runs with these in turn. Only an opening meets a cluster before its first snapshot.
OPENINGS = (WRITE_FAULT, COMPOUND.name, MIXTURE, COMPOUND.name, STEPS_MOVE)
MIN_OPENING_CHOICES = {STEPS_MOVE: 1, WRITE_FAULT: 4, COMPOUND.name: 6, MIXTURE: 32}  # among the least tried kinds
# A shorter run may go without write faults, whose interception slows all of its writes. Such runs also show whether a
# failure needs them.
ALWAYS_WRITE_FAULTS_SECONDS = 60.0
SYNC_FAULT_TYPES = (STALL.name, DISK.name)

FAULTS_PER_MIXTURE = 3
MEAN_OVERLAP = 2  # of the faults in a mixture, which start and end at different times
LEADER_AIM_PROBABILITY = 0.5  # Most kinds of kill, pause and partition would leave the leader in place.
FAILOVER_WITH_REQUESTS_PROBABILITY = 0.4
# The penalty factor for a fault type that has never had any effect. With a factor of 10, the planner picks that type
# one tenth as often as the others. For example, stalling the disk has no effect on a store that never calls fsync.
NO_EFFECT_WEIGHT = 10
# The faults that a run must have start after this fraction of it, when the store holds some data for them to affect.
REQUIRED_KINDS_AFTER_SHARE = 0.05
SHORT_RUN_SECONDS = 10.0  # A shorter run begins with them, since one other episode might fill it.
# File damage can excuse a node's later crashes, so mixtures have it only after this fraction of the run.
FILE_DAMAGE_AFTER_SHARE = 0.5

# The delay before the first fault, which gives the clients time to write some data.
WARM_UP_SECONDS = 0.5
GAP_AFTER_MIXTURE_SECONDS = 0.2
# The assumed durations of episodes, until a run has measured them.
ASSUMED_SECONDS = 2.5
ASSUMED_CRASH_SECONDS = 7.0  # A crash waits for several starts in a row.
# Later faults wait for a script that overruns its slot, but do not move up if it ends early.
SCRIPT_SLOT_SECONDS = 1.0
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
    kinds_by_type = drop_known_outages(kinds_by_type, plan, search_history)
    excluded_types = excluded_fault_types(plan, unavailable_types)
    may_stop_clocks = CLOCK.name in kinds_by_type.keys() - excluded_types
    strengths = FaultStrengths(plan, search_history, excluded_types, may_stop_clocks=may_stop_clocks)
    planner = _EpisodePlanner(plan, search_history, kinds_by_type, strengths, excluded_types)
    # Every run must include the user-defined faults, and the faults that the user has aimed at a particular node or
    # group of nodes. If these had to compete with all other faults, they might never be chosen.
    added_kinds = [
        kinds[plan.seed % len(kinds)] for kinds in expand_targeted_and_custom_fault_names(plan, unavailable_types)
    ]
    custom_kinds = [kind for name in plan.custom_faults for kind in kinds_by_type.get(name, ())]
    upgrades = [kind for kind in kinds_by_type.get(VERSION.name, ()) if kind == UPGRADE_KIND]
    required_kinds = [*upgrades, *added_kinds, *list_enabled_opt_in_faults(plan, unavailable_types), *custom_kinds]
    kept_kinds = [kind for kind in plan.kept_faults if kind in kinds_by_type.get(parse_fault_type_from_name(kind), ())]
    power_cuts = _list_due_power_cuts(search_history, kinds_by_type.get(POWER.name, ()))
    faults = planner.plan_all_episodes(list(dict.fromkeys((*required_kinds, *kept_kinds, *power_cuts))))
    if PAUSE.name in excluded_types:
        # Pauses are excluded from this run, so remove the `promote` option from crash faults. That option would pause
        # other nodes to make the restarted node win the next election.
        faults = [
            copy_fault_without_parameters(fault, "promote") if fault.family == CRASH.name else fault for fault in faults
        ]
    return tuple(sorted(faults, key=lambda fault: (fault.at, fault.id)))


def _episode_type_of(kind: str) -> str:
    if get_named_kind(kind).fails_writes:
        return WRITE_FAULT
    name = parse_fault_type_from_name(kind)
    if name == COMPOUND.name and kind.endswith(f":{STEPS_MOVE}"):
        return STEPS_MOVE
    return name if FAULT_TYPES[name].exclusive or FAULT_TYPES[name].hits_requests else MIXTURE


def _group_kinds(kinds: Iterable[str], key: Callable[[str], str]) -> dict[str, list[str]]:
    groups: dict[str, list[str]] = {}
    for kind in kinds:
        groups.setdefault(key(kind), []).append(kind)
    return groups


def _list_due_power_cuts(search_history: SearchHistory, kinds: Sequence[str]) -> list[str]:
    """Returns the power cuts of all nodes, until they have been tried. They show at once if a store never syncs."""
    cuts = [kind for kind in kinds if kind.endswith(":all")] or list(kinds[:1])
    return [kind for kind in cuts if kind not in search_history.kinds]


def _choose_time_shares(plan: Plan, fault_types: Collection[str]) -> Mapping[str, float]:
    if plan.has_local_state or any(name in fault_types for name in REQUESTS.values()):
        return TIME_SHARES
    return {**TIME_SHARES, STEPS_MOVE: PLAIN_STEPS_SHARE}


def _compute_seconds_used(
    search_history: SearchHistory,
    kinds_by_episode: Mapping[str, Sequence[str]],
    shares: Mapping[str, float],
    max_lag_seconds: float,
) -> dict[str, float]:
    """Returns the testing time that each type of episode counts as having had in earlier runs."""
    seconds_used = {}
    for name, kinds in kinds_by_episode.items():
        seconds = sum(seconds for kind, seconds in search_history.recent_seconds.items() if kind in kinds)
        seconds_used[name] = seconds / MEAN_OVERLAP if name == MIXTURE else seconds
    # The planner picks the category that is furthest behind. If earlier runs excluded `crash` faults, for example, this
    # run would have only crashes. So limit how far a category counts as being from its share.
    total_seconds, total_share = sum(seconds_used.values()), sum(shares[name] for name in seconds_used)
    for name, seconds in seconds_used.items():
        fair_seconds = total_seconds * shares[name] / total_share
        seconds_used[name] = min(max(seconds, fair_seconds - max_lag_seconds), fair_seconds + max_lag_seconds)
    return seconds_used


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
        excluded_types: Collection[str],
    ) -> None:
        self._basics = choose_basics(search_history.due_basics, kinds_by_type)
        self._excluded_types = excluded_types
        self._holds = HoldPlanner(plan, search_history, kinds_by_type, self._plan_fault_of_kind)
        kinds_by_type = self._holds.other_kinds
        self._plan, self._search_history = plan, search_history
        self._kinds_by_episode = _group_kinds(chain(*kinds_by_type.values()), _episode_type_of)
        self._simple_kinds = _group_kinds(self._kinds_by_episode.get(MIXTURE, ()), parse_fault_type_from_name)
        self._rng = Random(f"{plan.seed}/nemesis/search")  # noqa: S311 - not used for security
        self._strengths = strengths
        self._timer_faults = TimerFaults(plan, kinds_by_type)
        self._read_only_failovers = ReadOnlyFailovers(plan, kinds_by_type)
        self._attempts_by_kind = count_turns_by_kind(search_history)
        self._planned_count_by_type: Counter[str] = Counter()
        self._shares = _choose_time_shares(plan, kinds_by_type)
        self._seconds_used = _compute_seconds_used(
            search_history, self._kinds_by_episode, self._shares, MAX_CATCH_UP_SHARE * plan.seconds
        )
        if len(self._seconds_used) > 1 and self._rng.random() > plan.seconds / ALWAYS_WRITE_FAULTS_SECONDS:
            self._seconds_used.pop(WRITE_FAULT, None)

    def plan_all_episodes(self, required_kinds: Sequence[str]) -> list[Fault]:
        """Returns the faults of the whole run."""
        pending_kinds = list(required_kinds)
        faults: list[Fault] = []
        start_ns = round(max(WARM_UP_SECONDS, self._plan.opening_seconds) * SECOND)
        planned_seconds = 0.0
        is_short = self._plan.seconds < SHORT_RUN_SECONDS * self._plan.time_scale
        required_after_seconds = 0 if is_short else REQUIRED_KINDS_AFTER_SHARE * self._plan.seconds
        while planned_seconds < OVERBOOKING_FACTOR * self._plan.seconds:
            # Only the absences of nodes may delay the faults that the run must have.
            if self._basics and (not pending_kinds or (self._basics[0][0] in PART_BY_ABSENCE and not is_short)):
                episode_type, episode = BASIC, self._plan_basic(*self._basics.pop(0), start_ns)
            elif pending_kinds and planned_seconds >= required_after_seconds:
                episode_type, episode = MIXTURE, [self._plan_fault_of_kind(pending_kinds.pop(0), start_ns)]
            elif kind := self._timer_faults.take_due_kind(planned_seconds):
                fault = self._timer_faults.prolong(self._plan_fault_of_kind(kind, start_ns), start_ns)
                episode_type, episode = TIMER_FAULT, [fault]
            elif kind := self._read_only_failovers.take_due_kind(planned_seconds):
                fault = self._read_only_failovers.mark(self._plan_fault_of_kind(kind, start_ns), start_ns)
                episode_type, episode = READ_ONLY_FAILOVER, [fault]
            elif self._holds.is_episode_due(planned_seconds):
                episode_type, episode = HOLDS, self._holds.plan_episode(start_ns)
            elif not self._seconds_used:
                break
            else:
                opening_kind = None if faults else self._choose_opening_kind(required_kinds)
                kind = opening_kind or self._choose_next_kind(planned_seconds)
                episode_type, episode = _episode_type_of(kind), self._plan_episode(kind, start_ns, planned_seconds)
            end_ns = max((fault.until for fault in episode if isinstance(fault.until, int)), default=start_ns)
            if end_ns > self._plan.faults_end_ns:
                return faults or self._truncate_episode(episode)
            faults += episode
            if episode_type in {BASIC, MIXTURE, HOLDS, REQUEST.name, TIMER_FAULT, READ_ONLY_FAILOVER}:
                gap_seconds = AFTERMATH_SECONDS if episode_type == TIMER_FAULT else GAP_AFTER_MIXTURE_SECONDS
                end_ns += self._to_scaled_ns(gap_seconds)
                episode_seconds = (end_ns - start_ns) / SECOND
            else:
                episode_seconds = max((end_ns - start_ns) / SECOND, self._estimate_episode_seconds(episode_type))
            if episode_type in self._seconds_used:
                self._seconds_used[episode_type] += episode_seconds
            planned_seconds += episode_seconds
            self._drop_exhausted_types(planned_seconds)
            start_ns = end_ns + 1
        return faults

    def _plan_basic(self, basic: Basic, kind: str, start_ns: int) -> list[Fault]:
        fault = make_basic(basic, self._plan_fault_of_kind(kind, start_ns), self._plan, self._excluded_types)
        return [fault] if fault else []

    def _drop_exhausted_types(self, planned_seconds: float) -> None:
        if not any(self._can_join(name, []) for name in self._simple_kinds):
            self._seconds_used.pop(MIXTURE, None)
        # An overbooked write fault would seldom run, but writes would be intercepted for it until the end.
        if planned_seconds >= self._plan.seconds and len(self._seconds_used) > 1:
            self._seconds_used.pop(WRITE_FAULT, None)

    def _choose_opening_kind(self, required_kinds: Collection[str]) -> str | None:
        """Consecutive seeds take the least tried kinds in turn."""
        openings = [name if name in self._kinds_by_episode else MIXTURE for name in OPENINGS]
        cycle, position = divmod(self._plan.seed, len(openings))
        name = openings[position]
        turn = cycle * openings.count(name) + openings[:position].count(name)
        kinds = sorted(set(self._kinds_by_episode.get(name, ())).difference(required_kinds))
        kinds = [kind for kind in kinds if not FAULT_TYPES[parse_fault_type_from_name(kind)].damages_files]
        if not kinds:
            return None
        Random(0).shuffle(kinds)  # noqa: S311 - mixes the fault types, in the same way for all seeds
        scores = score_kinds(kinds, self._attempts_by_kind)
        max_score = sorted(scores.values())[: MIN_OPENING_CHOICES[name]][-1]
        choices = [kind for kind in kinds if scores[kind] <= max_score]
        return choices[turn % len(choices)]

    def _choose_next_kind(self, planned_seconds: float) -> str:
        """Returns the first fault of an episode of the type that is furthest behind its share."""
        # Without the added time, a new search would begin with one episode of each type, however rare.
        head_seconds = ASSUMED_SECONDS * self._plan.time_scale / 2
        scores = {name: (seconds + head_seconds) / self._shares[name] for name, seconds in self._seconds_used.items()}
        attempts_by_type = self._weighted_attempts_by_type()
        moves = self._kinds_by_episode.get(COMPOUND.name, ())
        if has_untried_moves(moves, self._attempts_by_kind):
            scores[COMPOUND.name] /= UNTRIED_BOOST
        elif MIXTURE in scores and not all(attempts_by_type[name] for name in self._simple_kinds):
            scores[MIXTURE] /= UNTRIED_BOOST
        episode_type = self._pick_lowest_scoring(scores, scores)
        if episode_type == MIXTURE and (kind := self._choose_companion([], planned_seconds)):
            return kind
        if episode_type == COMPOUND.name and (kind := draw_dense_move(moves, self._attempts_by_kind, self._rng)):
            return kind
        return self._pick_least_tried(self._kinds_by_episode[episode_type])

    def _plan_episode(self, kind: str, start_ns: int, planned_seconds: float) -> list[Fault]:
        """Plans a fault of this kind, and those that overlap it. They start within a second."""
        faults = [self._plan_varied_fault(kind, start_ns)]
        size = 1
        if _episode_type_of(kind) == MIXTURE:
            size = FAULTS_PER_MIXTURE
        elif _episode_type_of(kind) == REQUEST.name and self._rng.random() < FAILOVER_WITH_REQUESTS_PROBABILITY:
            size = 2
        while len(faults) < size and (companion := self._choose_companion(faults, planned_seconds)):
            faults.append(
                self._plan_varied_fault(companion, start_ns + self._to_scaled_ns(self._rng.uniform(0.05, 0.8)))
            )
        return self._holds.accompany(faults, start_ns, planned_seconds)

    def _choose_companion(self, faults: Sequence[Fault], planned_seconds: float) -> str | None:
        """Returns a simple kind to overlap these faults. Exactly one of them all should be able to cause a failover."""
        candidates = [name for name in self._simple_kinds if self._can_join(name, faults)]
        if planned_seconds < FILE_DAMAGE_AFTER_SHARE * self._plan.seconds:
            candidates = [name for name in candidates if not FAULT_TYPES[name].damages_files]
        if not candidates:
            return None
        has_failover = any(FAULT_TYPES[fault.family].causes_failover for fault in faults)
        # Any type may come first, since a failover during another fault differs from that fault during a failover.
        preferred = [name for name in candidates if faults and FAULT_TYPES[name].causes_failover != has_failover]
        fault_type = self._pick_lowest_scoring(preferred or candidates, self._weighted_attempts_by_type())
        kinds = self._simple_kinds[fault_type]
        if FAULT_TYPES[fault_type].causes_failover and self._rng.random() < LEADER_AIM_PROBABILITY:
            kinds = [kind for kind in kinds if kind.endswith("leader")] or kinds
        return self._pick_least_tried(kinds)

    def _can_join(self, name: str, faults: Sequence[Fault]) -> bool:
        if FAULT_TYPES[name].damages_files and self._planned_count_by_type[name]:
            return False  # Damage to a second node could leave the cluster without a healthy majority.
        if FAULT_TYPES[name].kills_nodes and any(FAULT_TYPES[fault.family].kills_nodes for fault in faults):
            return False  # Its target might be down already.
        return all(fault.family != name for fault in faults)

    def _pick_least_tried(self, kinds: Sequence[str]) -> str:
        scores = score_kinds(kinds, self._attempts_by_kind)
        return self._pick_lowest_scoring(scores, scores)

    def _plan_varied_fault(self, kind: str, start_ns: int) -> Fault:
        fault = self._plan_fault_of_kind(kind, start_ns)
        if fault.family in SYNC_FAULT_TYPES:
            fault = msgspec.structs.replace(fault, parameters={**fault.parameters, OPTIONAL_PARAMETER: True})
        return self._strengths.vary(fault)

    def _plan_fault_of_kind(self, kind: str, start_ns: int, rng: Random | None = None) -> Fault:
        rng = rng or self._rng
        fault_type, _, variant = kind.partition(":")
        self._attempts_by_kind[kind] += 1
        self._planned_count_by_type[fault_type] += 1
        policy = build_scheduling_rules_for_chosen_nodes(fault_type, self._plan.topology)
        end_ns = start_ns + self._to_scaled_ns(rng.uniform(*policy.timing.duration_seconds))
        if _episode_type_of(kind) in {COMPOUND.name, STEPS_MOVE, WRITE_FAULT}:
            end_ns = start_ns + self._to_scaled_ns(SCRIPT_SLOT_SECONDS)
        order = shuffled_copy(rng, self._plan.node_ids)
        number = self._planned_count_by_type[fault_type]
        fault = policy.build_fault(fault_type, number, variant, order, rng, start_ns, end_ns)
        return msgspec.structs.replace(fault, parameters={**fault.parameters, VARIANT_PARAMETER: variant})

    def _weighted_attempts_by_type(self) -> Counter[str]:
        attempts: Counter[str] = Counter()
        for kind, count in self._attempts_by_kind.items():
            if not get_named_kind(kind).fails_writes:
                attempts[parse_fault_type_from_name(kind)] += count
        for fault_type in attempts:
            stats = self._search_history.stats_of_fault_type(fault_type)
            if stats.attempts and not stats.tries:
                attempts[fault_type] *= NO_EFFECT_WEIGHT
        return attempts

    def _pick_lowest_scoring(self, names: Iterable[str], scores: Mapping[str, float]) -> str:
        """Returns the name with the lowest score. The seed breaks ties."""
        return min(shuffled_copy(self._rng, list(names)), key=scores.__getitem__)

    def _estimate_episode_seconds(self, episode_type: str) -> float:
        """Counts only the kinds that can be planned. A crash at the first start takes none of the run's time."""
        kinds = self._kinds_by_episode[episode_type]
        all_stats = [stats for kind, stats in self._search_history.kinds.items() if kind in kinds]
        if attempts := sum(stats.attempts for stats in all_stats):
            return sum(stats.seconds for stats in all_stats) / attempts
        if episode_type == STEPS_MOVE:
            return choose_steps_seconds(self._plan)
        return (ASSUMED_CRASH_SECONDS if episode_type == CRASH.name else ASSUMED_SECONDS) * self._plan.time_scale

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

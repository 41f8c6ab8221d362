"""Generates a fault schedule from a seed. This module has no side effects.

Purely random faults often cancel each other out. For example, isolating a leader tests nothing if another fault kills
that leader at once. So the schedule follows these rules:

- Important faults, such as killing the leader, come early, in an order that the seed chooses (`openings.py`). The
  others follow without repetition, so that even a short run includes most of them.
- Faults of different types may overlap, but faults of one type never do.
- Some kills are delayed so that they happen during a partition; see `PARTITION_RULE_BY_KILL_VARIANT`.
- Faults that no consensus protocol survives are never generated. Examples are a lying fsync, and a node that returns
  with a wiped disk under its old id.

All faults here start and end at fixed times. `triggers.py` handles faults that start at an event. A store with several
roles, such as an app and a cache, uses `roles.py` instead.

Rates of failures hold for one version of these rules, and a regression that was kept as a seed needs its own. So raise
`SCHEDULE_VERSION` with any change to the schedules, and keep the earlier ones. In version 1, every seed has the same
opening.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from random import Random
from typing import Any

import msgspec

from splitbrain.harness.cluster import Fault, FaultTime
from splitbrain.harness.defaults import SCHEDULE_VERSION
from splitbrain.harness.faults.catalog import (
    NODE_KILLING_TYPES,
    SCHEDULABLE_TYPES,
    parse_fault_type_from_name,
)
from splitbrain.harness.faults.fault_type import SchedulePolicy, shuffled_copy
from splitbrain.harness.faults.scheduling.aimed_faults import build_scheduling_rules_for_fault_type
from splitbrain.harness.faults.scheduling.openings import BACK_TO_BACK_VARIANTS, vary_first_round
from splitbrain.harness.faults.scheduling.roles import generate_round_robin_fault_schedule
from splitbrain.harness.topology import Topology
from splitbrain.harness.util.units import NEVER_NS, SECOND


class KillDuringPartition(msgspec.Struct, frozen=True):
    """A rule that times a kill to happen during a partition: which kinds of partition, and how far into one."""

    partition_kinds: tuple[str, ...]
    # The delay from the start of the partition to the kill is drawn from this (minimum, maximum) range.
    offset_seconds: tuple[float, float]
    # The partition must last at least this long after the killed nodes have restarted. A negative value such as -0.3
    # lets the partition end up to 0.3 s before the restart.
    partition_margin_seconds: float
    # The minimum time from the end of the partition to the next kill.
    cooldown_seconds: float = 0.0


KILL_DURING_ISOLATION = KillDuringPartition(("halves", "isolate-leader", "isolate-one"), (0.2, 0.5), 0.9, 1.5)
PARTITION_RULE_BY_KILL_VARIANT = {
    # Kill a majority or all nodes while some node is isolated. That tests whether the isolated node can safely rejoin
    # nodes that have lost their memory, and know only what is on disk.
    "all": KILL_DURING_ISOLATION,
    "majority": KILL_DURING_ISOLATION,
    # Kill and restart the followers during a partition that cuts only the link between the old and the new leader. When
    # the followers come back, both leaders can reach them, but the two leaders cannot reach each other.
    "followers": KillDuringPartition(("leaders-apart",), (1.3, 1.6), -0.3),
}
# The longest that a kill may be postponed to make it coincide with a partition, as a fraction of the time available for
# faults.
MAX_KILL_WAIT_SHARE = 0.25
PARTITIONS_PER_SPARED_ONE = 3

FIRST_FAULT_JITTER_SECONDS = (0.0, 0.5)
# Where the opening is not varied, the seed of a very short run picks the last fault of each type.
#
# A run counts as short if its time for faults is below one of these limits. The first limit applies to fault types that
# occur several times in the run, and the second to types that occur only once.
VARY_LAST_FAULT_BELOW_NS = 9 * SECOND
VARY_ONLY_FAULT_BELOW_NS = 12 * SECOND
# The minimum gap between two node-killing faults of different types, such as a kill and a power cut. It gives the
# cluster time to elect a leader.
GAP_BETWEEN_OUTAGES_NS = SECOND


@dataclass(frozen=True)
class _ScheduleSettings:
    seed: int
    fault_names: Sequence[str]
    topology: Topology
    start_ns: int
    end_ns: int
    on_real_nodes: bool
    version: int

    @property
    def period_ns(self) -> int:
        return self.end_ns - self.start_ns


def generate_schedule(
    seed: int,
    fault_names: Sequence[str],
    topology: Topology,
    start_ns: int,
    end_ns: int,
    time_scale: float = 1.0,
    *,
    on_real_nodes: bool = False,
    version: int = SCHEDULE_VERSION,
) -> tuple[Fault, ...]:
    """Returns the faults of one run between `start_ns` and `end_ns`, sorted by their start.

    `fault_names` come from `--faults`, for example `kill`, `kill:leader` or `kill:cache`. At a `time_scale` of 2, all
    faults last twice as long and are twice as far apart.

    The same arguments always give the same schedule. Each fault type has its own random generator, as in FoundationDB's
    simulator. So leaving out one type does not change the random choices of the others.
    """
    if time_scale != 1.0:
        period_ns = round((end_ns - start_ns) / time_scale)
        unscaled = generate_schedule(
            seed, fault_names, topology, 0, period_ns, on_real_nodes=on_real_nodes, version=version
        )
        return _map_fault_times(unscaled, lambda time_ns: start_ns + round(time_ns * time_scale))
    settings = _ScheduleSettings(seed, fault_names, topology, start_ns, end_ns, on_real_nodes, version)
    # Partitions are generated first (in catalog order), because kills are timed to happen during partitions.
    named_types = set(map(parse_fault_type_from_name, fault_names))
    fault_types = [name for name in SCHEDULABLE_TYPES if name in named_types]
    fault_types += sorted(named_types.difference(SCHEDULABLE_TYPES))  # The remaining types are custom faults.
    if len(topology.roles) > 1:
        policies = {name: build_scheduling_rules_for_fault_type(name, fault_names, topology) for name in fault_types}
        return generate_round_robin_fault_schedule(seed, policies, topology.node_ids, start_ns, end_ns)
    faults: list[Fault] = []
    for fault_type in fault_types:
        outages: list[Fault] = []
        if fault_type in NODE_KILLING_TYPES:
            outages = sorted((fault for fault in faults if fault.family in NODE_KILLING_TYPES), key=_start_time_ns)
        faults.extend(_generate_timeline(settings, fault_type, _select_partitions(faults), outages))
    killing_types = [fault_type for fault_type in fault_types if fault_type in NODE_KILLING_TYPES]
    if not set(killing_types) <= {fault.family for fault in faults}:
        # One of the node-killing fault types, such as `power`, got no place in the schedule. Faults that kill nodes
        # must not overlap, and the types that were scheduled first used up all the time. So schedule these faults
        # again, with the types taking turns.
        faults = [fault for fault in faults if fault.family not in NODE_KILLING_TYPES]
        faults += _generate_outages_round_robin(settings, killing_types, _select_partitions(faults))
    return tuple(sorted(faults, key=lambda fault: (_start_time_ns(fault), fault.id)))


def generate_extra_fault_for_coverage(
    seed: int,
    fault_type: str,
    policy: SchedulePolicy,
    number: int,
    node_ids: Sequence[str],
    at_ns: int,
    time_scale: float = 1.0,
) -> Fault:
    """Returns an extra fault for a run that has been extended because it has tested too little to pass.

    The fault targets the leader, because most of the pass criteria require faults that hit the leader.
    """
    rng = Random(f"{seed}/nemesis/{fault_type}/further/{number}")  # noqa: S311 - not used for security
    order = shuffled_copy(rng, node_ids)
    until_ns = at_ns + round(rng.uniform(*policy.timing.duration_seconds) * time_scale * SECOND)
    return policy.build_fault(fault_type, number, policy.leader_variant, order, rng, at_ns, until_ns)


def postpone_faults(faults: Sequence[Fault], delay_ns: int) -> tuple[Fault, ...]:
    """Returns the faults with their fixed times shifted by `delay_ns`. Event-based starts and ends do not change."""
    return _map_fault_times(faults, lambda time_ns: time_ns + delay_ns)


def update_fault_parameters(
    faults: Sequence[Fault], fault_id: str, chosen_parameters: Mapping[str, Any]
) -> tuple[Fault, ...]:
    """Returns the schedule with `chosen_parameters` added to one fault, so that a replay makes the same choices."""
    return tuple(
        msgspec.structs.replace(fault, parameters={**fault.parameters, **chosen_parameters})
        if fault.id == fault_id
        else fault
        for fault in faults
    )


def _map_fault_times(faults: Sequence[Fault], convert_ns: Callable[[int], int]) -> tuple[Fault, ...]:
    def convert_unless_trigger(fault_time: FaultTime) -> FaultTime:
        return convert_ns(fault_time) if isinstance(fault_time, int) else fault_time

    return tuple(
        msgspec.structs.replace(fault, at=convert_unless_trigger(fault.at), until=convert_unless_trigger(fault.until))
        for fault in faults
    )


def _start_time_ns(fault: Fault) -> int:
    assert isinstance(fault.at, int), "generated faults have no triggers"
    return fault.at


def _end_time_ns(fault: Fault) -> int:
    assert isinstance(fault.until, int), "generated faults have no triggers"
    return fault.until


def _select_partitions(faults: Sequence[Fault]) -> list[Fault]:
    return [fault for fault in faults if fault.family == "partition"]


def _generate_outages_round_robin(
    settings: _ScheduleSettings, killing_types: Sequence[str], partitions: Sequence[Fault]
) -> list[Fault]:
    """Generates the faults that kill nodes, and lets their types take turns. The seed decides which goes first."""
    # All fault types add their kills to this one list, so that no type plans a kill while another has nodes down.
    outages: list[Fault] = []
    first = (settings.seed - 1) % len(killing_types)
    timelines = [
        _generate_timeline(settings, fault_type, partitions, outages)
        for fault_type in (*killing_types[first:], *killing_types[:first])
    ]
    while timelines:
        timeline = timelines.pop(0)
        if fault := next(timeline, None):
            timelines.append(timeline)
            outages.append(fault)
            outages.sort(key=_start_time_ns)
    return outages


def _generate_timeline(
    settings: _ScheduleSettings, fault_type: str, partitions: Sequence[Fault], outages: Sequence[Fault]
) -> Iterator[Fault]:
    """Yields the faults of one type in chronological order.

    For a fault type that kills nodes, `outages` lists the node-killing faults that are already scheduled, sorted by
    start time. The new faults never overlap those, because a node that is down cannot be killed.
    """
    rng = Random(f"{settings.seed}/nemesis/{fault_type}")  # noqa: S311 - not used for security
    policy = build_scheduling_rules_for_fault_type(fault_type, settings.fault_names, settings.topology)
    timing = policy.timing
    if settings.on_real_nodes and timing.gap_seconds_on_real_nodes:
        timing = msgspec.structs.replace(timing, gap_seconds=timing.gap_seconds_on_real_nodes)
    mean_cycle_ns = round((sum(timing.gap_seconds) + sum(timing.duration_seconds)) / 2 * SECOND)
    first_delay_ns = min(timing.first_delay_seconds * SECOND, timing.max_first_delay_share * settings.period_ns)
    at_ns = settings.start_ns + round(first_delay_ns + rng.uniform(*FIRST_FAULT_JITTER_SECONDS) * SECOND)
    if (
        settings.version > 1
        and fault_type == "kill"
        and [each.kind for each in partitions[:2]] == BACK_TO_BACK_VARIANTS
    ):
        at_ns = min(at_ns, _start_time_ns(partitions[1]))  # The kill of the followers must not miss it.
    spared = _select_spared_partitions(settings, fault_type, partitions)
    partitions = [partition for partition in partitions if partition not in spared]
    slots = (settings.end_ns - at_ns + round(timing.gap_seconds[0] * SECOND)) // mean_cycle_ns  # The last has no gap.
    is_varied = settings.version > 1 and slots >= 2 and bool(policy.opening_variants)
    upcoming_variants: list[str] = []
    number = 0
    while True:
        number += 1
        if not upcoming_variants:
            upcoming_variants = policy.draw_round(rng, is_first_round=number == 1)
            if number == 1 and is_varied:
                upcoming_variants = vary_first_round(settings.seed, fault_type, policy, upcoming_variants, slots)
        duration_ns = round(rng.uniform(*timing.duration_seconds) * SECOND)
        if fault_type == "kill" and settings.version > 1:
            at_ns = _postpone_past(spared, at_ns, duration_ns)
            upcoming_variants.sort(key=partial(_rank_kill, policy, partitions, at_ns, duration_ns, mean_cycle_ns))
        is_probably_last = not is_varied and at_ns + duration_ns + mean_cycle_ns > settings.end_ns
        if is_probably_last and (variant := _last_variant_of_short_run(settings, policy, number, upcoming_variants[0])):
            upcoming_variants = [variant]
        cooldown_end_ns = 0
        if fault_type == "kill" and (rule := PARTITION_RULE_BY_KILL_VARIANT.get(upcoming_variants[0])):
            latest_ns = at_ns + round(MAX_KILL_WAIT_SHARE * settings.period_ns)
            at_ns, cooldown_end_ns = _align_kill_with_partition(rule, rng, at_ns, latest_ns, duration_ns, partitions)
        at_ns = _postpone_past([*outages, *spared], at_ns, duration_ns)
        until_ns = at_ns + duration_ns
        if until_ns > settings.end_ns:
            return
        order = shuffled_copy(rng, settings.topology.node_ids)
        yield policy.build_fault(fault_type, number, upcoming_variants[0], order, rng, at_ns, until_ns)
        gap_ns = round(rng.uniform(*timing.gap_seconds) * SECOND)
        if upcoming_variants[:2] == BACK_TO_BACK_VARIANTS:
            at_ns = until_ns
        else:
            at_ns = max(until_ns + gap_ns, cooldown_end_ns)
        upcoming_variants.pop(0)


def _postpone_past(outages: Sequence[Fault], at_ns: int, duration_ns: int) -> int:
    """Returns the first start from `at_ns` on at which a fault overlaps neither these nor the recovery from them."""
    for outage in sorted(outages, key=_start_time_ns):
        recovered_ns = _end_time_ns(outage) + GAP_BETWEEN_OUTAGES_NS
        if _start_time_ns(outage) < at_ns + duration_ns and at_ns < recovered_ns:
            at_ns = recovered_ns
    return at_ns


def _select_spared_partitions(settings: _ScheduleSettings, fault_type: str, partitions: Sequence[Fault]) -> list[Fault]:
    """Returns up to two that isolate the leader. No node is killed then, since only a live leader can do harm.

    One leads into `leaders-apart`, which needs the old leader too. The other is the first that ends in a heal.
    """
    if settings.version == 1 or fault_type not in NODE_KILLING_TYPES:
        return []
    lead_ins = [first for first, second in pairwise(partitions) if [first.kind, second.kind] == BACK_TO_BACK_VARIANTS]
    others = [each for each in partitions if each.kind in {"halves", "isolate-leader"} and "leader" in each.targets]
    healed = [each for each in others if each not in lead_ins]
    return [*lead_ins[:1], *healed[:1]][: len(partitions) // PARTITIONS_PER_SPARED_ONE]


def _rank_kill(
    policy: SchedulePolicy, partitions: Sequence[Fault], at_ns: int, duration_ns: int, cycle_ns: int, variant: str
) -> int:
    """Puts a kill of the opening first if its partition is due before the next kill would end, and last if later."""
    rule = PARTITION_RULE_BY_KILL_VARIANT.get(variant)
    if rule is None or variant not in policy.opening_variants:
        return 0
    kill_ns, _ = _find_time_in_partition(rule, round(rule.offset_seconds[1] * SECOND), at_ns, duration_ns, partitions)
    if kill_ns == NEVER_NS:
        return 0
    return -1 if kill_ns <= at_ns + cycle_ns else 1


def _last_variant_of_short_run(
    settings: _ScheduleSettings, policy: SchedulePolicy, number: int, planned_variant: str
) -> str | None:
    """Returns which fault should come last in a short run, such as "all" for a kill of all nodes.

    Returns None for a longer run, which has enough variety anyway.
    """
    seed = settings.seed
    variants = list(dict.fromkeys((*policy.opening_variants, *policy.variants, *policy.long_run_variants)))
    if number > 1 and settings.period_ns < VARY_LAST_FAULT_BELOW_NS:
        return variants[(seed + number - 2) % len(variants)]
    if number == 1 and settings.period_ns < VARY_ONLY_FAULT_BELOW_NS:
        # Only one fault of this type fits into the run. Let the seed choose its subtype, so that short runs differ from
        # each other. There are three equally likely choices:
        #
        # - the subtype that hits the leader;
        # - the subtype that the schedule had planned;
        # - any subtype, rotating through the whole list as the seed increases.
        candidates = (policy.leader_variant, planned_variant, variants[(seed // 3 + 1) % len(variants)])
        return candidates[seed % 3]
    return None


def _align_kill_with_partition(
    rule: KillDuringPartition,
    rng: Random,
    earliest_ns: int,
    latest_ns: int,
    duration_ns: int,
    partitions: Sequence[Fault],
) -> tuple[int, int]:
    """Chooses a start time for a kill, so that the kill happens during one of the partitions that `rule` names.

    Returns that time, and the earliest time for the next kill. If the kill would have to wait beyond `latest_ns`, or
    fits into no partition, returns (`earliest_ns`, 0).
    """
    offset_ns = round(rng.uniform(*rule.offset_seconds) * SECOND)
    kill_ns, next_ns = _find_time_in_partition(rule, offset_ns, earliest_ns, duration_ns, partitions)
    return (kill_ns, next_ns) if kill_ns <= latest_ns else (earliest_ns, 0)


def _find_time_in_partition(
    rule: KillDuringPartition, offset_ns: int, earliest_ns: int, duration_ns: int, partitions: Sequence[Fault]
) -> tuple[int, int]:
    margin_ns = round(rule.partition_margin_seconds * SECOND)
    for partition in partitions:
        kill_ns = max(earliest_ns, _start_time_ns(partition) + offset_ns)
        if partition.kind in rule.partition_kinds and kill_ns + duration_ns + margin_ns <= _end_time_ns(partition):
            return kill_ns, _end_time_ns(partition) + round(rule.cooldown_seconds * SECOND)
    return NEVER_NS, 0

"""Generates the fault schedule for a store with different kinds of nodes, such as an app and a cache.

In such a store, one fault often stops the whole service, as when the only cache is cut off. A second fault would then
hit idle nodes and test nothing. So here the faults mostly run one after another, with a pause for recovery. Only a few
start during the previous fault.

For a store of identical replicas, `schedule.py` lets faults of different types overlap freely. This module has no side
effects.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import count, zip_longest
from random import Random

from splitbrain.harness.cluster import Fault
from splitbrain.harness.faults.catalog import FAULT_TYPES, NODE_KILLING_TYPES
from splitbrain.harness.faults.fault_type import SchedulePolicy, shuffled_copy
from splitbrain.harness.util.units import SECOND

GAP_SECONDS = (0.5, 1.3)
OVERLAP_PROBABILITY = 0.25


def generate_round_robin_fault_schedule(
    seed: int, policies: Mapping[str, SchedulePolicy], node_ids: Sequence[str], start_ns: int, end_ns: int
) -> tuple[Fault, ...]:
    """Returns faults between `start_ns` and `end_ns`, sorted by their start. `policies` is keyed by fault type."""
    rng = Random(f"{seed}/nemesis/roles")  # noqa: S311 - not used for security
    faults: list[Fault] = []
    count_by_type: Counter[str] = Counter()
    all_healed_ns = start_ns
    # This holds the type and start time of the previous fault, which the next fault may overlap. It is None after two
    # faults have overlapped, so that a third one cannot join them.
    previous: tuple[str, int] | None = None
    for fault_type, variant in _draw_variants(policies, rng):
        if previous and _may_overlap(previous[0], fault_type) and rng.random() < OVERLAP_PROBABILITY:
            at_ns = rng.randint(previous[1] + 1, all_healed_ns)
            previous = None
        else:
            at_ns = all_healed_ns + round(rng.uniform(*GAP_SECONDS) * SECOND)
            previous = fault_type, at_ns
        policy = policies[fault_type]
        until_ns = at_ns + round(rng.uniform(*policy.timing.duration_seconds) * SECOND)
        if until_ns > end_ns:
            break
        count_by_type[fault_type] += 1
        order = shuffled_copy(rng, node_ids)
        faults.append(policy.build_fault(fault_type, count_by_type[fault_type], variant, order, rng, at_ns, until_ns))
        all_healed_ns = max(all_healed_ns, until_ns)
    return tuple(faults)


def _draw_variants(policies: Mapping[str, SchedulePolicy], rng: Random) -> Iterator[tuple[str, str]]:
    """Endlessly yields the next fault to schedule. For example, ("kill", "cache:one") kills one cache node.

    The fault types take turns. Within a type, every targeted group of nodes is hit once before any is hit again.
    """
    if not policies:
        return
    for round_number in count():
        variants_by_type = [
            [(name, variant) for variant in policies[name].draw_round(rng, is_first_round=round_number == 0)]
            for name in shuffled_copy(rng, list(policies))
        ]
        for turn in zip_longest(*variants_by_type):
            yield from filter(None, turn)


def _may_overlap(first_type: str, second_type: str) -> bool:
    fault_types = {first_type, second_type}
    is_exclusive = any(FAULT_TYPES[name].exclusive for name in fault_types)
    return len(fault_types) == 2 and not is_exclusive and not fault_types <= NODE_KILLING_TYPES

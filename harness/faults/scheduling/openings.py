"""Lets the seed choose the first faults of each type, so that short runs together try every variant in every position.

A type's *opening* is the variants that find the most bugs (`SchedulePolicy.opening_variants`). A run has room for a
number of faults of that type, its *slots*. One slot or more go to the other variants, which consecutive seeds take in
turn. The opening fills the rest as far as it fits, and always has a fault at the leader. Then the slots are shuffled:

    seed 1   isolate-one     one-way      isolate-leader  leaders-apart
    seed 2   isolate-leader  halves       majority-ring   isolate-one
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from random import Random

from splitbrain.harness.faults.fault_type import SchedulePolicy

# `leaders-apart` starts the moment that `isolate-leader` ends. First the old leader is cut off from all nodes, and then
# only from the new leader. With no gap in between, the old leader never hears from the new one.
BACK_TO_BACK_VARIANTS = ["isolate-leader", "leaders-apart"]


def vary_first_round(
    seed: int, fault_type: str, policy: SchedulePolicy, planned: Sequence[str], slots: int
) -> list[str]:
    """`planned` is a first round that begins with the whole opening."""
    requested = [variant for variant in policy.opening_variants if variant in policy.opt_in_variants]
    opening = [variant for variant in policy.opening_variants if variant not in requested]
    slots -= len(requested)
    rng = Random(f"{seed}/nemesis/{fault_type}/opening")  # noqa: S311 - not used for security
    variants = [each for each in dict.fromkeys((*policy.variants, *policy.long_run_variants)) if each not in requested]
    if policy.leader_variant in variants and policy.leader_variant not in opening:
        opening.append(policy.leader_variant)
    # Two slots leave no room for the rest of the opening, so that takes turns with the others.
    others = [each for each in variants if each not in (opening if slots > 2 else [policy.leader_variant])]
    other_count = min(len(others), max(1, slots - len(opening)))
    groups = [[others[(seed * other_count + index) % len(others)]] for index in range(other_count)]
    candidates = _group_back_to_back(opening)
    rng.shuffle(candidates)
    at_leader = [group for group in candidates if policy.leader_variant in group and len(group) <= slots - other_count]
    for group in sorted(candidates, key=lambda group: group not in at_leader[:1]):
        if sum(map(len, groups)) + len(group) <= slots:
            groups.append(group)
    rng.shuffle(groups)
    first = [*requested, *chain.from_iterable(groups)]
    return [*first, *(variant for variant in planned if variant not in first)]


def _group_back_to_back(variants: Sequence[str]) -> list[list[str]]:
    groups: list[list[str]] = []
    for variant in variants:
        if groups and [*groups[-1], variant] == BACK_TO_BACK_VARIANTS:
            groups[-1].append(variant)
        else:
            groups.append([variant])
    return groups

"""Lists the kinds of faults among which a search chooses, by the names that `--faults` takes."""

from __future__ import annotations

from collections.abc import Collection

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import CHAOS, Plan
from splitbrain.harness.disk.crash_coverage import NodePhase
from splitbrain.harness.faults import crash
from splitbrain.harness.faults.catalog import (
    FAULT_TYPES,
    OPT_IN_VARIANTS,
    SCHEDULABLE_TYPES,
    all_variants_of,
    default_variants_of,
    fault_type_of,
)
from splitbrain.harness.faults.cluster_size import fault_fits_cluster
from splitbrain.harness.faults.compound import catalog as compound
from splitbrain.harness.faults.version_change import VERSION

VARIANT_PARAMETER = "card"  # the parameter with which the search notes the kind that it chose
# These targets are all the same in a cluster of one node. A search keeps the first that a family has.
SINGLE_NODE_TARGETS = ("one", "all", "leader", "majority", "minority")


def uses_search_memory(plan: Plan) -> bool:
    """Returns whether runs of this plan read and extend the memory."""
    if plan.cluster == "sim" or plan.scheduled_faults:
        return False
    return CHAOS in plan.faults or any(FAULT_TYPES[fault_type_of(name)].exclusive for name in plan.faults)


def excluded_fault_types(plan: Plan, unavailable: Collection[str] = ()) -> set[str]:
    """Returns the families that the user, the adapter, the cluster's size or this machine rules out of chaos."""
    excluded = {*unavailable, *(name[1:] for name in plan.faults if name.startswith("-"))}
    if not plan.other_build:
        excluded.add(VERSION.name)
    excluded.update(family for family in SCHEDULABLE_TYPES if not fault_fits_cluster(family, plan.nodes))
    return excluded


def allowed_fault_kinds(plan: Plan, unavailable: Collection[str] = ()) -> dict[str, list[str]]:
    """Maps each family that the plan allows to its kinds. A kind that is listed twice is to be tried twice as often."""
    if CHAOS not in plan.faults:
        return _requested_kinds(plan)
    excluded = excluded_fault_types(plan, unavailable)
    kinds = {family: _distinct_kinds(family, plan.nodes) for family in SCHEDULABLE_TYPES if family not in excluded}
    kinds[crash.CRASH.name] = crash.possible_crash_kinds(excluded)
    kinds[compound.COMPOUND.name] = compound.possible_compound_kinds(
        excluded, node_count=plan.nodes, has_leader=plan.has_leader
    )
    for kind in added_kinds(plan, unavailable):
        kinds.setdefault(fault_type_of(kind), []).append(kind)
    return {family: names for family, names in kinds.items() if names}


def added_kinds(plan: Plan, unavailable: Collection[str] = ()) -> list[str]:
    """Returns the kinds that the user has added to chaos by name."""
    excluded = excluded_fault_types(plan, unavailable)
    return [name for name in plan.faults if name in OPT_IN_VARIANTS and fault_type_of(name) not in excluded]


def unrequested_kinds(plan: Plan, unavailable: Collection[str] = ()) -> list[str]:
    """Returns the kinds that the user could add to chaos by name to test more, and has not."""
    if CHAOS not in plan.faults:
        return []
    excluded = excluded_fault_types(plan, unavailable)
    kinds = []
    for kind in OPT_IN_VARIANTS:
        family, _, card = kind.partition(":")
        if kind in plan.faults or family in excluded:
            continue
        if (family, card) == (crash.CRASH.name, crash.MINORITY):  # it is milder than the crashes of chaos
            continue
        move = compound.COMPOUND_FAULTS[card] if family == compound.COMPOUND.name else None
        if move is None or move.is_possible(excluded, node_count=plan.nodes, has_leader=plan.has_leader):
            kinds.append(kind)
    return kinds


def equivalent_kinds(kind: str, node_count: int) -> list[str]:
    """Returns all names of this fault in a cluster of this size. The first is the one that a search uses."""
    target = next((target for target in SINGLE_NODE_TARGETS if kind.endswith((f":{target}", f"-{target}"))), None)
    if node_count > 1 or target is None:
        return [kind]
    names = [kind.removesuffix(target) + other for other in SINGLE_NODE_TARGETS]
    return [name for name in names if name == kind or name in _all_kinds(fault_type_of(kind))]


def fault_kind_name(fault: Fault) -> str:
    """Returns a name such as "kill:leader", or only the family if the fault does not show which kind was drawn."""
    if fault.parameters.get("phase") == NodePhase.FIRST_START:
        return fault.family  # such a crash comes in addition to those that are drawn, and must not use up their turns
    for card in (fault.parameters.get(VARIANT_PARAMETER), fault.kind, *fault.targets[:1]):
        if card in all_variants_of(fault.family):
            return f"{fault.family}:{card}"
    return fault.family


def _all_kinds(family: str) -> list[str]:
    return [f"{family}:{card}" for card in default_variants_of(family)]


def _distinct_kinds(family: str, node_count: int) -> list[str]:
    possible = [kind for kind in _all_kinds(family) if fault_fits_cluster(kind, node_count)]
    return [kind for kind in possible if kind == equivalent_kinds(kind, node_count)[0]]


def _requested_kinds(plan: Plan) -> dict[str, list[str]]:
    kinds: dict[str, list[str]] = {}
    for name in plan.faults:
        family = fault_type_of(name)
        kinds.setdefault(family, []).extend(_distinct_kinds(family, plan.nodes) if name == family else [name])
    return kinds

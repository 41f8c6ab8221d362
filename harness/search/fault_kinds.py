"""Lists the kinds of faults among which a search chooses, by their names in `--faults`, such as `kill:leader`."""

from __future__ import annotations

from collections.abc import Collection

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import CHAOS, Plan
from splitbrain.harness.disk.crash_coverage import NodePhase
from splitbrain.harness.faults.catalog import (
    FAULT_TYPES,
    OPT_IN_VARIANTS,
    SCHEDULABLE_TYPES,
    all_variants_of,
    default_variants_of,
    fault_type_of,
)
from splitbrain.harness.faults.cluster_size import fault_fits_cluster
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS, possible_compound_kinds
from splitbrain.harness.faults.crash import CRASH, MINORITY_VARIANT, possible_crash_kinds
from splitbrain.harness.faults.version_change import VERSION

# The search stores the variant that it chose in this parameter of the fault.
VARIANT_PARAMETER = "card"
# In a cluster of one node, all of these targets mean the same node. A search uses the first that a fault type has.
SINGLE_NODE_TARGETS = ("one", "all", "leader", "majority", "minority")


def uses_search_memory(plan: Plan) -> bool:
    """Returns whether runs of this plan read and extend the search's memory."""
    if plan.cluster == "sim" or plan.scheduled_faults:
        return False
    return CHAOS in plan.faults or any(FAULT_TYPES[fault_type_of(name)].exclusive for name in plan.faults)


def excluded_fault_types(plan: Plan, unavailable: Collection[str] = ()) -> set[str]:
    """Returns the fault types that the user, the adapter, the cluster's size or this machine rules out of chaos."""
    excluded = {*unavailable, *(name[1:] for name in plan.faults if name.startswith("-"))}
    if not plan.other_build:
        excluded.add(VERSION.name)
    excluded.update(fault_type for fault_type in SCHEDULABLE_TYPES if not fault_fits_cluster(fault_type, plan.nodes))
    return excluded


def allowed_fault_kinds(plan: Plan, unavailable: Collection[str] = ()) -> dict[str, list[str]]:
    """Maps each fault type that the plan allows to its kinds. A kind that is listed twice is tried twice as often."""
    if CHAOS not in plan.faults:
        return _group_named_kinds_by_type(plan)
    excluded = excluded_fault_types(plan, unavailable)
    kinds_by_type = {
        fault_type: _list_distinct_kinds(fault_type, plan.nodes)
        for fault_type in SCHEDULABLE_TYPES
        if fault_type not in excluded
    }
    kinds_by_type[CRASH.name] = possible_crash_kinds(excluded)
    kinds_by_type[COMPOUND.name] = possible_compound_kinds(excluded, node_count=plan.nodes, has_leader=plan.has_leader)
    for kind in requested_opt_in_kinds(plan, unavailable):
        kinds_by_type.setdefault(fault_type_of(kind), []).append(kind)
    return {fault_type: kinds for fault_type, kinds in kinds_by_type.items() if kinds}


def requested_opt_in_kinds(plan: Plan, unavailable: Collection[str] = ()) -> list[str]:
    """Returns the opt-in kinds that the user has added to chaos by name."""
    excluded = excluded_fault_types(plan, unavailable)
    return [name for name in plan.faults if name in OPT_IN_VARIANTS and fault_type_of(name) not in excluded]


def unrequested_opt_in_kinds(plan: Plan, unavailable: Collection[str] = ()) -> list[str]:
    """Returns the opt-in kinds that would make chaos test more, and that the user has not named."""
    if CHAOS not in plan.faults:
        return []
    excluded = excluded_fault_types(plan, unavailable)
    kinds = []
    for kind in OPT_IN_VARIANTS:
        fault_type, _, variant = kind.partition(":")
        if kind in plan.faults or fault_type in excluded:
            continue
        if (fault_type, variant) == (CRASH.name, MINORITY_VARIANT):
            # `crash:minority` would test nothing new, because it is milder than the crashes that chaos already has.
            continue
        if fault_type == COMPOUND.name:
            compound = COMPOUND_FAULTS[variant]
            if not compound.is_possible(excluded, node_count=plan.nodes, has_leader=plan.has_leader):
                continue
        kinds.append(kind)
    return kinds


def equivalent_kind_names(kind: str, node_count: int) -> list[str]:
    """Returns all names that mean the same fault in a cluster of this size. A search uses the first of them."""
    target = next((target for target in SINGLE_NODE_TARGETS if kind.endswith((f":{target}", f"-{target}"))), None)
    if node_count > 1 or target is None:
        return [kind]
    names = [kind.removesuffix(target) + other_target for other_target in SINGLE_NODE_TARGETS]
    return [name for name in names if name == kind or name in _list_default_kinds(fault_type_of(kind))]


def fault_kind_name(fault: Fault) -> str:
    """Returns a name such as `kill:leader`, or only the fault type if the fault does not show its variant."""
    if fault.parameters.get("phase") == NodePhase.FIRST_START:
        # A crash during the first start is added to the planned faults, so it must not count as a try of their kinds.
        return fault.family
    for variant in (fault.parameters.get(VARIANT_PARAMETER), fault.kind, *fault.targets[:1]):
        if variant in all_variants_of(fault.family):
            return f"{fault.family}:{variant}"
    return fault.family


def _list_default_kinds(fault_type: str) -> list[str]:
    return [f"{fault_type}:{variant}" for variant in default_variants_of(fault_type)]


def _list_distinct_kinds(fault_type: str, node_count: int) -> list[str]:
    """Returns the default kinds that fit a cluster of this size, with only one name for equivalent kinds."""
    possible = [kind for kind in _list_default_kinds(fault_type) if fault_fits_cluster(kind, node_count)]
    return [kind for kind in possible if kind == equivalent_kind_names(kind, node_count)[0]]


def _group_named_kinds_by_type(plan: Plan) -> dict[str, list[str]]:
    """Maps each fault type in `--faults` to its named kinds. The plain name of a type stands for all of its kinds."""
    kinds_by_type: dict[str, list[str]] = {}
    for name in plan.faults:
        fault_type = fault_type_of(name)
        kinds = _list_distinct_kinds(fault_type, plan.nodes) if name == fault_type else [name]
        kinds_by_type.setdefault(fault_type, []).extend(kinds)
    return kinds_by_type

"""Lists the faults that `--faults chaos` may inject on real nodes.

Faults have names such as `kill:leader`, where `kill` is the fault type and `leader` is the variant. The code calls the
full name a "kind".
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.diagnosis.conditions import Condition, ConditionKind
from splitbrain.harness.faults.admin.version import VERSION
from splitbrain.harness.faults.catalog import (
    FAULT_TYPES,
    OPT_IN_VARIANTS,
    SCHEDULABLE_TYPES,
    get_named_kind,
    list_all_fault_variants,
    list_default_fault_variants,
    parse_fault_type_from_name,
)
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS, list_supported_compound_faults
from splitbrain.harness.faults.compound.leader_election_scenarios import PROMOTION
from splitbrain.harness.faults.compound.simple_steps import STEPS_MOVE
from splitbrain.harness.faults.crashes.crash import CRASH, MINORITY_VARIANT, list_weighted_crash_fault_names
from splitbrain.harness.faults.crashes.records import CrashParameters, is_first_start_crash
from splitbrain.harness.faults.fault_type import VARIANT_PARAMETER
from splitbrain.harness.faults.network.partition import PARTITION
from splitbrain.harness.faults.network.request import REQUEST
from splitbrain.harness.faults.process.hold import HOLD
from splitbrain.harness.faults.process.kill import KILL
from splitbrain.harness.faults.process.pause import PAUSE
from splitbrain.harness.faults.scheduling.aims import (
    does_fault_name_specify_target,
    expand_fault_name_per_target,
    list_fault_variants_per_role,
)
from splitbrain.harness.faults.scheduling.cluster_size import fault_fits_cluster
from splitbrain.harness.net.request_faults import RequestFaultKind
from splitbrain.harness.search.fault_conditions import can_give
from splitbrain.harness.search.step_limits import can_take_steps
from splitbrain.harness.topology import Topology

# In a single-node cluster, all of these fault targets mean the same node. For example, `kill:one` is the same as
# `kill:all`. To avoid duplicates, each fault type then uses only the first of these targets that it supports.
SINGLE_NODE_TARGETS = ("one", "all", "leader", "majority", "minority")
STEPS_KIND = f"{COMPOUND.name}:{STEPS_MOVE}"


def should_track_faults_across_runs(plan: Plan) -> bool:
    """Returns whether runs with these settings use and update the record of which faults earlier runs have tried."""
    if plan.cluster == "sim" or plan.scheduled_faults:
        return False
    if CHAOS in plan.faults:
        return True
    fault_types = [FAULT_TYPES[parse_fault_type_from_name(name)] for name in plan.faults]
    return any(each.exclusive or each.damages_files or each is HOLD for each in fault_types)


def excluded_fault_types(plan: Plan, unavailable_types: Collection[str] = ()) -> set[str]:
    """Returns the fault types that `--faults chaos` must not use.

    A type can be ruled out by the user, the adapter, the size of the cluster, or this machine.
    """
    excluded = {fault_type for fault_type in SCHEDULABLE_TYPES if not fault_fits_cluster(fault_type, plan.nodes)}
    if len(plan.roles) > 1:
        # A cluster of two nodes normally gets no partitions. Make an exception if the store has several kinds of node
        # (roles), because it is useful to cut one kind off from another, such as an app from its database.
        excluded.discard(PARTITION.name)
    excluded.update(unavailable_types, (name[1:] for name in plan.faults if name.startswith("-")))
    if not plan.other_build:
        excluded.add(VERSION.name)
    return excluded


def list_avoided_fault_types(plan: Plan) -> list[str]:
    """Returns the fault types that could give a condition which this run does without."""
    avoided = [Condition(ConditionKind.FAULT, name) for kind, name in plan.avoided if kind == ConditionKind.FAULT]
    return [name for name in (*SCHEDULABLE_TYPES, *plan.custom_faults) if any(can_give(name, each) for each in avoided)]


def allowed_variants_by_fault_type(plan: Plan, unavailable_types: Collection[str] = ()) -> dict[str, list[str]]:
    """Maps each allowed fault type, such as `kill`, to its allowed variants, such as `kill:leader`.

    A variant that is listed twice is tried twice as often.
    """
    if CHAOS not in plan.faults:
        return _group_named_kinds_by_type(plan)
    excluded = excluded_fault_types(plan, unavailable_types)
    kinds_by_type = {
        fault_type: _list_distinct_kinds(fault_type, plan.nodes)
        for fault_type in (*SCHEDULABLE_TYPES, *plan.custom_faults)
        if fault_type not in excluded
    }
    if REQUEST.name in kinds_by_type and REQUEST.name not in plan.custom_faults:
        # A disconnect must hit the right moment of a request, so it needs more tries than the other kinds.
        kinds_by_type[REQUEST.name] += [f"{REQUEST.name}:{RequestFaultKind.DISCONNECT}"] * 2
    if f"-{PAUSE.name}" in plan.faults and HOLD.name not in plan.custom_faults:
        kinds_by_type.pop(HOLD.name, None)  # A thread that is held with a lock can pause its whole node.
    if KILL.name not in excluded:
        for fault_type, kinds in kinds_by_type.items():
            kinds.extend(_list_kinds_with_kill(fault_type, plan))
    kinds_by_type[CRASH.name] = list_weighted_crash_fault_names(excluded)
    kinds_by_type[COMPOUND.name] = list_supported_compound_faults(
        excluded, node_count=plan.nodes, has_leader=plan.has_leader
    )
    if not can_take_steps(plan, excluded):
        kinds_by_type[COMPOUND.name] = [kind for kind in kinds_by_type[COMPOUND.name] if kind != STEPS_KIND]
    if plan.roles:
        kinds_by_type = {
            fault_type: _spread_kinds_over_roles(fault_type, kinds, plan.topology)
            for fault_type, kinds in kinds_by_type.items()
        }
    kinds_by_type = {
        fault_type: [kind for kind in kinds if f"-{fault_type}:{kind.rpartition(':')[2]}" not in plan.faults]
        for fault_type, kinds in kinds_by_type.items()
    }
    if plan.may_hide_retries:
        backends = tuple(f"{REQUEST.name}:{role.name}:" for role in plan.roles if not role.serves_clients)
        kinds_by_type[REQUEST.name] = [
            kind for kind in kinds_by_type.get(REQUEST.name, ()) if kind.startswith(backends)
        ]
    for kind in list_enabled_opt_in_faults(plan, unavailable_types):
        kinds_by_type.setdefault(parse_fault_type_from_name(kind), []).append(kind)
    for kinds in expand_targeted_and_custom_fault_names(plan, unavailable_types):
        kinds_by_type.setdefault(parse_fault_type_from_name(kinds[0]), []).extend(kinds)
    return {fault_type: kinds for fault_type, kinds in kinds_by_type.items() if kinds}


def _list_kinds_with_kill(fault_type: str, plan: Plan) -> list[str]:
    names = [f"{fault_type}:{variant}" for variant in list_all_fault_variants(fault_type)]
    names = [name for name in names if get_named_kind(name).adds_kill and fault_type not in plan.custom_faults]
    if plan.nodes == 1:
        return [name for name in names if not name.endswith(("-leader", "-all"))]
    if f"-{KILL.name}:all" in plan.faults:
        names = [name for name in names if not name.endswith("-all")]
    return [name for name in names if plan.has_leader or not name.endswith("-leader")]


def expand_targeted_and_custom_fault_names(plan: Plan, unavailable_types: Collection[str] = ()) -> list[list[str]]:
    """Expands each user-defined or targeted fault in `--faults` into a list of concrete faults.

    A targeted fault names a particular node or group of nodes. For example, `kill:app` targets the group "app". Its
    list may include `kill:app:one`, which kills one node of that group.
    """
    groups = []
    for name in plan.faults:
        fault_type = parse_fault_type_from_name(name)
        if fault_type in unavailable_types:
            continue
        if does_fault_name_specify_target(name, plan.topology):
            groups.append(_list_aimed_kinds(name, plan.topology))
        elif fault_type in plan.custom_faults:
            groups.append(_list_aimed_kinds(name, plan.topology) if plan.roles else [name])
    return groups


def _spread_kinds_over_roles(fault_type: str, kinds: Sequence[str], topology: Topology) -> list[str]:
    """Expands each fault name into one name per group of nodes (role) that the fault can target.

    For example, `kill:one` may become `kill:app:one` and `kill:db:one`.
    """
    if fault_type == PARTITION.name:
        return _list_aimed_kinds(fault_type, topology)
    groups = list_fault_variants_per_role(fault_type, [kind.partition(":")[2] for kind in kinds], topology)
    return [f"{fault_type}:{variant}" for group in groups for variant in group]


def _list_aimed_kinds(name: str, topology: Topology) -> list[str]:
    fault_type = parse_fault_type_from_name(name)
    return [f"{fault_type}:{variant}" for group in expand_fault_name_per_target(name, topology) for variant in group]


def list_enabled_opt_in_faults(plan: Plan, unavailable_types: Collection[str] = ()) -> list[str]:
    """Returns the faults that are off by default, and that the user has enabled by naming them in `--faults`."""
    excluded = excluded_fault_types(plan, unavailable_types)
    names = [
        name for name in plan.faults if name in OPT_IN_VARIANTS and parse_fault_type_from_name(name) not in excluded
    ]
    if plan.roles:
        return [kind for name in names for kind in _list_aimed_kinds(name, plan.topology)]
    return names


def list_opt_in_faults_not_enabled(plan: Plan, unavailable_types: Collection[str] = ()) -> list[str]:
    """Returns the faults that are off by default, and that the user could add to `--faults chaos` to test more."""
    if CHAOS not in plan.faults:
        return []
    excluded = excluded_fault_types(plan, unavailable_types)
    kinds = []
    for kind in OPT_IN_VARIANTS:
        fault_type, _, variant = kind.partition(":")
        if kind in plan.faults or fault_type in excluded:
            continue
        if kind == f"{CRASH.name}:{MINORITY_VARIANT}" or get_named_kind(kind).adds_kill:
            continue  # Chaos includes these anyway.
        if fault_type == COMPOUND.name:
            compound = COMPOUND_FAULTS[variant]
            is_possible = compound.is_possible(excluded, node_count=plan.nodes, has_leader=plan.has_leader)
            if not compound.opt_in or compound is PROMOTION or not is_possible:
                continue
        kinds.append(kind)
    return kinds


def list_equivalent_fault_names(kind: str, node_count: int) -> list[str]:
    """Returns all names that mean the same fault in a cluster of this size. The planner uses the first of them.

    For example, `kill:one` and `kill:all` are the same fault in a cluster of one node.
    """
    target = next((target for target in SINGLE_NODE_TARGETS if kind.endswith((f":{target}", f"-{target}"))), None)
    if node_count > 1 or target is None:
        return [kind]
    names = [kind.removesuffix(target) + other_target for other_target in SINGLE_NODE_TARGETS]
    return [name for name in names if name == kind or name in _list_default_kinds(parse_fault_type_from_name(kind))]


def format_fault_type_and_variant(fault: Fault) -> str:
    """Returns a fault's name such as `kill:leader`, or only its type such as `kill` if the variant is unknown."""
    if is_first_start_crash(fault):
        # The returned name is used to count which faults have been tried. A crash during the cluster's first startup
        # must not count as a try of the regular `crash:kill` fault, which hits a running cluster. So name it just
        # "crash".
        return fault.family
    if variant := fault.parameters.get(VARIANT_PARAMETER):
        return f"{fault.family}:{variant}"
    if CrashParameters.from_fault(fault).spares_majority:
        return f"{CRASH.name}:{MINORITY_VARIANT}"
    for variant in (fault.kind, *fault.targets[:1], "-".join((fault.kind, *fault.targets))):
        if variant in list_all_fault_variants(fault.family):
            return f"{fault.family}:{variant}"
    return fault.family


def _list_default_kinds(fault_type: str) -> list[str]:
    return [f"{fault_type}:{variant}" for variant in list_default_fault_variants(fault_type)]


def _list_distinct_kinds(fault_type: str, node_count: int) -> list[str]:
    """Returns the default variants of a fault type, such as `kill:leader`, that work with this number of nodes.

    If several names mean the same fault in such a cluster, only the first is returned.
    """
    possible = [kind for kind in _list_default_kinds(fault_type) if fault_fits_cluster(kind, node_count)]
    return [kind for kind in possible if kind == list_equivalent_fault_names(kind, node_count)[0]]


def _group_named_kinds_by_type(plan: Plan) -> dict[str, list[str]]:
    """Groups the names in `--faults` by their fault type, for example `kill:leader` under `kill`.

    A bare type name such as `kill` is expanded to all default variants of that type.
    """
    kinds_by_type: dict[str, list[str]] = {}
    for name in plan.faults:
        fault_type = parse_fault_type_from_name(name)
        if plan.roles or does_fault_name_specify_target(name, plan.topology):
            kinds = _list_aimed_kinds(name, plan.topology)
        elif name == fault_type:
            kinds = _list_distinct_kinds(fault_type, plan.nodes)
        else:
            kinds = [name]
        kinds_by_type.setdefault(fault_type, []).extend(kinds)
    return kinds_by_type

"""Schedules faults that hit only one node or one role (a named group of nodes), such as `kill:cache`.

Such a fault is an ordinary `Fault`, and two of its parameters restrict it. For `kill:db:leader`:

- `role` is "db", so "leader" means the leader of the db nodes.
- `order` lists only the db nodes, because a fault picks its nodes from this list.

`aims.py` works out which of these faults are possible. This module has no side effects.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any

import msgspec
from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.faults.catalog import FAULT_TYPES, get_fault_scheduling_rules, parse_fault_type_from_name
from splitbrain.harness.faults.crashes.crash import CRASH, MINORITY_PARAMETERS
from splitbrain.harness.faults.fault_type import VARIANT_PARAMETER, SchedulePolicy
from splitbrain.harness.faults.network.partition import BETWEEN_SIDES, PARTITION
from splitbrain.harness.faults.network.request import BETWEEN_PARAMETER, REQUEST
from splitbrain.harness.faults.scheduling.aims import (
    SIDE_SEPARATOR,
    TARGET_BY_ISOLATION_KIND,
    does_fault_name_specify_target,
    expand_fault_name_per_target,
    resolve_fault_target_to_nodes,
    resolve_fault_target_to_role,
)
from splitbrain.harness.faults.targets import ROLE_PARAMETER, resolve_targets
from splitbrain.harness.topology import Topology


class AimedPolicy(SchedulePolicy, frozen=True, kw_only=True):
    """Holds the rules for scheduling faults that are limited to one role or node, such as `kill:cache:one`."""

    topology: Topology
    # The possible faults, grouped by the nodes that they target. For example, the group ("cache:one", "cache:all") hits
    # one or all of the cache nodes. The schedule draws equally often from each group, whatever its size.
    variants_by_aim: tuple[tuple[str, ...], ...] = ()

    def draw_round(self, rng: Random, *, is_first_round: bool) -> list[str]:
        """Picks one fault for each targeted node or group of nodes, and returns the picks in random order.

        For example, for kills of cache and app nodes, the result may be `["app:all", "cache:one"]`: kill all app nodes,
        and later one cache node. The first round prefers faults that hit a leader.
        """
        variants = [
            group[0] if is_first_round and "leader" in group[0].partition(":")[2] else rng.choice(group)
            for group in self.variants_by_aim
        ]
        rng.shuffle(variants)
        return variants

    def build_fault(
        self, fault_type: str, number: int, variant: str, order: tuple[str, ...], rng: Random, at_ns: int, until_ns: int
    ) -> Fault:
        aim, colon, kind = variant.partition(":")
        if not colon:
            return super().build_fault(fault_type, number, variant, order, rng, at_ns, until_ns)
        if fault_type == PARTITION.name and (SIDE_SEPARATOR in aim or kind in TARGET_BY_ISOLATION_KIND):
            fault = Fault(f"{fault_type}-{number}", fault_type, kind, (), {"order": order}, at_ns, until_ns)
        else:
            fault = super().build_fault(fault_type, number, kind, order, rng, at_ns, until_ns)
        if SIDE_SEPARATOR in aim:
            fault = _aim_between_sides(fault, aim.split(SIDE_SEPARATOR), self.topology)
        else:
            fault = _aim_at_nodes(fault, aim, self.topology)
        return replace(fault, parameters={**fault.parameters, VARIANT_PARAMETER: variant})


def _aim_between_sides(fault: Fault, sides: Sequence[str], topology: Topology) -> Fault:
    side_size = 1 if fault.kind == "one" else None
    left, right = (
        _select_nodes_in_order(fault, resolve_fault_target_to_nodes(side, topology))[:side_size] for side in sides
    )
    if fault.family == REQUEST.name:
        parameters = {**fault.parameters, "order": (*left, *right), BETWEEN_PARAMETER: True}
        return replace(fault, targets=right, parameters=parameters)
    return replace(fault, kind=BETWEEN_SIDES, targets=left, parameters={"order": (*left, *right)})


def _aim_at_nodes(fault: Fault, aim: str, topology: Topology) -> Fault:
    """Returns a copy of the fault that hits only the node or group of nodes named by `aim`.

    A target such as "any one node" is replaced with a node name. Targets that depend on the leader are resolved only
    when the fault starts, because the leader may change.
    """
    role = resolve_fault_target_to_role(aim, topology)
    nodes = _select_nodes_in_order(fault, resolve_fault_target_to_nodes(aim, topology))
    is_isolation = fault.family == PARTITION.name and fault.kind in TARGET_BY_ISOLATION_KIND
    if is_isolation:
        target = TARGET_BY_ISOLATION_KIND[fault.kind]
        fault = replace(fault, kind=fault.kind if target == "leader" else "isolate", targets=(target,))
    depends_on_leader = role.has_leader and len(nodes) > 1 and not {"leader", "followers"}.isdisjoint(fault.targets)
    if not depends_on_leader:
        fault = replace(fault, targets=resolve_targets(fault, "", nodes))

    parameters = dict(fault.parameters)
    if role.name:
        parameters[ROLE_PARAMETER] = role.name
    affects_all_links = is_isolation or (fault.family != PARTITION.name and FAULT_TYPES[fault.family].select_edges)
    if fault.family == CRASH.name:
        # A crash fault may kill other nodes to set up the crash, and picks those nodes from its parameter `order`. So
        # limit `order` to the node or group that the user has named.
        parameters["order"] = nodes
        if role.limits_outages:
            parameters |= MINORITY_PARAMETERS
    elif not affects_all_links:
        parameters["order"] = _select_nodes_in_order(fault, role.nodes)
    return replace(fault, parameters=parameters)


def _select_nodes_in_order(fault: Fault, nodes: Sequence[str]) -> tuple[str, ...]:
    return tuple(node for node in fault.parameters["order"] if node in nodes)


def build_scheduling_rules_for_chosen_nodes(
    fault_type: str, topology: Topology, groups: Sequence[Sequence[str]] = ()
) -> AimedPolicy:
    """Returns the scheduling rules for a fault type that is limited to certain nodes, as in `kill:app`.

    `groups` lists the faults that the schedule draws from, with one inner list per target. For example, with
    `[["app:one", "app:all"]]`, each fault hits either one or all of the app nodes.

    `groups` limits only what is drawn. A caller can still create any other fault of this type with the returned
    object's `build_fault` method.
    """
    variants = tuple(variant for group in groups for variant in group)
    leader_variants = [variant for variant in variants if "leader" in variant.rpartition(":")[2]]
    fields: dict[str, Any] = msgspec.structs.asdict(get_fault_scheduling_rules(fault_type, ())) | {
        "variants": variants,
        "opening_variants": (),
        "long_run_variants": (),
        "leader_variant": next(iter((*leader_variants, *variants)), ""),
    }
    return AimedPolicy(**fields, topology=topology, variants_by_aim=tuple(map(tuple, groups)))


def build_scheduling_rules_for_fault_type(
    fault_type: str, fault_names: Sequence[str], topology: Topology
) -> SchedulePolicy:
    """Returns the rules for scheduling one fault type, according to what the user has requested in `--faults`.

    Raises `UsageError` if a requested fault is not possible in this cluster.
    """
    names = [name for name in fault_names if parse_fault_type_from_name(name) == fault_type] or [fault_type]
    aimed_names = [name for name in names if topology.has_named_roles or does_fault_name_specify_target(name, topology)]
    if not aimed_names:
        return get_fault_scheduling_rules(fault_type, names)
    groups = [group for name in aimed_names for group in expand_fault_name_per_target(name, topology)]
    if other_names := [name for name in names if name not in aimed_names]:
        groups.append(list(get_fault_scheduling_rules(fault_type, other_names).variants))
    return build_scheduling_rules_for_chosen_nodes(fault_type, topology, groups)

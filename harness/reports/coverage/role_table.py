"""Builds the table in a report that shows how many faults hit each kind of node (role), such as "app" or "db"."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from splitbrain.harness.analysis.role_faults import FaultsByRole, describe_roles_missed_by_faults
from splitbrain.harness.topology import RoleLayout


class RoleRow(msgspec.Struct, frozen=True):
    """The table row for one kind of node, such as "db". `fault_counts` has one number per fault type in the table."""

    name: str
    nodes: tuple[str, ...]
    traits: list[str]
    fault_counts: list[int]


class RoleTable(msgspec.Struct, frozen=True):
    fault_types: list[str]
    rows: list[RoleRow]
    never_hit: list[str]


def tabulate_fault_counts_by_node_role(roles: Sequence[RoleLayout], faults_by_role: FaultsByRole) -> RoleTable | None:
    """Builds a table with one row for each kind of node (role), which counts the faults that hit those nodes.

    Returns None if the store has no roles. `faults_by_role` is empty if the run was never analyzed.
    """
    if not roles:
        return None
    fault_types = list(dict.fromkeys(fault_type for counts in faults_by_role.values() for fault_type in counts))
    rows = []
    for role in roles:
        counts = faults_by_role.get(role.name, {})
        fault_counts = [counts.get(fault_type, 0) for fault_type in fault_types]
        rows.append(RoleRow(role.name, role.nodes, _list_traits(role), fault_counts))
    return RoleTable(fault_types, rows, describe_roles_missed_by_faults(faults_by_role))


def _list_traits(role: RoleLayout) -> list[str]:
    """Returns labels that describe a group of nodes in the report, such as "has a leader" or "at most 1 down"."""
    traits = []
    if role.serves_clients:
        traits.append("serves clients")
    if role.has_leader:
        traits.append("has a leader")
    if not role.durable:
        traits.append("not durable")
    if role.limits_outages:
        traits.append(f"at most {role.max_nodes_down} down")
    return traits

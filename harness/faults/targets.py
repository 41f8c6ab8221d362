"""Resolves the symbolic targets of a fault, such as `leader`, to nodes and links. This module has no side effects.

A target is a node id, or one of `leader`, `followers`, `one`, `minority`, `majority` and `all`. Two more targets depend
on what happens in the run:

- `actor` is the node whose event started the fault. If the event is a client's request, it is the first node that the
  client contacted. If the event is a response, it is the node that responded.
- `$<fault id>` stands for the nodes that an earlier fault affected. For a partition, these are the nodes with the
  highest number of blocked links.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.harness.cluster import Edge, Fault
from splitbrain.harness.topology import RoleLayout, Topology

ROLE_PARAMETER = "role"


def find_role_targeted_by_fault(fault: Fault, topology: Topology) -> RoleLayout:
    """Returns the group of nodes (the "role", such as `db` or `cache`) that a fault applies to.

    Each group may have its own leader, so the group is needed to resolve a target such as `leader`. The result is the
    first of these that exists:

    1. The group that the fault names.
    2. The group of the first node that the fault names.
    3. The first group that has a leader.
    4. The first group.
    """
    if name := fault.parameters.get(ROLE_PARAMETER):
        return topology.role_named(name)
    if nodes := [target for target in fault.targets if target in topology.node_ids]:
        return topology.role_of(nodes[0])
    return (*topology.roles_with_leader, *topology.roles)[0]


def resolve_targets(fault: Fault, leader: str, node_ids: Sequence[str]) -> tuple[str, ...]:
    """Returns the nodes that a fault affects. If the leader is among them, it comes last.

    If the leader is unknown (""), the first node of the fault's shuffled node list is treated as the leader.
    """
    order = [node for node in fault.parameters["order"] if node in node_ids]
    minority_size = (len(order) - 1) // 2
    group_sizes = {"one": 1, "minority": max(1, minority_size), "majority": len(order) // 2 + 1, "all": len(order)}
    chosen: list[str] = []
    for target in fault.targets:
        if target == "leader":
            chosen.append(leader or order[0])
        elif target == "followers":
            chosen.extend(node for node in order if node != (leader or order[0]))
        elif target in group_sizes:
            remaining = [node for node in order if node not in chosen]
            chosen.extend(remaining[: group_sizes[target]])
        else:
            chosen.append(target)
    return tuple(sorted(dict.fromkeys(chosen), key=lambda node: node == leader))


def list_links_between_node_groups(left: Sequence[str], right: Sequence[str]) -> list[Edge]:
    """Returns all links between two groups of nodes, in both directions."""
    return [(a, b) for a in left for b in right] + [(b, a) for a in left for b in right]


def list_links_to_or_from_nodes(nodes: Sequence[str], node_ids: Sequence[str]) -> list[Edge]:
    """Returns all links of the cluster that start or end at one of `nodes`."""
    return [(a, b) for a in node_ids for b in node_ids if a != b and (a in nodes or b in nodes)]


def select_links_of_target_nodes(fault: Fault, leader: str, order: Sequence[str], _previous_leader: str) -> list[Edge]:
    """Returns all links to and from the fault's target nodes. A fault without targets affects every link."""
    if not fault.targets:
        return list_links_to_or_from_nodes(order, order)
    return list_links_to_or_from_nodes(resolve_targets(fault, leader, order), order)


def resolve_event_dependent_targets(
    fault: Fault, actor: str, nodes_by_fault: Mapping[str, Sequence[str]]
) -> Fault | None:
    """Returns a copy of the fault with the targets `actor` and `$<fault id>` replaced by node names.

    - `actor` is the node whose event started the fault. Without such an event, the first node in the fault's parameter
      `order` is used.
    - `$f3` means the nodes that the fault `f3` has hit. Returns None if `f3` has not hit any node yet.
    """
    targets: list[str] = []
    for target in fault.targets:
        if target == "actor":
            targets.append(actor or fault.parameters["order"][0])
        elif target.startswith("$"):
            nodes = nodes_by_fault.get(target[1:])
            if not nodes:
                return None
            targets.extend(nodes)
        else:
            targets.append(target)
    bound_targets = tuple(dict.fromkeys(targets))
    if bound_targets == fault.targets:
        return fault
    return msgspec.structs.replace(fault, targets=bound_targets)


def affected_nodes(resolved_targets: Mapping[str, Any]) -> tuple[str, ...]:
    """Returns the nodes that a fault affected.

    For a network fault that names only links, these are the nodes with the highest number of affected links. For
    example, if all links of n1 are blocked, the result is n1 alone.
    """
    if nodes := resolved_targets.get("nodes"):
        return tuple(nodes)
    edge_counts = Counter(node for edge in resolved_targets.get("edges", ()) for node in edge)
    highest_count = max(edge_counts.values(), default=0)
    return tuple(sorted(node for node, count in edge_counts.items() if count == highest_count))

"""Whom a fault hits: nodes and links by name, or by who leads when it starts. Pure.

A fault names its targets as node ids or as `leader`, `followers`, `one`, `minority`, `majority` and `all`. A trigger adds `actor` (the node
whose event it was; for a client's operation the node that it asks first, or that answered) and `$<fault id>` (the nodes that the fault
hit; for a cut the nodes that most of its links touch).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.harness.cluster import Edge, Fault


def resolve_targets(fault: Fault, leader: str, node_ids: Sequence[str]) -> tuple[str, ...]:
    """The nodes that a fault acts on, given who leads now ("" = nobody known: the first of the drawn order stands in).

    For several nodes the leader, if it is among them, comes last.
    """
    order = [node for node in fault.parameters["order"] if node in node_ids]
    minority = (len(order) - 1) // 2
    counts = {"one": 1, "minority": max(1, minority), "majority": len(order) // 2 + 1, "all": len(order)}
    chosen: list[str] = []
    for target in fault.targets:
        if target == "leader":
            chosen.append(leader or order[0])
        elif target == "followers":
            chosen.extend(node for node in order if node != (leader or order[0]))
        elif target in counts:
            others = [node for node in order if node not in chosen]
            chosen.extend(others[: counts[target]])
        else:
            chosen.append(target)
    return tuple(sorted(dict.fromkeys(chosen), key=lambda node: node == leader))


def edges_between(left: Sequence[str], right: Sequence[str]) -> list[Edge]:
    """All links between two sides, in both directions."""
    return [(a, b) for a in left for b in right] + [(b, a) for a in left for b in right]


def edges_touching(nodes: Sequence[str], node_ids: Sequence[str]) -> list[Edge]:
    """All links to and from some nodes."""
    return [(a, b) for a in node_ids for b in node_ids if a != b and (a in nodes or b in nodes)]


def bind_trigger_targets(fault: Fault, actor: str, hit: Mapping[str, Sequence[str]]) -> Fault | None:
    """The fault with node ids in the place of `actor` and `$<fault id>`; None if such a fault has hit nobody yet.

    `actor` is the node whose event the fault follows ("" = none: the first of the drawn order stands in), `hit` whom the
    faults so far have hit.
    """
    targets: list[str] = []
    for target in fault.targets:
        if target == "actor":
            targets.append(actor or fault.parameters["order"][0])
        elif target.startswith("$"):
            if not (nodes := hit.get(target[1:])):
                return None
            targets.extend(nodes)
        else:
            targets.append(target)
    found = tuple(dict.fromkeys(targets))
    return fault if found == fault.targets else msgspec.structs.replace(fault, targets=found)


def affected_nodes(resolved: Mapping[str, Any]) -> tuple[str, ...]:
    """The nodes that a fault hit, by what it resolved to; of a cut or a delay those that most of its edges touch."""
    if nodes := resolved.get("nodes"):
        return tuple(nodes)
    touched = Counter(node for edge in resolved.get("edges", ()) for node in edge)
    most = max(touched.values(), default=0)
    return tuple(sorted(node for node, count in touched.items() if count == most))

"""Says how many nodes a fault needs, so that a correct store survives it and a run can meet its requirements."""

from __future__ import annotations

from splitbrain.harness.faults.catalog import FAULT_TYPES

# These faults rely on a majority that works without the nodes that they hit.
NEED_SPARE_NODE = frozenset({"partition", "rot", "members", "replace", "point", "compound"})
FOLLOWER_KINDS = frozenset({"follower", "followers"})


def min_nodes_for_fault(name: str) -> int:
    """Returns the smallest cluster for a family such as "kill", or for one of its kinds such as "kill:followers"."""
    family, _, kind = name.partition(":")
    if family in NEED_SPARE_NODE:
        return 3
    if FAULT_TYPES[family].single_node_unsupported_reason or kind in FOLLOWER_KINDS:
        return 2
    return 1


def fault_fits_cluster(name: str, node_count: int) -> bool:
    """Returns whether a cluster of this size can have a family of faults, or one of its kinds."""
    return node_count >= min_nodes_for_fault(name)

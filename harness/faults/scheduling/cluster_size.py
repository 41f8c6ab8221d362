"""Defines the minimum cluster size for each fault.

In a smaller cluster, even a correct store might not survive the fault, or the run could not meet its pass criteria.
"""

from __future__ import annotations

from splitbrain.harness.faults.catalog import FAULT_TYPES

FOLLOWER_VARIANTS = frozenset({"follower", "followers"})


def min_nodes_for_fault(name: str) -> int:
    """Returns the smallest cluster size for a fault type such as `kill`, or a variant such as `kill:followers`."""
    fault_type, _, variant = name.partition(":")
    if FAULT_TYPES[fault_type].needs_spare_node:
        return 3
    if FAULT_TYPES[fault_type].single_node_unsupported_reason or variant in FOLLOWER_VARIANTS:
        return 2
    return 1


def fault_fits_cluster(name: str, node_count: int) -> bool:
    """Returns whether the cluster has enough nodes for the named fault, such as `kill` or `kill:followers`."""
    return node_count >= min_nodes_for_fault(name)

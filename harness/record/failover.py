"""Determines whether another node took over as leader while a fault cut the old leader off from the majority.

A run tests failover only if a failover really happens. If the leader returns before the other nodes notice its absence,
nothing was tested. So the harness prolongs such a fault to give the store time to replace the leader. A run passes only
if that has happened at least once.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from splitbrain.harness.cluster import Fault
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.topology import RoleLayout


class LeaderAbsence(msgspec.Struct, frozen=True):
    """A period in which a fault cut the leader off from a majority of the nodes."""

    start_ns: int
    replaced_at_ns: int | None  # This is None if no other node became the leader during the fault.


def isolates_leader(fault: Fault) -> bool:
    """Returns whether a fault is meant to isolate the leader without killing it."""
    return fault.kind in FAULT_TYPES[fault.family].leader_isolating_kinds and "leader" in fault.targets


def find_leader_isolation_period(fault: Fault, log: RunLog) -> LeaderAbsence | None:
    """Returns the period in which this fault cut the leader off from the majority.

    Returns None if the fault did not affect the leader, or if too few nodes remained to elect a new leader.
    """
    steps = log.steps_by_phase(fault.id)
    installed, healed = steps.get(FaultPhase.INSTALLED), steps.get(FaultPhase.HEALED)
    fault_type = FAULT_TYPES[fault.family]
    can_remove_leader = fault_type.kills_nodes or bool(fault_type.leader_isolating_kinds)
    if installed is None or not can_remove_leader or fault.kind == "clients-cut":
        return None
    role = log.role_of_fault(fault)
    old_term, old_leader = log.leader_before(installed.at, role)
    targets = installed.resolved.get("nodes", ())
    if old_leader in targets:
        nodes_without_leader = set(role.nodes) - set(targets)
    else:
        edges = installed.resolved.get("edges", ())
        nodes_without_leader = {destination for source, destination in edges if source == old_leader} & set(role.nodes)
    if not _can_elect_leader(nodes_without_leader, role):
        return None
    replacement_times = [
        at_ns
        for at_ns, node, term in log.elections_in(role)
        if at_ns >= installed.at and term > old_term and node != old_leader and (healed is None or at_ns <= healed.at)
    ]
    return LeaderAbsence(installed.at, min(replacement_times, default=None))


def _can_elect_leader(nodes: Collection[str], role: RoleLayout) -> bool:
    """Returns whether `nodes` are enough to elect a new leader among `role.nodes`, such as the nodes of one shard.

    An election normally needs a majority. The exception is a shard with just a primary and one replica, as in Redis
    Cluster. There the replica alone is enough, because nodes outside the shard decide on the failover.
    """
    is_primary_with_replica = bool(role.name) and len(role.nodes) == 2
    return 2 * len(nodes) > len(role.nodes) or (is_primary_with_replica and bool(nodes))

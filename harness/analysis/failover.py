"""Whether another node took over while a fault kept the leader away: what stores promise about failovers shows only then.

A leader that wakes up before anybody has noticed that it slept has done no harm. So the run loop lets such a fault last until it was replaced,
however long this store takes for that, and a pass requires that it was.
"""

from __future__ import annotations

import msgspec

from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.cluster import NANOSECONDS, Fault
from splitbrain.harness.faults.catalog import NODE_KILLING_TYPES
from splitbrain.harness.faults.partition import PARTITION
from splitbrain.harness.faults.pause import PAUSE

SILENCING = {
    PAUSE.name: frozenset({PAUSE.name}),
    PARTITION.name: frozenset({"halves", "isolate-leader", "leader-unheard"}),
}
"""Families and their kinds by which a leader that goes on living is silenced, if they are aimed at it."""
BESIDE_EACH_OTHER = NANOSECONDS  # how long the old leader is kept away from the new one, which has clients meanwhile


class LeaderAbsence(msgspec.Struct, frozen=True):
    """A leader that a fault kept from a majority of the others."""

    start_ns: int
    replaced_at_ns: int | None  # when another node led, by then or by now; None: nobody did


def isolates_leader(fault: Fault) -> bool:
    """Whether a fault is meant to."""
    return fault.kind in SILENCING.get(fault.family, ()) and "leader" in fault.targets


def leader_absence(fault: Fault, log: RunLog) -> LeaderAbsence | None:
    """What a fault did to the node that led when it took effect; None if it kept no leader away, or nobody was left to replace it."""
    steps = {step.phase: step for step in log.fault_steps if step.fault == fault.id}
    if "installed" not in steps or fault.family not in {*SILENCING, *NODE_KILLING_TYPES} or fault.kind == "clients-cut":
        return None
    since, resolved = steps["installed"].at, steps["installed"].resolved
    term, leader = log.leader_before(since)
    hit = resolved.get("nodes", ())
    away = {to for source, to in resolved.get("edges", ()) if source == leader}
    others = set(log.plan.node_ids) - set(hit) if leader in hit else away
    if len(others) * 2 <= len(log.plan.node_ids):
        return None
    until = steps["healed"].at if "healed" in steps else None
    replaced = (at for at, node, later in log.elections if at >= since and later > term and node != leader)
    first = min(replaced, default=None)
    return LeaderAbsence(since, first if first is not None and (until is None or first <= until) else None)

"""Plans promotions: chaos lets a node lead if it redirects reads, and so cannot be inspected otherwise.

A promotion is a compound fault between two episodes. It becomes part of the schedule, so replays repeat it. It costs
an election, and chaos elects most nodes soon anyway. So it is only for a node that has crashed at a crash point, or has
missed so many updates that it may have needed a snapshot.
"""

from __future__ import annotations

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.driver.follow_ups import find_last_recovered_fault_id
from splitbrain.harness.driver.inspection import InspectedNode, Inspector
from splitbrain.harness.faults.compound.catalog import COMPOUND
from splitbrain.harness.faults.compound.leader_election_scenarios import PROMOTION
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.search.allowed_faults import excluded_fault_types, list_avoided_fault_types
from splitbrain.harness.search.follow_ups import FOLLOWS_PARAMETER, aim_at_role
from splitbrain.harness.util.units import SECOND

MIN_MISSED_UPDATES = 100
MAX_TIME_SHARE = 0.2
DURATION_NS = 2 * SECOND  # times `time_scale`


def plan_promotion(log: RunLog, inspector: Inspector, now_ns: int) -> Fault | None:
    """Returns a promotion that should start now, if there is one."""
    if inspector.do_followers_serve or now_ns >= log.times.faults_end_ns:
        return None
    earlier = [log.steps_by_phase(fault.id).values() for fault in log.schedule if fault.kind == PROMOTION.name]
    spent_ns = sum(max(step.at for step in steps) - min(step.at for step in steps) for steps in earlier if steps)
    if spent_ns > MAX_TIME_SHARE * now_ns:
        return None
    candidates = [node for node in inspector.nodes.values() if _needs_promotion(node) and _can_promote(log, node.name)]
    if not candidates:
        return None
    node = max(candidates, key=lambda node: (node.has_crashed_at_point, node.missed_updates))
    node.missed_updates, node.has_crashed_at_point = 0, False  # It gets one try.
    parameters = {
        **aim_at_role(log.plan.topology.role_of(node.name), node.name),
        FOLLOWS_PARAMETER: find_last_recovered_fault_id(log),
        "seed": 0,
        "failover_seconds": max(fault.parameters.get("failover_seconds", 0) for fault in log.schedule),
    }
    fault_id = f"{PROMOTION.name}-{len(earlier) + 1}"
    until_ns = min(now_ns + round(DURATION_NS * log.plan.time_scale), log.times.faults_end_ns)
    return Fault(fault_id, COMPOUND.name, PROMOTION.name, ("all",), parameters, now_ns, until_ns)


def _needs_promotion(node: InspectedNode) -> bool:
    is_at_risk = node.has_crashed_at_point or node.missed_updates >= MIN_MISSED_UPDATES
    return is_at_risk and bool(node.unsent) and not node.is_serving


def _can_promote(log: RunLog, node: str) -> bool:
    plan, role = log.plan, log.plan.topology.role_of(node)
    excluded = excluded_fault_types(plan, (*log.faults.unsupported_types, *list_avoided_fault_types(plan)))
    names = {COMPOUND.name, f"{COMPOUND.name}:{PROMOTION.name}"}
    if CHAOS not in plan.faults or names & excluded or role.limits_outages:
        return False
    return PROMOTION.is_possible(excluded, node_count=len(role.nodes), has_leader=role.has_leader)

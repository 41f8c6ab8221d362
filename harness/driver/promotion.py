"""Plans promotions: chaos lets a node lead if it redirects reads, and so cannot be inspected otherwise.

A promotion is a compound fault between two episodes. It becomes part of the schedule, so replays repeat it. It costs
an election, and chaos elects most nodes soon anyway. So it is only for a node that has crashed at a crash point, or has
missed so many updates that it may have needed a snapshot.
"""

from __future__ import annotations

from msgspec.structs import replace

from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.cluster import Fault
from splitbrain.harness.driver.inspection import InspectedNode, Inspector
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS
from splitbrain.harness.faults.compound.leader_election_scenarios import PROMOTION
from splitbrain.harness.faults.fault_type import VARIANT_PARAMETER, copy_fault_without_parameters
from splitbrain.harness.search.allowed_faults import excluded_fault_types
from splitbrain.harness.util.units import SECOND

MIN_MISSED_UPDATES = 100
MAX_TIME_SHARE = 0.1
DURATION_NS = 2 * SECOND  # times `time_scale`


def plan_promotion(log: RunLog, inspector: Inspector, now_ns: int) -> Fault | None:
    """Returns a promotion that should start now, if there is one."""
    if inspector.do_followers_serve or now_ns >= log.faults_end_ns:
        return None
    earlier = [log.steps_by_phase(fault.id).values() for fault in log.schedule if fault.kind == PROMOTION.name]
    spent_ns = sum(max(step.at for step in steps) - min(step.at for step in steps) for steps in earlier if steps)
    names = {f"{COMPOUND.name}:{PROMOTION.name}", *PROMOTION.fault_types}
    if spent_ns > MAX_TIME_SHARE * now_ns or names & excluded_fault_types(log.plan):
        return None
    candidates = filter(_needs_promotion, inspector.nodes.values())
    node = max(candidates, key=lambda node: (node.has_crashed_at_point, node.missed_updates), default=None)
    if node is None or not (model := _find_similar_fault(log, node.name)):
        return None
    node.missed_updates, node.has_crashed_at_point = 0, False  # It gets one try.
    model = copy_fault_without_parameters(model, VARIANT_PARAMETER)
    order = tuple(dict.fromkeys((node.name, *model.parameters["order"])))
    return replace(
        model,
        id=f"{PROMOTION.name}-{len(earlier) + 1}",
        kind=PROMOTION.name,
        parameters={**model.parameters, "order": order},
        at=now_ns,
        until=min(now_ns + round(DURATION_NS * log.plan.time_scale), log.faults_end_ns),
    )


def _needs_promotion(node: InspectedNode) -> bool:
    is_at_risk = node.has_crashed_at_point or node.missed_updates >= MIN_MISSED_UPDATES
    return is_at_risk and bool(node.unsent) and not node.is_serving


def _find_similar_fault(log: RunLog, node: str) -> Fault | None:
    """Returns a planned fault which shows that promoting the node is neither avoided nor impossible."""
    for fault in log.schedule:
        if FAULT_TYPES[fault.family] is COMPOUND and PROMOTION.fault_types <= COMPOUND_FAULTS[fault.kind].fault_types:
            role = log.role_of_fault(fault)
            if role.has_leader and node in role.nodes:
                return fault
    return None

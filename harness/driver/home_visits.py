"""Sends an update to each client's own node now and then, although the client knows a better one. That is a *visit*.

After one refusal, clients take their updates to the node that has served them, and may stay there for good. Without
visits, nothing would show whether the first node serves updates again, nor that it has ever done so.

If only the leader serves updates, a visit costs one refusal. Such a store gets none during faults, when its clients
could lose their time at a node that is out.
"""

from __future__ import annotations

from splitbrain.harness.analysis.live_rules import Service
from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.harness.driver.operations import ANY_IDLE_WORKER
from splitbrain.harness.record.answers import list_proving_updates
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.load import Invocation

VISIT_INTERVAL_NS = 250 * MILLISECOND


def begin_visit(loop: LoopState, invocation: Invocation) -> bool:
    """Returns whether this invocation must go to its client's own node first."""
    if loop.log.capabilities.is_deterministic or invocation.worker == ANY_IDLE_WORKER:
        return False
    home, now_ns = loop.home_node_of(loop.workers[invocation.worker]), loop.elapsed_ns()
    if now_ns < loop.visited_ns.get(home, 0) + VISIT_INTERVAL_NS:
        return False
    op, workload = invocation.op, WORKLOADS[invocation.op.workload]
    if op.f not in list_proving_updates(workload) or workload.is_read(op.f, op.value):
        return False
    if loop.unrecovered_faults and not loop.slumps.service.has_served_jointly(Service(is_read=False, node=home)):
        return False
    loop.visited_ns[home] = now_ns
    return True

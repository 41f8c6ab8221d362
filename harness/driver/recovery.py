"""Heals all faults after the clients have finished, and checks step by step that the cluster recovers.

If the harness can inspect the nodes' internal state, they must elect a leader, commit an update and converge to the
same state, each within the recovery timeout. A liveness violation names the first step that did not happen: `election`,
`commit` or `converge`. Every cluster must then also serve the final reads (`final_reads.py`); that step is named
`reads`.
"""

from __future__ import annotations

from collections.abc import Callable

from splitbrain.harness.cluster import Introspection
from splitbrain.harness.driver.fault_injection import end_or_cancel_remaining_faults
from splitbrain.harness.driver.loop_state import (
    FINAL_ATTEMPT_TIMEOUT_MS,
    FINAL_TIMEOUT_FACTOR,
    RECOVERY_PROBE_KEY,
    LoopState,
)
from splitbrain.harness.driver.operations import ANY_IDLE_WORKER, invoke_operation
from splitbrain.harness.driver.polling import await_and_handle_cluster_events, wait_before_retry
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.load import Invocation


def heal_all_faults(loop: LoopState) -> None:
    """Ends all faults, and then waits, with a timeout, until they are healed and no operation is in flight."""
    end_or_cancel_remaining_faults(loop)
    # Otherwise a fault may still need the requests in flight to take effect.
    if loop.log.ending.stopped_at_violation or loop.log.ending.missed_demand:
        loop.end_load()
    deadline_ns = loop.new_recovery_deadline()
    started_ns = loop.cluster.now()
    while (_has_recovering_faults(loop) or loop.has_operations_in_flight()) and loop.cluster.now() < deadline_ns:
        if loop.log.nodes.abandoned:
            deadline_ns = min(deadline_ns, max(loop.cluster.now(), started_ns + loop.survivor_timeout_ns))
        await_and_handle_cluster_events(loop, deadline_ns)
    loop.log.recovery.start_ns = loop.elapsed_ns()
    loop.outage_ns = None


def _has_recovering_faults(loop: LoopState) -> bool:
    """Leaves out the faults that have been undone, and only wait for an abandoned node."""
    if not loop.log.nodes.abandoned:
        return bool(loop.unrecovered_faults)
    heals = (loop.log.steps_by_phase(fault_id).get(FaultPhase.HEALED) for fault_id in sorted(loop.unrecovered_faults))
    return any(not heal or loop.log.nodes.abandoned.keys().isdisjoint(heal.resolved.get("nodes", ())) for heal in heals)


def check_recovery(loop: LoopState) -> bool:
    """Checks that the healed cluster elects a leader, commits and converges.

    If it does not, records the step that failed, and returns False. The check is skipped, and returns True, if:

    - the harness cannot inspect the nodes' internal state,
    - a fault is still active, or
    - so many nodes have refused to start on corrupted disks that no majority is left.
    """
    has_majority = 2 * len(loop.nodes_expected_to_serve()) > len(loop.plan.node_ids)
    if loop.introspection is None or not has_majority or loop.unrecovered_faults:
        return True
    failure = _find_failed_recovery_step(loop, loop.introspection)
    if failure is None:
        return True
    step, message = failure
    loop.log.recovery.stuck_step = step, f"after all faults had healed, {message}"
    return False


def _find_failed_recovery_step(loop: LoopState, nodes: Introspection) -> tuple[str, str] | None:
    """Waits for the cluster to recover in three steps: elect a leader, commit an update, and converge.

    If a step times out, returns its name and an error message. Otherwise returns None.
    """
    timeout = f"{loop.plan.recovery_seconds:g} s"
    if not _wait_for_condition(loop, nodes.current_leader):
        return "election", f"no leader was elected within {timeout}"
    if not _commit_probe_update(loop):
        indexes = ", ".join(f"{node} {index}" for node, index in nodes.last_log_indexes().items())
        return "commit", f"no update succeeded within {timeout} (the last indexes of the nodes' logs: {indexes})"
    if not _wait_for_condition(loop, lambda: nodes.current_leader() and not nodes.unconverged_nodes()):
        detail = ", ".join(nodes.unconverged_nodes()) or "there was no leader any more"
        return "converge", f"the nodes did not converge to their leader's state within {timeout}: {detail}"
    return None


def _wait_for_condition(loop: LoopState, condition: Callable[[], object]) -> bool:
    """Polls until `condition` holds. Returns False if the recovery timeout expires or a node fails."""
    deadline_ns = loop.new_recovery_deadline()
    while not condition():
        if not loop.can_wait_until(deadline_ns):
            return False
        wait_before_retry(loop, deadline_ns)
    return True


def _commit_probe_update(loop: LoopState) -> bool:
    """Submits updates until one succeeds. Returns False if the recovery timeout expires or a node fails.

    Each try writes a new value, because an earlier try with an unknown result may still take effect.
    """
    workload = WORKLOADS[loop.plan.workloads[0]]
    timeout_ms = loop.plan.operation_timeout_ms * FINAL_TIMEOUT_FACTOR
    deadline_ns = loop.new_recovery_deadline()
    try_count = 0
    while not loop.has_committed_probe:
        if not loop.can_wait_until(deadline_ns):
            return False
        if not loop.has_operations_in_flight():
            try_count += 1
            op = Op(workload.name, workload.update, workload.key or RECOVERY_PROBE_KEY, workload.value(try_count))
            invoke_operation(loop, Invocation(op, ANY_IDLE_WORKER, timeout_ms, FINAL_ATTEMPT_TIMEOUT_MS))
        await_and_handle_cluster_events(loop, deadline_ns)
    return True

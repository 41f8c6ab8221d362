"""Keeps the load going after the last fault, until an update of each workload has succeeded again.

The updates come from the load itself. A made-up key or value might be one that the adapter cannot handle.
"""

from __future__ import annotations

from functools import partial

from splitbrain.harness.analysis.recovery import list_workloads_without_final_update
from splitbrain.harness.driver.loop_state import RETRY_INTERVAL_NS, LoopState
from splitbrain.harness.driver.operations import invoke_operation
from splitbrain.harness.driver.overtime import wait_overtime
from splitbrain.harness.driver.polling import await_and_handle_cluster_events, wait_before_retry
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.load import NEVER

# The pause between operations grows by this with each failure. A healthy store is then done at once, and a stuck one
# does not fill the history with unknown outcomes.
PAUSE_STEP_NS = 2 * MILLISECOND


def await_final_updates(loop: LoopState) -> None:
    log = loop.log
    # The simulator has its own probe (`check_recovery`).
    if log.capabilities.is_deterministic or loop.has_unhealed_faults() or log.nodes.abandoned:
        return
    if list_workloads_without_final_update(log):
        loop.progress.print_message("the load is over; waiting until updates succeed again")
        if not _send_until_updated(loop, loop.new_recovery_deadline()) and _is_worth_overtime(loop):
            wait_overtime(loop, "updates", partial(_send_until_updated, loop))
        log.recovery.waited_ns["updates"] = loop.elapsed_ns() - log.recovery.start_ns
        deadline_ns = loop.new_recovery_deadline()
        while loop.has_operations_in_flight() and loop.can_wait_until(deadline_ns):
            await_and_handle_cluster_events(loop, deadline_ns)
    stuck = list_workloads_without_final_update(log)
    if stuck and _has_load_ended(loop) and log.recovery.waited_ns["updates"] < log.recovery_timeout_ns:
        log.caveats.append(
            f"not tested: updates of {join_with_and(stuck)} after the last fault, since the scenario ends too early"
        )
    elif not loop.should_stop_load():
        log.recovery.stuck_workloads = stuck
        if not stuck:
            last_failure_ns = max(log.recovery.last_failed_update_ns.values(), default=0)
            log.recovery.outage_ns["updates"] = max(0, last_failure_ns - log.recovery.start_ns)


def _send_until_updated(loop: LoopState, deadline_ns: int) -> bool:
    earlier_failures = len(loop.log.operations.failed)
    while awaited := list_workloads_without_final_update(loop.log):
        if not loop.can_wait_until(deadline_ns) or loop.should_stop_load() or loop.log.nodes.abandoned:
            return False
        if invocation := loop.load.next_invocation(loop.elapsed_ns(), loop.idle_workers):
            invoke_operation(loop, invocation)
        elif _has_load_ended(loop):
            return False
        pause_ns = min((1 + len(loop.log.operations.failed) - earlier_failures) * PAUSE_STEP_NS, RETRY_INTERVAL_NS)
        if invocation and invocation.op.workload not in awaited and WORKLOADS[invocation.op.workload].timer_seconds:
            pause_ns = PAUSE_STEP_NS  # Timers go first, and after a long pause the next one would always be due.
        wait_before_retry(loop, deadline_ns, pause_ns)
    return True


def _is_worth_overtime(loop: LoopState) -> bool:
    has_worked = not loop.log.recovery.last_update_ns.keys().isdisjoint(list_workloads_without_final_update(loop.log))
    return has_worked and not _has_load_ended(loop) and not loop.should_stop_load()


def _has_load_ended(loop: LoopState) -> bool:
    """Returns whether a replay has run out of recorded operations."""
    return not loop.has_operations_in_flight() and loop.load.next_due_ns(loop.idle_workers) == NEVER

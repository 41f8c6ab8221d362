"""Waits for operation results, fault progress and node events from the cluster, and passes each to its handler."""

from __future__ import annotations

from splitbrain.harness.cluster import Completion, FaultProgress, NodeEvent
from splitbrain.harness.driver.fault_injection import record_fault_phase_change
from splitbrain.harness.driver.loop_state import RETRY_INTERVAL_NS, LoopState
from splitbrain.harness.driver.node_events import handle_node_event
from splitbrain.harness.driver.operations import handle_completion


def await_and_handle_cluster_events(loop: LoopState, deadline_ns: int) -> None:
    """Waits for operation results, fault progress or node events, and handles them. Gives up at `deadline_ns`."""
    reports = loop.cluster.poll(deadline_ns)
    if loop.find_clock_step and (step := loop.find_clock_step(loop.elapsed_ns())):
        loop.log.machine.clock_steps.append(step)
    for report in reports:
        match report:
            case Completion():
                handle_completion(loop, report)
            case FaultProgress():
                record_fault_phase_change(loop, report)
            case NodeEvent():
                handle_node_event(loop, report)
                if report.at >= loop.start_ns:
                    loop.fault_scheduler.record_event(report.kind, report.node, report.at - loop.start_ns)


def wait_before_retry(loop: LoopState, deadline_ns: int, delay_ns: int = RETRY_INTERVAL_NS) -> None:
    """Waits for `delay_ns`, but not beyond the deadline, and meanwhile handles results and events from the cluster."""
    wake_at_ns = min(deadline_ns, loop.cluster.now() + delay_ns)
    while loop.can_wait_until(wake_at_ns):
        await_and_handle_cluster_events(loop, wake_at_ns)

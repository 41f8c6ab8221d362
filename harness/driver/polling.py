"""Waits for operation results, fault progress and node events from the cluster, and passes each to its handler."""

from __future__ import annotations

from splitbrain.harness.cluster import Completion, FaultProgress, NodeEvent
from splitbrain.harness.driver.fault_injection import record_fault_phase_change
from splitbrain.harness.driver.loop_state import RETRY_INTERVAL_NS, LoopState
from splitbrain.harness.driver.node_events import handle_node_event
from splitbrain.harness.driver.operations import handle_completion
from splitbrain.harness.record.subjects import MIN_STALL_NS
from splitbrain.harness.util.units import MILLISECOND

LOAD_SAMPLE_INTERVAL_NS = 500 * MILLISECOND


def await_and_handle_cluster_events(loop: LoopState, deadline_ns: int) -> None:
    """Waits for operation results, fault progress or node events, and handles them. Gives up at `deadline_ns`."""
    reports = loop.cluster.poll(deadline_ns)
    if loop.find_clock_step and (step := loop.find_clock_step(loop.elapsed_ns())):
        loop.log.machine.clock_steps.append(step)
    loads = loop.log.machine.loads
    if loop.measure_load and (not loads or loop.elapsed_ns() - loads[-1][0] >= LOAD_SAMPLE_INTERVAL_NS):
        loads.append((loop.elapsed_ns(), loop.measure_load()))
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
    # Record how far the poll overshot its deadline. A long delay means that the harness itself was stalled, so the
    # store should not be blamed for operations that timed out.
    machine, stall_ns = loop.log.machine, loop.cluster.now() - deadline_ns
    machine.worst_stall_ns = max(machine.worst_stall_ns, stall_ns)
    if stall_ns >= MIN_STALL_NS:
        machine.stalls.append((deadline_ns - loop.start_ns, deadline_ns - loop.start_ns + stall_ns))


def wait_before_retry(loop: LoopState, deadline_ns: int, delay_ns: int = RETRY_INTERVAL_NS) -> None:
    """Waits for `delay_ns`, but not beyond the deadline, and meanwhile handles results and events from the cluster."""
    wake_at_ns = min(deadline_ns, loop.cluster.now() + delay_ns)
    while loop.can_wait_until(wake_at_ns):
        await_and_handle_cluster_events(loop, wake_at_ns)

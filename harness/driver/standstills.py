"""Gives up on a store that serves nothing, although no fault is in force. That is a *standstill*.

Usually that takes the whole overtime. The wait for a known standstill (`known_waits.py`) is cut short at the recovery
timeout, and so are all later waits of that run. Its symptom is the clients' error alone.
"""

from __future__ import annotations

from splitbrain.harness.diagnosis.observation import Standstill
from splitbrain.harness.driver.final_reads import send_to_every_node
from splitbrain.harness.driver.known_waits import name_error
from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.harness.record.calm_periods import list_calm_periods
from splitbrain.harness.util.units import NEVER_NS, SECOND
from splitbrain.workloads.catalog import WORKLOADS


def give_up_if_unavailable(loop: LoopState) -> None:
    """Ends all later waits if the wait for updates has used up the overtime, and reads have been failing as well."""
    log, outage_ns = loop.log, loop.outage_ns
    if loop.has_given_up or log.recovery.waited_ns.get("updates", 0) < log.longest_wait_ns or outage_ns is None:
        return
    failed = [op for op in log.operations.failed if op.at_ns >= outage_ns[0]]
    read_times_ns = [op.at_ns for op in failed if op.f == WORKLOADS[op.workload].final]
    if not read_times_ns or read_times_ns[-1] - read_times_ns[0] < log.recovery_timeout_ns:
        return
    # Only the final reads tell whether the adapter is to blame.
    if _do_all_reads_fail(loop) and not any(
        op.adapter_error for op in log.operations.failed if op.at_ns >= outage_ns[0]
    ):
        loop.has_given_up = True
        log.recovery.standstill = _measure_standstill(loop, is_cut_short=False)


def give_up_if_known(loop: LoopState) -> None:
    """Ends all waits once a known standstill has lasted for the recovery timeout, also if it began under the load."""
    known = loop.log.expected.standstill_errors
    standstill = _measure_standstill(loop, is_cut_short=True) if known else None
    if standstill and standstill.error in known and _do_all_reads_fail(loop):
        loop.has_given_up, loop.log.recovery.standstill = True, standstill
        loop.progress.print_message("the store serves nothing, as in an earlier run; not waiting for a slow recovery")


def _do_all_reads_fail(loop: LoopState) -> bool:
    """The load may have left out some keys and nodes."""
    start_ns = loop.elapsed_ns()
    reads = [op for op in loop.list_final_ops() if WORKLOADS[op.workload].is_read(op.f, op.value)]
    send_to_every_node(loop, reads, loop.new_recovery_deadline())
    return loop.last_served_ns < start_ns


def _measure_standstill(loop: LoopState, *, is_cut_short: bool) -> Standstill | None:
    """Returns None unless it has lasted for the recovery timeout. Only that time decides its error."""
    log, now_ns = loop.log, loop.elapsed_ns()
    timeout_ns = log.recovery_timeout_ns
    if now_ns - max(loop.last_served_ns, log.last_heal_ns) < timeout_ns:
        return None
    calm_ns = next((each.restart_ns for each in list_calm_periods(log) if each.end_ns == NEVER_NS), NEVER_NS)
    failed = [op for op in log.operations.failed if op.at_ns > max(loop.last_served_ns, calm_ns)]
    if not failed or now_ns - failed[0].at_ns < timeout_ns or any(op.adapter_error for op in failed):
        return None
    if not (error := name_error(log, failed[0].at_ns)):
        return None
    return Standstill(error, round((now_ns - failed[0].at_ns) / SECOND, 1), is_cut_short)

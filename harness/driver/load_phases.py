"""Runs the phases in which clients generate load: the baseline, the load under faults, and the extension of a run.

If a pass criterion is unmet and more time can meet it, the run is extended to at most twice its planned length: either
the baseline lasts longer, or extra faults follow the planned ones. Replays and chaos runs are not extended. They end as
planned, or when the exclusive fault that is active at that time has finished.
"""

from __future__ import annotations

from collections.abc import Collection

from splitbrain.harness.analysis.pass_criteria import PassCriterion, unmet_attainable_criteria, unmet_baseline_criteria
from splitbrain.harness.analysis.run_log import describe_fault_as_run, has_live_leader, is_responsive
from splitbrain.harness.driver.fault_injection import (
    finish_fault_schedule,
    list_active_faults,
    run_due_fault_actions,
    schedule_extra_fault,
)
from splitbrain.harness.driver.loop_state import RETRY_INTERVAL_NS, LoopState
from splitbrain.harness.driver.operations import invoke_operation
from splitbrain.harness.driver.polling import poll_cluster
from splitbrain.harness.faults.schedule import postpone_faults
from splitbrain.harness.faults.triggers import FaultScheduler
from splitbrain.harness.util.text import format_count
from splitbrain.harness.util.units import SECOND

UNRESPONSIVE_AFTER_NS = 2 * SECOND  # The extension ends if no operation succeeds this soon after an extra fault.
PROGRESS_UPDATES_PER_SECOND = 4
OPS_PER_PROGRESS_UPDATE = 1_000


def run_load(loop: LoopState, until_ns: int) -> None:
    """Invokes operations and injects faults as they become due, until `until_ns` after the start of the run."""
    load, idle_workers = loop.load, loop.idle_workers
    while (now_ns := loop.elapsed_ns()) < until_ns and not loop.should_stop_load():
        if loop.has_found_violation():
            loop.log.stopped_at_violation = True
            loop.progress.print_message("violation found: ending the faults, then checking the whole history")
            return
        run_due_fault_actions(loop, now_ns)
        while invocation := load.next_invocation(now_ns, idle_workers):
            invoke_operation(loop, invocation)
        update_progress_line(loop, now_ns)
        wake_at_ns = min(until_ns, load.next_due_ns(idle_workers), loop.fault_scheduler.next_due_ns)
        poll_cluster(loop, loop.start_ns + wake_at_ns)


def run_baseline(loop: LoopState) -> None:
    """Runs the load without faults until enough operations of every kind have succeeded to serve as a baseline.

    If that takes longer than planned, all faults and the end of the run are postponed by the same time.
    """
    log = loop.log
    if loop.latest_end_ns == loop.end_ns:
        return
    run_load(loop, log.baseline_end_ns)
    if unmet := unmet_baseline_criteria(log):
        _announce_extension(loop, unmet)
    while unmet_baseline_criteria(log) and loop.end_ns < loop.latest_end_ns and not loop.should_stop_load():
        delay_ns = min(RETRY_INTERVAL_NS, loop.latest_end_ns - loop.end_ns)
        loop.end_ns += delay_ns
        log.baseline_end_ns += delay_ns
        log.faults_end_ns += delay_ns
        log.schedule = postpone_faults(log.schedule, delay_ns)
        loop.fault_scheduler = FaultScheduler(log.schedule, log.faults_end_ns)
        log.extended_ns = loop.end_ns - loop.plan.end_ns
        run_load(loop, log.baseline_end_ns)


def finish_exclusive_fault(loop: LoopState) -> None:
    """Keeps the load going until the active exclusive fault has finished, because its steps wait for updates."""
    deadline_ns = loop.end_ns + loop.recovery_timeout_ns
    while (
        loop.fault_timing.active_exclusive_faults(loop.unrecovered_faults)
        and loop.elapsed_ns() < deadline_ns
        and not loop.should_stop_load()
    ):
        run_load(loop, loop.elapsed_ns() + RETRY_INTERVAL_NS)
        loop.log.extended_ns = max(0, loop.elapsed_ns() - loop.plan.end_ns)


def extend_until_covered(loop: LoopState) -> None:
    """Injects extra faults after the planned ones, one at a time, while they can meet an unmet pass criterion."""
    log = loop.log
    if not _can_extend_run(loop):
        return
    if log.faults_delayed:
        # A fault that was delayed beyond the end of the run counts as missing only once it has been given up.
        finish_fault_schedule(loop)
    unmet = unmet_attainable_criteria(log)
    if not unmet:
        return
    log.planned_faults_end_ns = log.faults_end_ns
    _announce_extension(loop, unmet)
    finish_fault_schedule(loop)
    loop.end_ns = loop.latest_end_ns
    # Each evaluation of the criteria scans the whole run, so a long run evaluates them less often.
    check_interval_ns = max(RETRY_INTERVAL_NS, loop.plan.end_ns // 100)
    while unmet or loop.fault_scheduler.active_faults:
        if loop.elapsed_ns() >= loop.latest_end_ns or loop.should_stop_load():
            break
        if unmet and not loop.unrecovered_faults and has_live_leader(log):
            schedule_extra_fault(loop, next(iter(unmet.values())))
        run_load(loop, min(loop.elapsed_ns() + check_interval_ns, loop.latest_end_ns))
        log.faults_end_ns = loop.elapsed_ns()
        log.extended_ns = log.faults_end_ns - loop.plan.end_ns
        grace_ns = round(UNRESPONSIVE_AFTER_NS * log.time_scale)
        if not loop.unrecovered_faults and not is_responsive(log, loop.elapsed_ns(), grace_ns):
            break
        unmet = unmet_attainable_criteria(log)


def _can_extend_run(loop: LoopState) -> bool:
    """Returns whether the run may be extended.

    An unresponsive cluster gets no extension, because that would give it more than the recovery timeout.
    """
    if loop.end_ns >= loop.latest_end_ns or loop.should_stop_load():
        return False
    grace_ns = round(loop.cluster.timing.election_grace_ns * loop.log.time_scale)
    return is_responsive(loop.log, loop.elapsed_ns(), grace_ns)


def _announce_extension(loop: LoopState, unmet: Collection[PassCriterion]) -> None:
    """Prints and records the criteria for which the run lasts longer than planned."""
    loop.log.extended_for += [criterion.name for criterion in unmet]
    details = "; ".join(
        f"{criterion.name} (required {criterion.required}, observed {criterion.observed})" for criterion in unmet
    )
    seconds = (loop.latest_end_ns - loop.end_ns) / SECOND
    loop.progress.print_message(f"still missing for a pass: {details}; going on for at most {seconds:.3g} s")


def update_progress_line(loop: LoopState, now_ns: int) -> None:
    """Updates the progress line four times per second of cluster time, and also after every 1,000 operations.

    Counting operations matters in virtual time, where one busy second can take minutes to simulate.
    """
    operation_count = len(loop.log.completions)
    tick = now_ns * PROGRESS_UPDATES_PER_SECOND // SECOND + operation_count // OPS_PER_PROGRESS_UPDATE
    if tick == loop.last_progress_tick:
        return
    loop.last_progress_tick = tick
    parts = [format_count(operation_count, "operation")]
    if loop.plan.has_leader:
        latest_term = max(loop.leader_by_term, default=0)
        parts.append(f"leader {loop.leader_by_term.get(latest_term, '?')}")
    parts += [describe_fault_as_run(loop.log, fault) for fault in list_active_faults(loop)] or ["no fault"]
    loop.progress.update_progress(now_ns / SECOND, loop.end_ns / SECOND, ", ".join(parts))

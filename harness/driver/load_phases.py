"""Runs the phases in which clients send operations: first without faults (the baseline), and then with faults.

A run passes only if it has tested enough, for example if enough operations have succeeded. A run that falls short may
be extended to at most twice its planned length. Either the baseline lasts longer, or extra faults follow the planned
ones.

Replays and runs with `--faults chaos` are not extended in this way. They run past their planned end only to let a fault
with several steps finish.
"""

from __future__ import annotations

from collections.abc import Collection

from splitbrain.harness.analysis.live_rules import (
    PassCriterion,
    check_enough_ops_succeeded_before_faults,
    find_criteria_needing_longer_run,
)
from splitbrain.harness.cluster import ANY_NODE
from splitbrain.harness.driver.failover_load import FailoverLoad
from splitbrain.harness.driver.fault_injection import (
    end_or_cancel_remaining_faults,
    inject_extra_fault_for_coverage,
    run_due_fault_actions,
)
from splitbrain.harness.driver.home_visits import begin_visit
from splitbrain.harness.driver.loop_state import RETRY_INTERVAL_NS, LoopState
from splitbrain.harness.driver.operations import ANY_IDLE_WORKER, invoke_operation
from splitbrain.harness.driver.polling import await_and_handle_cluster_events
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.scheduling.triggers import FaultScheduler
from splitbrain.harness.record.fault_history import (
    describe_fault_with_actual_target,
    has_live_leader,
    has_op_succeeded_since_last_heal,
)
from splitbrain.harness.search.read_only_failovers import has_two_leaders
from splitbrain.harness.util.text import format_count
from splitbrain.harness.util.units import NEVER_NS, SECOND
from splitbrain.workloads.load import Invocation

# If no operation succeeds within this time after the last fault has ended, the cluster is considered stuck. The harness
# then stops extending the run with extra faults.
UNRESPONSIVE_AFTER_NS = 2 * SECOND
PROGRESS_UPDATES_PER_SECOND = 4
OPS_PER_PROGRESS_UPDATE = 1_000


def run_load(loop: LoopState, until_ns: int, note: str = "") -> None:
    """Invokes operations and injects faults as they become due, until `until_ns` after the start of the run.

    The progress line shows `note`.
    """
    load, demands, idle_workers = loop.load, loop.demands, loop.idle_workers
    while (now_ns := loop.elapsed_ns()) < until_ns and not loop.are_faults_over():
        may_stop = not (isinstance(load, FailoverLoad) and load.is_first_update_pending(now_ns))
        if may_stop and loop.has_found_violation():
            loop.log.ending.stopped_at_violation = True
            loop.progress.print_message("violation found: ending the faults, then checking the whole history")
            return
        if demands:
            demands.advance(now_ns)
            if demands.load.is_quiet:
                loop.continue_load()
        if loop.log.ending.missed_demand:
            loop.progress.print_message(f"ending the faults, since {loop.log.ending.missed_demand}")
            return
        run_due_fault_actions(loop, now_ns)
        if loop.evidence:
            loop.evidence.assess_risk(loop.fault_scheduler, loop.unrecovered_faults, now_ns)
        # An inspection may send transactions, which a store might commit.
        is_read_only = isinstance(load, FailoverLoad) and load.is_read_only
        source = load if is_read_only else loop.inspector or (demands.load if demands else load)
        while invocation := source.next_invocation(now_ns, idle_workers):
            invoke_operation(loop, invocation, _choose_first_node(loop, invocation))
        update_progress_line(loop, now_ns, note)
        wake_at_ns = min(until_ns, source.next_due_ns(idle_workers), loop.fault_scheduler.next_due_ns)
        if demands:
            wake_at_ns = min(wake_at_ns, demands.next_due_ns(now_ns))
        await_and_handle_cluster_events(loop, loop.start_ns + wake_at_ns)


def _choose_first_node(loop: LoopState, invocation: Invocation) -> str:
    """Keeps clients from sending updates to the leader that they knew before a read-only failover, also in a replay."""
    worker = invocation.worker
    is_demanded = loop.demands and loop.demands.load.has_sent(worker)
    has_rival = worker != ANY_IDLE_WORKER and any(map(has_two_leaders, loop.fault_scheduler.active_faults.values()))
    if is_demanded or has_rival or begin_visit(loop, invocation):
        return loop.home_node_of(loop.workers[worker])
    return ANY_NODE


def run_fault_free_baseline(loop: LoopState) -> None:
    """Runs the fault-free first phase of a run, which shows that the store works at all.

    The phase lasts until enough operations of each kind have succeeded. If it takes 2 s longer than planned, for
    example, all faults and the end of the run move 2 s later.
    """
    log = loop.log
    if loop.latest_end_ns == loop.end_ns:
        return
    run_load(loop, log.times.baseline_end_ns)
    if not log.faults.steps and (unmet := check_enough_ops_succeeded_before_faults(log)):
        log.times.extended_for += [criterion.name for criterion in unmet]
    while (
        check_enough_ops_succeeded_before_faults(log)
        and not log.faults.steps  # A triggered fault can start early, and a new scheduler would start it again.
        and loop.end_ns < loop.latest_end_ns
        and not loop.are_faults_over()
    ):
        delay_ns = min(RETRY_INTERVAL_NS, loop.latest_end_ns - loop.end_ns)
        loop.end_ns += delay_ns
        log.extend_baseline(delay_ns)
        loop.fault_scheduler = FaultScheduler(log.schedule, log.times.faults_end_ns)
        log.times.extended_ns = loop.end_ns - loop.plan.end_ns
        run_load(loop, log.times.baseline_end_ns, "extended until enough of each kind succeed")


def run_load_until_fault_finishes(loop: LoopState) -> None:
    """Keeps the clients running past the planned end of the run, until any multi-step fault has finished.

    These faults depend on client traffic. For example, a series of crashes waits for a few acknowledged writes between
    one crash and the next. An outage moves the end of the run (`sick_leaders.py`).
    """
    while (
        (loop.elapsed_ns() < loop.end_ns or loop.fault_timing.active_exclusive_faults(loop.unrecovered_faults))
        and loop.elapsed_ns() < loop.end_ns + loop.log.recovery_timeout_ns + _measure_waited_ns(loop)
        and not loop.log.nodes.abandoned
        and not loop.are_faults_over()
    ):
        note = "extended after an outage" if loop.elapsed_ns() < loop.end_ns else "extended until the fault is over"
        run_load(loop, loop.elapsed_ns() + RETRY_INTERVAL_NS, note)
        loop.log.times.extended_ns = max(0, loop.elapsed_ns() - loop.plan.end_ns)


def _measure_waited_ns(loop: LoopState) -> int:
    return loop.demands.measure_waited_ns(loop.elapsed_ns()) if loop.demands else 0


def extend_run_if_coverage_too_low(loop: LoopState) -> None:
    """Extends a run that has tested too little to pass, for example because too few operations succeeded.

    Extra faults are injected one at a time during the extension.
    """
    log = loop.log
    if not _can_extend_run(loop):
        return
    if log.faults.were_delayed:
        # Some faults were postponed because the cluster was slow to recover. Cancel any that have still not started, so
        # that only the faults that really ran count when deciding whether the run has tested enough.
        end_or_cancel_remaining_faults(loop)
    unmet = find_criteria_needing_longer_run(log)
    if not unmet:
        return
    log.times.planned_faults_end_ns = log.times.faults_end_ns
    _announce_extension(loop, unmet)
    end_or_cancel_remaining_faults(loop)
    loop.end_ns = loop.latest_end_ns
    # How often to check whether the extended run has tested enough to pass. Each check scans the whole history, so long
    # runs use a longer interval.
    check_interval_ns = max(RETRY_INTERVAL_NS, loop.plan.end_ns // 100)
    while unmet or loop.fault_scheduler.active_faults or _has_waiting_fault(loop):
        if loop.elapsed_ns() >= loop.latest_end_ns or loop.are_faults_over():
            break
        if unmet and not loop.unrecovered_faults and not _has_waiting_fault(loop) and has_live_leader(log):
            inject_extra_fault_for_coverage(loop, next(iter(unmet.values())))
        run_load(loop, min(loop.elapsed_ns() + check_interval_ns, loop.latest_end_ns))
        log.times.faults_end_ns = loop.elapsed_ns()
        log.times.extended_ns = log.times.faults_end_ns - loop.plan.end_ns
        grace_ns = round(UNRESPONSIVE_AFTER_NS * log.time_scale)
        if not loop.unrecovered_faults and not has_op_succeeded_since_last_heal(log, loop.elapsed_ns(), grace_ns):
            break
        unmet = find_criteria_needing_longer_run(log)


def _has_waiting_fault(loop: LoopState) -> bool:
    return bool(loop.fault_scheduler.timed_faults_due_by(NEVER_NS))


def _can_extend_run(loop: LoopState) -> bool:
    """Returns whether the run may last longer than planned.

    Returns False if the cluster seems stuck: it has served no operation since the last fault, despite having had time
    to elect a leader. Extra time could let a stuck cluster recover, which would hide a liveness violation.
    """
    if loop.end_ns >= loop.latest_end_ns or loop.are_faults_over() or loop.log.nodes.abandoned:
        return False
    grace_ns = round(loop.cluster.timing.election_grace_ns * loop.log.time_scale)
    return has_op_succeeded_since_last_heal(loop.log, loop.elapsed_ns(), grace_ns)


def _announce_extension(loop: LoopState, unmet: Collection[PassCriterion]) -> None:
    """Prints and records why the run is being extended. `unmet` lists what the run still needs in order to pass."""
    loop.log.times.extended_for += [criterion.name for criterion in unmet]
    details = "; ".join(
        f"{criterion.name} (required {criterion.required}, observed {criterion.observed})" for criterion in unmet
    )
    seconds = (loop.latest_end_ns - loop.end_ns) / SECOND
    loop.progress.print_message(f"still missing for a pass: {details}; extending the run by at most {seconds:.3g} s")


def _describe_unhealed_faults(loop: LoopState) -> list[str]:
    """Names the active faults, and those from which the cluster has not recovered, whatever their planned end."""
    last_phases = {step.fault: step.phase for step in loop.log.faults.steps}
    descriptions = []
    for fault in loop.log.schedule:
        phase = last_phases.get(fault.id)
        if phase in {FaultPhase.HEAL_FAILED, FaultPhase.HEAL_UNCONFIRMED}:
            prefix = "no recovery seen after "
        elif fault.id in loop.unrecovered_faults:
            prefix = "recovering from " if phase == FaultPhase.HEALED else ""
        else:
            continue
        descriptions.append(prefix + describe_fault_with_actual_target(loop.log, fault))
    return descriptions


def update_progress_line(loop: LoopState, now_ns: int, note: str = "") -> None:
    """Updates the progress line four times per second of cluster time, and after every 1,000 operations.

    Counting operations keeps the line from freezing in the simulator, where one simulated second can take minutes of
    real time.
    """
    operation_count = len(loop.log.operations.completions)
    tick = now_ns * PROGRESS_UPDATES_PER_SECOND // SECOND + operation_count // OPS_PER_PROGRESS_UPDATE
    if tick == loop.last_progress_tick:
        return
    loop.last_progress_tick = tick
    parts = [format_count(operation_count, "operation")]
    if note:
        parts.append(note)
    if roles := loop.plan.topology.roles_with_leader:
        leaders = [loop.log.leader_before(NEVER_NS, role)[1] or "?" for role in roles]
        parts.append(f"{'leader' if len(leaders) == 1 else 'leaders'} {' '.join(leaders)}")
    parts += _describe_unhealed_faults(loop) or ["no fault"]
    loop.progress.update_progress(now_ns / SECOND, loop.end_ns / SECOND, ", ".join(parts))

"""Starts and ends the faults of a run when they are due, and records their progress.

`FaultScheduler` (`harness/faults/scheduling/triggers.py`) decides which fault is next. If the store reacts slowly,
`FaultTiming` may delay a fault or make it last longer.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from splitbrain.harness.cluster import FINAL_PHASES, Fault, FaultProgress
from splitbrain.harness.driver.demands import prepare_script
from splitbrain.harness.driver.failover_load import FailoverLoad
from splitbrain.harness.driver.follow_ups import find_last_recovered_fault_id
from splitbrain.harness.driver.loop_state import RETRY_INTERVAL_NS, LoopState
from splitbrain.harness.driver.promotion import plan_promotion
from splitbrain.harness.driver.sick_leaders import make_up_for_outage, would_repeat_outage
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import NODE_KILLING_TYPES, parse_fault_type_from_name
from splitbrain.harness.faults.process.hold_records import wants_hot_key
from splitbrain.harness.faults.scheduling.aimed_faults import build_scheduling_rules_for_fault_type
from splitbrain.harness.faults.scheduling.schedule import generate_extra_fault_for_coverage
from splitbrain.harness.faults.scheduling.triggers import (
    EndFault,
    FaultScheduler,
    MissedFault,
    SchedulerAction,
    StartFault,
)
from splitbrain.harness.record.fault_history import (
    encode_fault_step,
    has_live_leader,
)
from splitbrain.harness.record.file_damage import describe_file_damage, is_file_damage_event
from splitbrain.harness.search.follow_ups import is_inserted
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.workloads.load import Load
from splitbrain.workloads.timed_load import TimedLoad
from splitbrain.workloads.varied_load import VariedLoad

EPISODE_RETRY_NS = 20 * MILLISECOND
FAILOVER_RETRY_NS = 5 * MILLISECOND  # well below a heartbeat, which tells the followers of the last commit


def run_due_fault_actions(loop: LoopState, now_ns: int) -> None:
    """Starts and ends the faults that are due.

    A new fault is postponed while the cluster is not ready for it. An active fault is prolonged if `loop.fault_timing`
    asks for that.
    """
    scheduler = loop.fault_scheduler
    if loop.kills_awaiting_leader and has_live_leader(loop.log):
        for fault in loop.kills_awaiting_leader.values():
            loop.cluster.inject(fault)
        loop.kills_awaiting_leader.clear()
    if not isinstance(loop.load, FailoverLoad):
        _pace_faults(loop, loop.load, now_ns)
    else:
        if not loop.load.is_read_only:  # Pacing would wait for updates.
            _pace_faults(loop, loop.load.usual_load, now_ns)
        due = scheduler.timed_faults_due_by(now_ns)
        if loop.load.must_hold(due, loop.unrecovered_faults, loop.idle_workers, now_ns):
            _postpone_faults(loop, now_ns, FAILOVER_RETRY_NS)
    for action in scheduler.pop_due_actions(now_ns):
        if isinstance(action, EndFault) and (prolonged := loop.fault_timing.fault_to_prolong(action.fault_id, now_ns)):
            scheduler.prolong_fault(prolonged, now_ns + RETRY_INTERVAL_NS)
        else:
            _apply_scheduler_action(loop, action, now_ns)


def _pace_faults(loop: LoopState, load: Load, now_ns: int) -> None:
    """Postpones the faults during an idle period, and while the cluster is not ready for another one."""
    scheduler = loop.fault_scheduler
    paced_load = load.other_load if isinstance(load, TimedLoad) else load
    if (
        not loop.unrecovered_faults
        and isinstance(paced_load, VariedLoad)
        and (idle_end_ns := paced_load.begin_pending_idle_period(now_ns))
    ):
        scheduler.suspend_schedule(scheduler.next_due_ns, idle_end_ns)
        loop.log.faults.were_delayed = True
    if loop.fault_timing.must_hold(scheduler, loop.unrecovered_faults, now_ns):
        _postpone_faults(loop, now_ns, EPISODE_RETRY_NS if loop.follow_ups else RETRY_INTERVAL_NS)
    elif (loop.plan.inspects_nodes or loop.follow_ups) and (due := scheduler.timed_faults_due_by(now_ns)):
        if not loop.unrecovered_faults:
            _finish_episode(loop, due, now_ns)
        elif any(is_inserted(loop.log.fault_by_id(fault_id)) for fault_id in loop.unrecovered_faults):
            _postpone_faults(loop, now_ns, EPISODE_RETRY_NS)
    is_first_of_episode = not loop.unrecovered_faults  # Within an episode, the timing matters more.
    if is_first_of_episode and loop.evidence and loop.evidence.must_hold(scheduler.timed_faults_due_by(now_ns), now_ns):
        scheduler.postpone_end(now_ns + EPISODE_RETRY_NS - scheduler.next_due_ns)  # This wait must not cost a fault.
        _postpone_faults(loop, now_ns, EPISODE_RETRY_NS)


def _finish_episode(loop: LoopState, due: Sequence[Fault], now_ns: int) -> None:
    """Holds the `due` faults back until the nodes of the last episode have been read, and restarted if need be."""
    inspector, demands = loop.inspector if loop.plan.inspects_nodes else None, loop.demands
    # In a replay, the times of the faults already include the waits for inspections.
    if (demands and demands.is_looking) or (inspector and loop.mix and inspector.is_reading(now_ns)):
        _postpone_faults(loop, now_ns, EPISODE_RETRY_NS)
    elif loop.follow_ups and (kill := loop.follow_ups.take_due_kill(now_ns)):
        _start_unplanned_fault(loop, kill, due, now_ns)
    elif loop.follow_ups and loop.follow_ups.is_waiting:
        _postpone_faults(loop, now_ns, EPISODE_RETRY_NS)
    elif inspector and loop.may_add_faults and (promotion := plan_promotion(loop.log, inspector, now_ns)):
        _start_unplanned_fault(loop, promotion, due, now_ns)
    elif demands and loop.may_add_faults and demands.begin_look(find_last_recovered_fault_id(loop.log), now_ns):
        _postpone_faults(loop, now_ns, EPISODE_RETRY_NS)


def _start_unplanned_fault(loop: LoopState, fault: Fault, due: Sequence[Fault], now_ns: int) -> None:
    """Starts a fault ahead of the `due` ones. It becomes part of the schedule, so that replays have it too."""
    assert isinstance(fault.until, int)
    loop.log.insert_fault(fault, before=due[0].id)
    loop.fault_scheduler.prolong_fault(fault, fault.until)
    _start_fault(loop, StartFault(fault, None))
    _postpone_faults(loop, now_ns, RETRY_INTERVAL_NS)


def _postpone_faults(loop: LoopState, now_ns: int, delay_ns: int) -> None:
    """Shifts all remaining faults, so that the next one is due no sooner than `delay_ns` from now."""
    loop.fault_scheduler.suspend_schedule(min(now_ns, loop.fault_scheduler.next_due_ns), now_ns + delay_ns)
    loop.log.faults.were_delayed = True


def end_or_cancel_remaining_faults(loop: LoopState) -> None:
    """Ends the active faults, and cancels those that have not started."""
    for action in loop.fault_scheduler.end_all_faults(loop.elapsed_ns()):
        _apply_scheduler_action(loop, action, loop.elapsed_ns())


def inject_extra_fault_for_coverage(loop: LoopState, name: str) -> None:
    """Starts one more fault now, because the run has not yet tested enough to pass.

    `name` is a fault type such as `kill`, optionally with the kind of node to hit, as in `kill:cache`. If it is only a
    type, the fault is any variant of that type that `--faults` allows.

    Does nothing if the run would end before the fault is half over.
    """
    log, plan, now_ns = loop.log, loop.plan, loop.elapsed_ns()
    fault_type = parse_fault_type_from_name(name)
    number = sum(fault.family == fault_type for fault in log.schedule) + 1
    policy = build_scheduling_rules_for_fault_type(
        fault_type, plan.faults if name == fault_type else [name], plan.topology
    )
    fault = generate_extra_fault_for_coverage(
        plan.seed, fault_type, policy, number, plan.node_ids, now_ns, log.time_scale
    )
    if isinstance(fault.until, int) and now_ns + fault.until < 2 * loop.latest_end_ns:
        fault = msgspec.structs.replace(fault, until=min(fault.until, loop.latest_end_ns))
        log.append_fault(fault)
        loop.fault_scheduler = FaultScheduler([fault], loop.latest_end_ns)


def _apply_scheduler_action(loop: LoopState, action: SchedulerAction, now_ns: int) -> None:
    match action:
        case StartFault():
            _start_fault(loop, action)
        case EndFault():
            # A fault that kills the leader is held back while there is no leader. If it is still held back at its
            # scheduled end, inject it now, because `heal` can only end a fault that was injected.
            if waiting_kill := loop.kills_awaiting_leader.pop(action.fault_id, None):
                loop.cluster.inject(waiting_kill)
            loop.cluster.heal(action.fault_id)
        case MissedFault():
            phase = FaultPhase.END_NOT_REACHED if action.is_end_trigger else FaultPhase.NOT_REACHED
            _record_fault_step(loop, FaultProgress(action.fault_id, phase, now_ns, evidence={"reason": action.reason}))


def _start_fault(loop: LoopState, action: StartFault) -> None:
    fault = action.fault
    if loop.fault_timing.would_exceed_outage_limit(fault, loop.unrecovered_faults):
        # Skip this fault, because it would take too many nodes down at once. Normally the scheduler avoids that by
        # postponing the fault. It cannot do so if the fault is triggered by an event such as an election, or is due at
        # the same moment as another fault.
        _skip_fault(loop, fault, "another fault had taken down as many nodes of its role as `at_most_down` allows")
        return
    if would_repeat_outage(loop.log, fault):
        _skip_fault(loop, fault, "it has already caused an outage in this run")
        return
    if event := action.trigger_event:
        _record_fault_step(loop, FaultProgress(fault.id, FaultPhase.TRIGGERED, event.at, {"actor": event.node}))
    loop.unrecovered_faults.add(fault.id)
    if _must_wait_for_leader(loop, fault):
        loop.kills_awaiting_leader[fault.id] = fault
    else:
        loop.cluster.inject(prepare_script(loop.log, fault))


def _skip_fault(loop: LoopState, fault: Fault, reason: str) -> None:
    del loop.fault_scheduler.active_faults[fault.id]
    step = FaultProgress(fault.id, FaultPhase.NOT_REACHED, loop.cluster.now(), {}, {"reason": reason})
    record_fault_phase_change(loop, step)


def _must_wait_for_leader(loop: LoopState, fault: Fault) -> bool:
    """Returns whether a fault that kills the leader must be postponed, because there is no leader right now.

    The fault is meant to force an election, and killing some other node would not do that.

    Only faults with a fixed start time are postponed. A fault that reacts to an event, such as a vote, must run at
    once.
    """
    is_timed_leader_kill = (
        fault.family in NODE_KILLING_TYPES and "leader" in fault.targets and isinstance(fault.at, int)
    )
    return is_timed_leader_kill and loop.cluster.timing.waits_for_leader_to_kill and not has_live_leader(loop.log)


def record_fault_phase_change(loop: LoopState, step: FaultProgress) -> None:
    """Records that a fault has reached a new phase, such as installed or healed. That may trigger other faults."""
    step = msgspec.structs.replace(step, at=step.at - loop.start_ns)
    if chosen_parameters := step.resolved.get("parameters"):
        loop.log.pin_fault_parameters(step.fault, chosen_parameters)
    _record_fault_step(loop, step)
    if is_file_damage_event(loop.log, step):
        loop.progress.print_message(describe_file_damage(step))
    loop.fault_scheduler.record_fault_progress(step)
    if loop.inspector:
        loop.inspector.record_fault_progress(step)
    if loop.evidence:
        loop.evidence.record_fault_progress(step, loop.elapsed_ns())
    if loop.demands:
        loop.demands.record_fault_progress(step)
    if loop.mix:
        loop.mix.set_hot_key(enabled=any(map(wants_hot_key, loop.fault_scheduler.active_faults.values())))
    if step.phase == FaultPhase.HEALED:
        make_up_for_outage(loop, loop.log.fault_by_id(step.fault))
    if step.phase in FINAL_PHASES:
        loop.unrecovered_faults.discard(step.fault)


def _record_fault_step(loop: LoopState, step: FaultProgress) -> None:
    """Logs a fault's progress, such as its start or end, in the run log and in faults.jsonl.

    `step.at` must be the time since the start of the run.
    """
    loop.log.faults.steps.append(step)
    loop.recording.append_line("faults.jsonl", encode_fault_step(loop.log, step))

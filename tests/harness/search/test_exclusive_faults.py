"""Tests that an exclusive fault on real nodes never overlaps another fault, however long either of them takes."""

from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.fault_timing import FaultTiming
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.scheduling.triggers import FaultScheduler, MissedFault, StartFault
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.util.units import SECOND

TICK_NS = SECOND // 10


def make_fault(fault_id, at_seconds):
    fault_type, at = fault_id.partition("-")[0], at_seconds * SECOND
    return Fault(fault_id, fault_type, "kill", ("one",), {"order": ("n1", "n2", "n3")}, at, at + SECOND // 2)


def simulate_start_times(schedule, durations):
    """Returns the start of each fault in seconds, or None if it is missed, given how long its recovery takes."""
    log = create_empty_run_log(Plan(nodes=3, faults=("chaos",), seconds=20), schedule)
    scheduler, timing = (
        FaultScheduler(schedule, log.times.faults_end_ns),
        FaultTiming(log, log.plan.end_ns, is_replay=False),
    )
    starts, recovery_ns_by_fault = {}, {}
    for now in range(0, 30 * SECOND, TICK_NS):
        for fault_id in [fault_id for fault_id, at in recovery_ns_by_fault.items() if at <= now]:
            scheduler.record_fault_progress(FaultProgress(fault_id, FaultPhase.HEAL_CONFIRMED, now))
            del recovery_ns_by_fault[fault_id]
        if timing.must_hold(scheduler, recovery_ns_by_fault.keys(), now):
            scheduler.suspend_schedule(now, now + TICK_NS)
        for action in scheduler.pop_due_actions(now):
            if isinstance(action, StartFault):
                starts[action.fault.id] = now / SECOND
                recovery_ns_by_fault[action.fault.id] = now + durations[action.fault.id] * SECOND
            elif isinstance(action, MissedFault):
                starts[action.fault_id] = None
    return starts


def test_exclusive_and_ordinary_faults_wait_for_each_other():
    schedule = (
        make_fault("pause-1", 1),
        make_fault("kill-1", 2),
        make_fault("crash-1", 3),
        make_fault("compound-1", 4),
        make_fault("kill-2", 5),
    )
    starts = simulate_start_times(schedule, {"pause-1": 4, "kill-1": 1, "crash-1": 3, "compound-1": 2, "kill-2": 1})
    assert starts == {"pause-1": 1, "kill-1": 2, "crash-1": 5, "compound-1": 8, "kill-2": 10}


def test_exclusive_fault_may_start_until_the_end_of_the_fault_period():
    schedule = (make_fault("crash-1", 1), make_fault("crash-2", 2), make_fault("crash-3", 3))
    starts = simulate_start_times(schedule, {"crash-1": 17, "crash-2": 3})
    assert starts == {"crash-1": 1, "crash-2": 18, "crash-3": None}

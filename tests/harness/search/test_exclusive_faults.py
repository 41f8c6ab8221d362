"""On real nodes, a fault of an exclusive family never overlaps another fault, however long either of them takes."""

from splitbrain.harness.analysis.fault_timing import FaultTiming
from splitbrain.harness.analysis.run_log import create_run_log
from splitbrain.harness.cluster import NANOSECONDS, Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.faults.triggers import FaultScheduler, MissedFault, StartFault

TICK = NANOSECONDS // 10


def fault(fault_id, at_seconds):
    family, at = fault_id.partition("-")[0], at_seconds * NANOSECONDS
    return Fault(fault_id, family, "kill", ("one",), {"order": ("n1", "n2", "n3")}, at, at + NANOSECONDS // 2)


def start_times(schedule, durations):
    """Plays the schedule with faults that take so many seconds to recover. A fault that is given up has no time."""
    log = create_run_log(Plan(nodes=3, faults=("chaos",), seconds=20), schedule)
    triggers, timing = FaultScheduler(schedule, log.faults_end_ns), FaultTiming(log, log.plan.end_ns, is_replay=False)
    starts, recovers_at = {}, {}
    for now in range(0, 30 * NANOSECONDS, TICK):
        for fault_id in [fault_id for fault_id, at in recovers_at.items() if at <= now]:
            triggers.record_fault_progress(FaultProgress(fault_id, "heal-shown", now))
            del recovers_at[fault_id]
        if timing.must_hold(triggers, recovers_at.keys(), now):
            triggers.suspend_schedule(now, now + TICK)
        for act in triggers.pop_due_actions(now):
            if isinstance(act, StartFault):
                starts[act.fault.id] = now / NANOSECONDS
                recovers_at[act.fault.id] = now + durations[act.fault.id] * NANOSECONDS
            elif isinstance(act, MissedFault):
                starts[act.fault_id] = None
    return starts


def test_exclusive_faults_wait_for_others_and_others_for_them():
    schedule = (
        fault("pause-1", 1),
        fault("kill-1", 2),
        fault("crash-1", 3),
        fault("compound-1", 4),
        fault("kill-2", 5),
    )
    starts = start_times(schedule, {"pause-1": 4, "kill-1": 1, "crash-1": 3, "compound-1": 2, "kill-2": 1})
    assert starts == {"pause-1": 1, "kill-1": 2, "crash-1": 5, "compound-1": 8, "kill-2": 10}


def test_an_exclusive_fault_may_start_until_the_end_of_the_fault_period():
    schedule = (fault("crash-1", 1), fault("crash-2", 2), fault("crash-3", 3))
    starts = start_times(schedule, {"crash-1": 17, "crash-2": 3})
    assert starts == {"crash-1": 1, "crash-2": 18, "crash-3": None}

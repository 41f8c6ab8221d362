"""Fits the long waits of a sick leader (`faults/compound/sick_leader_scenarios.py`) into a run."""

from __future__ import annotations

from splitbrain.harness.cluster import Fault
from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.compound.catalog import makes_leader_sick
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.sick_periods import list_outages


def would_repeat_outage(log: RunLog, fault: Fault) -> bool:
    """A schedule file gets all of its faults."""
    if not makes_leader_sick(fault) or log.plan.scheduled_faults:
        return False
    aim = fault.kind, log.role_of_fault(fault)
    return any((outage.fault.kind, log.role_of_fault(outage.fault)) == aim for outage in list_outages(log))


def make_up_for_outage(loop: LoopState, fault: Fault) -> None:
    """Prolongs the run by the time that a healed outage has taken from the later faults, which a pass may require."""
    log = loop.log
    if not makes_leader_sick(fault) or log.times.load_end_ns is not None:
        return
    if all(outage.fault.id != fault.id for outage in list_outages(log)):
        return
    steps = log.steps_by_phase(fault.id)
    planned_ns = fault.until - fault.at if isinstance(fault.at, int) and isinstance(fault.until, int) else 0
    delay_ns = max(0, steps[FaultPhase.HEALED].at - steps[FaultPhase.REQUESTED].at - planned_ns)
    loop.end_ns += delay_ns
    loop.latest_end_ns += delay_ns
    loop.fault_timing.latest_end_ns += delay_ns
    loop.fault_scheduler.postpone_end(delay_ns)
    log.times.faults_end_ns += delay_ns

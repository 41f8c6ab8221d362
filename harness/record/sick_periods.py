"""Reads from a run's log how updates fared under each sick leader (`faults/compound/sick_leader_scenarios.py`)."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from splitbrain.harness.cluster import Fault
from splitbrain.harness.faults.compound.catalog import takes_steps
from splitbrain.harness.faults.compound.records import CONTROL_EVIDENCE, SICKNESS_EVIDENCE, Sickness
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import MILLISECOND, SECOND


class SickPeriod(NamedTuple):
    fault: Fault
    sickness: Sickness
    end_ns: int
    has_passed_control: bool | None  # None if no control was completed

    @property
    def start_ns(self) -> int:
        return self.end_ns - round(self.sickness.pause_seconds * SECOND)


def list_sick_periods(log: RunLog) -> list[SickPeriod]:
    """Leaves out the waits that the end of the load has cut short."""
    steps = [step for step in log.faults.steps if log.times.load_end_ns is None or step.at <= log.times.load_end_ns]
    controls = {step.fault: step.evidence[CONTROL_EVIDENCE] for step in steps if CONTROL_EVIDENCE in step.evidence}
    return [
        SickPeriod(log.fault_by_id(step.fault), msgspec.convert(record, Sickness), step.at, controls.get(step.fault))
        for step in steps
        if (record := step.evidence.get(SICKNESS_EVIDENCE))
    ]


def list_outages(log: RunLog) -> list[SickPeriod]:
    return [period for period in list_sick_periods(log) if period.sickness.is_outage]


def measure_unloaded_ns(log: RunLog, until_ns: int) -> int:
    """Returns the time of sick leaders and their controls, and that of steps, which may be all failovers or quiet."""
    total_ns = 0
    for fault in filter(takes_steps, log.schedule):
        times_ns = [min(step.at, until_ns) for step in log.faults.steps if step.fault == fault.id]
        total_ns += times_ns[-1] - times_ns[0] if times_ns else 0
    for period in list_sick_periods(log):
        end_ns = max(step.at for step in log.faults.steps if step.fault == period.fault.id)
        total_ns += max(0, min(end_ns, until_ns) - period.start_ns)
    return total_ns


def compute_client_margin_ns(log: RunLog) -> int:
    """Returns how long a client may need to notice a recovery: it gives up one update, and sends another."""
    return 2 * log.plan.operation_timeout_ms * MILLISECOND

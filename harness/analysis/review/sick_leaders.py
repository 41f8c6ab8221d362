"""The rules for an outage under a sick leader (`analysis/sick_leaders.py`).

Many stores promise no failover in that case, so the outage is a caveat. It is a violation if the adapter makes that
promise, the control has passed, and no update has failed for another possible reason.

The *control* follows the outage: the leader is cut off entirely. If the other nodes then serve updates, they were able
to, and it was the sick leader that held them up. If they do not, the cause may lie elsewhere.
"""

from __future__ import annotations

from splitbrain.harness.analysis.outages import Outage
from splitbrain.harness.analysis.review.slowdowns import describe_stall
from splitbrain.harness.analysis.sick_leaders import check_sick_leaders
from splitbrain.harness.diagnosis.lowered import Lowered
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.compound.catalog import COMPOUND_FAULTS
from splitbrain.harness.record.answers import is_normal_rejection, list_proving_updates
from splitbrain.harness.record.fault_history import list_started_faults
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.sick_periods import SickPeriod, compute_client_margin_ns
from splitbrain.workloads.catalog import WORKLOADS

OUTAGE_PREFIX = "outage: "
NOT_JUDGED = "not-judged"


def describe_excused_outage(outage: Lowered) -> str:
    if outage.rule == NOT_JUDGED:
        return f"not judged: {outage.lines[0]}, but {outage.evidence}"
    return f"{OUTAGE_PREFIX}{outage.lines[0]}; {outage.evidence}"


def list_tolerated_outages(log: RunLog) -> list[SickPeriod]:
    """Later runs may skip these. If they skipped a violation too, they would pass."""
    judged = (each for each in check_sick_leaders(log) if not (describe_stall(log) or find_other_reason(log, each)))
    return [_get_period(each) for each in judged if find_failed_control(log, each) or find_missing_promise(log, each)]


def find_other_reason(log: RunLog, outage: Outage) -> str | None:
    period = _get_period(outage)
    if fault_id := _find_overlapping_fault(log, period):
        return f"the fault {fault_id} was not over"
    if damaged := set(find_corrupted_nodes(log, period.end_ns)) - {period.sickness.node}:
        return f"files of {min(damaged)} had been damaged"
    exited = {each.event.node for each in log.nodes.recorded_exits if period.start_ns <= each.at_ns <= period.end_ns}
    if others := exited - {period.sickness.node}:
        return f"{min(others)} exited meanwhile"
    if not _has_update_failed_at_healthy_node(log, period):
        return "clients tried no update at another node towards the end"
    if period.has_passed_control is None:
        return "the load ended before the other nodes were tested alone"
    return None


def find_failed_control(_log: RunLog, outage: Outage) -> str | None:
    if _get_period(outage).has_passed_control:
        return None
    return "none did once it was cut off entirely, so the cause may lie elsewhere"


def find_missing_promise(log: RunLog, outage: Outage) -> str | None:
    kind = _get_period(outage).fault.kind
    return (
        None
        if kind in log.expected.promised_moves
        else f"the adapter does not declare `{COMPOUND_FAULTS[kind].promise}`"
    )


def _get_period(outage: Outage) -> SickPeriod:
    assert outage.sick_period
    return outage.sick_period


def _find_overlapping_fault(log: RunLog, outage: SickPeriod) -> str | None:
    for fault in list_started_faults(log):
        steps = log.steps_by_phase(fault.id)
        start, end = steps.get(FaultPhase.INSTALLED), steps.get(FaultPhase.HEAL_CONFIRMED)
        is_over = end is not None and end.at <= outage.start_ns
        if fault.id != outage.fault.id and start and start.at < outage.end_ns and not is_over:
            return fault.id
    return None


def _has_update_failed_at_healthy_node(log: RunLog, outage: SickPeriod) -> bool:
    """Only failures after the recovery timeout count. A redirect to the sick leader is one."""
    since_ns = outage.end_ns - compute_client_margin_ns(log)
    return any(
        since_ns <= op.at_ns <= outage.end_ns
        and op.f in list_proving_updates(WORKLOADS[op.workload])
        and not op.adapter_error
        and not is_normal_rejection(WORKLOADS[op.workload], op.attempts)
        and any(attempt.node != outage.sickness.node for attempt in op.attempts)
        for op in log.operations.failed
    )

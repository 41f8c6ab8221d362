"""Judges the outages under a sick leader (`faults/compound/sick_leader_scenarios.py`).

Many stores promise no failover in that case, so an outage is a caveat. It is a violation if the adapter makes that
promise, the control has passed, and there is no *doubt*: another possible reason why no update succeeded.

A *sick* leader runs but cannot work: its disk hangs, or it hears no peer. An *outage* means that no update succeeds at
any node within the recovery timeout and two client timeouts. The rules of `liveness.py` cannot see that, since they
apply only while no fault is in force.

The *control* follows the outage: the leader is cut off entirely. If the other nodes then serve updates, they were able
to, and it was the sick leader that held them up. If they do not, the cause may lie elsewhere.
"""

from __future__ import annotations

from collections.abc import Iterator

from splitbrain.harness.analysis.slowdowns import has_stalled
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.compound.catalog import COMPOUND_FAULTS
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.answers import is_normal_rejection, list_proving_updates
from splitbrain.harness.record.fault_history import list_started_faults
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import ADVICE_RECOVERY_TIMEOUT, RunLog
from splitbrain.harness.record.sick_periods import SickPeriod, compute_client_margin_ns, list_outages
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.catalog import WORKLOADS

OUTAGE_RULE = "outage"
OUTAGE_PREFIX = "outage: "


def check_outages(log: RunLog) -> Iterator[Finding]:
    for outage in list_outages(log):
        if _is_violation(log, outage):
            lines = [
                _describe_outage(outage),
                f"the other nodes served updates once {outage.sickness.node} was cut off entirely",
                f"the adapter declares `{COMPOUND_FAULTS[outage.fault.kind].promise}`",
                ADVICE_RECOVERY_TIMEOUT,
            ]
            yield Finding(
                Outcome.VIOLATION,
                Check.LIVENESS,
                OUTAGE_RULE,
                outage.fault.kind,
                node=outage.sickness.node,
                evidence="\n".join(lines),
                at_ns=outage.end_ns,
            )


def describe_outages(log: RunLog) -> Iterator[str]:
    """Yields a caveat for each outage that is no violation."""
    for outage in list_outages(log):
        description = _describe_outage(outage)
        if doubt := find_doubt(log, outage):
            yield f"not judged: {description}, but {doubt}"
        elif not outage.has_passed_control:
            yield f"{OUTAGE_PREFIX}{description}, nor once it was cut off entirely, so the cause may lie elsewhere"
        elif not _is_violation(log, outage):
            promise = COMPOUND_FAULTS[outage.fault.kind].promise
            yield f"{OUTAGE_PREFIX}{description}; the adapter does not declare `{promise}`"


def list_tolerated_outages(log: RunLog) -> list[SickPeriod]:
    """Later runs may skip these. If they skipped a violation too, they would pass."""
    return [each for each in list_outages(log) if not find_doubt(log, each) and not _is_violation(log, each)]


def find_doubt(log: RunLog, outage: SickPeriod) -> str | None:
    if has_stalled(log):
        return f"this machine stalled for {log.machine.worst_stall_ns / SECOND:.0f} s during the run"
    if log.findings_of_checks(Check.INFRASTRUCTURE_ERROR):
        return "the run had an infrastructure error"
    if fault_id := _find_overlapping_fault(log, outage):
        return f"the fault {fault_id} was not over"
    if damaged := set(find_corrupted_nodes(log, outage.end_ns)) - {outage.sickness.node}:
        return f"files of {min(damaged)} had been damaged"
    exited = {each.event.node for each in log.nodes.recorded_exits if outage.start_ns <= each.at_ns <= outage.end_ns}
    if others := exited - {outage.sickness.node}:
        return f"{min(others)} exited meanwhile"
    if not _has_update_failed_at_healthy_node(log, outage):
        return "clients tried no update at another node towards the end"
    if outage.has_passed_control is None:
        return "the load ended before the other nodes were tested alone"
    return None


def _is_violation(log: RunLog, outage: SickPeriod) -> bool:
    return (
        outage.fault.kind in log.expected.promised_moves
        and bool(outage.has_passed_control)
        and not find_doubt(log, outage)
    )


def _describe_outage(outage: SickPeriod) -> str:
    sickness = COMPOUND_FAULTS[outage.fault.kind].sickness.format(outage.sickness.node)
    return f"no update succeeded for {outage.sickness.pause_seconds:.0f} s while {sickness}"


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

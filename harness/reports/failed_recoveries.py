"""Withdraws a fault's recovery if its evidence was only the open port of a node whose start then failed.

Many stores listen before they load their data. A running fault cannot wait for an answer instead, since a correct node
may stay silent until another fault has healed.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from splitbrain.harness.event_kinds import EXIT_EVENTS
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.recording.recorded_fault import RecordedFault
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.steps.reader import list_fault_steps
from splitbrain.harness.util.text import join_with_and


def withdraw_failed_recoveries(run: RunFiles) -> RunFiles:
    if run.stored.outcome == Outcome.PASS:  # All nodes were seen to be up in the end.
        return run
    last_success_ns = {operation.node: operation.start_ns for operation in run.operations if operation.type == "ok"}
    restarts = [step for step in list_fault_steps(run) if step.takes_nodes_down]
    nodes_by_fault: dict[str, set[str]] = {}
    for event in run.cluster_events:
        if event.get("kind") in EXIT_EVENTS and event.get("at_start"):
            node = event["node"]
            earlier = [step for step in restarts if node in step.nodes and step.start_ns <= event["t"]]
            if earlier and last_success_ns.get(node, 0) <= earlier[-1].start_ns:
                nodes_by_fault.setdefault(earlier[-1].fault_id, set()).add(node)
    return replace(run, faults=[_withdraw_recovery(fault, nodes_by_fault.get(fault.id, ())) for fault in run.faults])


def _withdraw_recovery(fault: RecordedFault, nodes: Collection[str]) -> RecordedFault:
    if not nodes:
        return fault
    evidence = {"reason": f"{join_with_and(sorted(nodes))} opened a port, but exited and served no request"}
    phases = [
        replace(record, phase=FaultPhase.HEAL_UNCONFIRMED, evidence=evidence)
        if record.phase == FaultPhase.HEAL_CONFIRMED
        else record
        for record in fault.phases
    ]
    return replace(fault, phases=phases)

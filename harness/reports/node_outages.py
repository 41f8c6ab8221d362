"""Reconstructs from a run's files when each node was down or paused."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.reports.records import NodeInterval, RecordedFault
from splitbrain.harness.reports.run_loader import RunFiles


def list_downtimes(run: RunFiles) -> list[NodeInterval]:
    """Returns the intervals in which nodes were down, whether a fault killed them or they exited on their own."""
    downtimes = _list_fault_intervals(fault for fault in run.faults if fault.type.keeps_nodes_down)
    downtimes += _list_scripted_intervals(run, "killed", "started")
    recoveries = run.events_of_kind(EventKind.SERVES_AGAIN)
    for exit_event in run.events_of_kind(EventKind.PROCESS_EXITED):
        node, exit_ns = str(exit_event["node"]), exit_event["t"]
        recovery_times_ns = [event["t"] for event in recoveries if str(event["node"]) == node and event["t"] > exit_ns]
        downtimes.append(NodeInterval(node, exit_ns, min(recovery_times_ns, default=None)))
    return downtimes


def list_pauses(run: RunFiles) -> list[NodeInterval]:
    """Returns the intervals in which nodes were paused. A pause ends early if its node is killed."""
    downtimes = list_downtimes(run)
    pauses = _list_fault_intervals(fault for fault in run.faults if fault.type.pauses_nodes)
    pauses += _list_scripted_intervals(run, "paused", "resumed")
    pauses = [_end_pause_at_downtime(pause, downtimes) for pause in pauses]
    return [pause for pause in pauses if pause.end_ns is None or pause.end_ns > pause.start_ns]


def _list_fault_intervals(faults: Iterable[RecordedFault]) -> list[NodeInterval]:
    return [
        NodeInterval(node, fault.start_ns, fault.end_ns)
        for fault in faults
        if fault.phase_time_ns(FaultPhase.INSTALLED) is not None
        for node in fault.nodes
    ]


def _list_scripted_intervals(run: RunFiles, start_action: str, end_action: str) -> list[NodeInterval]:
    """Returns the periods in which a multi-step fault affected a node, such as from the node's kill until its restart.

    A period begins with a step whose action is `start_action`, and ends with a step whose action is `end_action`.
    """
    faults = (*run.faults, *run.unreached_faults)
    steps = [record for fault in faults for record in fault.phases if record.phase == FaultPhase.STEP]
    intervals = []
    start_ns_by_node: dict[str, int] = {}
    for step in sorted(steps, key=lambda step: step.at_ns):
        action = step.evidence.get("action")
        for node in step.evidence.get("nodes", ()):
            if action == start_action:
                start_ns_by_node.setdefault(node, step.at_ns)
            elif action == end_action and node in start_ns_by_node:
                intervals.append(NodeInterval(node, start_ns_by_node.pop(node), step.at_ns))
    return intervals + [NodeInterval(node, start_ns, None) for node, start_ns in start_ns_by_node.items()]


def _end_pause_at_downtime(pause: NodeInterval, downtimes: Iterable[NodeInterval]) -> NodeInterval:
    """Shortens a node's pause so that it ends when the node goes down, because a dead process is no longer paused.

    If the node was already down when the pause began, it was never really paused. The returned interval then ends
    before it starts.
    """
    end_times_ns = [
        downtime.start_ns
        for downtime in downtimes
        if downtime.node == pause.node and (downtime.end_ns is None or downtime.end_ns > pause.start_ns)
    ]
    if pause.end_ns is not None:
        end_times_ns.append(pause.end_ns)
    return msgspec.structs.replace(pause, end_ns=min(end_times_ns, default=None))

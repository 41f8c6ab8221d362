"""Reconstructs from a run's files when each node was down or paused."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.faults.step import Effect, FaultStep
from splitbrain.harness.reports.records import NodeInterval
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.steps.reader import list_fault_steps


def list_downtimes(run: RunFiles) -> list[NodeInterval]:
    """Returns the intervals in which nodes were down, whether a fault killed them or they exited on their own."""
    return [*list_downtimes_after_kills(run), *list_downtimes_after_exits(run)]


def list_downtimes_after_kills(run: RunFiles) -> list[NodeInterval]:
    return _list_intervals(step for step in list_fault_steps(run) if step.takes_nodes_down)


def list_downtimes_after_exits(run: RunFiles) -> list[NodeInterval]:
    downtimes = []
    recoveries = run.events_of_kind(EventKind.SERVES_AGAIN)
    for exit_event in run.events_of_kind(EventKind.PROCESS_EXITED):
        node, exit_ns = str(exit_event["node"]), exit_event["t"]
        recovery_times_ns = [event["t"] for event in recoveries if str(event["node"]) == node and event["t"] > exit_ns]
        downtimes.append(NodeInterval(node, exit_ns, min(recovery_times_ns, default=None)))
    return downtimes


def list_pauses(run: RunFiles) -> list[NodeInterval]:
    """Returns the intervals in which nodes were paused. A pause ends early if its node is killed."""
    downtimes = list_downtimes(run)
    pauses = _list_intervals(step for step in list_fault_steps(run) if step.effect is Effect.PAUSE)
    pauses = [_end_pause_at_downtime(pause, downtimes) for pause in pauses]
    return [pause for pause in pauses if pause.end_ns is None or pause.end_ns > pause.start_ns]


def _list_intervals(steps: Iterable[FaultStep]) -> list[NodeInterval]:
    return [NodeInterval(node, step.start_ns, step.end_ns) for step in steps for node in step.nodes]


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

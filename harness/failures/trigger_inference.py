"""Replaces a fault's fixed times with triggers, such as "3 ms after the 2nd leader is elected".

With a trigger, the fault hits the same protocol state on a faster or slower cluster. The trigger refers to an event
from the last 50 ms before the fault. That event is one of these:

- A rare event on a node, such as an election.
- A client operation, as in "the 7th operation is invoked". Operations are part of the scenario, so they are the same on
  every cluster.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec

from splitbrain.harness.cluster import Fault, FaultTime, Trigger
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.failures.failure_summary import TRIGGER_KIND_BY_HISTORY_TYPE, TracedSimulation
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.targets import affected_nodes
from splitbrain.harness.util.units import MILLISECOND

MAX_TRIGGER_DELAY_NS = 50 * MILLISECOND
PORTABLE_NODE_EVENTS = frozenset(
    {EventKind.LEADER_ELECTED, EventKind.VOTE_GRANTED, EventKind.STARTED, EventKind.RESIGNED, EventKind.TRUNCATED}
)
# A fault can be triggered by an event, as in "after the 10th commit". On a real cluster, the events listed here are
# unreliable triggers, because their number depends on batching and on when clients open their sessions. So a simulated
# fault that waits for one of them gets a different trigger for real nodes.
#
# In measurements on local clusters, a fault that waited for the 10th commit never started. A fault that waited for the
# 2nd leader started in every run.
BATCH_DEPENDENT_EVENTS = frozenset({EventKind.APPENDED, EventKind.COMMITTED, EventKind.DURABLE})


class _ObservedFault(NamedTuple):
    """Holds the times at which a fault started and ended in one run, and the nodes that it affected."""

    start_ns: int
    end_ns: int
    nodes: tuple[str, ...]


class _NodeEventTriggers(NamedTuple):
    """Holds two triggers for the same event: one that names the node, and one that accepts any node.

    For example, one election can be both "the 1st election that n2 wins" and "the 3rd election that any node wins".
    """

    on_that_node: Trigger
    on_any_node: Trigger


def generate_fault_timing_variants(fault: Fault, simulation: TracedSimulation) -> Iterator[Fault]:
    """Yields copies of a simulated fault with different timing, such as "start 3 ms after the 2nd election".

    The copies that are most likely to reproduce the run's failure on real nodes come first. Those that start at a fixed
    time come last.

    If the fault is already triggered by an event that is reliable on real nodes, such as an election, that trigger is
    kept. A fault that never started in the simulation is yielded unchanged.
    """
    observed = _observe_fault(fault, simulation)
    if observed is None:
        yield fault
        return
    ends = list(_generate_end_triggers(fault, observed, simulation))
    for at, targets in _generate_starts_with_targets(fault, observed, simulation):
        for until in ends:
            yield msgspec.structs.replace(fault, at=at, until=until, targets=targets)


def _observe_fault(fault: Fault, simulation: TracedSimulation) -> _ObservedFault | None:
    steps = {step.phase: step for step in simulation.run.log.faults.steps if step.fault == fault.id}
    installed = steps.get(FaultPhase.INSTALLED)
    if installed is None:
        return None
    healed = steps.get(FaultPhase.HEALED, installed)
    return _ObservedFault(installed.at, healed.at, affected_nodes(installed.resolved))


def _is_portable_trigger(time: FaultTime) -> bool:
    return isinstance(time, Trigger) and time.on not in BATCH_DEPENDENT_EVENTS


def _generate_starts_with_targets(
    fault: Fault, observed: _ObservedFault, simulation: TracedSimulation
) -> Iterator[tuple[FaultTime, tuple[str, ...]]]:
    if _is_portable_trigger(fault.at):
        yield fault.at, fault.targets
        return
    targets = _replace_actor_target(fault, observed, simulation)
    if triggers := _find_node_event_triggers(observed.start_ns, observed.nodes, simulation):
        if targets and set(targets) <= {triggers.on_that_node.node, "leader"}:
            # Suppose that n2 won an election and was then killed. In another run, n3 may win, and should be killed
            # instead. So yield a variant that waits for the event on any node, and then targets whichever node had the
            # event (the "actor").
            yield triggers.on_any_node, ("actor",)
        yield triggers.on_that_node, targets
    for trigger in _generate_operation_triggers(observed.start_ns, simulation):
        yield trigger, targets
    yield observed.start_ns, targets


def _generate_end_triggers(fault: Fault, observed: _ObservedFault, simulation: TracedSimulation) -> Iterator[FaultTime]:
    if _is_portable_trigger(fault.until):
        yield fault.until
        return
    end_ns = fault.until if isinstance(fault.until, int) else observed.end_ns
    yield Trigger(on="installed", after=max(MILLISECOND, end_ns - observed.start_ns))
    if triggers := _find_node_event_triggers(end_ns, observed.nodes, simulation):
        yield triggers.on_any_node


def _replace_actor_target(fault: Fault, observed: _ObservedFault, simulation: TracedSimulation) -> tuple[str, ...]:
    """Returns the fault's targets, with the placeholder "actor" replaced by the nodes that it stood for.

    "actor" means the node whose event started the fault, such as the winner of an election. The fault is about to be
    tied to a different event, so "actor" could come to mean the wrong node.

    If the fault hit just the current leader, the replacement is "leader" instead of a node name.
    """
    if "actor" not in fault.targets:
        return fault.targets
    leaders = [
        event["node"]
        for event in simulation.events
        if event["kind"] == EventKind.LEADER_ELECTED and event["t"] <= observed.start_ns
    ]
    if leaders and observed.nodes == (leaders[-1],):
        return ("leader",)
    return observed.nodes


def _find_node_event_triggers(
    time_ns: int, nodes: Sequence[str], simulation: TracedSimulation
) -> _NodeEventTriggers | None:
    """Expresses `time_ns` as a delay after an event on one of `nodes`, such as "3 ms after the 2nd election".

    Uses the latest event in `PORTABLE_NODE_EVENTS`. Returns None if there was no such event shortly before `time_ns`.
    """
    # Leave out the first election. It happens before the run starts, so it is not counted when a fault waits for "the
    # n-th election".
    events = [event for event in simulation.events if 0 < event["t"] <= time_ns]
    # Consider only events on the nodes that the fault targets. These events causally precede the fault, whereas events
    # on other nodes may be unrelated to it.
    usable_indexes = [
        index
        for index, event in enumerate(events)
        if event["node"] in nodes
        and event["kind"] in PORTABLE_NODE_EVENTS
        and time_ns - event["t"] <= MAX_TRIGGER_DELAY_NS
    ]
    if not usable_indexes:
        return None
    chosen = events[usable_indexes[-1]]
    kind, node, delay_ns = chosen["kind"], chosen["node"], time_ns - chosen["t"]
    nodes_with_same_event = [event["node"] for event in events[: usable_indexes[-1] + 1] if event["kind"] == kind]
    return _NodeEventTriggers(
        on_that_node=Trigger(on=kind, nth=nodes_with_same_event.count(node), after=delay_ns, node=node),
        on_any_node=Trigger(on=kind, nth=len(nodes_with_same_event), after=delay_ns),
    )


def _generate_operation_triggers(time_ns: int, simulation: TracedSimulation) -> Iterator[Trigger]:
    """Yields triggers that express `time_ns` as a delay after an operation, such as "2 ms after the 7th invocation".

    One trigger refers to the last invocation before `time_ns`, and one to the last successful response. A trigger is
    left out if its delay would exceed `MAX_TRIGGER_DELAY_NS`.
    """
    for history_type, trigger_kind in TRIGGER_KIND_BY_HISTORY_TYPE.items():
        times_ns = [event["t"] for event in simulation.run.history if event["type"] == history_type]
        nth = bisect_right(times_ns, time_ns)
        if nth and time_ns - times_ns[nth - 1] <= MAX_TRIGGER_DELAY_NS:
            yield Trigger(on=trigger_kind, nth=nth, after=time_ns - times_ns[nth - 1])

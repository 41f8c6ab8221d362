"""Decides when the faults of a schedule start and end: at fixed times, or when their triggers fire.

A trigger ties a fault to an event, as in "3 ms after the second leader is elected" or "once the fault f3 is healed".
Some bugs need such exact timing. Triggers also let a schedule work on clusters of different speeds.

The event may not occur in time. A fault that was waiting to start is then skipped, and a fault that was waiting to end
is ended anyway. Both cases are reported as "not reached".

`schedule.json` stores the triggers, and `faults.jsonl` records which nodes each fault really hit.

This module has no side effects. All times are nanoseconds from the start of the run.
"""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

import msgspec

from splitbrain.harness.cluster import Fault, FaultProgress, FaultTime, Trigger
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import describe_fault, is_exclusive_fault
from splitbrain.harness.faults.descriptions import describe_trigger
from splitbrain.harness.faults.scheduling.sequencer import FaultSequencer
from splitbrain.harness.faults.targets import affected_nodes, resolve_event_dependent_targets
from splitbrain.harness.util.units import MILLISECOND, NEVER_NS, SECOND

CLIENT_EVENT_KINDS = frozenset({EventKind.OP_INVOKED, EventKind.OP_OK})
# A fault can be set to end relative to its own start, as in "200 ms after it was injected". Its end then waits for the
# event with this name.
OWN_START_EVENT = FaultPhase.INSTALLED.value
# The stages of one fault that can start or end another fault. For example, a fault with the trigger `f3:healed` waits
# until the fault f3 is healed.
TRIGGERING_FAULT_PHASES = frozenset({FaultPhase.INSTALLED.value, FaultPhase.HEALED.value})
# A kill with this trigger comes after the time for faults, so the scheduler leaves it to the run loop.
FINAL_READS_EVENT = "final-reads"
NO_TIME_LEFT = "earlier faults and the recovery from them took longer than planned, and no time was left"
RUN_STOPPED_EARLY = "the run was stopped early"


def is_final_restart(fault: Fault) -> bool:
    return isinstance(fault.at, Trigger) and fault.at.on == FINAL_READS_EVENT


class TriggerEvent(msgspec.Struct, frozen=True):
    """Holds the time and the node of the event (such as an election) that triggered a fault."""

    at: int
    # `node` is where the event happened. If the event is a fault's start or end, it is the first affected node.
    node: str


class StartFault(msgspec.Struct, frozen=True):
    """Tells the main loop to inject a fault. A target such as `$f3` (the nodes that f3 hit) is already resolved."""

    fault: Fault
    # `trigger_event` is None if the fault starts at a fixed time.
    trigger_event: TriggerEvent | None = None


class EndFault(msgspec.Struct, frozen=True):
    """Tells the main loop to heal an active fault."""

    fault_id: str


class MissedFault(msgspec.Struct, frozen=True):
    """Tells the main loop that a fault could not start in time, or that the event meant to end it never came."""

    fault_id: str
    reason: str
    is_end_trigger: bool = False


SchedulerAction = StartFault | EndFault | MissedFault


@dataclass(slots=True)
class _PendingTrigger:
    """A fault's start or end that is still waiting for an event, such as an election."""

    fault: Fault
    trigger: Trigger
    is_end_trigger: bool
    deadline_ns: int
    has_fired: bool = False


@dataclass(slots=True)
class _EventCounter:
    """Counts the events of one kind, such as elections, so that a fault can start or end at the n-th of them."""

    count: int = 0
    # The entries of this heap are (awaited event count, sequence number, trigger).
    pending: list[tuple[int, int, _PendingTrigger]] = field(default_factory=list)


class FaultScheduler:
    """Decides when the faults of one run start and end.

    A fault may wait for an event, such as an election. However late that event comes, the fault never starts or ends
    after `faults_end_ns`.
    """

    def __init__(self, schedule: Sequence[Fault], faults_end_ns: int) -> None:
        schedule = [fault for fault in schedule if not is_final_restart(fault)]
        # `next_due_ns` is the earliest time at which a fault may need to start or end, unless an event comes first.
        self.next_due_ns = NEVER_NS
        self.active_faults: dict[str, Fault] = {}
        self._faults_end_ns = faults_end_ns
        self._nodes_by_fault: dict[str, tuple[str, ...]] = {}
        # Sequence numbers break ties in the heaps, so that the entry that was added first is popped first.
        self._sequence_numbers = itertools.count()
        self._start_heap: list[tuple[int, int, Fault, TriggerEvent | None]] = []
        self._end_heap: list[tuple[int, str]] = []
        self._deadline_heap: list[tuple[int, int, _PendingTrigger]] = []
        # The keys are (event kind, node). The counter with an empty node name counts the events of all nodes.
        self._event_counters: dict[tuple[str, str], _EventCounter] = {}
        for fault in schedule:
            for trigger in (fault.at, fault.until):
                if isinstance(trigger, Trigger):
                    self._event_counters[_awaited_event_kind(fault, trigger), trigger.node] = _EventCounter()
        self._counted_kinds = {kind for kind, _ in self._event_counters}
        self._sequencer = FaultSequencer()
        self._suspended_until_ns = 0
        self._planned_end_ns_by_fault: dict[str, int] = {}
        for fault in schedule:
            if isinstance(fault.at, Trigger):
                self._arm_trigger(fault, fault.at, is_end_trigger=False)
            else:
                self._schedule_start(fault.at, fault, None)
        self._update_next_due_time()

    @property
    def awaited_event_kinds(self) -> frozenset[str]:
        """Returns the kinds of node events, such as `leader-elected`, that start or end some fault."""
        return frozenset(kind for kind in self._counted_kinds - CLIENT_EVENT_KINDS if ":" not in kind)

    def record_event(self, kind: str, node: str, at_ns: int) -> None:
        """Counts an event, and schedules the start or end of any fault that was waiting for it.

        `node` is where the event happened. For a client's request or response, that is the node that the client talks
        to.
        """
        if kind not in self._counted_kinds:
            return
        self._count_event((kind, ""), node, at_ns)
        if node:
            self._count_event((kind, node), node, at_ns)

    def record_fault_progress(self, progress: FaultProgress) -> None:
        """Records that a fault has reached a new stage, such as installed or healed.

        This may start or end other faults that were waiting for that stage, or let the next fault of the same type
        start.
        """
        if progress.resolved:
            self._nodes_by_fault[progress.fault] = affected_nodes(progress.resolved)
        if progress.phase in TRIGGERING_FAULT_PHASES:
            node = next(iter(self._nodes_by_fault.get(progress.fault, ())), "")
            self.record_event(f"{progress.fault}:{progress.phase}", node, progress.at)
        for fault in self._sequencer.record_progress(progress):
            self._schedule_start(self._sequencer.start_time_or_enqueue(fault, 0) or 0, fault, None)

    def pop_due_actions(self, now_ns: int) -> list[SchedulerAction]:
        """Removes all actions that are due from the queues, and returns them for the main loop to carry out.

        Faults to start come first, then reports of awaited events that never came, and then faults to end.
        """
        actions: list[SchedulerAction] = []
        if now_ns < self.next_due_ns:
            return actions
        while self._start_heap and self._start_heap[0][0] <= now_ns:
            _, _, fault, trigger_event = heapq.heappop(self._start_heap)
            start_ns = now_ns if trigger_event else self._sequencer.start_time_or_enqueue(fault, now_ns)
            if start_ns is None:
                continue
            if start_ns > now_ns:
                self._schedule_start(start_ns, fault, None)
            else:
                actions.append(self._start_fault(fault, trigger_event))
        while self._deadline_heap and self._deadline_heap[0][0] <= now_ns:
            actions += self._expire_trigger(heapq.heappop(self._deadline_heap)[2])
        while self._end_heap and self._end_heap[0][0] <= now_ns:
            actions += self._end_fault(heapq.heappop(self._end_heap)[1])
        self._update_next_due_time()
        return actions

    def suspend_schedule(self, from_ns: int, until_ns: int) -> None:
        """Postpones all faults that have a fixed start time by `until_ns - from_ns`.

        If two calls give overlapping intervals, the overlap is counted only once.
        """
        self._sequencer.postpone_all_types(max(0, until_ns - max(from_ns, self._suspended_until_ns)))
        self._suspended_until_ns = max(self._suspended_until_ns, until_ns)

    def postpone_end(self, delay_ns: int) -> None:
        """Gives postponed faults more time to start."""
        self._faults_end_ns += delay_ns

    def timed_faults_due_by(self, now_ns: int) -> list[Fault]:
        """Returns the faults with a fixed start time that are due at `now_ns`, without starting them."""
        if not self._start_heap or self._start_heap[0][0] > now_ns:
            return []
        return [
            fault
            for _, _, fault, _ in self._start_heap
            if isinstance(fault.at, int) and fault.at + self._sequencer.delay_ns_by_type[fault.family] <= now_ns
        ]

    def is_overdue(self, fault: Fault, now_ns: int) -> bool:
        """Returns whether an active fault has reached the time at which it was planned to end."""
        return self._planned_end_ns_by_fault.get(fault.id, NEVER_NS) <= now_ns

    def prolong_fault(self, fault: Fault, until_ns: int) -> None:
        """Extends a fault that was about to end, so that it lasts until `until_ns`."""
        self.active_faults[fault.id] = fault
        self._sequencer.record_prolonged_fault(fault)
        self._schedule_end(until_ns, fault.id)

    def end_all_faults(self, now_ns: int) -> Iterator[SchedulerAction]:
        """Ends all active faults. Faults that were postponed and have not started yet are reported as missed."""
        postponed = [
            fault
            for start_ns, _, fault, trigger_event in self._start_heap
            if trigger_event is None and fault.at != start_ns
        ]
        for fault in (*self._sequencer.pop_waiting_faults(), *postponed):
            yield MissedFault(fault.id, RUN_STOPPED_EARLY if now_ns < self._faults_end_ns else NO_TIME_LEFT)
        self._start_heap.clear()
        while self._deadline_heap:
            deadline_ns, _, pending = heapq.heappop(self._deadline_heap)
            if deadline_ns <= now_ns:
                yield from self._expire_trigger(pending)
        for fault_id in list(self.active_faults):
            yield from self._end_fault(fault_id)
        self._update_next_due_time()

    def _count_event(self, counter_key: tuple[str, str], node: str, at_ns: int) -> None:
        counter = self._event_counters.get(counter_key)
        if counter is None:
            return
        counter.count += 1
        while counter.pending and counter.pending[0][0] <= counter.count:
            self._fire_trigger(heapq.heappop(counter.pending)[2], TriggerEvent(at_ns, node))

    def _arm_trigger(self, fault: Fault, trigger: Trigger, *, is_end_trigger: bool) -> None:
        counter = self._event_counters[_awaited_event_kind(fault, trigger), trigger.node]
        deadline_ns = min(trigger.within or self._faults_end_ns, self._faults_end_ns)
        pending = _PendingTrigger(fault, trigger, is_end_trigger, deadline_ns)
        sequence_number = next(self._sequence_numbers)
        # The trigger waits for the nth event of some kind, such as the second election. If that event has already
        # happened, wait for the next one instead. Otherwise a fault could be ended by an event from before its own
        # start.
        awaited_count = max(trigger.nth, counter.count + 1)
        heapq.heappush(counter.pending, (awaited_count, sequence_number, pending))
        heapq.heappush(self._deadline_heap, (deadline_ns, sequence_number, pending))

    def _fire_trigger(self, pending: _PendingTrigger, event: TriggerEvent) -> None:
        due_ns = event.at + pending.trigger.after
        if event.at > pending.deadline_ns or (due_ns >= self._faults_end_ns and not pending.is_end_trigger):
            # Ignore an event that comes too late: either the fault's deadline has passed, or the fault would start
            # after `faults_end_ns`. `_expire_trigger` later reports that the event did not come in time.
            return
        pending.has_fired = True
        if pending.is_end_trigger:
            self._schedule_end(min(due_ns, self._faults_end_ns), pending.fault.id)
        else:
            self._schedule_start(due_ns, pending.fault, event)

    def _schedule_start(self, at_ns: int, fault: Fault, trigger_event: TriggerEvent | None) -> None:
        heapq.heappush(self._start_heap, (at_ns, next(self._sequence_numbers), fault, trigger_event))
        self.next_due_ns = min(self.next_due_ns, at_ns)

    def _schedule_end(self, at_ns: int, fault_id: str) -> None:
        heapq.heappush(self._end_heap, (at_ns, fault_id))
        self.next_due_ns = min(self.next_due_ns, at_ns)

    def _start_fault(self, fault: Fault, trigger_event: TriggerEvent | None) -> SchedulerAction:
        """Activates a fault and schedules its end, unless its targets are unknown or it no longer fits into the run."""
        actor = trigger_event.node if trigger_event else ""
        bound_fault = resolve_event_dependent_targets(fault, actor, self._nodes_by_fault)
        if bound_fault is None:
            return MissedFault(fault.id, f"{', '.join(fault.targets)} refers to a fault that has affected no node yet")
        delay_ns = 0 if trigger_event else self._sequencer.delay_ns_by_type[fault.family]
        # Skip the fault if earlier delays have postponed it so much that it would end too late in the run. A multi-step
        # fault such as `crash` has no fixed end, so it is skipped only if it would start too late.
        last_planned_time = fault.at if is_exclusive_fault(fault) else fault.until
        if delay_ns and isinstance(last_planned_time, int) and last_planned_time + delay_ns > self._faults_end_ns:
            return MissedFault(fault.id, NO_TIME_LEFT)
        self.active_faults[fault.id] = bound_fault
        self._sequencer.record_fault_start(fault)
        if isinstance(fault.until, Trigger):
            self._arm_trigger(fault, fault.until, is_end_trigger=True)
        else:
            self._planned_end_ns_by_fault[fault.id] = fault.until + delay_ns
            self._schedule_end(fault.until + delay_ns, fault.id)
        return StartFault(bound_fault, trigger_event)

    def _end_fault(self, fault_id: str) -> list[SchedulerAction]:
        if self.active_faults.pop(fault_id, None) is None:
            return []
        return [EndFault(fault_id)]

    def _expire_trigger(self, pending: _PendingTrigger) -> list[SchedulerAction]:
        """Reports that the event that a fault was waiting for did not occur in time.

        If that event was meant to end the fault, the fault is ended now.
        """
        fault_id = pending.fault.id
        has_fault_ended = pending.is_end_trigger and fault_id not in self.active_faults
        if pending.has_fired or has_fault_ended:
            return []
        reason = f"{describe_trigger(pending.trigger)} did not come by {pending.deadline_ns / SECOND:g} s"
        actions: list[SchedulerAction] = [MissedFault(fault_id, reason, is_end_trigger=pending.is_end_trigger)]
        if pending.is_end_trigger:
            actions += self._end_fault(fault_id)
        return actions

    def _update_next_due_time(self) -> None:
        while self._deadline_heap and self._deadline_heap[0][2].has_fired:
            heapq.heappop(self._deadline_heap)
        earliest_times = [heap[0][0] for heap in (self._start_heap, self._end_heap, self._deadline_heap) if heap]
        self.next_due_ns = min(earliest_times, default=NEVER_NS)


def _awaited_event_kind(fault: Fault, trigger: Trigger) -> str:
    """Returns the name of the event that a trigger waits for, such as `leader-elected` or `f3:installed`."""
    if trigger.on == OWN_START_EVENT:
        return f"{fault.id}:{OWN_START_EVENT}"
    return trigger.on


def drop_references_to_removed_faults(faults: Sequence[Fault], faults_end_ns: int) -> tuple[Fault, ...]:
    """Repairs a schedule from which faults were removed, for example by shrinking, so that no fault waits for them.

    Suppose that `f3` is gone. A fault that starts "once f3 is healed", or targets the nodes of `f3`, is removed too. A
    fault that ends "once f3 is healed" stays, and ends at the time when that wait would have timed out.
    """
    remaining = list(faults)
    while True:
        fault_ids = {fault.id for fault in remaining}
        startable = [
            fault
            for fault in remaining
            if list_faults_awaited_by_trigger(fault.at) | _fault_ids_in_targets(fault) <= fault_ids
        ]
        if len(startable) == len(remaining):
            break
        remaining = startable
    schedule = []
    for fault in remaining:
        if isinstance(fault.until, Trigger) and not list_faults_awaited_by_trigger(fault.until) <= fault_ids:
            fault = msgspec.structs.replace(fault, until=min(fault.until.within or faults_end_ns, faults_end_ns))
        schedule.append(fault)
    return tuple(schedule)


def list_faults_awaited_by_trigger(fault_time: FaultTime) -> set[str]:
    """Returns the id of the fault that a trigger waits for, such as {"f3"} for `f3:healed`, or an empty set."""
    if not isinstance(fault_time, Trigger) or ":" not in fault_time.on:
        return set()
    return {fault_time.on.rpartition(":")[0]}


def _fault_ids_in_targets(fault: Fault) -> set[str]:
    """Returns the ids of the faults that targets such as `$f3` refer to."""
    return {target[1:] for target in fault.targets if target.startswith("$")}


def warn_if_trigger_delay_too_short(schedule: Sequence[Fault], event_latency_ns: int) -> str | None:
    """Returns a warning if a fault is planned too soon after an event for the harness to react in time.

    For example, a fault cannot start 0.1 ms after an election if the cluster takes 1 ms to report the election.
    """
    # The simulator reports events instantly. Local and Docker clusters take 0.5 to 1 ms at the median, and under 5 ms
    # for 99 % of events.
    late_faults = [
        fault
        for fault in schedule
        for trigger in (fault.at, fault.until)
        if isinstance(trigger, Trigger) and 0 < trigger.after < event_latency_ns
    ]
    if not late_faults:
        return None
    first, *others = late_faults
    verb = f"and {len(others)} more start" if others else "starts"
    return (
        f"{first.id} ({describe_fault(first)}) {verb} later than planned: this cluster reports an event only after"
        f" about {event_latency_ns / MILLISECOND:g} ms"
    )

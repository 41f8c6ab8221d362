"""When the faults of a schedule start and end: at their times, or at the events that their triggers wait for.

A trigger names a moment by an event: "3 ms after the second leader is elected", "once f3 has recovered", "after the 7th operation". Some
bugs are found only so, and such schedules work on another cluster, where times mean nothing. `schedule.json` keeps what was
asked, `faults.jsonl` what `actor` (the node of the event) and `$f3` (the nodes that f3 hit) became.

If the event does not come in time, the fault is *not reached*: it never starts, or ends then. A trigger acts when its event is reported: in the
simulator at the same instant, on local and Docker about 0.5 to 1 ms later (median; 99 of 100 within 5 ms). A shorter delay is warned
about. Pure: all times are nanoseconds from the start of the run.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

import msgspec

from splitbrain.harness.cluster import NANOSECONDS, Fault, FaultProgress, FaultTime, Trigger
from splitbrain.harness.faults.catalog import FAULT_TYPES, describe_fault
from splitbrain.harness.faults.description_helpers import describe_trigger
from splitbrain.harness.faults.fault_sequencer import FaultSequencer
from splitbrain.harness.faults.targets import affected_nodes, bind_trigger_targets

NEVER = 2**63 - 1
CLIENT_EVENT_KINDS = frozenset({"op-invoked", "op-ok"})
OWN_START_EVENT = "installed"
TRIGGERING_FAULT_PHASES = frozenset({"installed", "healed"})
NO_TIME_LEFT = "earlier faults and the recovery from them took longer than planned, and no time was left"


class TriggerEvent(msgspec.Struct, frozen=True):
    """The event that a trigger waited for."""

    at: int
    node: str  # whose event it was; of a fault the first node that it hit


class StartFault(msgspec.Struct, frozen=True):
    """A fault is due to start; its targets are node ids or what clusters resolve."""

    fault: Fault
    trigger_event: TriggerEvent | None = None  # None: its start is a time


class EndFault(msgspec.Struct, frozen=True):
    """A fault under way is due to end."""

    fault_id: str


class MissedFault(msgspec.Struct, frozen=True):
    """What a fault needed to start, or waited for to end, did not come in time."""

    fault_id: str
    reason: str
    is_end_trigger: bool = False


SchedulerAction = StartFault | EndFault | MissedFault


@dataclass(slots=True)
class _Wait:
    """A fault that waits for an event, to start or to end."""

    fault: Fault
    trigger: Trigger
    ends: bool
    limit: int
    fired: bool = False


@dataclass(slots=True)
class _Line:
    """Those that wait for events of one kind, and the events so far."""

    count: int = 0
    waiting: list[tuple[int, int, _Wait]] = field(default_factory=list)  # a heap: whose turn comes first


class FaultScheduler:
    """The starts and ends of the faults of one run. No trigger lets a fault start or last beyond `faults_end`."""

    def __init__(self, schedule: Sequence[Fault], faults_end_ns: int) -> None:
        self.next_due_ns = NEVER  # when `take` will next have something, as far as is known now
        self.active_faults: dict[str, Fault] = {}
        self._faults_end = faults_end_ns
        self._hit: dict[str, tuple[str, ...]] = {}  # fault -> the nodes that it hit
        self._number = 0  # of whatever was put into a heap last: the earlier goes first
        self._starts: list[tuple[int, int, Fault, TriggerEvent | None]] = []
        self._ends: list[tuple[int, str]] = []
        self._limits: list[tuple[int, int, _Wait]] = []
        self._lines: dict[tuple[str, str], _Line] = {}  # (kind of event, whose)
        for fault in schedule:
            for trigger in (fault.at, fault.until):
                if isinstance(trigger, Trigger):
                    self._lines[_kind_of(fault, trigger), trigger.node] = _Line()
        self._kinds = {kind for kind, _ in self._lines}
        self._turns = FaultSequencer()
        self._held_until = 0
        self._planned_ends: dict[str, int] = {}  # of timed faults that have started
        for fault in schedule:
            if isinstance(fault.at, Trigger):
                self._wait(fault, fault.at, ends=False)
            else:
                self._push_start(fault.at, fault, None)
        self._look_ahead()

    @property
    def awaited_event_kinds(self) -> frozenset[str]:
        """The kinds of nodes' events that somebody waits for."""
        return frozenset(kind for kind in self._kinds - CLIENT_EVENT_KINDS if ":" not in kind)

    def record_event(self, kind: str, node: str, at: int) -> None:
        """An event of a node; or of a client: of the node that it stands beside, or that answered it."""
        if kind not in self._kinds:
            return
        for whose in ("", node) if node else ("",):
            if not (line := self._lines.get((kind, whose))):
                continue
            line.count += 1
            while line.waiting and line.waiting[0][0] <= line.count:
                self._fire(heapq.heappop(line.waiting)[2], TriggerEvent(at, node))

    def record_fault_progress(self, step: FaultProgress) -> None:
        """A step of a fault: others may wait for it, and its own end."""
        if step.resolved:
            self._hit[step.fault] = affected_nodes(step.resolved)
        if step.phase in TRIGGERING_FAULT_PHASES:
            node = next(iter(self._hit.get(step.fault, ())), "")
            self.record_event(f"{step.fault}:{step.phase}", node, step.at)
        for fault in self._turns.progressed(step):
            self._push_start(self._turns.due(fault, 0) or 0, fault, None)

    def pop_due_actions(self, now: int) -> list[SchedulerAction]:
        """What is due by now, in order: starts, what was waited for in vain, ends."""
        acts: list[SchedulerAction] = []
        if now < self.next_due_ns:
            return acts
        while self._starts and self._starts[0][0] <= now:
            _, _, fault, fired = heapq.heappop(self._starts)
            due = now if fired else self._turns.due(fault, now)
            if due is not None and due > now:
                self._push_start(due, fault, None)
            elif due is not None:
                acts.append(self._start(fault, fired))
        while self._limits and self._limits[0][0] <= now:
            acts += self._give_up(heapq.heappop(self._limits)[2])
        while self._ends and self._ends[0][0] <= now:
            acts += self._end(heapq.heappop(self._ends)[1])
        self._look_ahead()
        return acts

    def suspend_schedule(self, now: int, until: int) -> None:
        """Stops the schedule's clock from `now` to `until`: timed faults that have not started yet shift by that much."""
        self._turns.postpone(max(0, until - max(now, self._held_until)))
        self._held_until = max(self._held_until, until)

    def timed_faults_due_by(self, now: int) -> list[Fault]:
        """Returns the timed faults that `take` would start now."""
        if not self._starts or self._starts[0][0] > now:
            return []
        return [
            fault
            for _, _, fault, _ in self._starts
            if isinstance(fault.at, int) and fault.at + self._turns.late[fault.family] <= now
        ]

    def is_overdue(self, fault: Fault, now: int) -> bool:
        """Returns whether an active fault has reached the time at which it was planned to end."""
        return self._planned_ends.get(fault.id, NEVER) <= now

    def prolong_fault(self, fault: Fault, until: int) -> None:
        """The end of a fault was due, and comes later: it is asked for again then."""
        self.active_faults[fault.id] = fault
        self._turns.prolonged(fault)
        self._push_end(until, fault.id)

    def end_all_faults(self, now: int) -> Iterator[SchedulerAction]:
        """The time of faults is over: nothing starts any more, and whatever is under way ends."""
        late = [fault for at, _, fault, fired in self._starts if fired is None and fault.at != at]
        for fault in (*self._turns.take_waiting(), *late):
            yield MissedFault(fault.id, NO_TIME_LEFT)
        self._starts.clear()
        while self._limits:
            limit, _, wait = heapq.heappop(self._limits)
            if limit <= now:
                yield from self._give_up(wait)
        for fault_id in list(self.active_faults):
            yield from self._end(fault_id)
        self._look_ahead()

    def _wait(self, fault: Fault, trigger: Trigger, *, ends: bool) -> None:
        line = self._lines[_kind_of(fault, trigger), trigger.node]
        limit = min(trigger.within or self._faults_end, self._faults_end)
        wait = _Wait(fault, trigger, ends, limit)
        self._number += 1
        # What happened before a fault cannot end it.
        heapq.heappush(line.waiting, (max(trigger.nth, line.count + 1), self._number, wait))
        heapq.heappush(self._limits, (limit, self._number, wait))

    def _fire(self, wait: _Wait, fired: TriggerEvent) -> None:
        due = fired.at + wait.trigger.after
        if fired.at > wait.limit or (due >= self._faults_end and not wait.ends):
            return  # too late: it is given up at its limit
        wait.fired = True
        if wait.ends:
            self._push_end(min(due, self._faults_end), wait.fault.id)
        else:
            self._push_start(due, wait.fault, fired)

    def _push_start(self, at: int, fault: Fault, fired: TriggerEvent | None) -> None:
        self._number += 1
        heapq.heappush(self._starts, (at, self._number, fault, fired))
        self.next_due_ns = min(self.next_due_ns, at)

    def _push_end(self, at: int, fault_id: str) -> None:
        heapq.heappush(self._ends, (at, fault_id))
        self.next_due_ns = min(self.next_due_ns, at)

    def _start(self, fault: Fault, fired: TriggerEvent | None) -> SchedulerAction:
        bound = bind_trigger_targets(fault, fired.node if fired else "", self._hit)
        if bound is None:
            return MissedFault(fault.id, f"nothing that {', '.join(fault.targets)} names was hit before")
        late = 0 if fired else self._turns.late[fault.family]
        # An exclusive fault decides on its own end, so only its start has to be in time.
        must_be_in_time = fault.at if FAULT_TYPES[fault.family].exclusive else fault.until
        if late and isinstance(must_be_in_time, int) and must_be_in_time + late > self._faults_end:
            return MissedFault(fault.id, NO_TIME_LEFT)
        self.active_faults[fault.id] = bound
        self._turns.started(fault)
        if isinstance(fault.until, Trigger):
            self._wait(fault, fault.until, ends=True)
        else:
            self._planned_ends[fault.id] = fault.until + late
            self._push_end(fault.until + late, fault.id)
        return StartFault(bound, fired)

    def _end(self, fault_id: str) -> list[SchedulerAction]:
        return [EndFault(fault_id)] if self.active_faults.pop(fault_id, None) else []

    def _give_up(self, wait: _Wait) -> list[SchedulerAction]:
        over = wait.ends and wait.fault.id not in self.active_faults
        if wait.fired or over:
            return []
        reason = f"{describe_trigger(wait.trigger)} did not come by {wait.limit / NANOSECONDS:g} s"
        missed = MissedFault(wait.fault.id, reason, is_end_trigger=wait.ends)
        return [missed, *self._end(wait.fault.id)] if wait.ends else [missed]

    def _look_ahead(self) -> None:
        while self._limits and self._limits[0][2].fired:
            heapq.heappop(self._limits)
        heads = [heap[0][0] for heap in (self._starts, self._ends, self._limits) if heap]
        self.next_due_ns = min(heads, default=NEVER)


def _kind_of(fault: Fault, trigger: Trigger) -> str:
    """The kind of event, where a fault's own start is one as any fault's."""
    return f"{fault.id}:{OWN_START_EVENT}" if trigger.on == OWN_START_EVENT else trigger.on


def remove_dangling_references(faults: Sequence[Fault], faults_end: int) -> tuple[Fault, ...]:
    """The same schedule without references to faults that are not in it: what waits for one of those does so in vain.

    A fault that would never start is left out, and one whose end would never come ends where it would be given up.
    """
    left = list(faults)
    while True:
        ids = {fault.id for fault in left}
        kept = [fault for fault in left if awaited_fault_ids(fault.at) | _hit_by(fault) <= ids]
        if len(kept) == len(left):
            break
        left = kept
    return tuple(
        fault
        if awaited_fault_ids(fault.until) <= ids
        else msgspec.structs.replace(fault, until=min(_limit(fault.until) or faults_end, faults_end))
        for fault in left
    )


def awaited_fault_ids(moment: FaultTime) -> set[str]:
    """The fault that a moment waits for."""
    name, colon, _ = moment.on.rpartition(":") if isinstance(moment, Trigger) else ("", "", "")
    return {name} if colon else set()


def _hit_by(fault: Fault) -> set[str]:
    """The faults whose victims it is to hit again."""
    return {target[1:] for target in fault.targets if target.startswith("$")}


def _limit(moment: FaultTime) -> int:
    return moment.within if isinstance(moment, Trigger) else moment


def trigger_latency_warning(schedule: Sequence[Fault], latency: int) -> str:
    """A sentence on triggers that ask for less time than events take to be told (ns); "" if there are none."""
    found = [
        fault
        for fault in schedule
        for trigger in (fault.at, fault.until)
        if isinstance(trigger, Trigger) and 0 < trigger.after < latency
    ]
    if not found:
        return ""
    who = f" and {len(found) - 1} more start" if len(found) > 1 else " starts"
    return (
        f"{found[0].id} ({describe_fault(found[0])}){who} later than planned: this cluster reports an event only after about"
        f" {latency / 1_000_000:g} ms"
    )

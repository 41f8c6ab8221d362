"""Finds the *delays*: the recoveries from a restart or heal that took longer than the timeout.

A store that is late after one fault may be well by the end of the run, so the final reads alone would let it pass.
There are four sources: the slumps of the load, the requests that the store has held (`pauses.py`), the rounds of final
reads, and the time until a restarted node opened its port, in which clients may send nothing. Each gives a lower bound.
Only calm time counts (`harness/record/calm_periods.py`), since a correct store may wait for a peer that is down.

For example, a fault is healed at 20 s, the timeout is 10 s, and a client writes once a second:

| the writes that fail | the delay |
|---|---|
| all from 20 s to 34 s | at least 14 s |
| all but one from 20 s to 50 s | at least 30 s: one answer is no recovery |
| none, but those sent at 20 s succeed only at 34 s | 14 s |
| those from 20 s to 24 s, and one at 34 s | none: the store was back in time, and one failure is no outage |
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import groupby
from statistics import median
from typing import NamedTuple

from splitbrain.harness.analysis.outages import Extent, Outage
from splitbrain.harness.analysis.pauses import MIN_HELD_SHARE, iter_pauses
from splitbrain.harness.analysis.service import Reply, ServiceLog, find_longest_gap
from splitbrain.harness.analysis.slumps import (
    SUSPICIOUS_CHANCE,
    Share,
    Slump,
    SlumpDetector,
    describe_most_frequent_error,
    may_be_conflicts,
)
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.calm_periods import find_longest_calm, list_calm_periods
from splitbrain.harness.record.run_log import ADVICE_RECOVERY_TIMEOUT, RunLog
from splitbrain.harness.util.units import NEVER_NS, SECOND

SLOW_RULE = "slow"
# With this evidence, a fault has waited for nothing but its nodes' ports.
PORT_EVIDENCE = frozenset({"listening", "pids_listening", "silent"})
MIN_CALM_SHARE = 2 / 3  # of a wait that a fault has given up
MAX_SHARE_IN_OUTAGE = 1 / 2  # of the usual answers
MAX_SHARE_UNDER_CONTENTION = 1 / 5  # Contention comes and goes with the load, but each conflict has a winner.


class FaultRecovery(NamedTuple):
    """The wait from a fault's heal until its recovery was confirmed, or the wait was given up."""

    fault: Fault
    heal: FaultProgress
    end: FaultProgress
    calm: tuple[int, int]  # its longest part without another fault

    @property
    def calm_ns(self) -> int:
        return self.calm[1] - self.calm[0]

    @property
    def waited_ns(self) -> int:
        return max(1, self.end.at - self.heal.at)

    @property
    def awaits_ports(self) -> bool:
        return not PORT_EVIDENCE.isdisjoint(self.end.evidence)

    @property
    def reason(self) -> str:
        return str(self.end.evidence.get("reason", ""))


def list_unconfirmed_recoveries(log: RunLog) -> list[FaultRecovery]:
    return [each for each in _iter_fault_recoveries(log) if each.end.phase == FaultPhase.HEAL_UNCONFIRMED]


def check_recoveries(log: RunLog, slumps: SlumpDetector) -> Iterator[Outage]:
    yield from _iter_late_ports(log)
    for slump in slumps.list_ended_slumps():
        yield from _iter_late_parts(log, slump, has_ended=True)
    for slump in slumps.list_open_slumps():
        yield from _iter_late_parts(log, slump, has_ended=False)
    yield from _iter_hangs(log, slumps.service)
    if (length_ns := log.recovery.outage_ns.get("reads", 0)) > log.max_outage_ns:
        yield _make_delay(log, "reads failed", (log.recovery.start_ns, log.recovery.start_ns + length_ns))


def has_recovered_late(log: RunLog, slumps: SlumpDetector) -> bool:
    """Also true if some slump or stuck key has not ended."""
    has_slump = any(slump.goes_on for slump in slumps.list_open_slumps())
    return has_slump or bool(slumps.list_stuck_keys() or any(check_recoveries(log, slumps)))


def _make_delay(
    log: RunLog, subject: str, period: tuple[int, int], nodes: Sequence[str] = (), details: Sequence[str] = ()
) -> Outage:
    start_ns, end_ns = period
    limit = "its adapter allows" if log.recovery.declared_timeout_seconds else "the default timeout is"
    lines = [
        f"{subject} for at least {(end_ns - start_ns) / SECOND:.1f} s, from {start_ns / SECOND:.1f} s on",
        *details,
        f"{limit} {log.max_outage_ns / SECOND:.3g} s; {ADVICE_RECOVERY_TIMEOUT}",
    ]
    node = nodes[0] if len(nodes) == 1 else ""
    finding = Finding(
        Outcome.VIOLATION, Check.LIVENESS, SLOW_RULE, node=node, evidence="\n".join(lines), window_ns=period
    )
    return Outage(finding, Extent.READS, *period, start_ns, log.max_outage_ns, has_ended=True, nodes=tuple(nodes))


def _iter_fault_recoveries(log: RunLog) -> Iterator[FaultRecovery]:
    heals = {step.fault: step for step in log.faults.steps if step.phase == FaultPhase.HEALED}
    for end in log.faults.steps:
        heal = heals.get(end.fault, end)
        is_late = end.phase == FaultPhase.HEAL_CONFIRMED and end.at - heal.at > log.max_outage_ns
        if is_late or end.phase == FaultPhase.HEAL_UNCONFIRMED:
            calm = find_longest_calm(log, heal.at, end.at, end.fault)
            yield FaultRecovery(log.fault_by_id(end.fault), heal, end, calm)


def _iter_late_ports(log: RunLog) -> Iterator[Outage]:
    for recovery in _iter_fault_recoveries(log):
        nodes, has_ended = recovery.end.resolved.get("nodes", ()), recovery.end.phase == FaultPhase.HEAL_CONFIRMED
        allowed_ns = min(log.max_outage_ns, NEVER_NS if has_ended else round(MIN_CALM_SHARE * recovery.waited_ns))
        if recovery.awaits_ports and recovery.calm_ns > allowed_ns:
            subject = f"after {recovery.fault.id}, {nodes[0] if len(nodes) == 1 else 'a node'} accepted no connection"
            delay = _make_delay(log, subject, recovery.calm, nodes)
            yield replace(delay, extent=Extent.PORT, allowed_ns=allowed_ns, has_ended=has_ended)


def _iter_hangs(log: RunLog, service: ServiceLog) -> Iterator[Outage]:
    """A store that takes so long for most requests is only slow."""
    min_held_ns = MIN_HELD_SHARE * log.max_outage_ns
    if service.longest_answer_ns < min_held_ns:
        return
    for is_read in (False, True):
        answers = [each for each in service.select(is_read=is_read) if each.error is None]
        if not answers or median(each.completed_ns - each.invoked_ns for each in answers) >= min_held_ns:
            continue
        for period in list_calm_periods(log):
            times = period.restart_ns, period.end_ns
            replies = service.select_between(*times)
            requests = [each for each in replies if (each.kind.is_read if is_read else each.kind.proves_updates)]
            for pause in iter_pauses(requests, replies, times, log.max_outage_ns, service.idle_ends_ns):
                if pause.is_hang and pause.end_ns - pause.asked_ns > log.max_outage_ns:
                    subject = f"{'reads' if is_read else 'updates'} hung"
                    delay = _make_delay(
                        log, subject, (pause.asked_ns, pause.end_ns), details=[pause.describe_requests()]
                    )
                    yield replace(delay, extent=Extent.READS if is_read else Extent.UPDATES)


def _iter_late_parts(log: RunLog, slump: Slump, *, has_ended: bool) -> Iterator[Outage]:
    """Judges each calm period of a slump by itself."""
    operations, node = slump.service.operations, slump.service.node
    for index, (period, group) in enumerate(groupby(slump.replies, key=lambda reply: reply.period)):
        assert period
        replies = sorted(group, key=lambda reply: reply.invoked_ns)
        has_answered_first = index == 0 and slump.last_answer_ns >= period.start_ns
        # If the store had served in this period, the outage began with its first failure, and not with the heal.
        first_ns = next((reply.invoked_ns for reply in replies if reply.error is not None), 0)
        # If no client has asked in time, as between quiet steps, the store may have been ready all along.
        was_unasked = replies[0].invoked_ns > period.restart_ns + log.max_outage_ns
        start_ns = max(period.restart_ns, first_ns if has_answered_first or was_unasked else 0)
        find_late = partial(_find_late_time, log, slump, start_ns)
        if not (late := find_late(replies)):
            continue
        shown = [reply for reply in replies if late[0] <= reply.invoked_ns <= late[1]]
        details = [describe_most_frequent_error(shown)]
        if replies[-1].error and period.end_ns < NEVER_NS:
            details.append("it had not ended when the next fault began, so that may be what ended it")
        subject = f"{operations} failed at {node}" if node else f"{operations} failed"
        yield replace(
            _make_delay(log, subject, late, [node] if node else [], details),
            extent=Extent.SERVICE,
            has_ended=has_ended,
            replies=shown,
            is_shown_by=lambda rest, find_late=find_late: bool(find_late(rest)),  # type: ignore[misc]
            slump=slump,
        )


def _find_late_time(log: RunLog, slump: Slump, start_ns: int, replies: Sequence[Reply]) -> tuple[int, int] | None:
    """Returns for how long too few requests were answered, or else none was. A stray failure does not prolong that."""
    late = [reply for reply in replies if reply.invoked_ns > start_ns + log.max_outage_ns]
    while late and late[-1].error is None:
        late.pop()
    share = Share.of(late)
    max_share = MAX_SHARE_UNDER_CONTENTION if may_be_conflicts(late) else MAX_SHARE_IN_OUTAGE
    if late and share.fraction < max_share * slump.usual.fraction and share.is_below(slump.usual):
        return start_ns, late[-1].invoked_ns
    gap = find_longest_gap(replies, start_ns)
    # Without any answer in between, few failures are evidence too.
    has_all = gap.failure_count == sum(reply.error is not None for reply in replies)
    is_outage = has_all and Share(0, gap.failure_count).is_below(slump.usual, SUSPICIOUS_CHANCE)
    return (gap.start_ns, gap.end_ns) if gap.length_ns > log.max_outage_ns and (is_outage or gap.is_hang) else None

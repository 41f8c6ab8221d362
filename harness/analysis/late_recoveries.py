"""Measures how long a store took to recover from each restart or heal. `liveness.py` judges the times.

There are three sources, since clients send nothing while the loop waits for a node: the slumps of the load, the rounds
of final reads, and the time until a restarted node opened its port. Each gives a lower bound.

A store that is late after one fault may be well by the end of the run, so the final reads alone would let it pass. A
*delay* is a recovery that took longer than the timeout. Only calm time counts (`harness/record/calm_periods.py`),
since a correct store may wait for a peer that another fault keeps down.

For example, a fault is healed at 20 s, the timeout is 10 s, and a client writes once a second:

| the writes that fail | the delay |
|---|---|
| all from 20 s to 34 s | at least 14 s |
| those from 20 s to 24 s, and one at 34 s | none: the store was back in time, and one failure is no outage |

The machine may give a delay an *excuse* or a *doubt* (`slowdowns.py`). With an excuse it is no failure, but the run
cannot pass. With a doubt it is an unexplained failure.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby
from typing import NamedTuple

from splitbrain.harness.analysis.pass_criteria import PassCriterion
from splitbrain.harness.analysis.slowdowns import (
    discount_machine,
    doubt_delay,
    explain_delay,
    measure_idle_ns,
    measure_stall_ns,
)
from splitbrain.harness.analysis.slumps import (
    CHANCE,
    SUSPICIOUS_CHANCE,
    Share,
    Slump,
    SlumpDetector,
    describe_most_frequent_error,
    is_slowness,
    may_be_conflicts,
)
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.record.calm_periods import find_longest_calm
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import NEVER_NS, SECOND

# With this evidence, a fault has waited for nothing but its nodes' ports.
PORT_EVIDENCE = frozenset({"listening", "pids_listening", "silent"})
MIN_FAIR_SHARE = 2 / 3
MAX_SHARE_IN_OUTAGE = 1 / 2  # of the usual answers
MAX_SHARE_UNDER_CONTENTION = 1 / 5  # Contention comes and goes with the load, but each conflict has a winner.


class Delay(NamedTuple):
    subject: str  # such as "register write operations failed"
    start_ns: int
    length_ns: int
    node: str = ""
    starting_nodes: tuple[str, ...] = ()  # if it is the time until these had opened their ports
    details: tuple[str, ...] = ()
    excuse: str | None = None  # how the machine explains it
    doubt: str | None = None  # why the store may be right all the same
    has_ended: bool = True  # False if the store was not seen to recover
    may_start_later: bool = False  # if only its length was recorded

    def describe(self) -> str:
        return f"{self.subject} for at least {self.length_ns / SECOND:.1f} s, from {self.start_ns / SECOND:.1f} s on"


class FaultRecovery(NamedTuple):
    """The wait from a fault's heal until its recovery was confirmed, or the wait was given up."""

    fault: Fault
    heal: FaultProgress
    end: FaultProgress
    calm_start_ns: int
    calm_ns: int
    fair_share: float  # of that wait; other faults and the machine have taken the rest

    @property
    def awaits_ports(self) -> bool:
        return not PORT_EVIDENCE.isdisjoint(self.end.evidence)

    @property
    def reason(self) -> str:
        return str(self.end.evidence.get("reason", ""))


def list_unconfirmed_recoveries(log: RunLog) -> list[FaultRecovery]:
    return [each for each in _iter_fault_recoveries(log) if each.end.phase == FaultPhase.HEAL_UNCONFIRMED]


def list_late_recoveries(log: RunLog, slumps: SlumpDetector) -> list[Delay]:
    delays = list(_iter_late_ports(log))
    for slump in slumps.list_ended_slumps():
        delays += _iter_late_parts(log, slump)
    for slump in slumps.list_open_slumps():
        delays += (delay._replace(has_ended=False) for delay in _iter_late_parts(log, slump))
    if (length_ns := log.recovery.outage_ns.get("reads", 0)) > log.max_outage_ns:
        delays.append(Delay("reads failed", log.recovery.start_ns, length_ns, may_start_later=True))
    return [_add_excuse(log, delay) for delay in delays]


def evaluate_recovery_times(log: RunLog, slumps: SlumpDetector) -> Iterator[PassCriterion]:
    """A store that was late on a busy machine is not to blame, but has not earned a pass."""
    if excused := [delay for delay in list_late_recoveries(log, slumps) if delay.excuse]:
        delay = max(excused, key=lambda each: each.length_ns)
        required, advice = (
            f"at most {log.max_outage_ns / SECOND:.3g} s",
            f"{delay.excuse}: run again when it is less busy",
        )
        yield PassCriterion("recovery in time", required, f"that {delay.describe()}", met=False, advice=advice)


def has_recovered_late(log: RunLog, slumps: SlumpDetector) -> bool:
    """Also true if some slump or stuck key has not ended."""
    has_slump = any(slump.goes_on for slump in slumps.list_open_slumps())
    return has_slump or bool(slumps.list_stuck_keys() or list_late_recoveries(log, slumps))


def _add_excuse(log: RunLog, delay: Delay) -> Delay:
    if delay.length_ns <= log.max_outage_ns:  # A fault has given up its wait, and `fair_share` has judged the machine.
        return delay
    period = delay.start_ns, delay.start_ns + delay.length_ns
    stall_ns = measure_stall_ns(log, delay.start_ns, NEVER_NS if delay.may_start_later else period[1])
    if not (excuse := explain_delay(log, *period, log.max_outage_ns, stall_ns)):
        return delay._replace(doubt=delay.doubt or doubt_delay(log, *period, log.max_outage_ns))
    # A busy machine slows down only a node that is working. One that sleeps would have been late on any machine.
    idle_ns = min((measure_idle_ns(log, node, *period) for node in delay.starting_nodes), default=0)
    if idle_ns > log.max_outage_ns and not stall_ns:
        return delay._replace(doubt=f"{excuse}, although the store was idle for {idle_ns / SECOND:.0f} s of that time")
    return delay._replace(excuse=excuse)


def _iter_fault_recoveries(log: RunLog) -> Iterator[FaultRecovery]:
    heals = {step.fault: step for step in log.faults.steps if step.phase == FaultPhase.HEALED}
    for end in log.faults.steps:
        heal = heals.get(end.fault, end)
        is_late = end.phase == FaultPhase.HEAL_CONFIRMED and end.at - heal.at > log.max_outage_ns
        if is_late or end.phase == FaultPhase.HEAL_UNCONFIRMED:
            since_ns, until_ns = find_longest_calm(log, heal.at, end.at, end.fault)
            calm_ns, waited_ns = until_ns - since_ns, end.at - heal.at
            fair_share = discount_machine(log, heal.at, end.at, calm_ns) / max(1, waited_ns)
            yield FaultRecovery(log.fault_by_id(end.fault), heal, end, since_ns, calm_ns, fair_share)


def _iter_late_ports(log: RunLog) -> Iterator[Delay]:
    for recovery in _iter_fault_recoveries(log):
        nodes = recovery.end.resolved.get("nodes", ())
        has_given_up = recovery.end.phase == FaultPhase.HEAL_UNCONFIRMED and recovery.fair_share > MIN_FAIR_SHARE
        is_late = has_given_up or recovery.calm_ns > log.max_outage_ns
        if is_late and recovery.awaits_ports and find_corrupted_nodes(log, recovery.end.at).isdisjoint(nodes):
            node = nodes[0] if len(nodes) == 1 else ""
            subject = f"after {recovery.fault.id}, {node or 'a node'} accepted no connection"
            has_ended = recovery.end.phase == FaultPhase.HEAL_CONFIRMED
            yield Delay(subject, recovery.calm_start_ns, recovery.calm_ns, node, tuple(nodes), has_ended=has_ended)


def _iter_late_parts(log: RunLog, slump: Slump) -> Iterator[Delay]:
    """Judges each calm period of a slump by itself. A stray failure near the end does not prolong it."""
    operations, node = slump.service.operations, slump.service.node
    for index, (period, group) in enumerate(groupby(slump.replies, key=lambda reply: reply.period)):
        replies = list(group)
        has_answered_first = index == 0 and slump.last_answer_ns >= period.start_ns
        # If the store had served in this period, the outage began with its first failure, and not with the heal.
        start_ns = max(period.restart_ns, replies[0].invoked_ns if has_answered_first else 0)
        late = [reply for reply in replies if reply.invoked_ns > start_ns + log.max_outage_ns]
        while late and late[-1].error is None:
            late.pop()
        if not late or is_slowness(late):  # No guarantee limits latency.
            continue
        # Without any answer in between, the early failures are evidence too.
        outage = [reply for reply in replies if reply.invoked_ns <= late[-1].invoked_ns]
        judged, chance = (late, CHANCE) if Share.of(outage).answered else (outage, SUSPICIOUS_CHANCE)
        share = Share.of(judged)
        max_share = MAX_SHARE_UNDER_CONTENTION if may_be_conflicts(judged) else MAX_SHARE_IN_OUTAGE
        if share.fraction < max_share * slump.usual.fraction and share.is_below(slump.usual, chance):
            subject = f"{operations} failed at {node}" if node else f"{operations} failed"
            details = [describe_most_frequent_error(reply.error for reply in late)]
            if replies[-1].error and period.end_ns < NEVER_NS:
                details.append("it had not ended when the next fault began, so that may be what ended it")
            length_ns, doubt = late[-1].invoked_ns - start_ns, slump.find_doubt(judged, chance)
            yield Delay(subject, start_ns, length_ns, node, details=tuple(details), doubt=doubt)

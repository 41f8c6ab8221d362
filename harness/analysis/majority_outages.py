"""Finds the outages during faults that have left a majority up and fully connected (`majorities.py`).

A pause (`pauses.py`) of the updates is an *outage* if the majority's own clients have gone unserved at the majority's
nodes for longer than the recovery timeout. The same goes for the reads at one of those nodes, if all nodes once served
reads at the same time.

| signature | what was not served |
|---|---|
| `liveness/outage/without-leader`, `without-follower`, `without-node` | updates |
| `liveness/outage/hung-disk`, `liveness/outage/deaf-leader` | updates, under a sick leader |
| `liveness/outage/reads` | the reads at one node, although updates succeeded |
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain
from operator import attrgetter

from splitbrain.harness.analysis.majorities import (
    MajorityPeriod,
    Stretch,
    list_majority_periods,
    list_stretches,
    name_absence,
)
from splitbrain.harness.analysis.obligations import Obligation, Stake, find_obligation
from splitbrain.harness.analysis.outages import Absence, Extent, Outage
from splitbrain.harness.analysis.pauses import Pause, iter_pauses
from splitbrain.harness.analysis.service import Reply, Service, ServiceLog
from splitbrain.harness.analysis.slumps import SlumpDetector
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.faults.compound.catalog import COMPOUND_FAULTS
from splitbrain.harness.faults.step import RECORDING_DELAY_NS
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.calm_periods import list_calm_periods
from splitbrain.harness.record.run_log import ADVICE_RECOVERY_TIMEOUT, RunLog
from splitbrain.harness.util.units import NEVER_NS, SECOND

OUTAGE_RULE = "outage"
READS_PART = "reads"
# A sharded store fails the keys of the node that is out, and a load has few keys at a time.
MIN_FAILED_KEYS = 5


class MajorityService:
    """How the store has served in each period of a run."""

    def __init__(self, log: RunLog, service: ServiceLog) -> None:
        self.periods = [] if log.capabilities.is_deterministic else list_majority_periods(log)
        self._log, self._service = log, service
        self._homes = list(map(log.plan.topology.home_node_of, range(log.plan.concurrency)))  # by worker
        self._pauses: dict[tuple[int, str], list[Pause]] = {}  # by the start of the period, and the node
        self._served_keys: dict[str, set[str]] = defaultdict(set)  # by absence
        for period in self.periods:
            if period.is_clean and (keys := self._list_served_keys(period)):
                self._served_keys[name_absence(log, period)].update(keys)

    @property
    def served_absences(self) -> list[str]:
        return sorted(self._served_keys)

    def measure_longest_pause_seconds(self) -> float | None:
        """Unlike an outage, this pause goes on when the majority changes. Returns None if no fault has left one."""
        if not self.periods:
            return None
        stretches = list_stretches(self._log, self.periods)
        pauses = chain(map(self.find_longest_pause, self.periods), *map(self._iter_pauses_across, stretches))
        return round(max(pause.length_ns for pause in pauses) / SECOND, 1)

    def _iter_pauses_across(self, stretch: Stretch) -> Iterator[Pause]:
        periods, timeout_ns = stretch.periods, self._log.max_outage_ns
        updates = {id(each): each for period in periods for each in self._select(period, "") if not each.is_final}
        start_ns, end_ns = periods[0].start_ns, periods[-1].end_ns
        if stretch.follows_restart:  # Until the first success, its nodes may still be starting.
            start_ns = min((each.completed_ns for each in updates.values() if each.error is None), default=end_ns)
        if start_ns < end_ns:
            yield from iter_pauses(updates.values(), (), (start_ns, end_ns), timeout_ns, self._service.idle_ends_ns)

    def has_served_without(self, period: MajorityPeriod, failures: Iterable[Reply]) -> bool:
        """Returns whether it has been seen to serve such updates while the same nodes were out, in the same parts."""
        absence, keys = name_absence(self._log, period), {key for reply in failures for key in reply.keys}
        is_seen = absence in self._served_keys or absence in self._log.expected.served_absences
        return is_seen and (len(keys) >= MIN_FAILED_KEYS or not keys.isdisjoint(self._served_keys.get(absence, ())))

    def find_longest_pause(self, period: MajorityPeriod, node: str = "") -> Pause:
        """That of the updates, or of the reads at this node."""
        return max(self._list_pauses(period, node), key=attrgetter("length_ns"))

    def find_longest_unserved(self, period: MajorityPeriod, node: str = "") -> Pause:
        """The longest pause may prove less than a shorter one."""
        return max(self._list_pauses(period, node), key=attrgetter("unserved_ns", "length_ns"))

    def has_served_updates(self, period: MajorityPeriod, start_ns: int, end_ns: int) -> bool:
        return any(each.is_ok and start_ns < each.completed_ns < end_ns for each in self._select(period, ""))

    def list_readers(self, period: MajorityPeriod) -> list[str]:
        readers = (Service(is_read=True, node=node) for node in sorted(period.majority))
        return [reader.node for reader in readers if self._service.has_served_jointly(reader)]

    def _list_pauses(self, period: MajorityPeriod, node: str) -> list[Pause]:
        """Returns those that outlast the recovery timeout, or else the longest."""
        if (key := (period.start_ns, node)) not in self._pauses:
            service, times, timeout_ns = self._service, (period.start_ns, period.end_ns), self._log.max_outage_ns
            inside = (each for each in service.select_between(*times) if self._is_inside(period, each))
            others = (each for each in inside if node in {"", each.node})
            pauses = list(iter_pauses(self._select(period, node), others, times, timeout_ns, service.idle_ends_ns))
            long = [each for each in pauses if each.length_ns > timeout_ns]
            self._pauses[key] = long or [max(pauses, key=attrgetter("length_ns"))]
        return self._pauses[key]

    def _select(self, period: MajorityPeriod, node: str) -> Iterator[Reply]:
        """Any success ends a pause, but only the majority's own clients and nodes can show one."""
        for reply in self._service.select_between(period.start_ns, period.end_ns):
            if node:
                requests = [each for each in reply.at_nodes if each.node == node and reply.kind.is_read]
            else:
                requests = [reply] if reply.kind.proves_updates and (reply.is_ok or reply.error is not None) else []
            is_timely = period.start_ns <= reply.invoked_ns and reply.completed_ns <= period.end_ns
            yield from (
                each for each in requests if (is_timely and each.error is None) or self._is_inside(period, each)
            )

    def _is_inside(self, period: MajorityPeriod, reply: Reply) -> bool:
        is_at_majority = any(each.node in period.majority for each in reply.at_nodes)
        return is_at_majority and self._homes[reply.worker] in period.majority

    def _list_served_keys(self, period: MajorityPeriod) -> list[str]:
        """A fault acts a little after its recorded start, and ends a little before its recorded end."""
        start_ns, end_ns = period.start_ns + RECORDING_DELAY_NS, period.end_ns - RECORDING_DELAY_NS
        served = [
            reply
            for reply in self._service.select_between(start_ns, end_ns)
            if start_ns <= reply.invoked_ns and reply.completed_ns <= end_ns
            if reply.kind.proves_updates and reply.is_ok and reply.node in period.majority
        ]
        if not served or (not (pause := self.find_longest_pause(period)).has_ended and pause.unserved_ns):
            return []
        return [key for reply in served for key in reply.keys]


def find_open_obligation(log: RunLog, slumps: SlumpDetector) -> tuple[Obligation, int]:
    """Returns what the store owes at this moment of a run in progress, and from when its time counts."""
    slumps.take_batch()
    served = MajorityService(log, slumps.service)
    period = next((each for each in served.periods if each.end_ns == NEVER_NS), None)
    if period is None:
        calm = next((each for each in list_calm_periods(log) if each.end_ns == NEVER_NS), None)
        return (Obligation(Stake.RECOVERY), calm.restart_ns) if calm else (Obligation(Stake.NOT_JUDGED), 0)
    pauses = [served.find_longest_pause(period, node) for node in ("", *served.list_readers(period))]
    was_served = served.has_served_without(period, [reply for pause in pauses for reply in pause.failures])
    return find_obligation(log, period, was_served=was_served), period.start_ns


def check_majorities(log: RunLog, served: MajorityService) -> Iterator[Outage]:
    for period in served.periods:
        if period.end_ns - period.start_ns <= log.max_outage_ns:
            continue
        updates = served.find_longest_unserved(period)
        if updates.unserved_ns > log.max_outage_ns:
            yield _make_outage(log, served, period, updates)
            continue
        for node in served.list_readers(period):
            if (reads := served.find_longest_unserved(period, node)).unserved_ns <= log.max_outage_ns:
                continue
            # A check sends its first update only once the reads have been failing for a while.
            if updates.unserved_ns and not served.has_served_updates(period, *reads.unserved):
                yield _make_outage(log, served, period, reads)
                break
            yield _make_outage(log, served, period, reads, node)


def _make_outage(log: RunLog, served: MajorityService, period: MajorityPeriod, pause: Pause, node: str = "") -> Outage:
    absence, (start_ns, end_ns) = name_absence(log, period), pause.unserved
    first_out, condition = absence.partition(" ")[0], period.describe()
    part = f"without-{next(name for name in ('leader', 'follower', 'node') if f' {name}' in absence)}"
    if period.sick_fault:
        part, condition = period.sick_fault.kind, COMPOUND_FAULTS[period.sick_fault.kind].sickness.format(first_out)
    subject = f"{node} served no read" if node else "no update succeeded"
    lines = [
        f"{subject} for {pause.unserved_ns / SECOND:.0f} s while {condition}",
        f"{', '.join(sorted(period.majority))} were up and connected",
        f"the recovery timeout is {log.max_outage_ns / SECOND:.3g} s",
        pause.describe_requests(),
        ADVICE_RECOVERY_TIMEOUT,
    ]
    finding = Finding(
        Outcome.VIOLATION,
        Check.LIVENESS,
        OUTAGE_RULE,
        READS_PART if node else part,
        node=node or (first_out if period.sick_fault else ""),
        evidence="\n".join(lines),
        at_ns=end_ns,
    )
    was_served = served.has_served_without(period, [*pause.failures, *pause.held])
    return Outage(
        finding,
        Extent.READS if node else Extent.UPDATES,
        start_ns,
        end_ns,
        start_ns,
        log.max_outage_ns,
        has_ended=True,
        nodes=(node,) if node else (),
        replies=pause.failures,
        absence=Absence(period, pause.has_ended, find_obligation(log, period, was_served=was_served)),
    )

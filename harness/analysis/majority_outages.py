"""Finds the outages during faults that have left a majority up and fully connected (`majorities.py`).

A *pause* lasts from the first update that is sent after a success until the next success, at any node. It is an
*outage* if the majority's own clients have kept failing at the majority's nodes for longer than the recovery timeout.
The same goes for the reads at one of those nodes, if all nodes once served reads at the same time.

| signature | what was not served |
|---|---|
| `liveness/outage/without-leader`, `without-follower`, `without-node` | updates |
| `liveness/outage/hung-disk`, `liveness/outage/deaf-leader` | updates, under a sick leader |
| `liveness/outage/reads` | the reads at one node, although updates succeeded |
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from operator import attrgetter
from typing import NamedTuple

from splitbrain.harness.analysis.majorities import MajorityPeriod, list_majority_periods, name_absence
from splitbrain.harness.analysis.outages import Absence, Extent, Outage
from splitbrain.harness.analysis.service import Reply, Service, ServiceLog
from splitbrain.harness.analysis.slumps import describe_most_frequent_error
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.faults.compound.catalog import COMPOUND_FAULTS
from splitbrain.harness.faults.step import RECORDING_DELAY_NS
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import ADVICE_RECOVERY_TIMEOUT, RunLog
from splitbrain.harness.util.units import SECOND

OUTAGE_RULE = "outage"
MIN_FAILURES = 3  # Clients with long timeouts send few requests.
# A sharded store fails the keys of the node that is out, and a load has few keys at a time.
MIN_FAILED_KEYS = 5


class Pause(NamedTuple):
    start_ns: int
    end_ns: int
    failures: Sequence[Reply]  # in the order of their invocations
    has_ended: bool  # with a success, and not with its period

    @property
    def length_ns(self) -> int:
        return self.end_ns - self.start_ns

    @property
    def failing_ns(self) -> int:
        """A failure shows only that the store did not serve when it was sent."""
        return self.failures[-1].invoked_ns - self.failures[0].invoked_ns if len(self.failures) >= MIN_FAILURES else 0


class MajorityService:
    """How the store has served in each period of a run."""

    def __init__(self, log: RunLog, service: ServiceLog) -> None:
        self.periods = [] if log.capabilities.is_deterministic else list_majority_periods(log)
        self._log, self._service = log, service
        self._served_keys: dict[str, set[str]] = defaultdict(set)  # by absence
        for period in self.periods:
            if period.is_clean and (keys := self._list_served_keys(period)):
                self._served_keys[name_absence(log, period)].update(keys)

    @property
    def served_absences(self) -> list[str]:
        return sorted(self._served_keys)

    def measure_longest_pause_seconds(self) -> float | None:
        """Returns None if no fault has left a majority."""
        pauses = map(self.find_longest_pause, self.periods)
        return max((round(pause.length_ns / SECOND, 1) for pause in pauses), default=None)

    def has_served_without(self, period: MajorityPeriod, failures: Iterable[Reply]) -> bool:
        """Returns whether it has been seen to serve such updates while the same nodes were out, in the same parts."""
        absence, keys = name_absence(self._log, period), {key for reply in failures for key in reply.keys}
        is_seen = absence in self._served_keys or absence in self._log.expected.served_absences
        return is_seen and (len(keys) >= MIN_FAILED_KEYS or not keys.isdisjoint(self._served_keys.get(absence, ())))

    def find_longest_pause(self, period: MajorityPeriod, node: str = "") -> Pause:
        """That of the updates, or of the reads at this node."""
        clients = self._log.plan.topology.client_nodes
        requests: list[Reply] = []
        for reply in self._select(period):
            is_inside = clients[reply.worker % len(clients)] in period.majority
            if node and reply.kind.is_read:
                own = (each for each in reply.at_nodes if each.node == node)
                requests += (each for each in own if is_inside or each.error is None)
            elif not node and reply.kind.proves_updates:
                has_failed = reply.error is not None and any(each.node in period.majority for each in reply.at_nodes)
                requests += [reply] if reply.is_ok or (is_inside and has_failed) else []
        return max(_iter_pauses(requests), key=attrgetter("length_ns"))

    def list_readers(self, period: MajorityPeriod) -> list[str]:
        readers = (Service(is_read=True, node=node) for node in sorted(period.majority))
        return [reader.node for reader in readers if self._service.has_served_jointly(reader)]

    def _select(self, period: MajorityPeriod) -> list[Reply]:
        replies, key = self._service.replies, attrgetter("completed_ns")
        completed = replies[
            bisect_left(replies, period.start_ns, key=key) : bisect_right(replies, period.end_ns, key=key)
        ]
        return [reply for reply in completed if reply.invoked_ns >= period.start_ns]

    def _list_served_keys(self, period: MajorityPeriod) -> list[str]:
        """A fault acts a little after its recorded start, and ends a little before its recorded end."""
        inner = period._replace(
            start_ns=period.start_ns + RECORDING_DELAY_NS, end_ns=period.end_ns - RECORDING_DELAY_NS
        )
        updates = [reply for reply in self._select(inner) if reply.kind.proves_updates]
        served = [reply for reply in updates if reply.is_ok and reply.node in period.majority]
        if not served or (not (pause := self.find_longest_pause(period)).has_ended and pause.failing_ns):
            return []
        return [key for reply in served for key in reply.keys]


def _iter_pauses(requests: Sequence[Reply]) -> Iterator[Pause]:
    """Takes successes and failures. Yields at least one pause, which may be empty."""
    moments = [(each.invoked_ns, False, each) for each in requests]
    moments += [(each.completed_ns, True, each) for each in requests if each.error is None]
    waiting: list[Reply] = []
    for at_ns, is_success, request in sorted(moments, key=lambda moment: moment[:2]):
        if not is_success:
            waiting.append(request)
        elif waiting:
            yield Pause(waiting[0].invoked_ns, at_ns, [each for each in waiting if each.error], has_ended=True)
            waiting = []
    end_ns = max((each.completed_ns for each in waiting), default=0)
    yield Pause(waiting[0].invoked_ns if waiting else 0, end_ns, waiting, has_ended=not waiting)


def check_majorities(log: RunLog, served: MajorityService) -> Iterator[Outage]:
    for period in served.periods:
        if period.end_ns - period.start_ns <= log.max_outage_ns:
            continue
        if (pause := served.find_longest_pause(period)).failing_ns > log.max_outage_ns:
            yield _make_outage(log, served, period, pause)
            continue
        for node in served.list_readers(period):
            if (pause := served.find_longest_pause(period, node)).failing_ns > log.max_outage_ns:
                yield _make_outage(log, served, period, pause, node)


def _make_outage(log: RunLog, served: MajorityService, period: MajorityPeriod, pause: Pause, node: str = "") -> Outage:
    absence, end_ns = name_absence(log, period), pause.failures[-1].invoked_ns
    first_out, condition = absence.partition(" ")[0], period.describe()
    part = f"without-{next(name for name in ('leader', 'follower', 'node') if f' {name}' in absence)}"
    if period.sick_fault:
        part, condition = period.sick_fault.kind, COMPOUND_FAULTS[period.sick_fault.kind].sickness.format(first_out)
    subject = f"{node} served no read" if node else "no update succeeded"
    lines = [
        f"{subject} for {pause.failing_ns / SECOND:.0f} s while {condition}",
        f"{', '.join(sorted(period.majority))} were up and connected",
        describe_most_frequent_error(pause.failures),
        ADVICE_RECOVERY_TIMEOUT,
    ]
    finding = Finding(
        Outcome.VIOLATION,
        Check.LIVENESS,
        OUTAGE_RULE,
        "reads" if node else part,
        node=node or (first_out if period.sick_fault else ""),
        evidence="\n".join(lines),
        at_ns=end_ns,
    )
    start_ns = pause.failures[0].invoked_ns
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
        absence=Absence(period, pause.has_ended, served.has_served_without(period, pause.failures)),
    )

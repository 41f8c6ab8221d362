"""Measures how a store has served while faults left a majority up and fully connected (`majorities.py`).

Only the majority's own clients and nodes can show a pause (`pauses.py`) or a collapse (`collapses.py`). A single node
owes reads, or updates, only if all nodes once served those at the same time.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, takewhile
from operator import attrgetter

from splitbrain.harness.analysis.collapses import Collapse, UsualService, find_collapse, may_collapse
from splitbrain.harness.analysis.majorities import (
    MajorityPeriod,
    Stretch,
    list_majority_periods,
    list_stretches,
    name_absence,
)
from splitbrain.harness.analysis.pauses import Pause, iter_pauses, list_idle_ends_ns
from splitbrain.harness.analysis.service import Reply, Service, ServiceLog
from splitbrain.harness.analysis.slumps import SUSPICIOUS_CHANCE, Share
from splitbrain.harness.faults.step import RECORDING_DELAY_NS
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import SECOND

UPDATES = Service(is_read=False)  # at any node
# A sharded store fails the keys of the node that is out, and a load has few keys at a time.
MIN_FAILED_KEYS = 5
MAX_UNASKED_SHARE = 1 / 2  # of the recovery timeout


class MajorityService:
    """How the store has served in each period of a run."""

    def __init__(self, log: RunLog, service: ServiceLog) -> None:
        self.periods = [] if log.capabilities.is_deterministic else list_majority_periods(log)
        self._log, self._service = log, service
        self._homes = list(map(log.plan.topology.home_node_of, range(log.plan.concurrency)))  # by worker
        self._pauses: dict[tuple[int, Service], list[Pause]] = {}  # by the start of the period
        self._usual: dict[bool, UsualService] = {}  # by `is_read`
        self._served_keys: dict[str, set[str]] = defaultdict(set)  # by absence
        for period in self.periods:
            if period.is_clean and (keys := self._list_served_keys(period)) and not self._ends_in_collapse(period):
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
        updates = {id(each): each for period in periods for each in self._select(period, UPDATES) if not each.is_final}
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

    def has_served_keys_without(self, period: MajorityPeriod, failures: Sequence[Reply]) -> bool:
        """Is stricter, for failures beside successes: keys that never worked in the period may be on a lost shard."""
        keys = set(self._list_served_keys(period))
        has_served_most = 2 * sum(keys.issuperset(each.keys) for each in failures) > len(failures)
        return has_served_most and self.has_served_without(period, failures)

    def find_longest_pause(self, period: MajorityPeriod, service: Service = UPDATES) -> Pause:
        return max(self._list_pauses(period, service), key=attrgetter("length_ns"))

    def find_longest_unserved(self, period: MajorityPeriod, service: Service = UPDATES) -> Pause:
        """The longest pause may prove less than a shorter one."""
        return max(self._list_pauses(period, service), key=attrgetter("unserved_ns", "length_ns"))

    def find_collapse(self, period: MajorityPeriod, *, is_read: bool) -> Collapse | None:
        timeout_ns = self._log.max_outage_ns
        if period.end_ns - period.start_ns <= timeout_ns:
            return None
        replies = list(self._select_requests(period, is_read=is_read))
        if not may_collapse(replies, timeout_ns):
            return None
        return find_collapse(replies, self._get_usual(is_read=is_read), self._find_home, timeout_ns)

    def is_beyond_chance(self, period: MajorityPeriod, pause: Pause, node: str) -> bool:
        """A node may fail a few updates in a row if it fails some without faults too, or if all nodes now fail many."""
        start_ns, end_ns = pause.unserved
        others = [each for each in self._select_requests(period, is_read=False) if each.node != node]
        at_others = Share.of([each for each in others if start_ns <= each.invoked_ns <= end_ns])
        usual, own = self._get_usual(is_read=False).measure_at(node), Share(0, len(pause.failures))
        return pause.is_hang or (own.is_below(usual) and own.is_below(at_others, SUSPICIOUS_CHANCE))

    def has_served_updates(self, period: MajorityPeriod, start_ns: int, end_ns: int) -> bool:
        return any(each.is_ok and start_ns < each.completed_ns < end_ns for each in self._select(period, UPDATES))

    def list_node_services(self, period: MajorityPeriod, *, is_read: bool) -> list[Service]:
        services = (Service(is_read, node=node) for node in sorted(period.majority))
        return list(filter(self._service.has_served_jointly, services))

    def _list_pauses(self, period: MajorityPeriod, service: Service) -> list[Pause]:
        """Returns those that outlast the recovery timeout, or else the longest."""
        if (key := (period.start_ns, service)) not in self._pauses:
            times, timeout_ns = (period.start_ns, period.end_ns), self._log.max_outage_ns
            inside = (each for each in self._service.select_between(*times) if self._is_inside(period, each))
            others = (each for each in inside if service.node in {"", each.node})
            requests, idle_ends_ns = list(self._select(period, service)), self._service.idle_ends_ns
            if service.node and not service.is_read:  # Clients take their updates elsewhere after a refusal.
                idle_ends_ns = list_idle_ends_ns(requests, round(MAX_UNASKED_SHARE * timeout_ns))
            pauses = list(iter_pauses(requests, others, times, timeout_ns, idle_ends_ns))
            long = [each for each in pauses if each.length_ns > timeout_ns]
            self._pauses[key] = long or [max(pauses, key=attrgetter("length_ns"))]
        return self._pauses[key]

    def _select(self, period: MajorityPeriod, service: Service) -> Iterator[Reply]:
        """Any success ends a pause, but only the majority's own clients and nodes can show one.

        At a single node, any answer ends it: its updates may lose all conflicts to those of other nodes.
        """
        for reply in self._service.select_between(period.start_ns, period.end_ns):
            if not _is_judged(reply, is_read=service.is_read):
                continue
            if service.node:
                requests = [each for each in reply.at_nodes if each.node == service.node]
            else:
                requests = [reply] if reply.is_ok or reply.error is not None else []
            is_timely = period.start_ns <= reply.invoked_ns and reply.completed_ns <= period.end_ns
            yield from (
                each for each in requests if (is_timely and each.error is None) or self._is_inside(period, each)
            )

    def _select_requests(self, period: MajorityPeriod, *, is_read: bool) -> Iterator[Reply]:
        """Yields the answers to the majority's clients, and the failures that a node of the majority is to blame for.

        A client that looks for the leader may lose its time at a node that is out.
        """
        nodes = period.majority.intersection(self._log.plan.topology.client_nodes)
        owing = {service.node for service in self.list_node_services(period, is_read=is_read)}
        for reply in self._service.select_between(period.start_ns, period.end_ns):
            is_timely = period.start_ns <= reply.invoked_ns and reply.completed_ns <= period.end_ns
            if not (is_timely and _is_judged(reply, is_read=is_read) and self._find_home(reply) in nodes):
                continue
            if reply.error is None:
                yield reply
                continue
            attempts = reply.attempts or (reply,)
            prompt = list(takewhile(lambda each: each.node in nodes or not each.is_timeout, attempts))
            failed = [each for each in prompt if each.node in nodes and each.error is not None]
            has_asked_all = nodes <= {each.node for each in prompt}
            if has_asked_all or any(each.node in owing or each is attempts[-1] for each in failed):
                yield failed[-1] if failed else reply

    def _get_usual(self, *, is_read: bool) -> UsualService:
        if is_read not in self._usual:
            calm = (each for each in self._service.replies if each.period and not each.is_final)
            replies = [each for each in calm if _is_judged(each, is_read=is_read)]
            self._usual[is_read] = UsualService(replies, self._find_home)
        return self._usual[is_read]

    def _find_home(self, reply: Reply) -> str:
        return self._homes[reply.worker]

    def _is_inside(self, period: MajorityPeriod, reply: Reply) -> bool:
        is_at_majority = any(each.node in period.majority for each in reply.at_nodes)
        return is_at_majority and self._find_home(reply) in period.majority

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

    def _ends_in_collapse(self, period: MajorityPeriod) -> bool:
        """The update that ends an outage may be the last of its period."""
        if self.find_longest_unserved(period).unserved_ns > self._log.max_outage_ns:
            return False
        collapse = self.find_collapse(period, is_read=False)
        return collapse is not None and not collapse.has_ended


def _is_judged(reply: Reply, *, is_read: bool) -> bool:
    return reply.kind.is_read if is_read else reply.kind.proves_updates

"""Checks the reads of one key against its timers.

The last setter that took effect decides when the key ends (`requests.py` defines reads and setters). The history often
leaves several candidates for that, and a read is wrong only if it is wrong for all of them.
"""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Hashable, Iterator, Mapping, Sequence

from ..budget import BudgetMeter
from ..explain import rules
from ..history import FAIL, OK, Op
from .anomalies import CAME_BACK, EXPIRED_EARLY, NEVER_EXPIRED, PERMANENT_KEY_GONE, SURVIVED_REVOCATION, LeaseAnomaly
from .requests import (
    ADD,
    DELETE,
    SOME_VALUE,
    TTL_CHANGES,
    WRITES,
    get_found_value,
    get_written_value,
    is_read,
    is_setter,
    is_update,
)
from .timers import (
    SECOND,
    LeaseLog,
    Promise,
    RunningMaximum,
    compute_promise_end_ns,
    get_answered_ns,
    get_sent_ns,
    get_ttl_seconds,
)
from .tolerances import CLOCK_FAULT_FIELD, GRACE_SECONDS, MAX_DRIFT


def _get_lease_name(setter: Op) -> Hashable:
    return setter.value.get("lease") if setter.f in WRITES else None


def _is_refused(write: Op) -> bool:
    return write.type == FAIL or (write.f != "write" and write.result is False)


def _get_clock_fault_end_ns(op: Op) -> float:
    seconds: float = (op.result_fields or {}).get(CLOCK_FAULT_FIELD, math.inf)
    return _get_last_event_ns(op) - seconds * SECOND


def _get_last_event_ns(op: Op) -> int:
    return op.return_time or get_sent_ns(op)


class KeyCheck:
    def __init__(self, operations: Sequence[Op], leases: Mapping[Hashable, LeaseLog], meter: BudgetMeter) -> None:
        """`operations` are in the order of their invocations."""
        self._leases, self._meter = leases, meter
        self.reads = list(filter(is_read, operations))
        self.updates = list(filter(is_update, operations))
        self._setters = list(filter(is_setter, operations))
        self._writes = [op for op in operations if op.f in WRITES or (op.f == ADD and op.type != FAIL)]
        self._writes_by_value: dict[Hashable, list[Op]] = defaultdict(list)
        for op in self._writes:
            self._writes_by_value[get_written_value(op)].append(op)
        # By the position of its invocation, the position by which an operation had certainly taken effect.
        self._done = {op.invoked: math.inf if op.returned is None else op.returned for op in operations}
        for read in self.reads:
            writes = self._list_sources(read)
            if len(writes) == 1 and writes[0].f != ADD:  # An addition may take effect without being a setter.
                self._done[writes[0].invoked] = min(self._done[writes[0].invoked], self._done[read.invoked])
        self._latest_setter = self._index_by_completion(self._setters)
        self._latest_write = self._index_by_completion([op for op in self.updates if op.f not in TTL_CHANGES])
        self._latest_absence = self._index_by_completion([op for op in self.reads if get_found_value(op) is None])
        lease_starts_ns = [leases[name].start_ns for name in map(_get_lease_name, self._setters) if name in leases]
        self._start_ns = min([get_sent_ns(operations[0]), *lease_starts_ns])

        self.has_met_clock_fault = False
        self.was_read_within_promise = False
        self.is_awaiting_expiry = False  # at its last read
        self.late_seconds = 0.0  # for how long it was still found after its time was up

    def _list_sources(self, read: Op) -> list[Op]:
        """Returns the writes whose value the read may have found."""
        value = get_found_value(read)
        if value is None:
            return []
        writes = self._writes
        if value is not SOME_VALUE:
            writes = [*self._writes_by_value[value], *self._writes_by_value[SOME_VALUE]]
        self._meter.spend(len(writes))
        return [op for op in writes if op is not read and op.invoked < self._done[read.invoked]]

    def _index_by_completion(self, operations: Sequence[Op]) -> RunningMaximum:
        return RunningMaximum((self._done[op.invoked], op.invoked, op) for op in operations)

    def has_sound_clocks(self, op: Op) -> bool:
        return _get_clock_fault_end_ns(op) < self._start_ns

    def find_anomaly(self) -> LeaseAnomaly | None:
        """Returns the first anomaly. Later ones may be its consequences."""
        for read, latest, candidates in self._list_candidates():
            has_sound_clocks = self.has_sound_clocks(read)
            self.has_met_clock_fault |= not has_sound_clocks
            has_found_key = get_found_value(read) is not None
            self.is_awaiting_expiry = (
                has_found_key and read.f != DELETE and self._find_longest_ttl(candidates) < math.inf
            )
            promise = self.find_running_promise(read, get_sent_ns(latest), candidates) if latest else None
            if has_sound_clocks and latest and promise:
                self.was_read_within_promise = True
                if not has_found_key:
                    rule = PERMANENT_KEY_GONE if promise.end_ns == math.inf else EXPIRED_EARLY
                    start_ns = self._find_loss_start_ns(read, latest, promise)
                    return LeaseAnomaly(rule, read, [latest, promise.source], start_ns, start_ns is not None)
            if has_found_key:
                anomaly = self._check_value(read) or self.check_overdue(read, candidates)
                if anomaly and (has_sound_clocks or anomaly.rule != CAME_BACK):
                    return anomaly
                if has_sound_clocks and self.is_awaiting_expiry and not promise:
                    idle_ns = get_sent_ns(read) - _get_last_event_ns(self._find_last_refresh(read, candidates))
                    self.late_seconds = max(self.late_seconds, idle_ns / SECOND - self._find_longest_ttl(candidates))
        return None

    def _find_loss_start_ns(self, absence: Op, latest: Op, promise: Promise) -> int | None:
        """Either the key was lost since it was last seen, or its promise since it was made. None if it came back."""
        seen_ns = get_sent_ns(latest)
        for read in self.reads:
            if get_found_value(read) is None:
                continue
            if read.invoked < self._done[absence.invoked]:
                seen_ns = max(seen_ns, get_sent_ns(read))
            elif max((self._done[op.invoked] for op in self._list_sources(read)), default=math.inf) < absence.invoked:
                return None
        return min(seen_ns, get_sent_ns(promise.source))

    def _list_candidates(self) -> Iterator[tuple[Op, Op | None, list[Op]]]:
        """Yields each read with the latest setter that certainly preceded it, and all that may have been the last."""
        upcoming = deque(self._setters)
        current: list[Op] = []
        for read in self.reads:
            end = self._done[read.invoked]
            while upcoming and upcoming[0].invoked < end:
                current.append(upcoming.popleft())
            if latest := self._latest_setter.find_before(read.invoked):
                current = [op for op in current if self._done[op.invoked] > latest.invoked]
            self._meter.spend(1 + len(current))
            yield read, latest, [op for op in current if op.invoked < end and op is not read]

    def find_running_promise(self, read: Op, earliest_start_ns: float, candidates: Sequence[Op]) -> Promise | None:
        """Returns the weakest promise of the candidates, if it lasts beyond the read."""
        promises = []
        for setter in candidates:
            if setter.f == DELETE:
                return None
            name = _get_lease_name(setter)
            if name is None:
                # To be the last one, a delayed setter must have started its timer after the others were sent.
                start_ns = max(get_sent_ns(setter), earliest_start_ns)
                promises.append(Promise(compute_promise_end_ns(start_ns, get_ttl_seconds(setter)), setter))
            elif name in self._leases and (promise := self._leases[name].find_promise(read)):
                promises.append(promise)
            else:
                return None
        weakest = min(promises, key=lambda promise: (promise.end_ns, promise.source.type != OK))
        return weakest if get_answered_ns(read) < weakest.end_ns else None

    def _check_value(self, read: Op) -> LeaseAnomaly | None:
        anomalies = [LeaseAnomaly(rules.INVENTED, read)]
        for write in sorted(self._list_sources(read), key=lambda op: not _is_refused(op)):
            if (anomaly := self._check_visibility(write, read)) is None:
                return None
            anomalies.append(anomaly)
        # A clock fault excuses only a key that came back, so no other anomaly may take its place.
        return next((each for each in reversed(anomalies) if each.rule == CAME_BACK), anomalies[-1])

    def _check_visibility(self, write: Op, read: Op) -> LeaseAnomaly | None:
        if _is_refused(write):
            return LeaseAnomaly(rules.REFUSED, read, [write])
        later = self._latest_write.find_before(read.invoked)
        if later and self._done[write.invoked] < later.invoked:
            return LeaseAnomaly(rules.STALE_OR_LOST, read, [write, later])
        absence = self._latest_absence.find_before(read.invoked)
        if absence and self._done[write.invoked] < absence.invoked:
            may_be_loss = self._may_be_removed(write, absence)  # An expiry is no update that could have been lost.
            return LeaseAnomaly(CAME_BACK, read, [write, absence], get_sent_ns(absence), may_be_loss)
        return self.check_revocation(write, read)

    def _may_be_removed(self, write: Op, absence: Op) -> bool:
        lease = self._leases.get(_get_lease_name(write))
        if lease and lease.may_be_revoked(absence):
            return True
        return any(op.f == DELETE and op.invoked < self._done[absence.invoked] for op in self.updates)

    def check_revocation(self, write: Op, read: Op) -> LeaseAnomaly | None:
        lease = self._leases.get(_get_lease_name(write))
        if lease and (revocation := lease.find_revocation_before(read)):
            return LeaseAnomaly(
                SURVIVED_REVOCATION, read, [write, revocation], get_sent_ns(revocation), may_be_loss=True
            )
        return None

    def _find_longest_ttl(self, candidates: Sequence[Op]) -> float:
        ttls = []
        for setter in (op for op in candidates if op.f != DELETE):
            lease = self._leases.get(_get_lease_name(setter))
            ttls.append(lease.longest_ttl_seconds if lease else get_ttl_seconds(setter))
        return max(ttls, default=math.inf)

    def _find_last_refresh(self, read: Op, candidates: Sequence[Op]) -> Op:
        requests = list(candidates)
        for name in self._leases.keys() & map(_get_lease_name, candidates):
            requests += [op for op in self._leases[name].refreshes if op.invoked < self._done[read.invoked]]
        self._meter.spend(len(requests))
        return max(requests, key=_get_last_event_ns, default=read)

    def check_overdue(
        self, read: Op, candidates: Sequence[Op], earliest_start_ns: float = -math.inf
    ) -> LeaseAnomaly | None:
        """A fault or a new leader may restart the timers, and a store may remember a wrong clock for good."""
        if not isinstance(read.value, dict) or "quiet" not in read.value or _get_clock_fault_end_ns(read) > -math.inf:
            return None
        last = self._find_last_refresh(read, candidates)
        idle_seconds = (get_sent_ns(read) - max(_get_last_event_ns(last), earliest_start_ns)) / SECOND
        allowed_seconds = self._find_longest_ttl(candidates) * (1 + MAX_DRIFT) + GRACE_SECONDS
        if min(idle_seconds, read.value["quiet"]) <= allowed_seconds:
            return None
        return LeaseAnomaly(NEVER_EXPIRED, read, [candidates[-1], last])

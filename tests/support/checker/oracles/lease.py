"""The oracle of the model `lease` (docs/leases.md). It tries every order of the calls on keys.

Like the manual, it lets the keys of one lease go at different times, takes the shortest time that a lease was granted
as its promise, and concludes nothing from a request that found nothing to renew, revoke or change. It takes
the condition of an unanswered write as met.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from random import Random
from typing import Any, NamedTuple

from tests.support.checker.oracles.calls import (
    Call,
    Event,
    Store,
    has_legal_order,
    pair_events,
    record_events,
    report_as_failed,
)

KEYS = ("j", "k")
LEASES = ("a", "b")
QUERIES = ("read", "read:exists", "scan:timed")
VARIANTS = ("write:if-absent", "write:if-exists", "add:timed", "delete:timed", *QUERIES[1:])


class Entry(NamedTuple):
    value: Any = None
    is_gone: bool = True
    lease: str | None = None
    ttl: float = math.inf
    earliest_start: float = 0  # of the timer
    latest_start: float = 0


def _get_sent(call: Call) -> float:
    return call.request["t"] / 1e9


def _get_ended(call: Call) -> float:
    return call.response["t"] / 1e9


def is_valid(events: Sequence[Event]) -> bool:
    calls = pair_events(events)

    def step(entries: tuple[Entry, ...], call: Call) -> Iterator[tuple[Entry, ...]]:
        place = KEYS.index(call.key)
        for entry in _list_outcomes(entries[place], call, calls):
            if entry is not None:
                yield *entries[:place], entry, *entries[place + 1 :]

    on_keys = [call for call in calls if call.key in KEYS and call.outcome != "fail"]
    answered = [call for call in on_keys if call.f not in QUERIES or call.outcome == "ok"]
    return has_legal_order(answered, (Entry(),) * len(KEYS), step)


def _list_outcomes(entry: Entry, call: Call, calls: Sequence[Call]) -> Iterator[Entry | None]:
    if call.f in {"write", "expire", "persist"}:
        yield entry if call.result is False else _update(entry, call, calls)
        return
    for found in {None, entry.value}:
        exists = found is not None
        result = {"read": found, "add:timed": (found or 0) + 1, "write:if-absent": not exists}.get(call.f, exists)
        if call.outcome == "ok":
            if result != call.result or (seen := _read(entry, call, found, calls)) is None:
                continue
            if call.f in QUERIES or result is False:
                yield seen
                continue
        yield entry._replace(value=result) if call.f == "add:timed" and exists else _update(entry, call, calls)


def _update(entry: Entry, call: Call, calls: Sequence[Call]) -> Entry | None:
    argument, start = call.request.get("value"), max(entry.earliest_start, _get_sent(call))
    starts = start, max(start, _get_ended(call))
    if call.f in {"add:timed", "delete:timed"}:
        return Entry(1 if call.f == "add:timed" else None, False, None, math.inf, *starts)
    if call.f.startswith("write"):
        return Entry(argument["value"], False, argument.get("lease"), argument.get("ttl", math.inf), *starts)
    if entry.value is None or (entry.is_gone and not _has_met_clock_fault(call, calls)):
        return None
    return Entry(entry.value, False, None, argument or math.inf, *starts)


def _read(entry: Entry, read: Call, found: Any, calls: Sequence[Call]) -> Entry | None:
    on_lease = [call for call in calls if call.key == entry.lease and call.outcome != "fail"]
    if found is None:
        if _has_met_clock_fault(read, calls):
            return entry
        return entry._replace(is_gone=True) if entry.value is None or _may_go(entry, read, on_lease) else None
    if entry.is_gone and not _has_met_clock_fault(read, calls):
        return None
    return None if _must_be_gone(entry, read, on_lease) else entry


def _has_met_clock_fault(call: Call, calls: Sequence[Call]) -> bool:
    if "since_clock_fault" not in call.response:
        return False
    writes = [other for other in calls if other.f.startswith("write") and other.key == call.key]
    writes = [write for write in writes if write.outcome != "fail" and write.result is not False]
    names = {call.key, *(write.request["value"].get("lease") for write in writes)}
    fault_end = _get_ended(call) - call.response["since_clock_fault"]
    return any(other.key in names and _get_sent(other) <= fault_end for other in calls)


def _may_go(entry: Entry, read: Call, on_lease: Sequence[Call]) -> bool:
    start, ttl = entry.earliest_start, entry.ttl
    if entry.lease:
        grants = [call for call in on_lease if call.f != "revoke" and call.result]
        earlier = [_get_sent(call) for call in grants if call.end < read.start]
        if not earlier or any(call.f == "revoke" and call.start < read.end for call in on_lease):
            return True
        start, ttl = max(earlier), min(call.result for call in grants)
    return _get_ended(read) >= start + 0.98 * ttl - 1


def _must_be_gone(entry: Entry, read: Call, on_lease: Sequence[Call]) -> bool:
    if any(call.f == "revoke" and call.result and call.end < read.start for call in on_lease):
        return True
    if "quiet" not in (read.request.get("value") or ()) or "since_clock_fault" in read.response:
        return False
    grants = [call for call in on_lease if call.f != "revoke"]
    ttl = max((call.result for call in grants if call.result), default=entry.ttl)
    start = max([entry.latest_start, *(_get_ended(call) for call in grants if call.start < read.end)])
    return min(read.request["value"]["quiet"], _get_sent(read) - start) > 1.02 * ttl + 10


class TimerStore(Store):
    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._now = 1.0
        self._keys = KEYS[: rng.choice([1, 1, 1, 2])]
        self._leases = LEASES[: rng.choice([0, 0, 1, 2])]
        self._ungranted = list(self._leases)
        self._ttls: dict[str, int] = {}
        self._deadlines: dict[str, float] = {}  # of leases, and of the keys that have none
        self._entries: dict[str, tuple[int, str]] = {}  # the value, and whose deadline applies
        self._values: list[int] = []
        self._value_count = rng.choice([2, 1000, 1000])
        self._variant_rate = rng.choice([0, 0.3, 0.6])
        self._clock_fault = rng.uniform(0, 8) if rng.random() < 0.1 else math.inf

    def stamp(self, event: Event) -> Event:
        self._now += self._rng.uniform(0.01, self._rng.choices([0.3, 3, 30], [24, 4, 1])[0])
        if event["type"] != "invoke" and self._now > self._clock_fault:
            event["since_clock_fault"] = self._now - self._clock_fault
        return {**event, "t": round(self._now * 1e9)}

    def draw_request(self) -> Event:
        rng = self._rng
        key, ttl = rng.choice(self._keys), rng.choice([2, 5, 10])
        if self._ungranted:
            return {"f": "grant", "key": self._ungranted.pop(), "value": ttl}
        others = ["renew", "revoke"] if self._leases else ["expire", "persist"]
        f = rng.choices(["write", "read", *others], [4, 9, 3, 1])[0] if self._values else "write"
        if rng.random() < self._variant_rate:
            f = rng.choice(VARIANTS)
        if f in {"add:timed", "delete:timed"}:
            return {"f": f, "key": key, "value": None}
        if f.startswith("write"):
            self._values.append(rng.randint(1, self._value_count))
            timer = {"lease": rng.choice(self._leases)} if self._leases else {"ttl": ttl}
            return {"f": f, "key": key, "value": {"value": self._values[-1], **rng.choice([timer, timer, {}])}}
        if f in QUERIES:
            return {"f": f, "key": key, "value": rng.choice([None, {"quiet": rng.uniform(10, 40)}])}
        return {"f": f, "key": rng.choice(self._leases or [key]), "value": ttl if f == "expire" else None}

    def execute(self, request: Event) -> Event:
        f, key, argument = request["f"], request["key"], request["value"]
        # No request is under way for longer than the grace period of `never-expired`.
        if f not in QUERIES and self._now - request["t"] / 1e9 > 8:
            return {"type": "fail"}
        value, owner = self._entries.get(key, (None, key))
        exists = value is not None and self._is_alive(owner)
        if f == ("write:if-absent" if exists else "write:if-exists"):
            return {"value": False}
        if f.startswith("write"):
            if "lease" in argument and not self._is_alive(argument["lease"]):
                return {"type": "fail"}
            self._entries[key] = argument["value"], argument.get("lease", key)
            self._start_timer(key, argument.get("ttl", math.inf))
            return {} if f == "write" else {"value": True}
        if f == "add:timed":
            self._entries[key] = (value + 1, owner) if exists else (1, key)
            if not exists:
                self._start_timer(key, math.inf)
            return {"value": self._entries[key][0]}
        if f == "delete:timed":
            self._entries.pop(key, None)
            self._deadlines.pop(key, None)
        if f == "read":
            return {"value": value if exists else None}
        if f in VARIANTS:
            return {"value": exists}
        if f == "grant":
            self._ttls[key] = argument + self._rng.choice([0, 0, 2])
        elif not self._is_alive(key):
            return {"value": None if f == "renew" else False}
        ttl = -math.inf if f == "revoke" else self._ttls.get(key, argument or math.inf)
        self._start_timer(key, ttl)
        return {"value": ttl if f in {"grant", "renew"} else True}

    def _is_alive(self, name: str) -> bool:
        return self._now < self._deadlines.get(name, 0)

    def _start_timer(self, name: str, ttl: float) -> None:
        self._deadlines[name] = self._now + ttl + self._rng.uniform(-1, 1)

    def damage(self, call: Call) -> None:
        if call.f == "read":
            others = [value for value in (None, None, 1, *self._values) if value != call.result]
            call.response["value"] = self._rng.choice(others)
        elif call.f in {"grant", "renew"}:
            call.response["value"] = self._rng.choice([2, 30])
        elif call.f == "add:timed":
            call.response["value"] = 1 + self._rng.choice([0, call.result, *self._values])
        elif call.f == "write":
            report_as_failed(call.response)
        else:
            call.response["value"] = not call.result


def generate_events(rng: Random, *, is_damaged: bool) -> list[Event]:
    store = TimerStore(rng)
    events = record_events(rng, store, rng.randint(6, 13))
    if is_damaged and (answered := [call for call in pair_events(events) if call.outcome == "ok"]):
        store.damage(rng.choices(answered, [3 if call.f == "read" else 1 for call in answered])[0])
    return events

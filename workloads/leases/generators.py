"""Generates the operations of `lease` and `expiry`.

A *tenure* starts a timer on new keys, renews it for a while, and ends in one of several ways. Its keys are read until
well after the timer is up. Each request has its time, so a renewal never waits for one that hangs.

An *encounter* sends one request to a key of its own at a chosen stage of the key's timer, and reads what became of it.
"""

from __future__ import annotations

import heapq
import itertools
import math
from collections.abc import Iterable, Sequence
from enum import Enum, auto
from random import Random
from typing import Any

from splitbrain.checker.leases.requests import ADD, CREATE, DELETE, EXISTS, QUERIES, REPLACE, SCAN, WRITES
from splitbrain.workloads.generator import GENERATOR_VERSION, Op
from splitbrain.workloads.load import SECOND
from splitbrain.workloads.request_kinds import GeneratorSettings

TTLS_SECONDS = (2, 3, 3, 4)
HOLD_SECONDS = (0, 1, 3, 8, 12, 16)  # for how long a timer is renewed; the longest ones outlast any fault
RENEWALS_PER_TTL = 4
FIRST_TENURES = 8  # These start at once, so that the first fault meets running timers.
TENURE_GAP_SECONDS = 0.8
READ_GAP_SECONDS = 0.5
READ_AFTER_END_SECONDS = 1.5
MAX_DELAY_NS = SECOND  # A read or renewal that is later than this is dropped, since the next one is due.
FIRST_VERSION_WITH_ENCOUNTERS = 4
ENCOUNTERS_PER_TENURE = 2
TENURE_GAP_WITH_ENCOUNTERS_SECONDS = 1.0  # for about the same rate
ENCOUNTER_STEP_SECONDS = 0.3
VARIANTS = {"read": {EXISTS: 0.1, SCAN: 0.05}, "write": {CREATE: 0.3}}  # with their probabilities


class Stage(Enum):
    RUNNING = auto()
    SEEN_GONE = auto()
    UNTOUCHED = auto()  # Its time is up, but no read has given the store a reason to remove the key.


class TenureGenerator:
    workload: str
    generator_version = GENERATOR_VERSION  # lower for a scenario of an earlier release
    _tenure_gap_seconds = TENURE_GAP_SECONDS

    def __init__(self, seed: int) -> None:
        self._rng = Random(f"{seed}/workload/{self.workload}")  # noqa: S311 - not used for cryptography
        self._disabled_requests: frozenset[str] = frozenset()
        self._key_numbers, self._values, self._tie_breakers = (itertools.count(1) for _ in range(3))
        self._updates: list[tuple[int, int, Op]] = []  # heaps, by the time at which an operation is due
        self._reads: list[tuple[int, int, Op]] = []
        self._key_scale = 1.0
        self._now_ns = 0
        self._next_tenure_ns = 0

    def apply_settings(self, settings: GeneratorSettings) -> None:
        self._disabled_requests = settings.disabled_requests
        self._key_scale = settings.key_scale

    def next_op(self, now: int, free: int) -> Op | None:
        self._now_ns = now
        if now >= self._next_tenure_ns:
            for _ in range(1 if self._next_tenure_ns else math.ceil(FIRST_TENURES * self._key_scale)):
                self._begin_tenure()
            self._next_tenure_ns = now + round(
                self._rng.uniform(0.5, 1.5) * self._tenure_gap_seconds / self._key_scale * SECOND
            )
        for agenda in (self._updates, self._reads):
            while agenda and agenda[0][0] <= now:
                due_ns, _, op = heapq.heappop(agenda)
                if now - due_ns <= MAX_DELAY_NS or op.f not in {*QUERIES, "renew", "expire"}:
                    return op
        return None

    def observe(self, op: Op) -> None:
        """Needs no results by default."""

    def _begin_tenure(self) -> None:
        raise NotImplementedError

    def _new_key(self) -> str:
        return f"{self.workload}.k{next(self._key_numbers)}"

    def _select_enabled(self, *kinds: str) -> list[str]:
        """Returns none for the scenarios that predate the encounters."""
        if self.generator_version < FIRST_VERSION_WITH_ENCOUNTERS:
            return []
        return [kind for kind in kinds if kind not in self._disabled_requests]

    def _vary(self, f: str) -> str:
        """Sometimes replaces a read, or the first write of a key, with a request that does the same job."""
        for kind, probability in VARIANTS.get(f, {}).items():
            if self._select_enabled(kind) and self._rng.random() < probability:
                return kind
        return f

    def _choose_ending(self, kinds: Iterable[str]) -> str | None:
        """Returns a kind of request, or None to let the timer run out."""
        return self._rng.choice([None, None, *(kind for kind in kinds if kind not in self._disabled_requests)])

    def _schedule(self, delay_seconds: float, f: str, key: str, value: Any = None) -> None:
        entry = self._now_ns + round(delay_seconds * SECOND), next(self._tie_breakers), Op(self.workload, f, key, value)
        heapq.heappush(self._reads if f in QUERIES else self._updates, entry)

    def _schedule_write(self, delay_seconds: float, key: str, f: str = "write", **timer: Any) -> None:
        self._schedule(delay_seconds, f, key, {"value": next(self._values), **timer})

    def _repeat(self, gap_seconds: float, until_seconds: float, f: str, key: str, value: Any = None) -> None:
        seconds = self._rng.uniform(0, gap_seconds)
        while seconds < until_seconds:
            self._schedule(seconds, self._vary(f), key, value)
            seconds += self._rng.uniform(0.7, 1.3) * gap_seconds


class LeaseGenerator(TenureGenerator):
    workload = "lease"

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._lease_numbers = itertools.count(1)
        self._keys_awaiting_grant: dict[str, tuple[Sequence[str], str]] = {}  # with the kind of their write

    def _begin_tenure(self) -> None:
        self._schedule_grant(0, [self._new_key() for _ in range(self._rng.choice((1, 1, 2)))], self._vary("write"))

    def _schedule_grant(self, delay_seconds: float, keys: Sequence[str], write: str) -> None:
        lease = f"lease.{next(self._lease_numbers)}"
        self._keys_awaiting_grant[lease] = keys, write
        self._schedule(delay_seconds, "grant", lease, self._rng.choice(TTLS_SECONDS))

    def observe(self, op: Op) -> None:
        if op.f == "grant":
            keys, write = self._keys_awaiting_grant.pop(op.key)
            if op.type == "ok":
                self._schedule_tenure(op.key, min(op.value, max(TTLS_SECONDS)), keys, write)

    def _schedule_tenure(self, lease: str, ttl: float, keys: Sequence[str], write: str) -> None:
        hold_seconds = self._rng.choice(HOLD_SECONDS)
        self._repeat(max(ttl, 1) / RENEWALS_PER_TTL, hold_seconds, "renew", lease)
        for key in keys:
            self._schedule_write(0, key, write, lease=lease)
            self._repeat(READ_GAP_SECONDS, hold_seconds + ttl + READ_AFTER_END_SECONDS, "read", key)
        end_seconds = hold_seconds + self._rng.uniform(0, 0.5)
        match self._choose_ending(("revoke", "write:permanent", "move", "late-write", *self._select_enabled(CREATE))):
            case "revoke":
                self._schedule(end_seconds, "revoke", lease)
            case "write:permanent":
                self._schedule_write(end_seconds, keys[0])
            case "move":
                self._schedule_grant(end_seconds, keys[:1], "write")
            case "late-write":  # It races with the expiry, and must not leave the key behind.
                self._schedule_write(hold_seconds + ttl + self._rng.uniform(-1, 0.5), keys[0], lease=lease)
            case kind if kind == CREATE:  # A rival tries to take the lock, before or after it is free.
                self._schedule_grant(hold_seconds + self._rng.uniform(0, 2 * ttl), keys[:1], CREATE)


class ExpiryGenerator(TenureGenerator):
    workload = "expiry"

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._encounters: list[tuple[str, Stage]] = []  # All of them come once before any is repeated.

    def _begin_tenure(self) -> None:
        key, ttl = self._new_key(), self._rng.choice(TTLS_SECONDS)
        hold_seconds = 0 if "expire" in self._disabled_requests else self._rng.choice(HOLD_SECONDS)
        self._schedule_write(0, key, self._vary("write"), ttl=ttl)
        self._repeat(ttl / RENEWALS_PER_TTL, hold_seconds, "expire", key, ttl)
        end_seconds = hold_seconds + self._rng.uniform(0, ttl)
        match self._choose_ending(("persist", "write:permanent", "overwrite")):
            case "persist":
                self._schedule(end_seconds, "persist", key)
            case "write:permanent":
                self._schedule_write(end_seconds, key)
            case "overwrite":
                ttl = self._rng.choice(TTLS_SECONDS)
                self._schedule_write(end_seconds, key, ttl=ttl)
        self._repeat(READ_GAP_SECONDS, end_seconds + ttl + READ_AFTER_END_SECONDS, "read", key)
        if kinds := self._select_enabled(CREATE, REPLACE, ADD, DELETE, EXISTS, SCAN, "expire", "persist"):
            self._tenure_gap_seconds = TENURE_GAP_WITH_ENCOUNTERS_SECONDS
            for _ in range(ENCOUNTERS_PER_TENURE):
                if not self._encounters:
                    self._encounters = list(itertools.product(kinds, Stage))
                    self._rng.shuffle(self._encounters)
                self._schedule_encounter(*self._encounters.pop())

    def _schedule_encounter(self, f: str, stage: Stage) -> None:
        # With the longer second timer, the last read shows a store that has kept the first one.
        key, first_ttl, second_ttl = self._new_key(), min(TTLS_SECONDS), max(TTLS_SECONDS)
        seconds = self._rng.uniform(0, 1)
        self._schedule_write(seconds, key, ttl=first_ttl)
        if stage is not Stage.RUNNING:
            seconds += first_ttl
        if stage is Stage.SEEN_GONE:
            seconds += self._rng.uniform(0.5, 1)
            self._schedule(seconds, "read", key)
        # Only soon after the timer's end does a request come before the sweep that removes expired keys.
        seconds += ENCOUNTER_STEP_SECONDS * (self._rng.random() if stage is Stage.UNTOUCHED else 1)
        for _ in range(self._rng.choice((1, 2))):  # Two requests race.
            if f in WRITES:
                self._schedule_write(seconds, key, f, ttl=second_ttl)
            else:
                self._schedule(seconds, f, key, second_ttl if f == "expire" else None)
        for delay_seconds in (ENCOUNTER_STEP_SECONDS, ENCOUNTER_STEP_SECONDS + first_ttl):
            self._schedule(seconds + delay_seconds, f if f in QUERIES else "read", key)

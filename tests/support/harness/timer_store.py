"""A store with leases and times to live in simulated time, with the real generators, load and final phase.

Without a bug it uses every freedom that a correct store has: it rounds, drifts, grants more than was asked, removes
keys late and restarts its timers. Requests and responses are delayed and lost.

With the bug `F sees expired`, the operation F ignores timers. With `F sees unread expired`, it does so until a read has
removed the key.
"""

from __future__ import annotations

import heapq
import itertools
import math
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from msgspec.structs import replace

from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.load import SECOND, TimeoutSampler
from splitbrain.workloads.mix import WorkloadMix
from splitbrain.workloads.timed_load import TimedLoad

CLIENTS = 30


class TimerStore:
    def __init__(self, rng: Random, bug: str | None) -> None:
        self._rng, self._bug = rng, bug
        self._speed = rng.uniform(0.985, 1.015)
        self._timers: dict[str, tuple[float, float]] = {}  # the end and the ttl, by lease or key
        self._keys: dict[str, tuple[Any, str | None]] = {}  # the value and the timer
        self._expired: dict[str, tuple[Any, str | None]] = {}
        self._seconds = 0.0

    def _start_timer(self, name: str, ttl: float) -> float:
        end = self._seconds + ttl
        if not self._bug:
            end = self._rng.choice((end, math.floor(end), math.floor(end), end + self._rng.uniform(0, 5)))
        self._timers[name] = math.inf if self._bug == "never-expires" else end, ttl
        return ttl

    def _advance(self, now_ns: int) -> None:
        self._seconds = now_ns / SECOND * self._speed
        self._timers = {name: timer for name, timer in self._timers.items() if timer[0] > self._seconds}
        for key in [key for key, (_, timer) in self._keys.items() if timer and timer not in self._timers]:
            self._expired[key] = self._keys.pop(key)

    def restart_timers(self, now_ns: int) -> None:
        self._advance(now_ns)
        for name, (end, ttl) in self._timers.items():
            self._timers[name] = max(end, self._seconds + ttl), ttl

    def execute(self, op: Op, now_ns: int) -> Op:
        self._advance(now_ns)
        key = op.key
        result: Any = None
        if op.f == "read" and "unread" in str(self._bug):
            self._expired.pop(key, None)
        if key in self._expired and str(self._bug).startswith(f"{op.f} sees"):
            self._keys[key] = self._expired[key]
        match op.f:
            case "grant":
                result = self._start_timer(key, op.value + self._rng.choice((0, 0, 2)))
            case "renew" if key in self._timers:
                result = self._timers[key][1]
                if self._bug != "ignores-renewals":
                    self._start_timer(key, result)
            case "revoke":
                result = self._bug == "ignores-revocations" or self._timers.pop(key, None) is not None
            case "expire" | "persist":
                result = key in self._keys
                if result and self._bug != "ignores-renewals":
                    self._write(key, self._keys[key][0], ttl=op.value)
            case "read:exists" | "scan:timed":
                result = key in self._keys
            case "delete:timed":
                result = self._keys.pop(key, None) is not None
            case "add:timed":
                value, timer = self._keys.get(key, (0, None))
                result = value + 1
                self._keys[key] = result, None if self._bug == "addition-drops-timer" else timer
            case "write:if-absent" | "write:if-exists" if (key in self._keys) == (op.f == "write:if-absent"):
                result = False
            case "write:if-absent" if key in self._expired and self._bug == "loses-second-lock":
                result = True
            case "write" | "write:if-absent" | "write:if-exists":
                if "lease" in op.value and op.value["lease"] not in self._timers:
                    return replace(op, type="fail")
                self._write(key, **op.value)
                result = op.value if op.f == "write" else True
            case "read" if key in self._keys:
                result = self._keys[key][0]
        return replace(op, type="ok", value=result)

    def _write(self, key: str, value: Any, lease: str | None = None, ttl: int | None = None) -> None:
        self._expired.pop(key, None)
        if ttl:
            self._start_timer(key, ttl)
        elif lease is None and self._bug == "keeps-timer" and key in self._keys:
            lease = self._keys[key][1]
        self._keys[key] = value, key if ttl else lease


class TimerRun:
    """Also the `HealedCluster` of the final phase."""

    time_scale = 1.0
    recovery_timeout_ns = 5 * SECOND

    def __init__(self, workload: str, seed: int, bug: str | None = None, elections_until_seconds: float = 0) -> None:
        self._rng = Random(seed)
        self._workload = WORKLOADS[workload]
        self._store = TimerStore(self._rng, bug)
        self._phase = self._workload.final_phase()
        mixes = {workload: WorkloadMix([self._workload], seed)}
        self._load = TimedLoad(mixes, None, range(0), 3, TimeoutSampler(seed, 1000, 500), seed)
        self._trouble = 0 if bug else self._rng.choice((0.01, 0.1, 0.3))
        self._elections_until_ns = elections_until_seconds * SECOND
        self._free = list(range(CLIENTS))
        self._agenda: list[tuple[int, int, Callable[[], object]]] = []
        self._numbers = itertools.count()
        self._now_ns = self._elections = 0
        self._events: list[dict[str, Any]] = []

    def record_history(self, seconds: float = 15) -> list[dict[str, Any]]:
        while self._now_ns < seconds * SECOND or self._agenda:
            while self._agenda and self._agenda[0][0] <= self._now_ns:
                heapq.heappop(self._agenda)[2]()
            while self._now_ns < seconds * SECOND and (call := self._load.next_invocation(self._now_ns, self._free)):
                self._send(call.op, call.worker)
            self.wait_before_retry(0)
        self._phase.after_final_reads(self)  # type: ignore[arg-type]
        return self._events

    def _delay(self, action: Callable[[], object]) -> None:
        delay_ns = self._rng.randrange(6 * SECOND) if self._rng.random() < self._trouble else 0
        heapq.heappush(self._agenda, (self._now_ns + delay_ns, next(self._numbers), action))

    def _send(self, op: Op, worker: int) -> None:
        def complete(result: Op) -> None:
            self._record(result)
            self._load.observe(result)
            self._free.append(worker)

        def serve() -> None:
            result = self._store.execute(op, self._now_ns)
            self._delay(lambda: complete(result))

        op = self._record(replace(op, process=next(self._numbers)))
        self._free.remove(worker)
        if self._rng.random() >= self._trouble:
            self._delay(serve)
            return
        self._delay(lambda: complete(replace(op, type="fail" if self._workload.is_read(op.f, op.value) else "info")))
        if self._rng.random() < 0.5:
            self._delay(lambda: self._store.execute(op, self._now_ns))

    def _record(self, op: Op) -> Op:
        fields = {name: getattr(op, name) for name in ("type", "process", "workload", "f", "key", "value")}
        self._events.append(
            {"i": len(self._events), "t": self._now_ns, "node": "n1", "op": str(op.process), "worker": 0, **fields}
        )
        if op.type != "invoke":
            self._phase.observe(self._workload, op)
        return op

    def now(self) -> int:
        return self._now_ns

    def can_wait_until(self, deadline_ns: int) -> bool:
        return self._now_ns < deadline_ns

    def wait_before_retry(self, deadline_ns: int) -> None:
        self._now_ns += SECOND // 20
        if self._now_ns < self._elections_until_ns and self._now_ns % SECOND == 0:
            self._elections += 1
            self._store.restart_timers(self._now_ns)

    def has_had_clock_fault(self) -> bool:
        return False

    def count_disruptions(self) -> int:
        return self._elections

    def list_nodes(self) -> list[str]:
        return ["n1"]

    def run_operation(self, op: Op, node: str, timeout_ns: int) -> Op:
        return self._record(self._store.execute(self._record(replace(op, process=next(self._numbers))), self._now_ns))

    def send_to_every_node(self, ops: Sequence[Op], deadline_ns: int) -> None:
        for op in ops:
            self.run_operation(op, "n1", 0)

    def print_message(self, message: str) -> None:
        pass

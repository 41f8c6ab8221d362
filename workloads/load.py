"""Schedules generated operations: decides when each one is invoked, by which worker, and with which timeouts.

This module reads no clock. The caller passes in the time.

On real nodes, some clients have special roles:

- A few clients use very long timeouts. Only these clients wait long enough to see how the store responds after its own
  internal timeouts expire.
- One client at each node only reads. During a partition, most clients are stuck in writes that wait for a majority. The
  read-only client keeps reading, so it can notice stale reads.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from random import Random
from typing import NamedTuple, Protocol

from splitbrain.workloads.generator import ASKED_BY_ANYBODY, Op
from splitbrain.workloads.mix import WorkloadMix

SECOND = 1_000_000_000
MILLISECOND = 1_000_000
NEVER = 2**63 - 1
MAX_BACKLOG_NS = 100 * MILLISECOND
"""How far the load may fall behind its target rate while all clients are busy.

Once clients are free again, they make up for at most this much time. Operations that were due earlier are skipped.
"""
LONG_TIMEOUT_FACTOR = 10
"""The factor by which a few clients multiply their operation timeout. A single attempt may use all of that time."""
LONG_TIMEOUT_CLIENT_STRIDE = 8
"""One in this many clients uses long timeouts. The other clients give up quickly on a node that does not respond."""


class Invocation(NamedTuple):
    """An operation to start now, along with the worker (client) that should send it and the timeouts to use."""

    op: Op
    worker: int  # -1 selects the worker that has been idle the longest
    deadline_ms: int
    attempt_ms: int


class Load(Protocol):
    """A source of client operations for a test run. It decides when each operation starts, and on which worker.

    Times are nanoseconds since the start of the run. `free` holds the numbers of the idle workers.
    """

    def next_invocation(self, now: int, free: Sequence[int]) -> Invocation | None:
        """Returns an operation that is due and that a free worker can invoke, or None if there is none."""

    def next_due_ns(self, free: Sequence[int]) -> int:
        """Returns the time at which the next operation is due, given the workers that are idle now."""

    def observe(self, op: Op) -> None:
        """Receives a completed operation, so that later operations can depend on its result."""

    def final_ops(self) -> list[Op]:
        """Returns the operations, usually reads, that check all used keys after all faults have been healed."""


class TimeoutSampler:
    """Picks random client timeouts. Their averages are `operation_ms` per operation and `attempt_ms` per attempt.

    Some bugs show only if a client is still waiting for an old leader's response when a partition ends. With fixed
    timeouts, all clients would give up together, often before the partition ends. Random timeouts keep some clients
    waiting.
    """

    def __init__(
        self, seed: int, operation_ms: int, attempt_ms: int, long_timeout_workers: Collection[int] = ()
    ) -> None:
        self._uniform = Random(f"{seed}/patience").uniform  # noqa: S311 - not used for cryptography
        self._operation_ms = operation_ms
        self._attempt_ms = attempt_ms
        self._long_timeout_workers = long_timeout_workers

    def sample(self, worker: int) -> tuple[int, int]:
        """Returns the timeouts for this worker's next operation, in milliseconds: (total, per attempt)."""
        deadline_ms = round(self._operation_ms * self._uniform(0.7, 1.3))
        attempt_ms = round(self._attempt_ms * self._uniform(0.5, 1.5))
        if worker in self._long_timeout_workers:
            return deadline_ms * LONG_TIMEOUT_FACTOR, deadline_ms * LONG_TIMEOUT_FACTOR
        return deadline_ms, attempt_ms


class GeneratedLoad:
    """A `Load` that takes its operations from generators.

    A positive `rate` starts that many operations per second on average, at random intervals (open loop). With a rate of
    0, each worker starts an operation as soon as it is idle (closed loop).

    `workers` is the total number of workers, busy or not. The workers in `readers` get only reads.
    """

    def __init__(
        self,
        generator: WorkloadMix,
        timeouts: TimeoutSampler,
        rate: float,
        seed: int,
        workers: int = 1,
        readers: Collection[int] = (),
    ) -> None:
        self.rate = rate
        self._generator = generator
        self._timeouts = timeouts
        self._worker_count = workers
        self._readers = readers
        self._uniform = Random(f"{seed}/arrivals").uniform  # noqa: S311 - not used for cryptography
        self._due_ns = 0

    def next_invocation(self, now: int, free: Sequence[int]) -> Invocation | None:
        if not free or (now < self._due_ns and not self._generator.racing_workload):
            return None
        op = self._generator.next_op(now, len(free))
        if op is None:
            self._due_ns = now + MILLISECOND
            return None
        self._due_ns = max(self._due_ns, now - MAX_BACKLOG_NS)
        if self.rate:
            self._due_ns += round(self._uniform(0, 2) / self.rate * SECOND)

        # Find an idle worker that may send this operation: some operations need one particular client, and some workers
        # only read. If there is none, the operation is dropped.
        if op.process != ASKED_BY_ANYBODY:
            worker = next((number for number in free if number == op.process % self._worker_count), None)
        else:
            eligible = (number for number in free if number not in self._readers or self._generator.is_read(op))
            worker = next(eligible, None)
            if worker is None:
                self._due_ns = max(self._due_ns, now + MILLISECOND)
        if worker is None:
            self._generator.observe_dropped(op)
            return None
        return Invocation(op, worker, *self._timeouts.sample(worker))

    def next_due_ns(self, free: Sequence[int]) -> int:
        if not free:
            return NEVER
        return self._due_ns

    def observe(self, op: Op) -> None:
        self._generator.observe(op)

    def final_ops(self) -> list[Op]:
        return self._generator.final_ops()

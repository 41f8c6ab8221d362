"""When each operation is asked and by which worker: operations of generators at a rate, each with its timeouts.

Pure like the generators: times are data. Each operation draws its own timeouts, for the whole operation and for one attempt. With
fixed timeouts a partition would synchronize all clients behind it, and whether one of them still waits at a deposed leader when
the partition heals would be luck.

On real nodes some clients outwait the store: what it answers after timeouts of its own is seen only by them. Some only read, beside each
node: a node that was cut off lets updates wait for a majority, and with them their clients, while it may still answer reads with what is old.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from random import Random
from typing import NamedTuple, Protocol

from splitbrain.workloads.generator import ASKED_BY_ANYBODY, Op, is_read
from splitbrain.workloads.mix import WorkloadMix

NANOSECONDS = 1_000_000_000
MILLISECOND = 1_000_000
NEVER = 2**63 - 1
LATEST = NANOSECONDS // 10  # arrivals that found no free worker are not made up for later, but for so much
LONGER = 10  # so many times as long as others a patient client waits, for a single attempt
LONG_TIMEOUT_CLIENT_STRIDE = 8  # clients is patient: all others must go on if a node is silent


class Invocation(NamedTuple):
    """An operation to be invoked now."""

    op: Op
    worker: int  # who is to ask; -1: whoever has been idle for the longest
    deadline_ms: int
    attempt_ms: int


class Load(Protocol):
    """What a run loop takes its operations from; all times in nanoseconds from the start of the run."""

    def next_invocation(self, now: int, free: Sequence[int]) -> Invocation | None:
        """An operation that is due by now, for a worker who is free; None if there is none."""

    def next_due_ns(self, free: Sequence[int]) -> int:
        """When to call `take` next, if none of the others gets free before."""

    def observe(self, op: Op) -> None:
        """Learns of a completion."""

    def final_ops(self) -> list[Op]:
        """The reads of every key that was used, to be asked once everything has healed."""


class TimeoutSampler:
    """Draws how long a client waits: about the two means, in milliseconds."""

    def __init__(self, seed: int, operation_ms: int, attempt_ms: int, patient: Collection[int] = ()) -> None:
        """`patient`: the workers whose clients wait longer."""
        self._uniform = Random(f"{seed}/patience").uniform  # noqa: S311 - a load, not a secret
        self._operation_ms, self._attempt_ms, self._patient = operation_ms, attempt_ms, patient

    def sample(self, worker: int) -> tuple[int, int]:
        """For an operation of this worker, and for one attempt."""
        deadline = round(self._operation_ms * self._uniform(0.7, 1.3))
        attempt = round(self._attempt_ms * self._uniform(0.5, 1.5))
        return (deadline * LONGER, deadline * LONGER) if worker in self._patient else (deadline, attempt)


class GeneratedLoad:
    """The open loop: operations at a rate, staggered evenly about it. At rate 0 the closed loop: one after another."""

    def __init__(
        self,
        generator: WorkloadMix,
        patience: TimeoutSampler,
        rate: float,
        seed: int,
        workers: int = 1,
        readers: Collection[int] = (),
    ) -> None:
        """`rate` in operations a second; `workers`: how many there are, busy or not; `readers`: those that only read."""
        self._workers, self._readers = workers, readers
        self._generator = generator
        self._patience = patience
        self.rate = rate
        self._uniform = Random(f"{seed}/arrivals").uniform  # noqa: S311 - a load, not a secret
        self._next = 0

    def next_invocation(self, now: int, free: Sequence[int]) -> Invocation | None:
        if not free or now < self._next:
            return None
        op = self._generator.next_op(now, len(free))
        if op is None:
            self._next = now + MILLISECOND
            return None
        self._next = max(self._next, now - LATEST)
        if self.rate:
            self._next += round(self._uniform(0, 2) / self.rate * NANOSECONDS)
        if op.process != ASKED_BY_ANYBODY:
            worker = next((number for number in free if number == op.process % self._workers), None)
        else:
            able = (number for number in free if number not in self._readers or is_read(op.f, op.value))
            worker = next(able, None)
            if worker is None:
                self._next = max(self._next, now + MILLISECOND)
        return None if worker is None else Invocation(op, worker, *self._patience.sample(worker))

    def next_due_ns(self, free: Sequence[int]) -> int:
        return self._next if free else NEVER

    def observe(self, op: Op) -> None:
        self._generator.observe(op)

    def final_ops(self) -> list[Op]:
        return self._generator.final_ops()

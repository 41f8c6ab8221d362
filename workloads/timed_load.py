"""Sends the operations of workloads with timers when they are due, whatever the other clients do."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random

from splitbrain.workloads.generator import Op
from splitbrain.workloads.load import MILLISECOND, NEVER, Invocation, Load, TimeoutSampler
from splitbrain.workloads.mix import WorkloadMix

POLL_INTERVAL_NS = 20 * MILLISECOND
RESERVED_CLIENTS_PER_NODE = 2
MIN_RESERVED_CLIENTS = 8  # With fewer, the updates on a slow disk would leave no client for the reads.
# Like a real client, the updates of a key mostly stay with a node while it responds. If they went to all nodes in turn,
# an old and a new leader would both see renewals, and neither would end the lease.
STAY_PROBABILITY = 0.9
MIN_KEY_SCALE = 0.4  # With fewer timers, a run would not meet its coverage requirements.


def divide_rate(rate: float, usual_rate: float, *, has_others: bool) -> tuple[float, float]:
    """Returns the `key_scale` of the workloads with timers, and the rate left for the others: at least half."""
    if not rate or not usual_rate:
        return 1.0, rate
    timed_rate = min(usual_rate, rate / 2 if has_others else rate)
    return max(MIN_KEY_SCALE, timed_rate / usual_rate), rate - timed_rate


def choose_reserved_workers(writers: int, node_count: int) -> range:
    """Returns the last of the workers that may write, but no more than a third. They belong to different nodes."""
    wanted = max(MIN_RESERVED_CLIENTS, RESERVED_CLIENTS_PER_NODE * node_count)
    return range(writers - min(wanted, writers // 3), writers)


class TimedLoad:
    """A `Load` that serves `mixes`, one for each workload with timers, and leaves all else to `other_load`.

    The `reserved` workers serve only the timers. If there are none, all workers are shared.
    """

    def __init__(
        self,
        mixes: Mapping[str, WorkloadMix],
        other_load: Load | None,
        reserved: range,
        node_count: int,
        timeouts: TimeoutSampler,
        seed: int,
    ) -> None:
        self.other_load = other_load
        self._mixes = mixes
        self._reserved = reserved
        self._node_count = node_count
        self._timeouts = timeouts
        self._rng = Random(f"{seed}/timed")  # noqa: S311 - not used for cryptography
        self._due_ns = 0
        self._tried_nodes: dict[str, int] = {}  # by key
        self._responsive_nodes: dict[str, int] = {}

    def next_invocation(self, now: int, free: Sequence[int]) -> Invocation | None:
        if now >= self._due_ns and (workers := self._select_own(free)):
            for mix in self._rng.sample(list(self._mixes.values()), len(self._mixes)):
                if op := mix.next_op(now, len(workers)):
                    worker = self._rng.choice(workers) if mix.is_read(op) else self._choose_writer(op.key, workers)
                    return Invocation(op, worker, *self._timeouts.sample(worker))
            self._due_ns = now + POLL_INTERVAL_NS
        return self.other_load.next_invocation(now, self._select_others(free)) if self.other_load else None

    def _choose_writer(self, key: str, workers: Sequence[int]) -> int:
        node = self._responsive_nodes.pop(key, None)
        if self._rng.random() < STAY_PROBABILITY:
            workers = [worker for worker in workers if worker % self._node_count == node] or workers
        worker = self._rng.choice(workers)
        self._tried_nodes[key] = worker % self._node_count
        return worker

    def _select_own(self, free: Sequence[int]) -> Sequence[int]:
        return [worker for worker in self._reserved if worker in free] if self._reserved else free

    def _select_others(self, free: Sequence[int]) -> Sequence[int]:
        return [worker for worker in free if worker not in self._reserved]

    def next_due_ns(self, free: Sequence[int]) -> int:
        due_ns = self._due_ns if self._select_own(free) else NEVER
        return min(due_ns, self.other_load.next_due_ns(self._select_others(free))) if self.other_load else due_ns

    def observe(self, op: Op) -> None:
        if mix := self._mixes.get(op.workload):
            mix.observe(op)
            if op.type == "ok" and not mix.is_read(op) and op.key in self._tried_nodes:
                self._responsive_nodes[op.key] = self._tried_nodes.pop(op.key)
        elif self.other_load:
            self.other_load.observe(op)

    def final_ops(self) -> list[Op]:
        ops = self.other_load.final_ops() if self.other_load else []
        return ops + [op for mix in self._mixes.values() for op in mix.final_ops()]

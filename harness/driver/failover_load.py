"""Sends only reads during a read-only failover (`harness/search/read_only_failovers.py`).

The usual load stops before the fault, since a client would retry an open update at the new leader. The fault follows
the last update at once, before the followers have learned of its commit. The reads ask for the keys updated last.

If the old leader is only cut off or paused, there are *two leaders* for a while. Once the successor has served some
reads, its clients alone resume the usual load, and those of the old leader read what they update. Many stores let a
read wait for earlier updates, so a single update at the old leader would hide its stale reads.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from enum import Enum, auto

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.workload_reads import can_read_at_any_time
from splitbrain.harness.driver.changed_keys import build_reads
from splitbrain.harness.record.fault_history import has_live_leader
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.search.read_only_failovers import has_two_leaders, is_read_only_failover
from splitbrain.harness.util.units import NEVER_NS, SECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.load import Invocation, Load, TimeoutSampler

RECENT_UPDATES = 8
MIN_SERVED_READS = 20
MAX_READ_RATE = 200.0
# For each wait, scaled up for slow stores. A correct leader may even refuse reads until an update arrives.
MAX_WAIT_SECONDS = 3.0
MAX_DRAIN_SECONDS = 0.3  # An update that takes longer is stuck since an earlier fault.


class _Phase(Enum):
    USUAL_LOAD = auto()
    AWAITING_UPDATES = auto()  # The failover is due, but the cluster may not have recovered from earlier faults.
    DRAINING = auto()
    FAILING_OVER = auto()
    TWO_LEADERS = auto()


_READ_ONLY_PHASES = (_Phase.DRAINING, _Phase.FAILING_OVER, _Phase.TWO_LEADERS)  # Hashing an enum is slow.


class FailoverLoad:
    """A `Load` that leaves all the time outside read-only failovers to `usual_load`."""

    def __init__(self, usual_load: Load, log: RunLog, timeouts: TimeoutSampler) -> None:
        self.usual_load = usual_load
        self._log = log
        self._timeouts = timeouts
        self._readable_workloads = set(filter(can_read_at_any_time, log.plan.workloads))
        self._phase = _Phase.USUAL_LOAD
        self._deadline_ns = 0
        self._first_update_deadline_ns = 0
        self._recent_updates: deque[Op] = deque(maxlen=RECENT_UPDATES)
        self._reads: deque[Op] = deque()
        self._read_due_ns = 0
        self._successes_since_fault = 0  # of updates under the usual load, and of reads during a failover
        # By worker. An entry is outdated once its worker is free: an invocation may be skipped.
        self._open_updates: dict[int, Op] = {}
        self._reading_workers: set[int] = set()
        self._isolation: Fault | None = None  # the failover's fault, if the old leader survives it
        self._old_leader = ""
        self._successor: str | None = None
        self._successor_reads = 0

    @property
    def is_read_only(self) -> bool:
        """Returns whether some node must get no updates."""
        return self._phase in _READ_ONLY_PHASES

    def is_first_update_pending(self, now_ns: int) -> bool:
        """Returns whether the new leader still lacks the update that tells a stale read from a lost update."""
        return now_ns < self._first_update_deadline_ns

    def must_hold(self, due: Sequence[Fault], unrecovered: AbstractSet[str], free: Sequence[int], now_ns: int) -> bool:
        """Advances the failover, and returns whether the `due` faults have to wait. Otherwise they must start now."""
        if unrecovered:
            self._successes_since_fault = 0
        self._successor = self._find_successor(unrecovered)
        if self._phase is _Phase.TWO_LEADERS:
            if not self._successor:
                self._enter(_Phase.USUAL_LOAD, now_ns)
            return bool(due)
        if self._phase is _Phase.FAILING_OVER:
            if self._successor and self._successor_reads >= RECENT_UPDATES:
                self._reads.clear()
                self._enter(_Phase.TWO_LEADERS, now_ns)
            elif unrecovered:
                self._enter(_Phase.FAILING_OVER, now_ns)
            elif self._log.plan.has_leader and not has_live_leader(self._log):
                self._successes_since_fault = 0
            elif self._successes_since_fault >= MIN_SERVED_READS:
                self._successes_since_fault = 0
                self._enter(_Phase.USUAL_LOAD, now_ns)
            return bool(due)
        fault = next(filter(is_read_only_failover, due), None)
        return fault is not None and not self._prepare_failover(fault, free, now_ns)

    def _find_successor(self, unrecovered: AbstractSet[str]) -> str | None:
        if self._isolation is None or self._isolation.id not in unrecovered:
            return None
        leader = self._find_leader(self._isolation)
        return None if leader == self._old_leader else leader

    def _find_leader(self, fault: Fault) -> str:
        return self._log.leader_before(NEVER_NS, self._log.role_of_fault(fault))[1]

    def _select_clients(self, node: str | None, workers: Sequence[int]) -> list[int]:
        nodes = self._log.plan.topology.client_nodes
        return [worker for worker in workers if nodes[worker % len(nodes)] == node]

    def _prepare_failover(self, fault: Fault, free: Sequence[int], now_ns: int) -> bool:
        """Returns whether the fault may start."""
        if self._phase is _Phase.USUAL_LOAD:
            self._enter(_Phase.AWAITING_UPDATES, now_ns)
        if self._phase is _Phase.AWAITING_UPDATES:
            if self._successes_since_fault < RECENT_UPDATES and now_ns < self._deadline_ns:
                return False
            self._reads = deque(self._list_reads())
            if not self._reads:
                self._enter(_Phase.USUAL_LOAD, now_ns)
                return True
            self._enter(_Phase.DRAINING, now_ns)
        if self._open_updates.keys() - free and now_ns < self._deadline_ns:
            return False
        self._reads = deque(self._list_reads()) or self._reads
        self._isolation = fault if has_two_leaders(fault) else None
        self._old_leader, self._successor_reads = self._find_leader(fault), 0
        self._enter(_Phase.FAILING_OVER, now_ns)
        return True

    def _enter(self, phase: _Phase, now_ns: int) -> None:
        self._phase = phase
        wait_seconds = MAX_DRAIN_SECONDS if phase is _Phase.DRAINING else MAX_WAIT_SECONDS
        wait_ns = round(wait_seconds * max(1.0, self._log.plan.time_scale) * SECOND)
        self._deadline_ns = now_ns + wait_ns
        if phase is _Phase.FAILING_OVER:
            self._first_update_deadline_ns = self._deadline_ns + wait_ns

    def _list_reads(self) -> list[Op]:
        reads = [op for update in reversed(self._recent_updates) for op in build_reads([update])]
        # A store may commit a transaction even if it only reads.
        return [op for op in reads if op.f != "txn"] or reads

    def next_invocation(self, now: int, free: Sequence[int]) -> Invocation | None:
        if now >= self._log.times.faults_end_ns or (self._phase is _Phase.FAILING_OVER and now >= self._deadline_ns):
            self._phase = _Phase.USUAL_LOAD
        if self._phase is _Phase.TWO_LEADERS:
            read = self._next_read_at_old_leader(free)
            invocation = read or self.usual_load.next_invocation(now, self._select_clients(self._successor, free))
        elif self.is_read_only:
            invocation = read = self._next_read(now, free)
        else:
            invocation, read = self.usual_load.next_invocation(now, free), None
        if invocation is None:
            return None
        op, worker = invocation.op, invocation.worker
        self._open_updates.pop(worker, None)
        self._reading_workers.discard(worker)
        if read:
            self._reading_workers.add(worker)
        elif not WORKLOADS[op.workload].is_read(op.f, op.value):
            self._open_updates[worker] = op
        return invocation

    def _next_read(self, now: int, free: Sequence[int]) -> Invocation | None:
        if now < self.next_due_ns(free):
            return None
        self._read_due_ns = now + round(SECOND / min(self._log.plan.rate or MAX_READ_RATE, MAX_READ_RATE))
        self._reads.rotate(-1)
        worker = (self._select_clients(self._successor, free) or free)[0]
        return Invocation(self._reads[-1], worker, *self._timeouts.sample(worker))

    def _next_read_at_old_leader(self, free: Sequence[int]) -> Invocation | None:
        if not self._reads or not (workers := self._select_clients(self._old_leader, free)):
            return None
        return Invocation(self._reads.pop(), workers[0], *self._timeouts.sample(workers[0]))

    def next_due_ns(self, free: Sequence[int]) -> int:
        if self._phase is _Phase.TWO_LEADERS:
            return self.usual_load.next_due_ns(self._select_clients(self._successor, free))
        if not self.is_read_only:
            return self.usual_load.next_due_ns(free)
        return self._read_due_ns if free else NEVER_NS

    def observe(self, op: Op) -> None:
        worker = op.process % self._log.plan.concurrency
        if worker in self._reading_workers:  # No generator expects this result.
            self._reading_workers.remove(worker)
            self._successes_since_fault += op.type == "ok"
            if op.type == "ok" and self._select_clients(self._successor, [worker]):
                self._successor_reads += 1
            return
        self.usual_load.observe(op)
        if (update := self._open_updates.pop(worker, None)) and op.type == "ok":
            self._successes_since_fault += 1
            self._first_update_deadline_ns = 0
            if op.workload in self._readable_workloads:
                self._recent_updates.append(update)
                if self._phase is _Phase.TWO_LEADERS:
                    self._reads = deque(self._list_reads()[:1])

    def final_ops(self) -> list[Op]:
        return self.usual_load.final_ops()

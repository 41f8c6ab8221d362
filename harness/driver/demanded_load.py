"""Adds the requests that a demand needs (`demands.py`) to the usual load, or sends them in its place.

They come from the run's generators, since the adapter might not handle a made-up key or value. Each goes to its node
through one of that node's own clients.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import cycle

from splitbrain.harness.cluster import Completion
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.record.answers import classify_answer, is_normal_rejection, list_proving_updates
from splitbrain.harness.util.units import MILLISECOND, NEVER_NS
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import ASKED_BY_ANYBODY, Op
from splitbrain.workloads.load import LONG_TIMEOUT_FACTOR, Invocation, Load
from splitbrain.workloads.mix import WorkloadMix

MAX_OPEN_UPDATES = 6
MAX_DRAWS = 30
# The pause between requests grows by this with each failure, so that a stuck store does not fill the history.
PAUSE_STEP_NS = 5 * MILLISECOND
MAX_PAUSE_NS = 100 * MILLISECOND


class DemandedLoad:
    """A `Load`. Without a `mix`, as in a replay of recorded operations, only the usual load can meet a demand."""

    def __init__(self, usual_load: Load, mix: WorkloadMix | None, plan: Plan) -> None:
        self.is_quiet = False  # The usual load pauses.
        self.missing_updates = 0
        self.unread_nodes: set[str] = set()
        self._usual_load, self._plan = usual_load, plan
        self._mix = mix if any(not WORKLOADS[name].timer_seconds for name in plan.workloads) else None
        self._topology, self._clients = plan.topology, plan.topology.client_nodes
        self._writers: list[str] = []
        self._next_writer = cycle(self._writers)
        self._readers: Collection[str] = ()
        self._is_offer = False
        self._only_node: str | None = None  # whose own answer the demand for updates needs
        self._open: dict[int, bool] = {}  # whether each worker's request is a read
        self._patient_worker: int | None = None
        self._since_ns = self._due_ns = self._failure_count = 0

    def demand_updates(self, nodes: Collection[str], count: int, now_ns: int, *, is_offer: bool = False) -> None:
        """Replaces an earlier demand for updates. Those of an offer count once they are sent."""
        self._writers = self._select_reachable(nodes) or self._select_reachable(() if is_offer else self._clients)
        self._next_writer, self._is_offer = cycle(self._writers), is_offer
        self._only_node = None
        self.missing_updates = count if self._writers and (self._mix or not is_offer) else 0
        self._since_ns, self._due_ns, self._failure_count = now_ns, 0, 0

    def demand_update_at(self, node: str, now_ns: int) -> None:
        """Only that node's answer counts. Recorded operations may lack such an update, so they need none."""
        self.demand_updates((node,), int(self._mix is not None), now_ns)
        self._only_node = node

    def demand_reads(self, nodes: Collection[str], readers: Collection[str], now_ns: int) -> None:
        """Each node gets a read, and those of `readers` get reads until they answer one."""
        self.unread_nodes, self._readers = set(self._select_reachable(nodes if self._mix else readers)), readers
        self._since_ns, self._due_ns, self._failure_count = now_ns, 0, 0

    def _select_reachable(self, nodes: Collection[str]) -> list[str]:
        return [node for node in self._clients[: self._plan.concurrency] if node in nodes]

    @property
    def _keeps_failing(self) -> bool:
        return self._failure_count > len(self._writers)

    def has_sent(self, worker: int) -> bool:
        return worker in self._open

    def record_completion(self, invoked: Op, completed: Op, completion: Completion, invoked_ns: int) -> None:
        """Takes all operations, since those of the usual load can meet a demand too."""
        is_own, workload = self._open.pop(completion.worker, None) is not None, WORKLOADS[invoked.workload]
        if completion.worker == self._patient_worker:
            self._patient_worker = None
        if invoked_ns < self._since_ns or not (self.missing_updates or self.unread_nodes):
            return
        self._failure_count += is_own and completed.type != "ok"
        if workload.is_read(invoked.f, invoked.value):
            self.unread_nodes -= {
                each.node
                for each in completion.attempts
                if each.succeeded or each.names_other_node or each.node not in self._readers
            }
        elif self.missing_updates and not self._is_offer and invoked.f in list_proving_updates(workload):
            if self._only_node:
                own = [each for each in completion.attempts if each.node == self._only_node]
                self.missing_updates -= any(
                    each.succeeded or classify_answer(workload, invoked.f, each) for each in own
                )
            else:
                self.missing_updates -= completed.type == "ok" or is_normal_rejection(workload, completion.attempts)

    def next_invocation(self, now: int, free: Sequence[int]) -> Invocation | None:
        if self._open:  # An invocation may have been skipped.
            self._open = {worker: is_read for worker, is_read in self._open.items() if worker not in free}
        if (self.missing_updates or self.unread_nodes) and self._mix and now >= self._due_ns:
            invocation = self._next_update(now, free) or self._next_read(now, free)
            if invocation:
                self._due_ns = now + min(self._failure_count * PAUSE_STEP_NS, MAX_PAUSE_NS)
                return invocation
        return None if self.is_quiet else self._usual_load.next_invocation(now, free)

    def _next_update(self, now: int, free: Sequence[int]) -> Invocation | None:
        """Sends no more than are missing, until so many have failed that the exact number cannot matter."""
        wanted = max(self.missing_updates, len(self._writers) + 1 if self._keeps_failing else 0)
        open_count = 0 if self._is_offer else sum(not is_read for is_read in self._open.values())
        if not self.missing_updates or open_count >= min(wanted, MAX_OPEN_UPDATES):
            return None
        for _ in self._writers:
            if invocation := self._draw(now, next(self._next_writer), free, is_read=False):
                self.missing_updates -= self._is_offer
                return invocation
        return None

    def _next_read(self, now: int, free: Sequence[int]) -> Invocation | None:
        asked = {self._topology.home_node_of(worker) for worker, is_read in self._open.items() if is_read}
        for node in sorted(self.unread_nodes - asked):
            if invocation := self._draw(now, node, free, is_read=True):
                return invocation
            if node not in self._readers:  # The workloads may have no reads.
                self.unread_nodes.remove(node)
        return None

    def _draw(self, now: int, node: str, free: Sequence[int], *, is_read: bool) -> Invocation | None:
        assert self._mix
        workers = [worker for worker in free if self._topology.home_node_of(worker) == node]
        for _ in range(MAX_DRAWS if workers else 0):
            if (op := self._mix.next_op(now, len(workers))) is None:
                continue
            worker = workers[0] if op.process == ASKED_BY_ANYBODY else op.process % self._plan.concurrency
            is_wanted = self._mix.is_read(op) == is_read and (is_read or _is_plain_update(op))
            if is_wanted and worker in workers:
                timeouts_ms = self._choose_timeouts_ms(worker, has_other_worker=len(workers) > 1)
                self._open[worker] = is_read
                return Invocation(op, worker, *timeouts_ms)
            self._mix.observe_dropped(op)
        return None

    def _choose_timeouts_ms(self, worker: int, *, has_other_worker: bool) -> tuple[int, int]:
        """The store may only be slow, so one request at a time waits longer, as some of the usual load do."""
        if self._keeps_failing and has_other_worker and self._patient_worker not in self._open:
            self._patient_worker = worker
            return (LONG_TIMEOUT_FACTOR * self._plan.operation_timeout_ms,) * 2
        return self._plan.operation_timeout_ms, self._plan.attempt_timeout_ms

    def next_due_ns(self, free: Sequence[int]) -> int:
        """`Demands` wakes the loop while it has to."""
        return NEVER_NS if self.is_quiet else self._usual_load.next_due_ns(free)

    def observe(self, op: Op) -> None:
        self._usual_load.observe(op)

    def final_ops(self) -> list[Op]:
        return self._usual_load.final_ops()


def _is_plain_update(op: Op) -> bool:
    """A cas that finds another value would add an entry to the store's log, and not count."""
    workload = WORKLOADS[op.workload]
    return op.f in list_proving_updates(workload) and (op.f != "cas" or workload.update == "cas")

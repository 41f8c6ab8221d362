"""Inspects nodes: reads the keys that have changed at a node that has recovered, or has become the leader.

Damage to one node's state is soon erased, by the next write, restart or snapshot. So an inspection starts as soon as
the node serves any read itself. Meanwhile updates leave its keys alone (`evidence.py`), and chaos holds back its
faults. A node that redirects reads keeps its unread keys until it leads (`promotion.py`). The node's own clients send
the reads, so these are as valid under session guarantees as all others, and the history does not tell them apart.

A replaced leader gets *probes* instead: reads of its successor's first updates, each right after the acknowledgement.
It may serve stale reads only for a moment, in which the usual load would rarely ask for one of those few keys.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from splitbrain.harness.adapters.clients.responders import get_actual_responding_node, get_node_recorded_in_history
from splitbrain.harness.cluster import Completion, FaultProgress
from splitbrain.harness.driver.changed_keys import ChangedKeys, build_reads
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.compound.catalog import COMPOUND
from splitbrain.harness.faults.severity import MILD_EFFECTS, is_mild
from splitbrain.harness.faults.targets import affected_nodes
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.load import Invocation, Load

# An inspection has no more reads than the load has operations in this time.
MAX_LOAD_SECONDS = 0.5
MIN_READS = 8
MAX_READS = 128
MAX_OPEN_READS = 4  # at each node
MAX_TRIES = 3
PROBES_PER_FAILOVER = 6
MAX_WAIT_NS = SECOND  # from the recovery, times `time_scale`
# If only leaders serve, at most half of all reads are served by the client's own node.
MIN_LOCAL_READ_SHARE = 0.6


class _Read(NamedTuple):
    op: Op
    tries: int = 0


@dataclass
class InspectedNode:
    name: str
    workers: range
    is_serving: bool = False  # whether it has served its latest read itself
    unsent: list[_Read] = field(default_factory=list)
    open_reads: dict[int, _Read] = field(default_factory=dict)  # by worker
    remaining_probes: int = 0
    probed_update: Op | None = None
    requested_ns: int = 0
    requested_at_update: int = 0
    # Since the last inspection:
    missed_updates: int = 0  # in its longest absence
    has_crashed_at_point: bool = False
    has_shown_data: bool = False

    def find_worker(self, free: Sequence[int]) -> int | None:
        return next((worker for worker in free if worker in self.workers), None)

    def list_unread(self) -> list[Op]:
        return [read.op for read in (*self.unsent, *self.open_reads.values())]


class Inspector:
    """Adds the reads of inspections to a load."""

    def __init__(self, log: RunLog, load: Load) -> None:
        plan, names = log.plan, log.plan.topology.client_nodes
        self.nodes = {
            name: InspectedNode(name, range(index, plan.concurrency, len(names)))
            for index, name in enumerate(names[: plan.concurrency])
        }
        self._log = log
        self._load = load
        self._keys = ChangedKeys(plan.workloads, plan.seed)
        self._max_reads = max(MIN_READS, round(MAX_LOAD_SECONDS * plan.rate)) if plan.rate else MAX_READS
        # The update count at the start of each fault and its steps, by fault id and step number.
        self._absent_since: dict[tuple[str, int | None], int] = {}
        self._probing_workers: set[int] = set()
        self._served_reads = self._local_reads = 0

    @property
    def do_followers_serve(self) -> bool:
        return self._local_reads >= MIN_LOCAL_READ_SHARE * self._served_reads

    def record_fault_progress(self, progress: FaultProgress) -> None:
        fault_id, evidence = progress.fault, progress.evidence
        fault_type = FAULT_TYPES[self._log.fault_by_id(fault_id).family]
        if progress.phase == FaultPhase.STEP and "step" in evidence and evidence["effect"] not in MILD_EFFECTS:
            self._absent_since[fault_id, evidence["step"]] = self._keys.update_count
            for name in sorted(self.nodes.keys() & evidence["nodes"]):
                self.nodes[name].has_crashed_at_point |= "crash_point" in evidence
            if fault_type.kills_nodes:  # Its steps say more precisely who was absent, and when.
                self._absent_since.pop((fault_id, None), None)
        elif progress.phase == FaultPhase.STEP and "undoes" in evidence:
            self._record_recovery(progress, evidence["undoes"], evidence["nodes"])
        elif progress.phase == FaultPhase.REQUESTED and fault_type is not COMPOUND and not is_mild(fault_type):
            self._absent_since[fault_id, None] = self._keys.update_count
        elif progress.phase == FaultPhase.HEALED:
            self._record_recovery(progress, None, affected_nodes(progress.resolved))

    def _record_recovery(self, progress: FaultProgress, step: int | None, names: Sequence[str]) -> None:
        if (since := self._absent_since.get((progress.fault, step))) is None:
            return
        missed_updates = self._keys.update_count - since
        for name in names:
            self.request_inspection(name, progress.at)
            if node := self.nodes.get(name):
                node.is_serving = False
                node.missed_updates = max(node.missed_updates, missed_updates)

    def record_election(self, leader: str, now_ns: int) -> None:
        self.request_inspection(leader, now_ns)
        for role in self._log.plan.topology.roles:
            _, former = self._log.leader_before(now_ns, role)
            if leader in role.nodes and former != leader and former in self.nodes:
                self.nodes[former].remaining_probes = PROBES_PER_FAILOVER

    def request_inspection(self, name: str, now_ns: int) -> None:
        """A node without clients, such as a database behind an application, is read through another one."""
        node = self.nodes.get(name) or next(iter(self.nodes.values()))
        reads = self._keys.choose_reads(node.requested_at_update, self._max_reads)
        node.unsent = [*map(_Read, reads), *(read for read in node.unsent if read.op not in reads)][:MAX_READS]
        node.requested_ns, node.requested_at_update = now_ns, self._keys.update_count

    def is_reading(self, now_ns: int) -> bool:
        """Returns whether an inspection has reads left, and is worth waiting for."""
        earliest_ns = now_ns - MAX_WAIT_NS * self._log.plan.time_scale
        return any(
            node.list_unread() and (node.is_serving or self.do_followers_serve) and node.requested_ns > earliest_ns
            for node in self.nodes.values()
        )

    def next_invocation(self, now_ns: int, free: Sequence[int]) -> Invocation | None:
        serving = [node for node in self.nodes.values() if node.is_serving]
        return self._next_probe(free) or self._next_read(serving, free) or self._load.next_invocation(now_ns, free)

    def _next_probe(self, free: Sequence[int]) -> Invocation | None:
        for node in self.nodes.values():
            if node.remaining_probes and (update := self._keys.last_update) and update is not node.probed_update:
                if (worker := node.find_worker(free)) is None:
                    continue
                node.probed_update = update
                if reads := build_reads([update]):
                    node.remaining_probes -= 1
                    self._probing_workers.add(worker)
                    # One long attempt, so that the read is still waiting when a paused leader resumes.
                    timeout_ms = self._log.plan.operation_timeout_ms
                    return Invocation(reads[0], worker, 2 * timeout_ms, timeout_ms)
        return None

    def _next_read(self, nodes: Sequence[InspectedNode], free: Sequence[int]) -> Invocation | None:
        plan = self._log.plan
        for node in nodes:
            if node.unsent and len(node.open_reads) < MAX_OPEN_READS and (worker := node.find_worker(free)) is not None:
                read = node.open_reads[worker] = node.unsent.pop(0)
                return Invocation(read.op, worker, plan.operation_timeout_ms, plan.attempt_timeout_ms)
        return None

    def next_due_ns(self, free: Sequence[int]) -> int:
        return self._load.next_due_ns(free)

    def observe(self, invoked: Op, completed: Op, completion: Completion) -> None:
        """Passes the result on to the load, unless it is that of an inspection, which no generator expects."""
        if completion.worker in self._probing_workers:
            self._probing_workers.remove(completion.worker)
            return
        home = next(node for node in self.nodes.values() if completion.worker in node.workers)
        if (read := home.open_reads.pop(completion.worker, None)) is None:
            self._load.observe(completed)
        if not WORKLOADS[invoked.workload].is_read(invoked.f, invoked.value):
            if completed.type == "ok":
                self._keys.record_update(invoked)
            return
        responder = _find_responder(completion) if completed.type == "ok" else None
        server = None if responder is None else self.nodes.get(responder, home)
        if server is None or invoked.f != "txn":  # A node may serve plain reads, and pass transactions on.
            home.is_serving = False
        if server:
            server.is_serving = True
        if read:
            home.has_shown_data |= responder == home.name
            self._finish_read(home, read)
        elif server:
            self._served_reads += 1
            self._local_reads += server is home

    def _finish_read(self, node: InspectedNode, read: _Read) -> None:
        if not node.is_serving and read.tries + 1 < MAX_TRIES:
            node.unsent.append(_Read(read.op, read.tries + 1))
        elif not node.list_unread():
            self._log.operations.inspections += node.has_shown_data
            node.missed_updates, node.has_crashed_at_point, node.has_shown_data = 0, False, False


def _find_responder(completion: Completion) -> str:
    """Returns "" if the node is unknown."""
    responder = get_actual_responding_node(completion.attempts)
    return get_node_recorded_in_history(completion.attempts[-1]) if responder is None else responder

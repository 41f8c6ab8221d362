"""Holds the state of a run in progress, which all parts of the run loop share."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, NamedTuple

from msgspec.structs import replace

from splitbrain.harness.analysis.live_rules import NodeExits, SlumpDetector
from splitbrain.harness.cluster import Cluster, Fault, Introspection
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.client_error_tracker import ErrorTracker
from splitbrain.harness.driver.demands import Demands
from splitbrain.harness.driver.evidence import EvidenceKeeper
from splitbrain.harness.driver.fault_timing import FaultTiming
from splitbrain.harness.driver.follow_ups import FollowUps
from splitbrain.harness.driver.frozen_reads import FrozenReadDetector
from splitbrain.harness.driver.inspection import Inspector
from splitbrain.harness.driver.recorder import Recording
from splitbrain.harness.driver.replica_comparison import ReadReplica
from splitbrain.harness.driver.worker import Worker
from splitbrain.harness.faults.scheduling.triggers import FaultScheduler
from splitbrain.harness.record.fault_history import find_nodes_with_unhealed_faults
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import ClockStep
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.workloads.evidence import EvidenceGuard
from splitbrain.workloads.generator import Binder, Op, is_read
from splitbrain.workloads.load import Load
from splitbrain.workloads.mix import WorkloadMix
from splitbrain.workloads.workload import FinalPhase

RETRY_INTERVAL_NS = 100 * MILLISECOND
# The sliding window in which a node's crashes are counted to detect a crash loop. If a node keeps crashing, the harness
# stops the clients.
CRASH_LOOP_WINDOW_NS = 10 * SECOND
# After the faults, the harness writes to this key to test that the cluster accepts updates again. No workload uses it.
RECOVERY_PROBE_KEY = "healed"
FINAL_ATTEMPT_TIMEOUT_MS = 1000
# The operation timeout is multiplied by this factor for the final reads and writes, after all faults have ended.
FINAL_TIMEOUT_FACTOR = 4
# Once a node is abandoned, the others get this share of the recovery timeout to show that they can serve without it.
SURVIVOR_TIMEOUT_SHARE = 0.25


class ReadId(NamedTuple):
    """Identifies a read request by its workload, key and argument. Repeating the request gives the same id."""

    workload: str
    key: str
    argument: str

    @classmethod
    def from_op(cls, op: Op) -> ReadId:
        return cls(op.workload, op.key, str(op.strip_step_values()))


@dataclass
class LoopState:
    """The state of a run in progress. Times are nanoseconds from the start of the run, unless noted otherwise."""

    plan: Plan
    cluster: Cluster
    recording: Recording
    log: RunLog
    progress: ProgressReporter
    client_nodes: tuple[str, ...]  # Clients send their operations to these nodes.
    workers: list[Worker]
    idle_workers: list[int]  # The indexes of the workers that have no operation in flight.
    load: Load
    final_phases: dict[type[FinalPhase], FinalPhase]
    fault_scheduler: FaultScheduler
    end_ns: int  # When the clients stop sending operations. This is postponed if the run is extended.
    latest_end_ns: int  # The run is never extended beyond this time.
    error_tracker: ErrorTracker
    fault_timing: FaultTiming
    slumps: SlumpDetector
    inspector: Inspector | None = None
    evidence: EvidenceKeeper | None = None  # None in simulated time, and if the operations are recorded ones
    demands: Demands | None = None  # None in simulated time, and if nothing can make one
    mix: WorkloadMix | None = None  # the workloads without timers; None if the operations are recorded ones

    # The following fields are optional. The code that creates the loop may set them before the run starts.

    # `before_load` is called just before the run's clock starts, for example to prepare the faults. When two builds are
    # compared side by side, it also waits until the other build's run is ready.
    before_load: Callable[[], object] = lambda: None
    frozen_reads: FrozenReadDetector = field(default_factory=FrozenReadDetector)
    has_found_violation: Callable[[], bool] = lambda: False  # The load stops early once this callback returns True.
    find_clock_step: Callable[[int], ClockStep | None] | None = None  # None in simulated time
    may_add_faults: bool = False  # Only a search may: replays and experiments must keep to their faults.
    follow_ups: FollowUps | None = None
    introspection: Introspection | None = None
    read_replica: ReadReplica | None = None
    list_down_nodes: Callable[[Collection[str]], list[str]] = lambda _responders: []
    stop_restarting: Callable[[str], None] = lambda _node: None
    end_load: Callable[[], None] = lambda: None
    continue_load: Callable[[], None] = lambda: None
    reply_to_demand: Callable[[str, bool], None] = lambda _fault_id, _is_met: None

    start_ns: int = 0  # `start_ns` is the time on the cluster's clock at which the run started.
    most_steps: dict[str, int] = field(default_factory=dict)  # in a successful transaction, by workload
    binders: dict[str, Binder] = field(default_factory=dict)  # by workload
    invoked_ns: dict[int, int] = field(default_factory=dict)  # when each worker's latest operation was invoked
    visited_ns: dict[str, int] = field(default_factory=dict)  # by node; see `home_visits.py`
    # These are the ids of the faults that have started and are not over yet.
    unrecovered_faults: set[str] = field(default_factory=set)
    # Faults that kill the leader wait here while the cluster has no leader. The keys are fault ids.
    kills_awaiting_leader: dict[str, Fault] = field(default_factory=dict)
    # The nodes that served reads before the first fault. If all nodes did, the harness concludes that this store's
    # followers can serve reads.
    baseline_read_nodes: set[str] = field(default_factory=set)
    # After the faults, the harness sends the same read requests to all nodes, round after round, until the nodes agree.
    # For each request, such as "read key x", this holds the distinct values that were returned in the current round. It
    # is None during the rest of the run.
    convergence_results: dict[ReadId, set[str]] | None = None
    has_lasting_disagreement: bool = False  # Final reads kept differing in the same way during the examination.
    # The reads that succeeded while the harness waited for the replicas to converge, each with the node that served it.
    served_convergence_reads: set[tuple[ReadId, str]] = field(default_factory=set)

    # This is True in the last part of the run, when all faults have ended and the loop tests whether the store
    # recovers.
    is_final_phase: bool = False
    # These nodes may still be affected by a fault, because the harness could not confirm that the fault ended.
    unhealed_nodes: frozenset[str] = frozenset()
    # After all faults have ended, the loop reads every key from every node. These (read, node) pairs need no retry.
    served_final_reads: set[tuple[ReadId, str]] = field(default_factory=set)
    empty_final_results: Counter[ReadId] = field(default_factory=Counter)  # such as of a dequeue that found nothing
    failed_read_rounds_ns: list[int] = field(default_factory=list)  # since the last round in which all reads succeeded
    has_committed_probe: bool = False  # This becomes True once a test write succeeds after all faults have ended.

    # This holds each node's latest commit event that has not been logged yet. Commits are frequent, so only the latest
    # one is logged, twice a second.
    pending_commit_samples: dict[str, dict[str, Any]] = field(default_factory=dict)
    next_commit_sample_ns: int = 0
    last_progress_tick: int = -1
    # When the first and the last operation failed, since the last success or the end of the faults.
    outage_ns: tuple[int, int] | None = None
    last_served_ns: int = 0
    has_given_up: bool = False  # see `standstills.py`

    def elapsed_ns(self) -> int:
        """Returns the time since the start of the run."""
        return self.cluster.now() - self.start_ns

    def find_guard(self, workload: str) -> EvidenceGuard | None:
        return self.mix.guards.get(workload) if self.mix else None

    def list_final_ops(self) -> list[Op]:
        """Splits read-only transactions that are longer than any that a real store has been seen to handle."""
        ops = []
        for op in self.load.final_ops():
            limit = None if self.log.capabilities.is_deterministic else self.most_steps.get(op.workload)
            if limit and op.f == "txn" and is_read(op.f, op.value):
                ops += [replace(op, value=op.value[start : start + limit]) for start in range(0, len(op.value), limit)]
            else:
                ops.append(op)
        return ops

    def has_unhealed_faults(self) -> bool:
        """Also true while a fault has been undone, but its recovery is not confirmed."""
        return bool(self.unrecovered_faults or find_nodes_with_unhealed_faults(self.log, ()))

    def new_recovery_deadline(self) -> int:
        """Returns the deadline, on the cluster's clock, for a step of recovery that starts now, such as an election."""
        return self.cluster.now() + self.log.recovery_timeout_ns

    def can_wait_until(self, deadline_ns: int) -> bool:
        """Returns True if the cluster's clock has not reached the deadline yet, and waiting can still help."""
        return self.cluster.now() < deadline_ns and not self.is_cluster_lost()

    @property
    def survivor_timeout_ns(self) -> int:
        return round(SURVIVOR_TIMEOUT_SHARE * self.log.recovery_timeout_ns)

    @cached_property
    def exits(self) -> NodeExits:
        return NodeExits(self.log)

    def has_node_failure(self) -> bool:
        """Returns whether a node has exited for good or has broken an invariant. Either ends the run."""
        return self.log.has_node_failure or (bool(self.log.nodes.recorded_exits) and self.exits.has_ended_run())

    def is_cluster_lost(self) -> bool:
        """Returns whether a node's failure has ended the run, or nothing has succeeded in all the time allowed."""
        if self.log.nodes.abandoned:
            first_ns, last_ns = self.outage_ns or (0, 0)
            if last_ns - first_ns >= self.survivor_timeout_ns or not self.nodes_expected_to_serve():
                return True
        return self.has_given_up or self.has_node_failure()

    def should_stop_load(self) -> bool:
        """Returns whether clients should stop early: a violation was found, or a node has failed or keeps crashing."""
        log = self.log
        if log.nodes.recorded_exits:
            window_start_ns = self.elapsed_ns() - round(CRASH_LOOP_WINDOW_NS * log.time_scale)
            if self.exits.find_crash_looping_nodes(window_start_ns):
                return True
        return log.ending.stopped_at_violation or self.is_cluster_lost()

    def are_faults_over(self) -> bool:
        """After a missed demand, another fault might repair the store. The final phases still run."""
        return bool(self.log.ending.missed_demand) or self.should_stop_load()

    def has_operations_in_flight(self) -> bool:
        return len(self.idle_workers) < len(self.workers)

    def home_node_of(self, worker: Worker) -> str:
        """Returns the node that a client is assigned to. A partition always puts the client on that node's side."""
        return self.client_nodes[worker.number % len(self.client_nodes)]

    def nodes_expected_to_serve(self) -> list[str]:
        """Returns the nodes that must serve: not the abandoned ones, nor those that refuse a corrupted disk."""
        absent = {*self.log.nodes.refused_starts, *self.log.nodes.abandoned}
        return [node for node in self.client_nodes if node not in absent]

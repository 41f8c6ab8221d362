"""Holds the state of a run in progress, which all parts of the run loop share."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from splitbrain.harness.analysis.fault_timing import FaultTiming
from splitbrain.harness.analysis.replica_comparison import ReadReplica
from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.cluster import Cluster, Fault, Introspection
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.error_tracker import ErrorTracker
from splitbrain.harness.driver.recorder import Recording
from splitbrain.harness.driver.worker import Worker
from splitbrain.harness.faults.triggers import FaultScheduler
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.workloads.arrivals import Load
from splitbrain.workloads.generator import Op

RETRY_INTERVAL_NS = 100 * MILLISECOND
# Repeated crashes of a node count as a crash loop, which stops the clients, only if they fall within this time.
CRASH_LOOP_WINDOW_NS = 10 * SECOND
RECOVERY_PROBE_KEY = "healed"  # The loop updates this key to test that a healed cluster commits. No workload uses it.
FINAL_ATTEMPT_TIMEOUT_MS = 1000
FINAL_TIMEOUT_FACTOR = 4  # Operations on the healed cluster may take this many times the usual timeout.


class ReadId(NamedTuple):
    """Identifies a read by its workload, key and argument, so that results of the same read can be compared."""

    workload: str
    key: str
    argument: str

    @classmethod
    def from_op(cls, op: Op) -> ReadId:
        # The steps of a transaction are [function, key, value]. The values are results, so they are left out.
        argument = [step[:2] for step in op.value] if op.f == "txn" else op.value
        return cls(op.workload, op.key, str(argument))


@dataclass
class LoopState:
    """The state of a run in progress. Times are nanoseconds from the start of the run, unless noted otherwise."""

    plan: Plan
    cluster: Cluster
    recording: Recording
    log: RunLog
    progress: ProgressReporter
    workers: list[Worker]
    idle_workers: list[int]  # `idle_workers` holds the numbers of the workers without an operation in flight.
    load: Load
    fault_scheduler: FaultScheduler
    end_ns: int  # The load ends at this time, which moves if the run is extended.
    latest_end_ns: int  # The run is never extended beyond this time.
    error_tracker: ErrorTracker
    fault_timing: FaultTiming

    # The caller may set these callbacks and optional capabilities of the cluster before the run starts.
    before_load: Callable[[], object] = lambda: None  # The run starts when this callback returns.
    has_found_violation: Callable[[], bool] = lambda: False  # The load stops early once this callback returns True.
    introspection: Introspection | None = None
    read_replica: ReadReplica | None = None

    start_ns: int = 0  # `start_ns` is the time on the cluster's clock at which the run started.
    # `unrecovered_faults` holds the ids of started faults that are not over yet.
    unrecovered_faults: set[str] = field(default_factory=set)
    # This maps fault ids to faults that will kill the leader as soon as one is elected.
    kills_awaiting_leader: dict[str, Fault] = field(default_factory=dict)
    leader_by_term: dict[int, str] = field(default_factory=dict)
    baseline_read_nodes: set[str] = field(default_factory=set)  # These nodes served reads before the first fault.
    # This maps (workload, key) of each queue to the elements that were enqueued and not dequeued yet.
    queued_elements: dict[tuple[str, str], set[Any]] = field(default_factory=dict)
    # While the loop waits for the nodes to converge, this maps each read to the values that the nodes last returned.
    convergence_results: dict[ReadId, set[str]] | None = None

    is_final_phase: bool = False  # All faults have ended, and the operations now test the healed cluster.
    # `unhealed_nodes` may lag behind, because the harness could not confirm that their faults were healed.
    unhealed_nodes: frozenset[str] = frozenset()
    # This set holds a (read, node) pair for each read that a node has served at the end of the run.
    served_final_reads: set[tuple[ReadId, str]] = field(default_factory=set)
    has_committed_probe: bool = False  # The healed cluster has acknowledged an update of RECOVERY_PROBE_KEY.

    # This maps each node to its latest commit event that has not been written to cluster.jsonl yet.
    pending_commit_samples: dict[str, dict[str, Any]] = field(default_factory=dict)
    next_commit_sample_ns: int = 0
    last_progress_tick: int = -1

    def elapsed_ns(self) -> int:
        """Returns the time since the start of the run."""
        return self.cluster.now() - self.start_ns

    @property
    def recovery_timeout_ns(self) -> int:
        """Returns how long the healed cluster may take for each step of its recovery."""
        return round(self.plan.recovery_seconds * self.log.time_scale * SECOND)

    def new_recovery_deadline(self) -> int:
        """Returns the time on the cluster's clock at which a recovery step that starts now has timed out."""
        return self.cluster.now() + self.recovery_timeout_ns

    def can_wait_until(self, deadline_ns: int) -> bool:
        """Returns whether a deadline on the cluster's clock is still ahead, and no node has failed."""
        return self.cluster.now() < deadline_ns and not self.log.has_node_failure

    def should_stop_load(self) -> bool:
        """Returns whether more load is pointless, because a violation is proved or a node has failed for good."""
        log = self.log
        if log.crash_times:
            window_start_ns = self.elapsed_ns() - round(CRASH_LOOP_WINDOW_NS * log.time_scale)
            if log.crash_looping_nodes(window_start_ns):
                return True
        return log.stopped_at_violation or log.has_node_failure

    def has_operations_in_flight(self) -> bool:
        return len(self.idle_workers) < len(self.workers)

    def home_node_of(self, worker: Worker) -> str:
        """Returns the node that a worker is assigned to. Both are always on the same side of a partition."""
        return self.cluster.node_ids[worker.number % len(self.cluster.node_ids)]

    def nodes_expected_to_serve(self) -> list[str]:
        """Returns all nodes except those that have rightly refused to start on a corrupted disk."""
        return [node for node in self.plan.node_ids if node not in self.log.refused_starts]

"""Defines `Cluster`, the interface through which the harness sends requests to a cluster and injects faults.

The same run loop (`harness/driver/loop.py`) drives real processes, containers and the simulator. It leaves all waiting
to the cluster, so it also works with simulated time. `ClusterTiming` and `ClusterCapabilities` describe how the kinds
of cluster differ, so the loop needs no special cases.

A cluster makes no decisions: `harness/driver/worker.py` interprets errors, and `harness/faults/` chooses the faults.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Any, Protocol

import msgspec

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.util.units import SECOND

# These HTTP status codes describe the result of a request, even if the store does not speak HTTP. Do not change the
# numbers, because they are part of the hash that identifies a simulated run.
#
# The run loop never compares these codes. It uses properties such as `OperationAttempt.was_rejected`.
STATUS_NO_RESPONSE = 0
STATUS_OK = 200
STATUS_REDIRECT = 307
STATUS_REJECTED = 409
STATUS_UNAVAILABLE = 503
REDIRECT_AND_CLIENT_ERROR_STATUSES = range(300, 500)

# In the body of an adapter's failed attempt.
LEADER_FIELD = "redirect"
CONFLICT_FIELD = "conflict"

ANY_NODE = ""  # A request with `preferred_node=ANY_NODE` lets the client choose the node.


class OperationRequest(msgspec.Struct, frozen=True):
    """One operation that a worker submits to the cluster.

    The cluster's client makes attempts until one gets a response or the deadline passes. All attempts carry the same
    idempotency key.
    """

    # The number of the worker (client) that submits the operation. Workers are assigned to nodes round-robin: worker i
    # belongs to the node `client_nodes[i % len(client_nodes)]`.
    worker: int
    op: str  # `op` is the id of the operation in the history.
    f: str  # `f` is the kind of operation, such as read, write, cas or append.
    key: str
    value: Any  # The operation's argument: the new value for a write, [expected, new] for a cas, or None for a read.
    # The client sends the request to `preferred_node` first. If no node is preferred, reads go to the node to which the
    # client is assigned, and updates go to the last known leader.
    preferred_node: str = msgspec.field(name="prefer")
    # The client gives up on the operation this many nanoseconds after it was submitted.
    deadline_ns: int = msgspec.field(name="deadline")
    attempt_timeout_ns: int = msgspec.field(name="attempt_timeout")
    # `keys_hold_lists` is True for a transaction whose keys hold lists rather than single values.
    keys_hold_lists: bool = msgspec.field(default=False, name="lists")
    # If True, the client gives up when a node refuses the request or is unreachable, instead of trying another node.
    # The harness uses this when it validates an adapter, to verify that a refused update leaves the data unchanged. A
    # successful retry would change the data and spoil that check.
    stop_at_refusal: bool = False
    # True for workloads with user-defined invariants. The operation's `value` is then a dict of keyword arguments for
    # the adapter's method. The method's return value goes into the history as JSON, without further conversion.
    passes_values: bool = False
    # True if a user-defined workload declares this operation as a read. Users choose the names of their operations, so
    # the name alone does not show this.
    is_declared_read: bool = False


class OperationAttempt(msgspec.Struct, frozen=True):
    """The result of sending an operation to one node: a response (`status` and `body`), or a transport `error`."""

    node: str
    status: int = STATUS_NO_RESPONSE
    # The error is the store's error code, or a transport error such as connect-failed. It is empty on success.
    error: str = ""
    # `sent` is False only if the request certainly had no effect, for one of these reasons:
    # - The request was never sent, for example because the connection was refused.
    # - The adapter reported that the request was not carried out.
    # - The request cannot change any data.
    sent: bool = True
    definite: bool = False  # True if the node's response guarantees that the operation had no effect.
    body: Any = None  # `body` is the decoded JSON body of the response.
    # The node that actually responded, if it differs from `node`. Some client libraries send requests to the leader on
    # their own.
    served_by: str = msgspec.field(default="", name="by")

    @property
    def succeeded(self) -> bool:
        return self.status == STATUS_OK

    @property
    def has_response(self) -> bool:
        return self.status != STATUS_NO_RESPONSE

    @property
    def was_rejected(self) -> bool:
        """Returns whether the store refused the operation for a normal reason, such as "the lock is taken"."""
        return self.status == STATUS_REJECTED and self.definite

    @property
    def was_redirected(self) -> bool:
        """Returns whether the node redirected the client, even if the adapter then raised an exception."""
        if self.definite:
            return self.status in {STATUS_NO_RESPONSE, STATUS_REDIRECT}
        return self._status_before_adapter_error in REDIRECT_AND_CLIENT_ERROR_STATUSES

    @property
    def names_other_node(self) -> bool:
        """Returns whether the node told the client where to go, instead of only refusing the request."""
        has_leader = isinstance(self.body, dict) and bool(self.body.get(LEADER_FIELD))
        return has_leader or STATUS_REDIRECT in {self.status, self._status_before_adapter_error}

    @property
    def was_conflict(self) -> bool:
        """Returns whether the store has rolled the operation back."""
        return isinstance(self.body, dict) and CONFLICT_FIELD in self.body

    @property
    def was_unavailable(self) -> bool:
        """Returns whether an HTTP 503 response made the adapter raise an exception, leaving the outcome unknown."""
        return not self.definite and self._status_before_adapter_error == STATUS_UNAVAILABLE

    @property
    def _status_before_adapter_error(self) -> int:
        if not isinstance(self.body, dict):
            return STATUS_NO_RESPONSE
        status: int = self.body.get("answered", STATUS_NO_RESPONSE)
        return status

    @property
    def adapter_error(self) -> str | None:
        """Returns the exception and its location if a bug in the adapter made this attempt fail, or else None."""
        # The adapter's error is stored in `body`, because this class must not get new fields. All its fields go into
        # the hash that identifies a simulated run, so a new field would change the hash of every run.
        if self.has_response or not isinstance(self.body, dict):
            return None
        return self.body.get("adapter_error")


class Completion(msgspec.Struct, frozen=True):
    """The result of a finished operation, including each attempt to send it, in order."""

    worker: int
    op: str
    attempts: tuple[OperationAttempt, ...]
    # `waited_ns` is the time that the client slept between retries. It is not counted as the store's latency.
    waited_ns: int = msgspec.field(default=0, name="waited")


class Trigger(msgspec.Struct, frozen=True):
    """Says when to start or end a fault, relative to an event: "3 ms after the second leader is elected".

    `on` names the event to wait for, which is one of these:

    - An event that nodes report, such as `leader-elected`.
    - The start or success of a client operation: `op-invoked` or `op-ok`.
    - The start or end of a fault: `<fault id>:installed` or `<fault id>:healed`. A trigger that ends a fault can use
      plain `installed` for the start of the same fault.

    `harness/faults/scheduling/triggers.py` evaluates triggers.
    """

    on: str
    # The trigger fires at the nth occurrence of the event, counted from the start of the run. One exception keeps a
    # fault from ending before it starts: if the trigger ends a fault, and the nth occurrence is already past when the
    # fault starts, the next occurrence fires the trigger.
    nth: int = 1  # For example, with `nth=2` the trigger fires the second time that the event occurs.
    after: int = 0  # `after` is the delay after the event, in nanoseconds.
    # The deadline for the event, in nanoseconds since the start of the run. With 0, the trigger waits for as long as
    # the run injects faults.
    within: int = 0
    node: str = ""  # Only this node's events are counted; "" counts the events of all nodes.


FaultTime = int | Trigger
"""The start or end of a fault. An int is nanoseconds from the start of the run, by the cluster's clock."""

Edge = tuple[str, str]
"""A directed link between two nodes, as (source, destination)."""


class LeaderHistory(msgspec.Struct, frozen=True):
    """The names of the current and the previous leader, as reported by the nodes. A name is "" if there is none."""

    term: int = 0
    current: str = ""
    previous: str = ""

    def after_election(self, term: int, node: str) -> LeaderHistory:
        """Returns a copy in which `node` is the leader of `term`. Ignores an election whose term is not the newest."""
        if term <= self.term:
            return self
        if node == self.current:
            return LeaderHistory(term, node, self.previous)
        return LeaderHistory(term, node, self.current)


class Fault(msgspec.Struct, frozen=True):
    """One scheduled fault. The module of its fault type in `harness/faults/` defines `kind` and `parameters`."""

    id: str
    family: str  # `family` is the name of the fault type in `harness/faults/catalog.py`.
    # Some fault types have variants, such as the different shapes of a partition. `kind` names the variant. For a fault
    # type without variants, it repeats the type's name.
    kind: str
    # Each target is a node id or a symbolic name such as "leader", which `harness/faults/targets.py` resolves.
    targets: tuple[str, ...]
    # Every fault has `parameters["order"]`: the node ids, usually shuffled with the run's seed. A fault that has to
    # choose among nodes takes them in this order, so that the same seed gives the same choice.
    parameters: dict[str, Any]
    at: FaultTime
    until: FaultTime


FINAL_PHASES = frozenset(
    {
        FaultPhase.HEAL_CONFIRMED,
        FaultPhase.HEAL_UNCONFIRMED,
        FaultPhase.HEAL_FAILED,
        FaultPhase.UNSUPPORTED,
        FaultPhase.FAILED,
        FaultPhase.NOT_REACHED,
    }
)
"""A fault is over once it has reached one of these phases."""


class FaultProgress(msgspec.Struct, frozen=True):
    """Reports that a fault has reached the next phase of its lifecycle."""

    fault: str  # `fault` is the id of the fault.
    phase: FaultPhase
    # When the fault reached this phase, in nanoseconds. The cluster reports the time on its own clock, and the run loop
    # converts that to the time since the run began.
    at: int
    # The nodes and links that the fault actually hit, such as "n2" for the target "leader".
    resolved: dict[str, Any] = {}
    # Details for the report, such as measurements of the fault's effect, or the reason why the fault was skipped.
    evidence: dict[str, Any] = {}


class NodeEvent(msgspec.Struct, frozen=True):
    """A protocol event that a node wrote (see `raftnode/events.py`), or an observation such as `process-exited`."""

    node: str
    kind: str  # usually an `EventKind`
    at: int  # The time is in nanoseconds by the cluster's clock.
    fields: dict[str, Any]


ClusterReport = Completion | FaultProgress | NodeEvent


class RareEffect(StrEnum):
    """See `harness/clusters/rare_effects.py`."""

    TORN_RECORD = "a torn record"
    FILE_CALL = "a new file call"
    LOG_LINE = "a new log line"


class InapplicableReason(str):
    """Says that a fault type is not meant for this store. Nobody can help that, so it gets no warning."""

    __slots__ = ()


class UnsupportedFault(msgspec.Struct, frozen=True):
    """The reason why a cluster cannot inject a particular type of fault."""

    fault: str  # `fault` is the name of the fault type.
    reason: str
    is_inapplicable: bool = False  # see `InapplicableReason`


class ClusterError(Exception):
    """An infrastructure failure, such as a missing daemon or a node that does not start. The message suggests a fix."""


class StartupError(ClusterError):
    """The nodes were started, but the cluster did not come up. `advice` assumes that the adapter is at fault."""

    def __init__(self, symptom: str, advice: str = "", *, is_lasting: bool = True) -> None:
        """`is_lasting` is false if the adapter gave up at once, so that the cluster might still have come up."""
        super().__init__(symptom + advice)
        self.symptom = symptom
        self.is_lasting = is_lasting
        self.exits: list[NodeEvent] = []  # of its nodes, if no loop can read them from the cluster


class IoUringRefusedError(ClusterError):
    """The cluster did not come up, and the interception of disk calls had refused io_uring to a node."""


class ClusterTiming(msgspec.Struct, frozen=True):
    """Tells the run loop how to adapt the load and the fault schedule to the speed of a cluster."""

    # If set, each fault waits until the cluster has recovered from the previous fault. A fault that isolates the leader
    # also lasts until the other nodes have elected a new leader.
    paces_faults: bool
    # If set, a fault that kills the leader waits until the cluster has a leader.
    waits_for_leader_to_kill: bool
    # If set, a fault with several steps, such as a sequence of crashes, never overlaps another fault.
    serializes_exclusive_faults: bool
    # If set, the harness measures how long the store takes to replace a lost leader, and gives a slow store longer
    # timeouts. An adapter can instead declare a fixed factor for the timeouts.
    measures_time_scale: bool
    # If set, some clients use a very long timeout, so that even very late responses appear in the history.
    has_long_timeout_clients: bool
    # If set, each node gets one client that only reads. During a fault, all other clients may be stuck waiting for
    # writes, and then nobody else would test reads.
    has_read_only_clients: bool
    # How long the cluster may take after the last heal to elect a leader and serve requests again. If it takes longer,
    # it counts as stuck, and the run is not extended past its planned end. This time is scaled up for a slow store.
    election_grace_ns: int


REAL_TIME = ClusterTiming(
    paces_faults=True,
    waits_for_leader_to_kill=True,
    serializes_exclusive_faults=True,
    measures_time_scale=True,
    has_long_timeout_clients=True,
    has_read_only_clients=True,
    election_grace_ns=2 * SECOND,
)
"""The timing of real nodes, whose speed is not known in advance."""

VIRTUAL_TIME = ClusterTiming(
    paces_faults=False,
    waits_for_leader_to_kill=False,
    serializes_exclusive_faults=False,
    measures_time_scale=False,
    has_long_timeout_clients=False,
    has_read_only_clients=False,
    election_grace_ns=0,
)
"""The timing of simulated nodes. Faults follow the schedule exactly, so that a saved seed reproduces its run."""


class ClusterCapabilities(msgspec.Struct, frozen=True):
    """Describes how one kind of cluster, such as local processes or the simulator, behaves and what it supports.

    `cluster_capabilities` looks this up by name, without a running cluster. So the harness can also use it while
    planning a run, and while analyzing the run afterwards.
    """

    # If set, running the same scenario again gives exactly the same run, on every machine.
    is_deterministic: bool = False
    # If set, `--faults chaos` randomizes more than the faults: also the cluster size, load, network, disks and clocks.
    controls_environment: bool = False
    # If set, the host may kill a node (as the OOM killer does), so an unexpected kill does not prove a bug.
    host_can_kill_nodes: bool = True
    # If set, clients call the user's adapter. A missing response can then be the adapter's bug, not the store's.
    runs_adapter_code: bool = True
    # If set, the cluster can tell when a node refuses to start because a fault has corrupted its data on disk. Such a
    # refusal is correct behaviour, unlike other failures to start.
    reports_corrupted_nodes: bool = False
    # If set, a fault can crash a node at a chosen file system call, such as an fsync.
    has_crash_points: bool = True
    # If set, a partition blocks all traffic as soon as it is installed, so the harness need not test the links.
    installs_faults_instantly: bool = False
    # If set, the cluster regularly measures the memory and disk usage of its nodes.
    measures_resources: bool = True
    # If set, the nodes' data directories are inside the run's results folder, so they can be read after the run.
    keeps_node_data: bool = False
    # If set, the nodes are objects in the harness's own process. They restart at once, and they can run only the
    # revision of the store's code that this process has imported.
    runs_nodes_in_process: bool = False


CAPABILITIES_BY_CLUSTER = {
    "local": ClusterCapabilities(keeps_node_data=True),
    "docker": ClusterCapabilities(keeps_node_data=True),
    "sim": ClusterCapabilities(
        is_deterministic=True,
        controls_environment=True,
        host_can_kill_nodes=False,
        runs_adapter_code=False,
        reports_corrupted_nodes=True,
        has_crash_points=False,
        installs_faults_instantly=True,
        measures_resources=False,
        runs_nodes_in_process=True,
    ),
}
EXTERNAL_CLUSTER_CAPABILITIES = ClusterCapabilities()


def cluster_capabilities(cluster_name: str) -> ClusterCapabilities:
    """Returns the capabilities of the kind of cluster that `--cluster` names."""
    return CAPABILITIES_BY_CLUSTER.get(cluster_name, EXTERNAL_CLUSTER_CAPABILITIES)


class Cluster(Protocol):
    """A cluster under test: local processes, containers, external nodes or a simulation.

    All times are nanoseconds by the cluster's own monotonic clock, which is 0 when the cluster starts.
    """

    node_ids: tuple[str, ...]
    timing: ClusterTiming
    # `event_latency_ns` is the usual delay until the harness sees a node's event. No fault can react sooner.
    event_latency_ns: int

    def now(self) -> int:
        """Returns the time on the cluster's clock."""

    def check_fault_support(self, family: str) -> UnsupportedFault | None:
        """Tests whether this cluster can inject a type of fault. Returns None if it can, or the reason if it cannot."""

    def subscribe(self, kinds: frozenset[str]) -> None:
        """Selects the kinds of node events that `poll` must report. By default, `poll` reports all kinds."""

    def submit(self, request: OperationRequest) -> None:
        """Starts an operation without blocking. Each client has at most one operation in flight.

        Every client is assigned to one node, and stays on that node's side of every partition. So both sides of a
        partition receive requests.
        """
        # When a response redirects a client to the leader, the client must look the leader up by name, and ignore the
        # address in the response. Connecting to that address could use a different network link, and so bypass a
        # partition.

    def inject(self, fault: Fault) -> None:
        """Chooses the nodes that a fault hits, and starts the fault without blocking. `poll` reports its progress."""

    def heal(self, fault: str) -> None:
        """Ends the injected fault with this id without blocking. `poll` reports its progress.

        The run loop decides when a fault ends, because only the loop knows about Ctrl-C and the end of the run.
        """

    def poll(self, until: int) -> list[ClusterReport]:
        """Returns new operation results, fault progress and node events, in order.

        If there are none yet, waits for one, but no longer than until the clock reaches `until`.
        """

    def close(self) -> None:
        """Heals all faults, stops the nodes and frees all resources. Safe to call twice, or after a failed start."""


class Introspection(Protocol):
    """Optional access to the internal state of the nodes, at any time and without disturbing them."""

    def current_leader(self) -> str | None:
        """Returns the running leader with the highest term. Returns None or "" if there is no leader."""

    def last_log_indexes(self) -> dict[str, int]:
        """Returns the index of the last log entry of each running node."""

    def unconverged_nodes(self) -> list[str]:
        """Returns a message for each running node that is behind the leader's commit index or has different data."""

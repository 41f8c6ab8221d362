"""The interface of a cluster, and the values that cross it: requests, completions, faults and their progress.

One run loop (`harness/driver/loop.py`) drives every cluster through `Cluster`. It neither sleeps nor awaits, so it drives real processes,
containers and simulated time alike. No cluster decides what an error means (that table is in `harness/driver/worker.py`) nor which fault comes
next (`harness/faults/`). The loop also ends each fault (`heal`), because it knows about Ctrl-C and the end of the run.

Every client stands beside a node, its home, and on that node's side of every cut. So a partition cuts clients off as well, and both
sides are asked. Clients follow a redirect by the leader's *name*, over their own link, never by the address in the answer.
"""

from __future__ import annotations

from typing import Any, Protocol

import msgspec

NANOSECONDS = 1_000_000_000


class OperationRequest(msgspec.Struct, frozen=True):
    """One operation on its way to the cluster.

    The cluster makes attempts until one is answered or `deadline` is over; all of them carry the same idempotency key.
    """

    worker: int  # which worker asks; its home node is node_ids[worker % n], and it stands on that node's side of a cut
    op: str  # the operation's id in the history
    f: str  # read | write | delete | cas | append | read-pair | write-pair | cas-pair
    key: str
    value: Any  # the argument: write: value; cas: [expect, value]; append: element; read: None
    preferred_node: str = msgspec.field(
        name="prefer"
    )  # the node to ask first ("" = the home node for reads, the last known leader for writes)
    deadline_ns: int = msgspec.field(name="deadline")  # nanoseconds from the submit until the operation is given up
    attempt_timeout_ns: int = msgspec.field(name="attempt_timeout")  # nanoseconds for one attempt
    keys_hold_lists: bool = msgspec.field(default=False, name="lists")  # of a transaction: whether its keys hold lists
    stop_at_refusal: bool = False  # for the adapter check: after a NotDone, no other node is tried


class OperationAttempt(msgspec.Struct, frozen=True):
    """What became of one HTTP request: an answer (`status` and `body`), or an `error` of the transport."""

    node: str
    status: int = 0  # HTTP status; 0 where there was no answer
    error: str = ""  # "" for a 2xx answer; the code of a JSON error body; or connect-failed, timeout, broken, ...
    sent: bool = True  # False only if the request certainly never left (for example the connection was refused)
    definite: bool = False  # the node itself said that the operation certainly did not happen
    body: Any = None  # the decoded JSON body, where there was one
    served_by: str = msgspec.field(
        default="", name="by"
    )  # the node that answered, where that is another one than was asked: clients may look for the leader by themselves

    @property
    def adapter_error(self) -> str | None:
        """The programming error that the adapter raised, with its file and line.

        It is part of the body, because a new field would change the trace hash of every simulated run.
        """
        return self.body.get("adapter_error") if not self.status and isinstance(self.body, dict) else None


class Completion(msgspec.Struct, frozen=True):
    """The end of one operation: every attempt in order; the last one decides unless an earlier one was indefinite."""

    worker: int
    op: str
    attempts: tuple[OperationAttempt, ...]
    waited_ns: int = msgspec.field(
        default=0, name="waited"
    )  # ns that the client let pass between attempts: they are no part of the store's latency


class Trigger(msgspec.Struct, frozen=True):
    """A moment of the run that is named by what happens in it: so long after the nth event of a kind.

    Events are counted from the start of the run. A fault ends at the first event from the nth on that comes while it is
    under way. `harness/faults/triggers.py` says which faults are due when.
    """

    on: str  # a kind of protocol event; op-invoked, op-ok; <fault id>:installed or :healed; for an end: installed, its own
    nth: int = 1  # the number of the event: 2 is the second such event
    after: int = 0  # nanoseconds after it
    within: int = 0  # ns from the start of the run by which it must come, else it is not reached; 0: the time of faults
    node: str = ""  # whose events are counted; "": everybody's


Edge = tuple[str, str]
"""A directed link between two nodes: from, to."""


class LeaderHistory(msgspec.Struct, frozen=True):
    """Who leads, and who led before that, as far as the nodes have said so ("": nobody yet)."""

    term: int = 0
    current: str = ""
    previous: str = ""

    def after_election(self, term: int, node: str) -> LeaderHistory:
        """The same after one more election; of an earlier term than the last one, nothing new."""
        if term <= self.term:
            return self
        return LeaderHistory(term, node, self.previous if node == self.current else self.current)


FINAL_PHASES = frozenset({"heal-shown", "heal-not-shown", "heal-failed", "refused", "failed", "not-reached"})
"""The phases of `FaultProgress` after which a fault is over."""

FaultTime = int | Trigger  # an int: nanoseconds by the cluster's clock, counted from the start of the run


class Fault(msgspec.Struct, frozen=True):
    """A fault as data. What `kind` and `parameters` mean stands in the file of its family in `harness/faults/`."""

    id: str
    family: str  # a name of `harness/faults/catalog.py`
    kind: str  # of a cut its shape, for example; of families with one kind the family
    # Node ids, or what `harness/faults/targets.py` resolves: leader, one, actor, $<fault id>, ...
    targets: tuple[str, ...]
    parameters: dict[str, Any]  # always has "order": a permutation of the node ids, drawn from the seed
    at: FaultTime
    until: FaultTime


class FaultProgress(msgspec.Struct, frozen=True):
    """One step of a fault's life.

    Phases in order: requested, installed | refused | failed | not-reached, bitten | not-bitten, healed | heal-failed,
    heal-shown | heal-not-shown. Of faults with triggers the run loop tells before that: triggered | not-reached, and
    later, where what should have ended one did not come in time: end-not-reached.
    `resolved` says what symbolic targets became; `evidence` is data that a person can read.
    """

    fault: str
    phase: str
    at: int
    resolved: dict[str, Any] = {}
    evidence: dict[str, Any] = {}


SERVES_AGAIN = "serves-again"  # a node that had ended by itself, and was started again
LEADER_POLL_FAILED = "silent"  # a node that is asked who leads does not say; `trouble` has the adapter's words


class NodeEvent(msgspec.Struct, frozen=True):
    """One protocol event that a node wrote (`raftnode/events.py`), or `process-exited`, or SILENT."""

    node: str
    kind: str
    at: int  # nanoseconds by the cluster's clock
    fields: dict[str, Any]


class UnsupportedFault(msgspec.Struct, frozen=True):
    """Why a cluster cannot do a fault, in the words of whoever refused it."""

    fault: str
    reason: str


class ClusterError(Exception):
    """The infrastructure failed (no daemon, no port, a node that does not start); the sentence says what to do."""


ClusterReport = Completion | FaultProgress | NodeEvent


class Cluster(Protocol):
    """A cluster under test: local processes, containers, or a simulation.

    Times are nanoseconds by the cluster's own monotonic clock, 0 at its start.
    """

    node_ids: tuple[str, ...]
    event_latency_ns: int  # nanoseconds after which an event of a node is mostly told: triggers act no sooner

    def now(self) -> int:
        """The cluster's clock."""

    def check_fault_support(self, family: str) -> UnsupportedFault | None:
        """Whether faults of a family can be done here, found by trying. None = yes."""

    def subscribe(self, kinds: frozenset[str]) -> None:
        """Which kinds of protocol events are asked for; others need not be told. All, unless this was called."""

    def submit(self, request: OperationRequest) -> None:
        """Starts an operation; never blocks. At most one per worker is under way."""

    def inject(self, fault: Fault) -> None:
        """Starts a fault; progress comes from `poll`. Symbolic targets are resolved now. Never blocks."""

    def heal(self, fault: str) -> None:
        """Ends a fault that was injected; progress (healed, heal-shown) comes from `poll`. Never blocks."""

    def poll(self, until: int) -> list[ClusterReport]:
        """Waits until something happened or the clock shows `until`; returns what happened, in order."""

    def close(self) -> None:
        """Heals, stops and removes everything this cluster started. May be called twice, and after a failed start."""


class Introspection(Protocol):
    """What can be seen of nodes from inside, at no cost and at any time: in a simulation only."""

    def current_leader(self) -> str:
        """Who leads in the highest term, of the nodes that are up; "": nobody does."""

    def last_log_indexes(self) -> dict[str, int]:
        """Where the logs of the nodes that are up end."""

    def unconverged_nodes(self) -> list[str]:
        """The nodes that are up and have not applied, or not to the same state, what their leader has committed."""

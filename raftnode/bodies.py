"""The types of the HTTP API's JSON request and response bodies, and their size limits.

The server and the client both encode and decode with these types. The OpenAPI document is generated from them, so the
name and the docstring of each class are part of the published API.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec

from .messages import Append, Cas, Delete, Get, Noop, Put, Register, Value

BODY_LIMIT = 1024 * 1024
KEY_LIMIT = 512
DEPTH_LIMIT = 64
"""The deepest nesting of lists and objects in a value. Every node must be able to decode any accepted value."""
PAGE_ITEMS = 100
"""The default number of items in a page of a scan or of the log."""
MAX_PAGE_ITEMS = 1000
MAX_OPERATIONS = 128
"""The limit on the total number of conditions and operations in one transaction or batch."""

# These patterns validate node addresses. Addresses end up in HTTP headers, so they must not contain spaces or newlines.
VISIBLE_ASCII = "[!-~]+"
END_OF_TEXT = r"$(?!\n)"  # in some regex engines, a plain `$` also matches before a trailing newline

NODE_NAME = "[!-+.-<>-~-]{1,64}"
"""A node id: visible ASCII except for commas and equals signs, which are separators on the command line."""


class Step(msgspec.Struct, frozen=True, omit_defaults=True):
    """One step in the trace of a request. `step` has one of the following values.

    For a write:
    - received: the request arrived.
    - redirected: the client was redirected to the leader. `to` names the leader, if one is known.
    - appended: the entry was added to the log at `index` in `term`.
    - sent: the entry was sent to the follower named in `to`.
    - persisted: the entry is durable on `node`, which is this node or a follower.
    - committed: the entry is committed. `by` lists the nodes known to have it, and `members` counts the voters.
    - applied: the state machine applied the entry.
    - told: the follower named in `to` was told about the commit.
    - answered: the response was sent with `status`.

    For a read:
    - asked: a ReadIndex request was sent to the leader named in `to`.
    - read-index: the read can be served once the log is applied up to `index`.
    - acknowledged: `node` confirmed that there is no newer leader.
    - confirmed: a quorum confirmed that there is no newer leader. `by` lists its nodes.

    In other cases:
    - remembered: the request is a retry, and got the cached response of the entry at `index`.
    - resigned: this node is no longer the leader.
    - cut: the entry was truncated from the log.
    """

    step: str
    node: str  # the node that handled this stage of the traced request
    ns: int  # nanoseconds from the request's arrival to this step, on the responding node's monotonic clock
    index: int = 0
    term: int = 0
    to: str = ""
    by: tuple[str, ...] = ()
    members: int = 0
    status: int = 0


class Traced(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The base of all responses that include a trace if the request has `trace=true`."""

    trace: tuple[Step, ...] = ()


# --- Requests ---------------------------------------------------------------------------------------------------------


class PutBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The value to write."""

    value: Value


class CasBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Writes `value` if the current value is `expect`. An absent key has the value null."""

    expect: Value
    value: Value


class AppendBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The element to append to the list at the key. An absent key counts as an empty list."""

    element: Value


class GetOp(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag_field="op", tag="get"):
    """Reads a key."""

    key: str


class PutOp(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag_field="op", tag="put"):
    """Writes a value."""

    key: str
    value: Value


class DeleteOp(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag_field="op", tag="delete"):
    """Removes a key."""

    key: str


class AppendOp(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag_field="op", tag="append"):
    """Appends an element to the list at a key."""

    key: str
    element: Value


class CasOp(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag_field="op", tag="cas"):
    """Writes `value` if the current value is `expect`."""

    key: str
    expect: Value
    value: Value


TxnOperation = GetOp | PutOp | DeleteOp | AppendOp
BatchOperation = TxnOperation | CasOp


class Condition(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A comparison of a key's value with a given value, which decides which branch of a transaction runs.

    An absent key has the value null. Less-than and greater-than apply only to two strings or to two numbers.
    """

    key: str
    op: Literal["=", "!=", "<", "<=", ">", ">=", "exists", "absent"]
    value: Value = None


class TxnBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True, rename={"otherwise": "else"}):
    """Runs `then` if all conditions hold, and `else` otherwise. The chosen operations take effect atomically."""

    compare: tuple[Condition, ...] = ()
    then: tuple[TxnOperation, ...] = ()
    otherwise: tuple[TxnOperation, ...] = ()


class BatchBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Operations that run in order with no other request in between. Each has its own result."""

    operations: tuple[BatchOperation, ...]


class TransferBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The id of the new leader. If `target` is empty, the follower with the most complete log is chosen."""

    target: str = ""


class PointBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Arms a failpoint: the node performs `act` when it reaches `point` for the `nth` time from now.

    - before-write: data is about to be written to the log.
    - before-vote: like before-write, but only if the data includes a new vote.
    - after-sync: the data is durable, but has not been acknowledged yet.
    - in-snapshot: a snapshot is partly written.
    - after-snapshot: a snapshot is complete, but the log has not been compacted yet.
    """

    point: Literal["before-write", "before-vote", "after-sync", "in-snapshot", "after-snapshot"]
    act: Literal["crash", "stall", "fail"]
    nth: Annotated[int, msgspec.Meta(ge=1)] = 1


class NodeBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A node to add, or a member whose role or address changes.

    `peer` is the HOST:PORT for its peers, and `client` is the URL for clients.
    """

    id: Annotated[str, msgspec.Meta(pattern=f"^{NODE_NAME}{END_OF_TEXT}")]
    peer: Annotated[str, msgspec.Meta(max_length=256, pattern=f"^({VISIBLE_ASCII}:[0-9]{{1,5}})?{END_OF_TEXT}")] = ""
    client: Annotated[str, msgspec.Meta(max_length=256, pattern=f"^(https?://{VISIBLE_ASCII})?{END_OF_TEXT}")] = ""


class ChangeBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A membership change: which nodes become voters, become learners, or are removed. Other members are unchanged."""

    voters: Annotated[tuple[NodeBody, ...], msgspec.Meta(max_length=64)] = ()
    learners: Annotated[tuple[NodeBody, ...], msgspec.Meta(max_length=64)] = ()
    remove: Annotated[tuple[str, ...], msgspec.Meta(max_length=64)] = ()


# --- Responses --------------------------------------------------------------------------------------------------------


class Found(Traced, frozen=True):
    """The response to a read: the value, and the last log index that the node had applied when it read the value."""

    key: str
    value: Value
    index: int


class Written(Traced, frozen=True):
    """The write was applied as the log entry at `index`."""

    index: int


class Deleted(Traced, frozen=True):
    """The deletion was applied. `existed` is true if the key was present."""

    existed: bool
    index: int


class Appended(Traced, frozen=True):
    """The element was appended. `length` is the new length of the list."""

    length: int
    index: int


class Opened(Traced, frozen=True):
    """A newly opened client session. Writes name it in the header `Idempotency-Key: <session>:<sequence>`."""

    session: str


class Leads(Traced, frozen=True):
    """The response to a successful leadership transfer. `leader` is the current leader."""

    leader: str


class Refusal(Traced, frozen=True):
    """An error. `definite` is true if the operation certainly did not happen and never will."""

    code: str
    message: str
    definite: bool
    leader: str | msgspec.UnsetType = msgspec.UNSET  # A "not-leader" error names the leader.
    actual: Any = msgspec.UNSET  # A "cas-mismatch" error includes the key's current value.
    # If an operation of a batch or transaction fails, this is its position, counted from 0.
    position: int | msgspec.UnsetType = msgspec.UNSET
    # The log index at which the operation failed: the index of a write's entry, or the last applied index for a read.
    index: int | msgspec.UnsetType = msgspec.UNSET


class Result(msgspec.Struct, frozen=True):
    """The result of one operation. `code` is "ok", or the error code if the operation changed nothing."""

    code: Literal["ok", "key-not-found", "cas-mismatch", "wrong-type"]
    value: Any = msgspec.UNSET  # A get returns the value that it read.
    existed: bool | msgspec.UnsetType = msgspec.UNSET  # A delete reports whether the key existed.
    length: int | msgspec.UnsetType = msgspec.UNSET  # An append returns the new length of the list.
    actual: Any = msgspec.UNSET  # A failed compare-and-set returns the key's current value.


class TxnDone(Traced, frozen=True):
    """The result of a transaction of the form "if `compare`, run `then`, otherwise run `else`".

    `succeeded` is true if all comparisons held. `results` has one item for each operation that ran.
    """

    succeeded: bool
    results: tuple[Result, ...]
    index: int


class BatchDone(Traced, frozen=True):
    """The result of each operation in a batch."""

    results: tuple[Result, ...]
    index: int


class Item(msgspec.Struct, frozen=True):
    """A key and its value."""

    key: str
    value: Value


class Page(Traced, frozen=True):
    """One page of key-value pairs, sorted by key in Unicode code point order.

    If there are more pairs, pass the value of `next` as the `after` parameter to get the next page.
    """

    items: tuple[Item, ...]
    next: str | None
    index: int


class MemberFound(msgspec.Struct, frozen=True):
    """A member of the cluster.

    `vote` is true for a voter. During a membership change, `old_vote` is true for a voter of the old configuration.
    Both are false for a learner.

    `incarnation` identifies the member's data directory, or is empty if that is not known yet. A node that loses its
    disk gets a new incarnation. The cluster then no longer recognizes the node, which must rejoin under a new `id`.
    """

    id: str
    vote: bool
    old_vote: bool
    peer: str
    client: str
    incarnation: str


class Members(msgspec.Struct, frozen=True):
    """The cluster's members according to the latest configuration in this node's log, which may be uncommitted."""

    members: tuple[MemberFound, ...]
    joint: bool  # a change is in progress, and decisions need majorities of both the old and the new voters
    index: int  # the log index of the configuration, or 0 for the node's initial configuration
    committed: bool


class Status(msgspec.Struct, frozen=True):
    """The state of a node. Its duration fields are in milliseconds, and are null unless the node is the leader."""

    id: str
    role: str  # follower, pre-candidate, candidate or leader
    term: int
    leader: str  # the leader as far as this node knows, or "" if it knows none
    commit: int
    applied: int
    last: int  # the index of the last entry in the node's log
    persisted: int  # the number of disk writes that the node has completed since it started
    members: tuple[str, ...]
    build: str
    pid: int
    leader_since_ms: int | None
    # The time since the leader last heard from a majority, or the age of its oldest unfinished disk write, whichever is
    # larger. A leader steps down if either time gets too long.
    last_quorum_ms: int | None
    snapshot: int  # the last log index in the node's newest durable snapshot, or 0 without a snapshot
    first: int  # the first index in the node's log; a snapshot covers the earlier entries
    disk: str  # "ok", "slow" (an fsync is taking a long time) or "failed" (the node is about to stop)
    disk_error: str  # the error, if the disk has failed
    incarnation: str  # the unique id of the node's data directory
    # Members that restarted with an empty disk under their old id. They have forgotten their votes and log entries, so
    # this node ignores their replies.
    ignored: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()  # known problems of this node or its peers, each with advice


class SnapshotBegun(msgspec.Struct, frozen=True):
    """Confirms a request for a snapshot of the log up to index `applied`.

    The node starts no new snapshot if it is already writing one, or if its last snapshot covers that index. To see when
    the snapshot is complete, poll the `snapshot` field of the node's status.
    """

    applied: int


class Points(msgspec.Struct, frozen=True):
    """The failpoints that are armed, and those that have fired since the node started, in order."""

    armed: tuple[str, ...]
    sprung: tuple[str, ...]


class Health(msgspec.Struct, frozen=True):
    """The response to a health check, which shows that the node is running. `disk` is the state of its disk."""

    id: str
    disk: Literal["ok", "slow", "failed"]


class Readiness(msgspec.Struct, frozen=True):
    """Reports whether the node can serve client requests, with the reasons if it cannot."""

    ready: bool
    reasons: tuple[str, ...]


class NoopOp(msgspec.Struct, frozen=True, tag_field="op", tag="noop"):
    """The empty entry that a new leader appends first."""


class RegisterOp(msgspec.Struct, frozen=True, tag_field="op", tag="register"):
    """Opens a session."""


class MembersOp(msgspec.Struct, frozen=True, tag_field="op", tag="members"):
    """A cluster configuration. It is a joint configuration if `old` is not empty."""

    voters: tuple[str, ...]
    old: tuple[str, ...]
    learners: tuple[str, ...]


class TxnOp(TxnBody, frozen=True, tag_field="op", tag="txn"):
    """A transaction in the log. It has the same fields as the request that submitted it."""


class BatchOp(BatchBody, frozen=True, tag_field="op", tag="batch"):
    """A batch of operations in the log. It has the same fields as the request that submitted it."""


BODY_TYPE_BY_COMMAND = {
    Get: GetOp,
    Put: PutOp,
    Delete: DeleteOp,
    Append: AppendOp,
    Cas: CasOp,
    Noop: NoopOp,
    Register: RegisterOp,
}
"""Maps each command class in the Raft log to its HTTP API class. Both have the same fields in the same order."""


class LogEntry(msgspec.Struct, frozen=True):
    """A log entry. If two logs have the same digest at an index, they are equal up to that index."""

    index: int
    term: int
    committed: bool
    applied: bool
    digest: str
    command: BatchOperation | NoopOp | RegisterOp | MembersOp | TxnOp | BatchOp
    session: str | None
    sequence: int | None


class LogPage(msgspec.Struct, frozen=True):
    """One page of this node's log, which may include uncommitted entries.

    To get the next page, pass the value of `next` as the `from` parameter. `next` is null on the last page.
    """

    first: int  # the first index of the entire log, not of this page
    last: int
    commit: int
    applied: int
    durable: int  # the last index that is on this node's disk
    entries: tuple[LogEntry, ...]
    next: int | None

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

# Parts of regular expressions. Addresses end up in HTTP headers, so they must not contain spaces or newlines.
VISIBLE_ASCII = "[!-~]+"
END_OF_TEXT = r"$(?!\n)"  # in some regex engines, a plain `$` also matches before a trailing newline

NODE_NAME = "[!-+.-<>-~-]{1,64}"
"""A node id: visible ASCII except for commas and equals signs, which are separators on the command line."""


class Step(msgspec.Struct, frozen=True, omit_defaults=True):
    """One step of a request's life.

    `step` is one of: received; redirected (`to` the leader, none where none is known); appended (`index`, `term`); sent
    (`to`); persisted (by `node`: its own disk, or a follower as it acknowledged); committed (`by` those of `members` that
    hold it durably, as far as this node knows); applied; told (`to` a follower, that it is committed); answered (`status`).
    Of a read: asked (`to` the leader, at which index it may be answered); read-index (`index`); acknowledged (by `node`:
    nobody else leads); confirmed (`by` those that said so). Of what went otherwise: remembered (a repeat: the session table
    had the answer of the entry at `index`); resigned and cut (this node does not lead any more, the entry is gone).
    """

    step: str
    node: str  # the node on which the step happened
    ns: int  # the time since the request arrived, on the monotonic clock of the responding node
    index: int = 0
    term: int = 0
    to: str = ""
    by: tuple[str, ...] = ()
    members: int = 0
    status: int = 0


class Traced(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What every answer may have: the life of its request, where the query asked for it by `trace=true`."""

    trace: tuple[Step, ...] = ()


# --- Requests ---------------------------------------------------------------------------------------------------------


class PutBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What to write."""

    value: Value


class CasBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Write `value` if the present value is `expect`; an absent key holds null."""

    expect: Value
    value: Value


class AppendBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What to append to the list at the key; an absent key is the empty list."""

    element: Value


class GetOp(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag_field="op", tag="get"):
    """Read a key."""

    key: str


class PutOp(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag_field="op", tag="put"):
    """Write a value."""

    key: str
    value: Value


class DeleteOp(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag_field="op", tag="delete"):
    """Remove a key."""

    key: str


class AppendOp(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag_field="op", tag="append"):
    """Append to the list at a key."""

    key: str
    element: Value


class CasOp(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag_field="op", tag="cas"):
    """Write `value` if the present value is `expect`."""

    key: str
    expect: Value
    value: Value


TxnOperation = GetOp | PutOp | DeleteOp | AppendOp
BatchOperation = TxnOperation | CasOp


class Condition(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What must hold of a key. An absent key has the value null; texts and numbers are in order, each among themselves."""

    key: str
    op: Literal["=", "!=", "<", "<=", ">", ">=", "exists", "absent"]
    value: Value = None


class TxnBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True, rename={"otherwise": "else"}):
    """The operations of `then` if all conditions hold, else those of `else`; all of the one, or nothing at all."""

    compare: tuple[Condition, ...] = ()
    then: tuple[TxnOperation, ...] = ()
    otherwise: tuple[TxnOperation, ...] = ()


class BatchBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Operations one after the other, each with a result of its own; nothing comes between them."""

    operations: tuple[BatchOperation, ...]


class TransferBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Who is to lead; "": whoever has most of the log."""

    target: str = ""


class PointBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What a node under test does when its work comes to a point for the `nth` time from now on.

    before-write: what is to be durable has not been written; before-vote: the same, with a new vote among it; after-sync: it is durable,
    and nobody has been told; in-snapshot: a part of a snapshot is written; after-snapshot: it is whole, and the log not yet shorter.
    """

    point: Literal["before-write", "before-vote", "after-sync", "in-snapshot", "after-snapshot"]
    act: Literal["crash", "stall", "fail"]
    nth: Annotated[int, msgspec.Meta(ge=1)] = 1


class NodeBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A node to add, or to give another vote or address. `peer`: HOST:PORT for its peers; `client`: the URL for clients."""

    id: Annotated[str, msgspec.Meta(pattern=f"^{NODE_NAME}{END_OF_TEXT}")]
    peer: Annotated[str, msgspec.Meta(max_length=256, pattern=f"^({VISIBLE_ASCII}:[0-9]{{1,5}})?{END_OF_TEXT}")] = ""
    client: Annotated[str, msgspec.Meta(max_length=256, pattern=f"^(https?://{VISIBLE_ASCII})?{END_OF_TEXT}")] = ""


class ChangeBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Who is to vote, who is to learn only, and who is to go; all others stay as they are."""

    voters: Annotated[tuple[NodeBody, ...], msgspec.Meta(max_length=64)] = ()
    learners: Annotated[tuple[NodeBody, ...], msgspec.Meta(max_length=64)] = ()
    remove: Annotated[tuple[str, ...], msgspec.Meta(max_length=64)] = ()


# --- Responses --------------------------------------------------------------------------------------------------------


class Found(Traced, frozen=True):
    """A value, and the index of the log up to which the node had applied when it was read."""

    key: str
    value: Value
    index: int


class Written(Traced, frozen=True):
    """It is done, by the entry at `index`."""

    index: int


class Deleted(Traced, frozen=True):
    """It is done; `existed`: the key was there."""

    existed: bool
    index: int


class Appended(Traced, frozen=True):
    """It is done; `length` of the list with the new element."""

    length: int
    index: int


class Opened(Traced, frozen=True):
    """A session: writes name it in Idempotency-Key as `<session>:<sequence>`."""

    session: str


class Leads(Traced, frozen=True):
    """`leader` leads now."""

    leader: str


class Refusal(Traced, frozen=True):
    """An error. `definite`: the operation certainly did not and will not happen."""

    code: str
    message: str
    definite: bool
    leader: str | msgspec.UnsetType = msgspec.UNSET  # for not-leader: the leader's id
    actual: Any = msgspec.UNSET  # for cas-mismatch: the current value
    position: int | msgspec.UnsetType = msgspec.UNSET  # for a batch or transaction: the failing operation, from 0
    index: int | msgspec.UnsetType = msgspec.UNSET  # the failed write's log index, or a read's applied index


class Result(msgspec.Struct, frozen=True):
    """What came of one operation: "ok", or why it changed nothing, by the codes of errors."""

    code: Literal["ok", "key-not-found", "cas-mismatch", "wrong-type"]
    value: Any = msgspec.UNSET  # for a get
    existed: bool | msgspec.UnsetType = msgspec.UNSET  # for a delete
    length: int | msgspec.UnsetType = msgspec.UNSET  # for an append
    actual: Any = msgspec.UNSET  # for a cas-mismatch: the current value


class TxnDone(Traced, frozen=True):
    """Whether the conditions held, and what came of the operations that were chosen."""

    succeeded: bool
    results: tuple[Result, ...]
    index: int


class BatchDone(Traced, frozen=True):
    """What came of each operation."""

    results: tuple[Result, ...]
    index: int


class Item(msgspec.Struct, frozen=True):
    """A key and its value."""

    key: str
    value: Value


class Page(Traced, frozen=True):
    """Keys in the order of their code points; where there are more, `next` is what to give as `after`."""

    items: tuple[Item, ...]
    next: str | None
    index: int


class MemberFound(msgspec.Struct, frozen=True):
    """A member. `vote`: it votes; while a change goes on `old_vote`, too; a learner does neither.

    `incarnation` is that of the only data directory that counts under this id, "" while it is not known: a node that has lost its
    disk has another one (in its status), and has to come back under another id.
    """

    id: str
    vote: bool
    old_vote: bool
    peer: str
    client: str
    incarnation: str


class Members(msgspec.Struct, frozen=True):
    """The configuration that a node goes by: the last one in its log, committed (as far as it knows) or not."""

    members: tuple[MemberFound, ...]
    joint: bool  # a change is in progress, and decisions need majorities of both the old and the new voters
    index: int  # the log index of the configuration, or 0 for the node's initial configuration
    committed: bool


class Status(msgspec.Struct, frozen=True):
    """What a node says about itself. Times since are in milliseconds, null where they make no sense."""

    id: str
    role: str  # follower, pre-candidate, candidate or leader
    term: int
    leader: str  # the leader as far as this node knows, or "" if it knows none
    commit: int
    applied: int
    last: int  # the last index of its log
    persisted: int  # the number of Persist effects that this process has made durable
    members: tuple[str, ...]
    build: str
    pid: int
    leader_since_ms: int | None
    last_quorum_ms: int | None  # the time since both a majority and the leader's disk last responded
    snapshot: int  # the last index that its newest durable snapshot includes, 0 if there is none
    first: int  # the first index of its log; a snapshot covers the earlier entries
    disk: str  # ok, slow (an fsync is taking long) or failed (the node is about to stop)
    disk_error: str  # the error, if the disk has failed
    incarnation: str  # identifies the node's data directory
    ignored: tuple[str, ...] = ()  # members that lost their disk and reused their id; their replies are ignored
    problems: tuple[str, ...] = ()  # known problems of this node or its peers, each with advice


class SnapshotBegun(msgspec.Struct, frozen=True):
    """A snapshot of what is `applied` begins, unless one is being written or there is one already; `snapshot` in the status follows."""

    applied: int


class Points(msgspec.Struct, frozen=True):
    """The points that wait for their pass, and those that have sprung in this life, in their order."""

    armed: tuple[str, ...]
    sprung: tuple[str, ...]


class Health(msgspec.Struct, frozen=True):
    """The node is there and answers. `disk` as in its status."""

    id: str
    disk: Literal["ok", "slow", "failed"]


class Readiness(msgspec.Struct, frozen=True):
    """Whether the node can serve what a client may ask, and if not, why."""

    ready: bool
    reasons: tuple[str, ...]


class NoopOp(msgspec.Struct, frozen=True, tag_field="op", tag="noop"):
    """What a new leader appends first."""


class RegisterOp(msgspec.Struct, frozen=True, tag_field="op", tag="register"):
    """A session is opened."""


class MembersOp(msgspec.Struct, frozen=True, tag_field="op", tag="members"):
    """A configuration; with old voters it is joint."""

    voters: tuple[str, ...]
    old: tuple[str, ...]
    learners: tuple[str, ...]


class TxnOp(TxnBody, frozen=True, tag_field="op", tag="txn"):
    """A transaction, as it is asked for."""


class BatchOp(BatchBody, frozen=True, tag_field="op", tag="batch"):
    """A batch, as it is asked for."""


BODY_TYPE_BY_COMMAND = {
    Get: GetOp,
    Put: PutOp,
    Delete: DeleteOp,
    Append: AppendOp,
    Cas: CasOp,
    Noop: NoopOp,
    Register: RegisterOp,
}
"""Maps each command type of the log to its type in the API. Both have the same fields in the same order."""


class LogEntry(msgspec.Struct, frozen=True):
    """An entry of the log. Equal digests at an index mean equal logs up to there."""

    index: int
    term: int
    committed: bool
    applied: bool
    digest: str
    command: BatchOperation | NoopOp | RegisterOp | MembersOp | TxnOp | BatchOp
    session: str | None
    sequence: int | None


class LogPage(msgspec.Struct, frozen=True):
    """A part of this node's own log, committed or not; `next` is the index to go on `from`, null at the end."""

    first: int  # the first index of the entire log, not of this page
    last: int
    commit: int
    applied: int
    durable: int  # the last index that is on this node's disk
    entries: tuple[LogEntry, ...]
    next: int | None

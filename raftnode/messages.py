"""Defines the data types of the Raft logic: commands, peer messages, client requests, inputs, outputs and limits.

Names follow figure 2 of the Raft paper and Ongaro's thesis. `replica.py` explains the remaining terms. `wire.py`
encodes these types for the network, and `storage.py` encodes them for the disk.

All types are frozen msgspec structs that compare by value. They allow two optimizations:

- They have no subclasses, so hot paths can use `type(x) is T`. That is eight times faster than an `isinstance` call
  that returns False.
- They never form reference cycles, so the garbage collector can skip them (`gc=False`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, final

import msgspec

Value = Any
"""A JSON value: None, bool, int, float, str, list or dict. It must not be modified once it is in an entry."""

Count = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
"""An integer, such as a term or a log index, whose range is checked when it is decoded from a peer or the disk.

A negative value would index the log from its end. The upper limit keeps out values that could grow too large to be
encoded again.
"""


# --- commands: the contents of log entries ----------------------------------------------------------------------------


@final
class Noop(msgspec.Struct, frozen=True, gc=False, tag="noop", array_like=True):
    """The first entry of a new leader, which lets it commit an entry of its own term.

    See the Raft thesis, sections 3.6.2, 6.4.
    """


@final
class Register(msgspec.Struct, frozen=True, gc=False, tag="register", array_like=True):
    """A command that opens a client session. It returns a session id derived from its log index.

    See the Raft thesis, section 6.3.
    """


@final
class Put(msgspec.Struct, frozen=True, gc=False, tag="put", array_like=True):
    key: str
    value: Value


@final
class Delete(msgspec.Struct, frozen=True, gc=False, tag="delete", array_like=True):
    key: str


@final
class Cas(msgspec.Struct, frozen=True, gc=False, tag="cas", array_like=True):
    key: str
    expect: Value
    value: Value


@final
class Append(msgspec.Struct, frozen=True, gc=False, tag="append", array_like=True):
    """Appends one element to the list at `key`. A missing key counts as an empty list."""

    key: str
    element: Value


@final
class Get(msgspec.Struct, frozen=True, gc=False, tag="get", array_like=True):
    """Reads a key as part of a batch or a transaction."""

    key: str


@final
class Compare(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A condition on one key.

    `how` is "=" or "!=" for any JSON values; "<", "<=", ">" or ">=" for numbers and strings; "exists"; or "absent".
    """

    key: str
    how: str
    value: Value = None


Operation = Get | Put | Delete | Cas | Append


@final
class Batch(msgspec.Struct, frozen=True, gc=False, tag="batch", array_like=True):
    """Runs operations in order, with no other operation in between. Each operation has its own result."""

    operations: tuple[Operation, ...]


@final
class Txn(msgspec.Struct, frozen=True, gc=False, tag="txn", array_like=True):
    """Runs `then` if every condition holds, and `otherwise` if not. If an operation fails, none takes effect."""

    compares: tuple[Compare, ...]
    then: tuple[Operation, ...]
    otherwise: tuple[Operation, ...] = ()


@final
class Member(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """One node in a cluster configuration: its id, its addresses and the id of its data directory."""

    id: str
    peer: str = ""  # The node's HOST:PORT for Raft traffic, or "" to use the address from the command line.
    client: str = ""  # The URL to which clients are redirected.
    incarnation: Count = 0  # Identifies the node's data directory, or 0 if it is not known yet.


@final
class Configuration(msgspec.Struct, frozen=True, gc=False, tag="configuration", array_like=True):
    """The members of the cluster. It applies as soon as its entry is in the log, committed or not.

    A configuration with `old` voters is joint: a quorum needs a majority of `voters` and a majority of `old` (Raft
    thesis, section 4.3). Learners receive all entries but never count towards a quorum (Raft thesis, section 4.2.1).

    See the Raft thesis, sections 4.1, 4.3.
    """

    voters: tuple[str, ...] = ()
    old: tuple[str, ...] = ()
    learners: tuple[str, ...] = ()
    members: tuple[Member, ...] = ()  # The addresses and data directory ids of the nodes, where they are known.


Command = Noop | Register | Put | Delete | Cas | Append | Batch | Txn | Configuration


@final
class Identity(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """Identifies a write by its client session and sequence number, so that retries are detected.

    See the Raft thesis, section 6.3.
    """

    session: str
    sequence: Count


@final
class Entry(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """One entry of the replicated log. Its index follows from its position and is not stored."""

    term: Count
    command: Command
    identity: Identity | None = None


DIGEST_BYTES = 8


@final
class Base(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """Identifies the entry just before a range of log entries, like prevLogIndex and prevLogTerm in AppendEntries.

    `digest` is a hash of the log up to that entry. For example, after compaction, the base of the remaining log is the
    last entry that was discarded.
    """

    index: Count
    term: Count
    digest: bytes


NO_LOG = Base(0, 0, bytes(DIGEST_BYTES))


@final
class Snapshot(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The metadata of a snapshot (Raft paper, figure 13)."""

    last: Base  # The last log entry that the snapshot includes.
    # The cluster configuration as of the snapshot's last entry, with the log index of that configuration (Raft thesis,
    # section 4.1).
    configured: tuple[Count, Configuration]
    frames: Count  # The number of parts in which the snapshot's content is stored and sent.
    size: Count  # The total size of the parts in bytes.
    id: str  # The hexadecimal digest of the metadata and the content.


# --- peer messages (figure 2) -----------------------------------------------------------------------------------------
# Many requests carry a counter named `round`, and the reply repeats it. That lets the sender tell a reply to its latest
# request from a delayed reply to an earlier one.

# In every message but ReadIndexReply, the second field names the sender; `wire.py` relies on that.


@final
class RequestVote(msgspec.Struct, frozen=True, gc=False, tag="vote", array_like=True):
    term: Count
    candidate: str
    last_index: Count
    last_term: Count
    pre: bool  # True for a pre-vote, which changes no node's term or vote (Raft thesis, section 9.6).
    round: Count  # The number of the candidate's election attempt. Votes from other attempts do not count.
    # True if the election is part of a leadership transfer. Nodes then vote even though the old leader is still alive
    # (Raft thesis, section 4.2.3).
    transfer: bool = False
    # The id of the candidate's data directory. It lets voters detect a candidate that has lost its disk.
    incarnation: Count = 0


@final
class VoteReply(msgspec.Struct, frozen=True, gc=False, tag="voted", array_like=True):
    term: Count
    voter: str
    granted: bool
    pre: bool
    round: Count
    incarnation: Count = 0  # Identifies the voter's data directory.
    # Tells a candidate that it has been removed from the cluster. The value is the log index of a committed
    # configuration without the candidate, or 0 if the voter knows of no such removal.
    excluded: Count = 0


@final
class AppendEntries(msgspec.Struct, frozen=True, gc=False, tag="append", array_like=True):
    term: Count
    leader: str
    prev_index: Count
    prev_term: Count
    entries: tuple[Entry, ...]
    commit: Count
    # A sequence number that the follower repeats in its reply. The value 0 marks a message that only announces a new
    # commit index. The follower replies to such a message only if it rejects it.
    round: Count
    # The id of the leader's data directory, or 0 if the leader runs release 0.1.0.
    incarnation: Count = 0
    origin: Count = 0  # Identifies the leader's cluster (see `configuration.py`), or 0 if it is not recorded yet.
    # Tells a follower that it has lost entries which it had acknowledged, so that it can warn its operator. The value
    # is the highest index that the follower had acknowledged, or 0 if nothing was lost.
    lost: Count = 0


@final
class AppendReply(msgspec.Struct, frozen=True, gc=False, tag="appended", array_like=True):
    term: Count
    follower: str
    success: bool
    match: Count  # On success, the index of the last entry received. On rejection, the request's `prev_index`.
    # On rejection, the index from which the leader should retry. This is the first index of the conflicting term, or
    # the index after the follower's last entry. It is 0 if the request was rejected because its term was stale.
    hint_index: Count
    hint_term: Count  # On rejection, the conflicting term, or 0 if the log was too short.
    round: Count
    incarnation: Count = 0  # Identifies the follower's data directory.
    # The follower promises the leader not to vote in any election for this many nanoseconds. No new leader can be
    # elected while a majority keeps this promise. That gives the leader a lease, during which it can serve reads
    # without contacting a quorum.
    patience: Count = 0


@final
class ReadIndex(msgspec.Struct, frozen=True, gc=False, tag="read", array_like=True):
    """A follower asks its leader for an index at which a read is linearizable (Raft thesis, section 6.4)."""

    term: Count
    follower: str
    ticket: Count


@final
class ReadIndexReply(msgspec.Struct, frozen=True, gc=False, tag="readable", array_like=True):
    term: Count
    ticket: Count
    # The log index that the read must wait for, or -1 if the leader rejected the request.
    index: Annotated[int, msgspec.Meta(ge=-1)]


@final
class TimeoutNow(msgspec.Struct, frozen=True, gc=False, tag="timeout-now", array_like=True):
    """Makes an up-to-date follower start an election immediately, to transfer leadership to it.

    See the Raft thesis, section 3.10.
    """

    term: Count
    leader: str
    incarnation: Count = 0  # The id of the leader's data directory.
    origin: Count = 0


@final
class InstallSnapshot(msgspec.Struct, frozen=True, gc=False, tag="install", array_like=True):
    """One part of a snapshot, for a follower that needs entries that the leader has compacted.

    See the Raft paper, figure 13.
    """

    term: Count
    leader: str
    snapshot: Snapshot
    # Which part of the snapshot this message carries, counted from 0. If `offset` is beyond the last part, the message
    # has no data, and only asks which part the follower needs next.
    offset: Count
    # The content of this part of the snapshot. The Raft logic does no I/O, so it leaves the field empty. The server
    # reads the content from disk before it sends the message.
    data: bytes
    incarnation: Count = 0  # The id of the leader's data directory.
    origin: Count = 0


@final
class InstallReply(msgspec.Struct, frozen=True, gc=False, tag="installed", array_like=True):
    term: Count
    follower: str
    id: str  # The snapshot's id.
    offset: Count  # The number of the snapshot part that the follower expects next, so that a transfer can resume.
    done: bool  # True once all entries that the snapshot covers are durable on the follower.
    # If `done` is true, this is the snapshot's last log index, which becomes the follower's match index.
    match: Count
    incarnation: Count = 0  # Identifies the follower's data directory.


Message = (
    RequestVote
    | VoteReply
    | AppendEntries
    | AppendReply
    | ReadIndex
    | ReadIndexReply
    | InstallSnapshot
    | InstallReply
    | TimeoutNow
)


# --- client requests and results --------------------------------------------------------------------------------------


@final
class Read(msgspec.Struct, frozen=True, gc=False):
    key: str
    stale: bool = False  # Serve the read from this node's current state, which may not be linearizable.
    since: int = 0  # A stale read waits until the node has applied the log up to this index.


@final
class Scan(msgspec.Struct, frozen=True, gc=False):
    """Reads up to `limit` key-value pairs in key order. The keys must start with `prefix` and sort after `after`."""

    prefix: str
    after: str
    limit: int
    stale: bool = False


Query = Read | Scan


@final
class Transfer(msgspec.Struct, frozen=True, gc=False):
    """Requests a leadership transfer. With an empty `target`, the leader picks the most up-to-date voter."""

    target: str = ""


@final
class Change(msgspec.Struct, frozen=True, gc=False):
    """A membership change: which nodes become voters, become learners, or are removed. Other members are unchanged."""

    voters: tuple[Member, ...] = ()
    learners: tuple[Member, ...] = ()
    remove: tuple[str, ...] = ()


RequestPayload = Query | Command | Change | Transfer
"""Anything that a client can request."""


@final
class Request(msgspec.Struct, frozen=True, gc=False):
    """A client request as the server passes it to the Raft logic.

    `token` is a request id, which the reply repeats.
    """

    token: int
    ask: RequestPayload
    identity: Identity | None = None


@final
class Answer(msgspec.Struct, frozen=True, gc=False):
    """The state machine's result for one log entry or one read. It is cached in case the client retries.

    `code` is "ok", or says why the operation changed nothing:

    - "cas-mismatch", "key-not-found", "wrong-type" or "answer-too-large": the operation itself failed.
    - "unknown-session": the client's session does not exist, or has expired.
    - "sequence-passed": the client has retried an old request, whose result is no longer cached.
    - "sequence-reused": the client has used the same sequence number for a different command.

    `value` depends on the request:

    - A read returns the value.
    - An append returns the new length of the list.
    - Opening a session returns the session id.
    - A compare-and-set that fails with "cas-mismatch" returns the actual value.
    - A batch returns `[[code, value], ...]`, with one pair per operation.
    - A transaction returns `[whether the conditions held, [[code, value], ...]]`. If one of its operations fails, it
      returns that operation's position instead, counted from 0.
    - A scan returns `[[[key, value], ...], whether there are more keys]`.
    """

    code: str
    value: Value = None
    index: int = 0


SavedSession = tuple[Count, str, Value, Count, Count]
"""The form in which a snapshot stores a client session.

The first item is the sequence number of the session's last request, and the last item is the checksum of that request's
command. Between them are the status code, the value and the log index of the cached response. The status code is "" if
the session has no cached response yet.
"""


@final
class NotLeader(msgspec.Struct, frozen=True, gc=False):
    """This node is not the leader, so the request had no effect. `leader` is "" if the node knows of none."""

    leader: str


@final
class Busy(msgspec.Struct, frozen=True, gc=False):
    """The leader rejected the request because its backlog of writes is too large. The request had no effect."""


@final
class Overwritten(msgspec.Struct, frozen=True, gc=False):
    """Another leader's entry was committed at the request's index, so the request will never take effect."""


@final
class Unconfirmed(msgspec.Struct, frozen=True, gc=False):
    """A read failed because this node stepped down or lost its leader before a quorum confirmed the read index.

    The client can safely retry, because a read has no side effects.
    """


@final
class Transferred(msgspec.Struct, frozen=True, gc=False):
    """The leadership transfer succeeded, and `leader` is the new leader."""

    leader: str


@final
class NotTransferred(msgspec.Struct, frozen=True, gc=False):
    """The leadership transfer failed.

    If `definite` is true, the transfer never started. Otherwise the chosen node may still become the leader.
    """

    why: str
    definite: bool


@final
class Unchanged(msgspec.Struct, frozen=True, gc=False):
    """The result of a failed membership change. If `definite` is false, the next leader may still complete it.

    `code` is "term-not-committed" (the leader has not committed an entry of its term yet), "change-under-way",
    "transfer-under-way", "not-caught-up" or "leader-changed". For an invalid change it is "no-voters",
    "unknown-member", "nothing-changes" or "named-twice".
    """

    code: str
    definite: bool = True


Outcome = Answer | NotLeader | Busy | Overwritten | Unconfirmed | Transferred | NotTransferred | Unchanged


# --- events: the inputs of the Raft logic -----------------------------------------------------------------------------


@final
class Arrived(msgspec.Struct, frozen=True, gc=False):
    """A batch of peer messages and client requests that arrived in one event loop iteration.

    See the Raft thesis, section 10.2.1.
    """

    messages: tuple[Message, ...] = ()
    requests: tuple[Request, ...] = ()


@final
class Ticked(msgspec.Struct, frozen=True, gc=False):
    """Tells the Raft logic that its timer has expired: the time in `core.deadline` has been reached."""


@final
class Persisted(msgspec.Struct, frozen=True, gc=False):
    """Tells the Raft logic that the disk writes it requested (`Persist`) are durable, up to write `number`."""

    number: int


@final
class ConnectionLost(msgspec.Struct, frozen=True, gc=False):
    """Tells the Raft logic that the connection to a peer broke, so recent messages to that peer may be lost.

    A leader then stops pipelining to that peer until the peer accepts an AppendEntries (Raft thesis, section 10.2.1).
    """

    peer: str


@final
class Forgotten(msgspec.Struct, frozen=True, gc=False):
    """Tells the Raft logic that these requests are cancelled, because their clients timed out or disconnected."""

    tokens: tuple[int, ...]


@final
class SnapshotWanted(msgspec.Struct, frozen=True, gc=False):
    """Tells the Raft logic that an operator wants a snapshot now, even if the log is too short to trigger one."""


@final
class SnapshotReady(msgspec.Struct, frozen=True, gc=False):
    """Tells the Raft logic that a snapshot is safely on disk.

    If the snapshot was received from the leader, `data` and `sessions` hold its content. Otherwise they are None.
    """

    snapshot: Snapshot
    data: dict[str, Value] | None = None
    sessions: dict[str, SavedSession] | None = None


@final
class Loaded(msgspec.Struct, frozen=True, gc=False):
    """A snapshot and its content, as read from the disk at startup."""

    snapshot: Snapshot
    data: dict[str, Value]
    sessions: dict[str, SavedSession]


@final
class SnapshotSpoilt(msgspec.Struct, frozen=True, gc=False):
    """Tells the Raft logic that the snapshot received from the leader is corrupt."""

    id: str


Event = Arrived | Ticked | Persisted | ConnectionLost | Forgotten | SnapshotWanted | SnapshotReady | SnapshotSpoilt


# --- effects: the actions that the Raft logic asks the server to perform ----------------------------------------------


@final
class HardState(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The current term and vote: Raft's persistent state (Raft paper, figure 2), without the log."""

    term: int
    vote: str  # "" if the node has not voted in this term.


@final
class Persist(msgspec.Struct, frozen=True, gc=False):
    """Instructs the server to write the term, the vote and new log entries to disk, atomically and durably.

    - `number` identifies the write. The first write after a start is number 1.
    - `entries` replace the log from index `first` on. Without entries, the log is only truncated.
    - If `first` is 0, only the term and the vote are written.
    - `anew` is true if the node has discarded its whole log in favor of a snapshot. The new log starts at index
      `first`.
    """

    number: int
    hard_state: HardState
    first: int = 0
    entries: tuple[Entry, ...] = ()
    # The index and term of the log entry just before `entries`, and a hash of the log up to that entry. Unused if this
    # disk write stores only the term and the vote.
    before: Base = NO_LOG
    anew: bool = False
    compacted: int = 0  # A durable snapshot includes the entries up to this index, so they may be deleted.


@final
class Send(msgspec.Struct, frozen=True, gc=False):
    """Instructs the server to send a message to a peer.

    `after` is the sequence number of a disk write that must be durable before the message is sent, or 0 for none.
    """

    to: str
    message: Message
    after: int = 0


@final
class Reply(msgspec.Struct, frozen=True, gc=False):
    """Instructs the server to reply to the client request whose id is `token`.

    `after` is the sequence number of a disk write that must be durable before the reply is sent, or 0 for none.
    """

    token: int
    outcome: Outcome
    after: int = 0


@final
class SaveSnapshot(msgspec.Struct, frozen=True, gc=False):
    """Instructs the server to write a snapshot in the background, and to report `SnapshotReady` once it is durable."""

    last: Base
    configured: tuple[int, Configuration]
    data: dict[str, Value]
    sessions: Mapping[str, SavedSession]


@final
class KeepSnapshot(msgspec.Struct, frozen=True, gc=False):
    """Instructs the server to verify and store a snapshot that the leader has sent.

    The server reports `SnapshotReady` on success, and `SnapshotSpoilt` if the snapshot is corrupt.
    """

    snapshot: Snapshot
    frames: tuple[bytes, ...]


@final
class Note(msgspec.Struct, frozen=True, gc=False):
    """A protocol event for the node's event log, such as an election, a vote, an append, a truncation or a commit."""

    kind: str
    fields: dict[str, Any]


Effect = Persist | Send | Reply | SaveSnapshot | KeepSnapshot | Note


# --- limits -----------------------------------------------------------------------------------------------------------


@final
class Limits(msgspec.Struct, frozen=True, gc=False, forbid_unknown_fields=True):
    """The settings of a node: timeouts, size limits and feature switches.

    The simulator and the deliberately buggy builds can override any of them. Times are in nanoseconds, and sizes are in
    entries or bytes. The default election timeout is 300-600 ms, and the default heartbeat interval is 60 ms.
    """

    election_min: int = 300_000_000
    election_max: int = 600_000_000
    heartbeat: int = 60_000_000
    # How long a leader waits to hear from a majority, or for a disk write to finish, before it steps down. 0 disables
    # this check.
    check_quorum: int = 600_000_000
    pre_vote: bool = True  # Run a pre-vote before each election (Raft thesis, section 9.6).
    sticky: bool = True  # Withhold votes while a leader is alive (Raft thesis, section 4.2.3).
    # The maximum clock drift between nodes, in parts per million. A nonzero value enables lease reads (Raft thesis,
    # section 6.4.1). Such reads can wrongly return stale data if a clock drifts more than this, or stops while its
    # machine is suspended.
    lease_drift: int = 0
    # A nonzero value speeds up failover. When a follower's connection to the leader breaks, the follower does not wait
    # for its election timeout. It starts a pre-vote after a random delay between `hint` and `3 * hint` nanoseconds.
    hint: int = 0
    entries_per_message: int = 256
    # The maximum total size of the entries in one AppendEntries. A single larger entry is still sent.
    bytes_per_message: int = 1024 * 1024
    # The maximum number of unacknowledged AppendEntries messages that the leader pipelines to one follower.
    window: int = 64
    # The leader rejects new writes while its uncommitted entries exceed this size.
    uncommitted_bytes: int = 16 * 1024 * 1024
    # How long the leader waits for a reply from a node that is catching up. After that, it aborts the node's snapshot
    # transfer, or the membership change that would make the node a voter.
    catch_up: int = 5_000_000_000
    sessions: int = 100_000  # The maximum number of client sessions. The least recently used one is evicted first.
    # The number of applied entries that triggers a new snapshot. If 0, snapshots are taken only on request.
    snapshot_entries: int = 100_000
    # The total size of applied entries that triggers a new snapshot, even before `snapshot_entries` is reached.
    snapshot_bytes: int = 64 * 1024 * 1024
    # The number of recent entries that log compaction keeps, so that a slightly lagging follower can catch up without a
    # snapshot.
    kept_entries: int = 10_000
    # The maximum total size of the entries that log compaction keeps. It takes precedence over `kept_entries`.
    kept_bytes: int = 16 * 1024 * 1024
    # The maximum number of entries to apply at a time, so that replaying a long log does not delay heartbeats.
    apply_entries: int = 10_000
    # The maximum total size of the entries to apply at a time. At least one entry is applied, however large it is.
    apply_bytes: int = 2 * 1024 * 1024
    snapshot_part: int = 256 * 1024  # The approximate size of a snapshot part, on disk and on the wire.
    snapshot_window: int = 16  # The maximum number of snapshot parts in flight to one follower.
    segment_bytes: int = 64 * 1024 * 1024  # A new log segment is started when the current one exceeds this size.
    # How long a client request may take before the server responds with a timeout. A write's outcome is then unknown.
    request_timeout: int = 2_000_000_000

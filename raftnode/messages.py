"""The vocabulary of a node: peer messages, events in, effects out, requests and results.

No behaviour lives here. All types are frozen msgspec structs: they are compared by value, encoded by `wire.py`
(peer messages) and by `storage.py` (entries, hard state), and never change. They are final, so that `type(x) is T` distinguishes
them: code that runs at every step uses that, because a negative `isinstance` takes eight times as long. No cycle can lead through
one, so the garbage collector can skip them (`gc=False`).

Names follow the Raft paper (figure 2) and Ongaro's thesis; the section that a field comes from stands beside it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, final

import msgspec

Value = Any
"""A JSON value: None, bool, int, float, str, list or dict. Immutable by convention once it is in an entry."""

Count = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
"""A term, index, sequence or round as it comes from a peer or from the disk: one that is below 0 would be an index from
the log's end, one too large could never be written again. Checked where bytes are decoded."""


# --- commands: what an entry of the log asks the state machine to do ------------------------------------------------


@final
class Noop(msgspec.Struct, frozen=True, gc=False, tag="noop", array_like=True):
    """What a new leader appends first, so that an entry of its own term can commit (thesis 3.6.2, 6.4)."""


@final
class Register(msgspec.Struct, frozen=True, gc=False, tag="register", array_like=True):
    """Opens a client session; its answer is the session's id, made from the entry's index (thesis 6.3)."""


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
    """Appends one element to the list at `key`; an absent key counts as the empty list."""

    key: str
    element: Value


@final
class Get(msgspec.Struct, frozen=True, gc=False, tag="get", array_like=True):
    """Reads a key among other operations, at their place in the log."""

    key: str


@final
class Compare(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A condition on one key. `how`: = != (as JSON values) < <= > >= (numbers, or texts), exists, absent."""

    key: str
    how: str
    value: Value = None


Operation = Get | Put | Delete | Cas | Append


@final
class Batch(msgspec.Struct, frozen=True, gc=False, tag="batch", array_like=True):
    """Operations one after the other, each with an answer of its own; nothing comes between them."""

    operations: tuple[Operation, ...]


@final
class Txn(msgspec.Struct, frozen=True, gc=False, tag="txn", array_like=True):
    """`then` if every condition holds, else `otherwise`: all operations of the one, or none where one of them cannot be done."""

    compares: tuple[Compare, ...]
    then: tuple[Operation, ...]
    otherwise: tuple[Operation, ...] = ()


@final
class Member(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """What a configuration says of one of its nodes."""

    id: str
    peer: str = ""  # HOST:PORT where its peers reach it; "": they were told otherwise
    client: str = ""  # the URL that a redirect to it names
    incarnation: Count = 0  # which of the data directories under this id; 0: not known yet


@final
class Configuration(msgspec.Struct, frozen=True, gc=False, tag="configuration", array_like=True):
    """Who is in the cluster, from the moment that the entry is in the log, committed or not (thesis 4.1, 4.3).

    With `old` voters it is joint: a quorum is one of the voters and one of the old voters, too (thesis 4.3). Learners get
    all entries and count nowhere (thesis 4.2.1).
    """

    voters: tuple[str, ...] = ()
    old: tuple[str, ...] = ()
    learners: tuple[str, ...] = ()
    members: tuple[Member, ...] = ()  # of those of the others of whom anything is known


Command = Noop | Register | Put | Delete | Cas | Append | Batch | Txn | Configuration


@final
class Identity(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The client's session and the number of the request in it, which make a retry harmless (thesis 6.3)."""

    session: str
    sequence: Count


@final
class Entry(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """One entry of the replicated log. Its index is its place in the log and is not repeated in it."""

    term: Count
    command: Command
    identity: Identity | None = None


DIGEST_BYTES = 8


@final
class Base(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The entry that a log begins behind: its index, its term, and the chain digest of the log up to it."""

    index: Count
    term: Count
    digest: bytes


NO_LOG = Base(0, 0, bytes(DIGEST_BYTES))


@final
class Snapshot(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """What is known of a snapshot but its content (figure 13): what it stands for, and what tells it from every other one."""

    last: Base  # the last entry that it includes
    configured: tuple[Count, Configuration]  # the configuration in force there, and the index of its entry (thesis 4.1)
    frames: Count  # how many parts its content has
    size: Count  # their bytes
    id: str  # the digest of all of that, as hexadecimal digits


# --- peer messages (figure 2; `round` ties a reply to the heartbeat round that asked, for ReadIndex: thesis 6.4) --------
# Behind its term each of them but ReadIndexReply names its sender: `wire.py` relies on it.


@final
class RequestVote(msgspec.Struct, frozen=True, gc=False, tag="vote", array_like=True):
    term: Count
    candidate: str
    last_index: Count
    last_term: Count
    pre: bool  # a pre-vote changes nothing at either side (thesis 9.6)
    round: Count  # the candidate's attempt; a grant of another attempt does not count
    transfer: bool = False  # the leader wants it so: nobody withholds a vote for its sake (thesis 4.2.3)
    incarnation: Count = 0  # of the candidate: who came back under an old name with an empty disk is somebody else


@final
class VoteReply(msgspec.Struct, frozen=True, gc=False, tag="voted", array_like=True):
    term: Count
    voter: str
    granted: bool
    pre: bool
    round: Count
    incarnation: Count = 0  # of the voter
    excluded: Count = 0  # the committed entry by which the candidate is no member; 0: the voter knows of none


@final
class AppendEntries(msgspec.Struct, frozen=True, gc=False, tag="append", array_like=True):
    term: Count
    leader: str
    prev_index: Count
    prev_term: Count
    entries: tuple[Entry, ...]
    commit: Count
    round: Count  # 0: tells of a commit only, and wants no answer unless it has to be a refusal
    incarnation: Count = 0  # of the leader; 0: it is of release 9a751d1, which does not say
    origin: Count = 0  # of the cluster that it leads (`configuration.py`); 0: not settled yet
    lost: Count = 0  # the follower had acknowledged entries up to here, and lacks some of them


@final
class AppendReply(msgspec.Struct, frozen=True, gc=False, tag="appended", array_like=True):
    term: Count
    follower: str
    success: bool
    match: Count  # success: prev_index + len(entries). Refused: the prev_index that was refused
    hint_index: Count  # refused: the first index of the clashing term, or one past the log; 0: the term was refused
    hint_term: Count  # refused: the clashing term, 0 where the log was too short
    round: Count
    incarnation: Count = 0  # of the follower
    patience: Count = 0  # ns: for so long after a round it gives no vote, whatever happens; 0: it promises nothing


@final
class ReadIndex(msgspec.Struct, frozen=True, gc=False, tag="read", array_like=True):
    """A follower asks its leader for an index at which a read is linearizable (thesis 6.4)."""

    term: Count
    follower: str
    ticket: Count


@final
class ReadIndexReply(msgspec.Struct, frozen=True, gc=False, tag="readable", array_like=True):
    term: Count
    ticket: Count
    index: Annotated[int, msgspec.Meta(ge=-1)]  # -1: refused; ask again later or elsewhere


@final
class TimeoutNow(msgspec.Struct, frozen=True, gc=False, tag="timeout-now", array_like=True):
    """A leader that hands its office over tells the follower that has all of its log to stand at once (thesis 3.10)."""

    term: Count
    leader: str
    incarnation: Count = 0  # as in AppendEntries
    origin: Count = 0


@final
class InstallSnapshot(msgspec.Struct, frozen=True, gc=False, tag="install", array_like=True):
    """One part of a snapshot for a follower that needs entries which its leader has no more (figure 13)."""

    term: Count
    leader: str
    snapshot: Snapshot
    offset: Count  # which part, from 0 on; as many as there are: how far are you?
    data: bytes  # whoever sends it puts it in: the core has no disk
    incarnation: Count = 0  # as in AppendEntries
    origin: Count = 0


@final
class InstallReply(msgspec.Struct, frozen=True, gc=False, tag="installed", array_like=True):
    term: Count
    follower: str
    id: str  # of the snapshot
    offset: Count  # the part that is wanted next: so it goes on where it broke off
    done: bool  # what the snapshot stands for is durable here
    match: Count  # done: its last included index
    incarnation: Count = 0  # of the follower's data directory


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


# --- client requests and results ---------------------------------------------------------------------------------------


@final
class Read(msgspec.Struct, frozen=True, gc=False):
    key: str
    stale: bool = False  # True: answered from this node's state as it is, linearizable or not
    since: int = 0  # then: but not before it has applied the log up to there


@final
class Scan(msgspec.Struct, frozen=True, gc=False):
    """The keys that begin with `prefix` and their values, in order, from the first one behind `after` on, at most `limit`."""

    prefix: str
    after: str
    limit: int
    stale: bool = False


Query = Read | Scan


@final
class Transfer(msgspec.Struct, frozen=True, gc=False):
    """The leader is to hand its office over; `target` "": to whoever has most of the log."""

    target: str = ""


@final
class Change(msgspec.Struct, frozen=True, gc=False):
    """A change of the membership: who is to vote, who is to learn, who is to go. All others stay as they are."""

    voters: tuple[Member, ...] = ()
    learners: tuple[Member, ...] = ()
    remove: tuple[str, ...] = ()


RequestPayload = Query | Command | Change | Transfer
"""What a client can ask."""


@final
class Request(msgspec.Struct, frozen=True, gc=False):
    """What the shell asks of the core for one client. `token` names the waiting connection; the reply carries it."""

    token: int
    ask: RequestPayload
    identity: Identity | None = None


@final
class Answer(msgspec.Struct, frozen=True, gc=False):
    """The state machine's output for one applied entry, or a read's value. Kept in the session table for repeats.

    `code` is "ok", or the reason why the operation, though applied, changed nothing: "cas-mismatch", "key-not-found",
    "wrong-type", "answer-too-large", "unknown-session", "sequence-passed", "sequence-reused".

    `value` of a read is the value, of an append the new length, of a registration the session's id, of a cas-mismatch the
    actual value; of a batch [[code, value], ...] of its operations; of a transaction [whether its conditions held, the same
    of the operations that were chosen], and where one of those could not be done its place among them, from 0; of a scan
    [[[key, value], ...], whether there are more].
    """

    code: str
    value: Value = None
    index: int = 0


SavedSession = tuple[Count, str, Value, Count, Count]
"""A session in a snapshot: its sequence, the code ("": none yet), value and index of the answer to that request, and the
fingerprint of the request."""


@final
class NotLeader(msgspec.Struct, frozen=True, gc=False):
    """This node does not lead. `leader` is the one it follows, "" where it knows none. The request certainly did nothing."""

    leader: str


@final
class Busy(msgspec.Struct, frozen=True, gc=False):
    """Too much is uncommitted already; the request was not taken in and certainly did nothing."""


@final
class Overwritten(msgspec.Struct, frozen=True, gc=False):
    """Another leader's entry was committed at the index that held this request's: it certainly did not and will not happen."""


@final
class Unconfirmed(msgspec.Struct, frozen=True, gc=False):
    """A read that could not be confirmed before this node lost its leadership or its leader. A read changes nothing."""


@final
class Transferred(msgspec.Struct, frozen=True, gc=False):
    """The office was handed over: `leader` has it now."""

    leader: str


@final
class NotTransferred(msgspec.Struct, frozen=True, gc=False):
    """It was not. `definite`: the attempt was never made; otherwise whoever was to lead may still stand."""

    why: str
    definite: bool


@final
class Unchanged(msgspec.Struct, frozen=True, gc=False):
    """A change of the membership that was refused, or given up; not `definite`: the next leader may complete it.

    `code`: "term-not-committed" (nothing of this leader's term is committed yet), "change-under-way", "transfer-under-way", "not-caught-up",
    "leader-changed"; and of a change that makes no sense "no-voters", "unknown-member", "nothing-changes", "named-twice".
    """

    code: str
    definite: bool = True


Outcome = Answer | NotLeader | Busy | Overwritten | Unconfirmed | Transferred | NotTransferred | Unchanged


# --- events: what the driver tells the core ---------------------------------------------------------------------------


@final
class Arrived(msgspec.Struct, frozen=True, gc=False):
    """Everything that one turn of the driver's loop brought, in order of arrival (batching: thesis 10.2.1)."""

    messages: tuple[Message, ...] = ()
    requests: tuple[Request, ...] = ()


@final
class Ticked(msgspec.Struct, frozen=True, gc=False):
    """The time `core.deadline` has come (or passed)."""


@final
class Persisted(msgspec.Struct, frozen=True, gc=False):
    """All Persist effects up to `number` are durable."""

    number: int


@final
class ConnectionLost(msgspec.Struct, frozen=True, gc=False):
    """What was sent to this peer since its last reply may be lost: fall back to probing (thesis 10.2.1)."""

    peer: str


@final
class Forgotten(msgspec.Struct, frozen=True, gc=False):
    """The clients behind these tokens are gone (timeout or closed connection): nobody waits for the replies any more."""

    tokens: tuple[int, ...]


@final
class SnapshotWanted(msgspec.Struct, frozen=True, gc=False):
    """Somebody asks for a snapshot now, whatever has been applied since the last one."""


@final
class SnapshotReady(msgspec.Struct, frozen=True, gc=False):
    """A snapshot is durable: one that was taken here, or one that came from the leader, with its content."""

    snapshot: Snapshot
    data: dict[str, Value] | None = None
    sessions: dict[str, SavedSession] | None = None


@final
class Loaded(msgspec.Struct, frozen=True, gc=False):
    """A snapshot with its content, as a restart finds it."""

    snapshot: Snapshot
    data: dict[str, Value]
    sessions: dict[str, SavedSession]


@final
class SnapshotSpoilt(msgspec.Struct, frozen=True, gc=False):
    """What came of a snapshot from the leader is none: the parts do not make up what was announced."""

    id: str


Event = Arrived | Ticked | Persisted | ConnectionLost | Forgotten | SnapshotWanted | SnapshotReady | SnapshotSpoilt


# --- effects: what the core asks of the driver ----------------------------------------------------------------------------


@final
class HardState(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """What figure 2 calls persistent state, without the log."""

    term: int
    vote: str  # "" = none in this term


@final
class Persist(msgspec.Struct, frozen=True, gc=False):
    """Make durable, as one record: the hard state, then entries from index `first` on (cutting what stood there before).

    Numbers rise by one from 1 in each life of a node. `first` = 0: no entries and nothing to cut. `first` > 0 with no
    entries: cut only. `anew`: a snapshot, which is durable, stands for all before `first`; nothing else is left of the log.
    """

    number: int
    hard_state: HardState
    first: int = 0
    entries: tuple[Entry, ...] = ()
    before: Base = NO_LOG  # the entry before `first`, if that is not 0
    anew: bool = False
    compacted: int = 0  # a snapshot that is durable stands for the entries up to there: they may go from the disk


@final
class Send(msgspec.Struct, frozen=True, gc=False):
    """A message to a peer. It may leave once all persists up to `after` are durable (0: at once)."""

    to: str
    message: Message
    after: int = 0


@final
class Reply(msgspec.Struct, frozen=True, gc=False):
    """The outcome for the client behind `token`. It may leave once all persists up to `after` are durable (0: at once)."""

    token: int
    outcome: Outcome
    after: int = 0


@final
class SaveSnapshot(msgspec.Struct, frozen=True, gc=False):
    """Write a snapshot of this content, and say so by SnapshotReady once it is durable. Nothing waits for it meanwhile."""

    last: Base
    configured: tuple[int, Configuration]
    data: dict[str, Value]
    sessions: Mapping[str, SavedSession]


@final
class KeepSnapshot(msgspec.Struct, frozen=True, gc=False):
    """Write a snapshot that came from the leader, if its parts are what was announced: SnapshotReady, else SnapshotSpoilt."""

    snapshot: Snapshot
    frames: tuple[bytes, ...]


@final
class Note(msgspec.Struct, frozen=True, gc=False):
    """A protocol event for the node's event log: who leads, who voted, what was appended, cut, committed."""

    kind: str
    fields: dict[str, Any]


Effect = Persist | Send | Reply | SaveSnapshot | KeepSnapshot | Note


# --- limits: everything tunable, an input so that a seed or a planted bug can draw it ----------------------------------------


@final
class Limits(msgspec.Struct, frozen=True, gc=False, forbid_unknown_fields=True):
    """All times in nanoseconds, all sizes in entries or bytes.

    Defaults are those of the design: election 300-600 ms, heartbeat 60 ms.
    """

    election_min: int = 300_000_000
    election_max: int = 600_000_000
    heartbeat: int = 60_000_000
    check_quorum: int = 600_000_000  # a leader that no majority, or its disk, answered for so long resigns; 0 = never
    pre_vote: bool = True  # thesis 9.6
    sticky: bool = True  # votes are withheld while a leader is heard (thesis 4.2.3)
    # Reads by lease (thesis 6.4.1): by how many millionths any node's clock may run slower than another's. 0: no such reads. Clocks that
    # differ by more, or stand still while a machine sleeps, let a leader that was replaced answer from an old state.
    lease_drift: int = 0
    # A broken connection to the leader starts pre-votes once to three times so much later; 0: it does not.
    hint: int = 0
    entries_per_message: int = 256
    bytes_per_message: int = 1024 * 1024  # of entries, but one entry always goes; well below the limit of a frame
    window: int = 64  # AppendEntries in flight to one peer in replicate state
    uncommitted_bytes: int = 16 * 1024 * 1024  # more than this uncommitted at the leader: Busy
    catch_up: int = 5_000_000_000  # a node that is to vote and says nothing for so long is not waited for
    sessions: int = 100_000  # the session used longest ago goes when there are more (a rule every replica shares)
    # So many applied since the last snapshot: the next one is taken; 0 = only when asked for.
    snapshot_entries: int = 100_000
    snapshot_bytes: int = 64 * 1024 * 1024  # the same by the size of the entries
    kept_entries: int = 10_000  # that stay in the log behind a snapshot, so that a slow follower needs none
    kept_bytes: int = 16 * 1024 * 1024  # the same by their size; the smaller one counts
    # A restart applies its whole log. In parts of this size a leader does not miss a heartbeat meanwhile.
    apply_entries: int = 10_000
    apply_bytes: int = 2 * 1024 * 1024  # the same for entries that do a lot, such as batches; one entry always
    snapshot_part: int = 256 * 1024  # a part of a snapshot, as it is written and sent, has about so many bytes
    snapshot_window: int = 16  # parts in flight to one follower
    segment_bytes: int = 64 * 1024 * 1024  # a segment of the log on disk that is longer gets a successor
    request_timeout: int = 2_000_000_000  # the shell answers "unknown" after so long

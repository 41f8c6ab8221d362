"""Defines the state of one Raft node, and the helper functions that change it.

This module makes no decisions. The safety rules are in `safety_rules.py`, and the protocol is in `elections.py`,
`replication.py`, `reads.py` and similar modules.

Names in these modules use the following terms:

- A *persist* is a numbered request to write to disk (`Persist`).
- A *protocol event* is one line in the node's event log (`Note`).
- A *token* is the id of a client request.
- A *round* is a sequence number in a request to a peer. The reply repeats it, so the two can be matched.
- An *incarnation* is the id of a data directory. It changes when a node loses its disk.
- A *no-vote period* is the time after a heartbeat during which a node promises not to vote. Leases rely on it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Any

from .configuration import (
    ORIGIN,
    SETTINGS,
    IndexedConfiguration,
    all_voters,
    everyone,
    get_directory_ids_and_settings,
    get_latest_cluster_settings,
)
from .log import Log
from .machine import Machine, State
from .messages import (
    NO_LOG,
    Base,
    Command,
    Configuration,
    Effect,
    Entry,
    HardState,
    Limits,
    Message,
    Note,
    Outcome,
    Persist,
    Query,
    Reply,
    Request,
    Send,
    Snapshot,
)
from .safety_rules import Rules, VoterSets

FOLLOWER = "follower"
PRE_CANDIDATE = "pre-candidate"
CANDIDATE = "candidate"
LEADER = "leader"

NEVER = 1 << 62
"""A deadline, in nanoseconds, that is never reached."""

DURABLE_EVENT_INTERVAL_NS = 100_000_000

LIFE = 1 << 32
"""The size of the range of sequence numbers that is reserved for each start of a node.

After its n-th start, a node numbers its election attempts, heartbeats and ReadIndex requests from `n * LIFE`. So it
never reuses a number, and cannot mistake a delayed reply from before a restart for a current one.
"""


@dataclass(slots=True)
class FollowerProgress:
    """The leader's view of one follower."""

    match: int = 0  # Invariant: the follower has stored the leader's log durably up to this index.
    next: int = 1  # The index of the next entry to send. Invariant: next > match.
    # True while the leader searches for the point where the logs match, one message at a time (Raft thesis, section
    # 10.2.1).
    probing: bool = True
    # True while the leader waits for the reply to an AppendEntries that tests where the logs match. During that wait,
    # delayed replies to older messages must not change the next index to send.
    probe_sent: bool = False
    in_flight: deque[int] = field(default_factory=deque)  # The last log index of each unacknowledged AppendEntries.
    commit_sent: int = 0
    round_sent: int = 0
    round_acked: int = 0  # The latest heartbeat round that the follower has acknowledged in this term.
    # How long this follower refuses to vote after each heartbeat. The leader computes its lease from these periods, so
    # that the lease ends before a majority could elect another leader.
    no_vote_period_ns: int = 0
    contact_at: int = 0  # The time of the follower's last reply, in nanoseconds.
    incarnation: int = 0  # The id of the follower's data directory, or 0 if it has not reported one.

    # The snapshot that is being sent, because the entries that the follower needs have been compacted.
    snapshot: Snapshot | None = None
    # A snapshot is sent in parts, numbered from 0. This is the part that the follower needs next. A value one past the
    # last part means that the leader must first ask the follower. Every transfer starts with that value.
    offset: int = 0
    # The number of the next snapshot part to send. For example, if the follower needs part 3 next (`offset`) and this
    # field is 5, parts 3 and 4 are in flight.
    #
    # The value can go beyond the last part. To ask for the follower's progress, the leader sends an extra, empty part
    # that is numbered after the real ones, and this field counts that part too.
    next_part: int = 0
    # Used to detect lost snapshot parts. After sending some parts, the leader stores the sequence number of its next
    # heartbeat here. If the follower acknowledges that heartbeat but not the parts, the leader resends the parts.
    part_round: int = 0
    # The last log index in the snapshot that this follower is catching up from, or 0 if there is none. The leader keeps
    # all later log entries, because the follower will need them next.
    retain_log_from: int = 0

    # If a follower reports that it lacks an entry which it had acknowledged, the leader sends a fresh AppendEntries to
    # confirm the loss. This is the sequence number of that message, or 0 if no such check is running.
    recheck_round: int = 0
    # If the follower has lost log entries, this is the highest index that it had acknowledged before the loss. It is 0
    # otherwise, and returns to 0 once the follower has caught up to that index again.
    lost_index: int = 0


@dataclass(slots=True)
class UnconfirmedRead:
    """A read that waits at the leader until a quorum confirms that there is no newer leader.

    A read from a client sets the fields `token` (the request id) and `query`. A ReadIndex request from a follower sets
    `follower` and `ticket` (the follower's id for the request).
    """

    index: int
    round: int  # A quorum must acknowledge this round of heartbeats, which is sent after the read arrived.
    token: int = 0
    query: Query | None = None
    follower: str = ""
    ticket: int = 0


@dataclass(slots=True)
class LeadershipTransfer:
    """A leadership transfer in progress (Raft thesis, section 3.10), with the requests that wait for its result."""

    target: str
    term: int  # The term of the leader that started the transfer.
    deadline: int  # The time at which the transfer is aborted, in nanoseconds.
    tokens: list[int] = field(default_factory=list)  # The ids of the client requests that wait for the transfer.
    # Client writes that wait until the transfer ends.
    deferred: list[tuple[Request, Command]] = field(default_factory=list)
    deferred_bytes: int = 0


@dataclass(slots=True)
class CatchUp:
    """Tracks a new node's progress as it catches up with the leader's log before becoming a voter.

    Times are in nanoseconds.

    See the Raft thesis, section 4.2.1.
    """

    # A new node catches up in rounds. The current round ends when the node has the log up to this index, which was the
    # leader's last index when the round began.
    end_index: int
    round_started_at: int
    contact_at: int
    completed_rounds: int = 0
    is_learner_caught_up: bool = False


@dataclass(slots=True)
class MembershipChange:
    """A membership change that this leader has started."""

    target: Configuration
    token: int  # The id of the client request that waits for the result, or 0 if there is none.
    new_voters: dict[str, CatchUp]
    entered_joint: bool = False  # All new voters have caught up, and C_old,new is in the log.


@dataclass(slots=True)
class IncomingSnapshot:
    """The parts of a snapshot received from the leader so far, and a running hash of exactly those parts."""

    snapshot: Snapshot
    digest: blake2b
    parts: list[bytes] = field(default_factory=list)


@dataclass(slots=True)
class Core:
    """The Raft state of one node. All times are in nanoseconds.

    Do not rename any field that `harness/` reads. The simulator also runs older releases of the node, and expects the
    same field names in all of them.
    """

    id: str
    limits: Limits
    rules: Rules
    machine: Machine
    # Called as `draw_timeout(term, attempt)` to get a random election timeout. The Raft logic uses no other randomness.
    draw_timeout: Callable[[int, int], int]
    incarnation: int = 0  # Identifies this node's data directory, or 0 if the node reports none.
    # With lease reads enabled, this node promises the leader not to vote for this long after each heartbeat. The leader
    # relies on that to serve reads without contacting a quorum. The value is 0 if leases are disabled.
    no_vote_period_ns: int = 0

    # The cluster configurations that are still needed, oldest first. The membership fields below derive from them.
    configurations: list[IndexedConfiguration] = field(default_factory=lambda: [(0, Configuration())])
    configuration: Configuration = field(default_factory=Configuration)  # The active configuration.
    configured_at: int = 0  # The log index of the active configuration.
    # The groups of voters that must each reach a majority: normally one group, and two during joint consensus.
    voter_sets: VoterSets = ()
    voters: tuple[str, ...] = ()  # The union of `voter_sets`.
    peers: tuple[str, ...] = ()  # All other nodes in the last committed configuration and in later ones.
    # Holds two kinds of value from the cluster configuration:
    #
    # - The id of each node's data directory, by node name. A node that reports a different id has lost its disk.
    # - The cluster id and the limit on client sessions, under the keys in `configuration.SETTINGS`.
    known: dict[str, int] = field(default_factory=dict)
    # The cluster configuration should record the cluster id, the limit on client sessions, and the id of each voter's
    # data directory. True if any of these may be missing. The leader then appends a configuration entry that adds them.
    has_unrecorded_ids: bool = False
    # The peers that this node ignores because they lost their disk or belong to another cluster. Maps each peer's name
    # to the id of its data directory. The node uses this dict to avoid repeating its warning about a peer.
    ignored_peers: dict[str, int] = field(default_factory=dict)

    # Persistent state, which must be written to disk (Raft paper, figure 2).
    term: int = 0
    vote: str = ""
    log: Log = field(default_factory=Log)

    # Volatile state on all nodes.
    role: str = FOLLOWER
    leader: str = ""
    commit: int = 0  # Invariant: never decreases.
    applied: int = 0  # Invariant: never decreases, and never exceeds `commit`.
    state: State = field(default_factory=State)  # The result of applying the entries 1..applied.
    # True if the server must call `step` again at once. Each call does only a limited amount of work, so it may leave
    # entries unapplied or reads unserved.
    behind: bool = False
    started: bool = False
    # The time at which the server must call `step` again, even without input. 0 means immediately.
    deadline: int = 0
    # The number of random election timeouts drawn since the node started. It is passed to `draw_timeout`, so that each
    # draw gives a new value even within one term.
    election_attempt: int = 0
    election_timeout_ns: int = 0
    election_at: int = 0
    heard_at: int = -NEVER  # When this node last heard from a leader of this term.
    # How long the node refuses to vote after it starts. With lease reads, a follower promises the leader not to vote
    # for a while after each heartbeat, so that no new leader is elected during the lease. This node may have made that
    # promise just before it restarted, and must still keep it.
    startup_no_vote_period_ns: int = 0
    bound_until: int = -NEVER  # After a restart, the node neither votes nor campaigns until this time.
    # A sequence number for a candidate's election attempts and a leader's heartbeats. Replies echo it. It never
    # decreases.
    round: int = 0
    # The votes received in this election: voter -> number of replies. A correct node uses only the keys. The counts
    # exist for a deliberate bug that counts a duplicated reply as a second vote.
    votes: dict[str, int] = field(default_factory=dict)

    # Disk writes are numbered from 1. `issued` is the last one requested, and `persisted` the last one completed.
    issued: int = 0
    persisted: int = 0
    dirty: bool = False  # True if handling the current event has changed persistent state, so a disk write must follow.
    dirty_from: int = 0  # The first log index that has changed while handling the current event, or 0 if none has.
    # The disk writes that are not durable yet, as (write number, last log index, time of the request).
    unsynced: deque[tuple[int, int, int]] = field(default_factory=deque)
    durable: int = 0  # The local log is durable up to this index. Invariant: durable <= log.last_index.
    # The sequence number of the pending disk write that stores a new term or vote, or 0 if there is none. The event log
    # reports the term and vote as durable only after that write has finished.
    hard_state_persist: int = 0
    # The next time at which the node reports in its event log which term, vote and entries it has on disk.
    durable_event_at: int = 0
    # The sequence number of the disk write that stored this node's term and vote when it last became a candidate.
    candidacy_persist: int = 0
    log_was_reset: bool = False  # True if a snapshot has replaced the whole log while handling the current event.
    compacted_to: int = 0  # The log files may drop the entries up to this index, because a snapshot covers them.

    # Snapshots.
    snapshot: Snapshot | None = None  # The newest durable snapshot.
    newest_snapshot_index: int = 0  # The last index of the newest snapshot, durable or not.
    saving_index: int = 0  # The last index of the local snapshot that is being written, or 0.
    snapshot_requested: bool = False
    # The snapshot that is being received from the leader. Invariant: its last index is greater than `commit`.
    incoming: IncomingSnapshot | None = None
    storing_snapshot_id: str = ""  # The id of the received snapshot that is being written, or "".

    # Volatile state on leaders.
    progress: dict[str, FollowerProgress] = field(default_factory=dict)
    first_of_term: int = 0  # The index of this term's no-op entry.
    heartbeat_at: int = 0
    leader_since: int = 0
    # The leader steps down if its quorum or its disk has not responded for too long, measured from this time. It is the
    # last contact with a quorum or the start of the oldest unfinished disk write, whichever is earlier.
    quorum_contact_at: int = 0
    quorum_check_at: int = 0  # The earliest time at which the leader might have to step down for lack of a quorum.
    match_changed: bool = False  # A match index has changed since `advance_commit_index` last ran.
    needs_broadcast: bool = False  # True if the leader may have something new to send to its followers.
    read_waits: list[UnconfirmedRead] = field(default_factory=list)
    # The heartbeat rounds that no quorum has acknowledged yet, as (round, time sent). Used only for leases.
    unacked_rounds: deque[tuple[int, int]] = field(default_factory=deque)
    lease_end: int = -NEVER  # Until this time, the leader may serve reads without contacting a quorum.
    # True once this leader has told a follower to start an election (TimeoutNow). A new leader may then exist at any
    # moment, so this one must stop serving reads under its lease.
    told_to_stand: bool = False
    # The leadership transfer in progress. It stays set after the leader steps down, until the next leader is known.
    handover: LeadershipTransfer | None = None
    changing: MembershipChange | None = None

    # The client writes that wait for their entry to be applied: log index -> [(request id, term of the entry)]. They
    # keep waiting if this node loses its leadership, because the next leader may still commit the entries.
    waiters: dict[int, list[tuple[int, int]]] = field(default_factory=dict)
    # This maps each request id to the log index that the request waits for.
    waiting_at: dict[int, int] = field(default_factory=dict)
    # The reads for which this follower has sent ReadIndex to the leader: ReadIndex id -> [(request id, query)].
    tickets: dict[int, list[tuple[int, Query]]] = field(default_factory=dict)
    last_ticket: int = 0
    # Reads that have passed the leadership check, and now wait for the log to be applied. Each item is (log index to
    # wait for, request id, query).
    ready_reads: list[tuple[int, int, Query]] = field(default_factory=list)

    # Problems that need an operator; see `operator_warnings.py`.
    problems: dict[str, str] = field(default_factory=dict)  # Maps a node id to a message for the operator.
    removed_at: int = 0  # If a peer reported that this node was removed, the log index of the removal; otherwise 0.

    # The output (messages, replies and event lines) that handling the current event has produced so far.
    effects: list[Effect] = field(default_factory=list)
    # The index of the first entry that the current call of `step` has appended, or 0 if it has appended none.
    appended_from: int = 0
    last_logged_commit: int = 0  # The commit index in the last "committed" event that was logged.


def get_disk_write_to_await_before_sending(core: Core, kind: str) -> int:
    """Returns the sequence number of the disk write that must be durable before a message of type `kind` is sent."""
    return core.rules.disk_write_required_before_send(kind, core.issued, core.dirty)


def get_directory_id_and_cluster_id(core: Core) -> tuple[int, int]:
    """Returns the id of this node's data directory and the id of its cluster, which a leader sends in its messages."""
    return core.incarnation, core.known.get(ORIGIN, 0)


def send_to_peer(core: Core, to: str, message: Message, after: int) -> None:
    core.effects.append(Send(to, message, after))


def reply_to_request(core: Core, token: int, outcome: Outcome) -> None:
    """Replies to a client without waiting for the local disk: committed entries are already durable on a majority."""
    core.effects.append(Reply(token, outcome))


def emit_protocol_event(core: Core, kind: str, **fields: Any) -> None:
    core.effects.append(Note(kind, fields))


def describe_last_log_entry(core: Core) -> dict[str, Any]:
    """Returns the index, term and digest of the last log entry, as fields for a protocol event."""
    log = core.log
    return {"last": log.last_index, "last_term": log.last_term, "digest": log.digest_at(log.last_index)}


def emit_durable_state_event(core: Core, now: int) -> None:
    """Logs the state that has reached the disk, so that a checker can verify that a restart loses none of it.

    This event is logged periodically, and after every new term or vote.
    """
    if core.hard_state_persist > core.persisted:
        return  # Do not report the current term and vote as durable until they are on disk.
    core.hard_state_persist = 0
    core.durable_event_at = now + DURABLE_EVENT_INTERVAL_NS
    last = min(core.durable, core.log.last_index)
    emit_protocol_event(core, "durable", term=core.term, vote=core.vote, last=last, digest=core.log.digest_at(last))


def set_hard_state(core: Core, term: int, vote: str) -> None:
    core.term = term
    core.vote = vote
    core.dirty = True
    core.hard_state_persist = core.issued + 1


def append_to_log(core: Core, entries: tuple[Entry, ...]) -> None:
    """Appends entries to the in-memory log. A disk write is requested once the current event has been handled."""
    first = core.log.last_index + 1
    core.log.append(entries)
    core.match_changed = True
    core.needs_broadcast = True
    _mark_log_dirty(core, first)
    if not core.appended_from:
        core.appended_from = first
    for index, entry in enumerate(entries, first):
        if type(entry.command) is Configuration:
            core.configurations.append((index, entry.command))
            activate_configuration(core)


def truncate_log(core: Core, first: int) -> None:
    """Removes the entries from index `first` on."""
    emit_protocol_event(core, "cut", **{"from": first, "last": core.log.last_index, "term": core.term})
    core.log.cut(first)
    core.durable = core.rules.durable_index_after_truncation(core.durable, first)
    _truncate_unsynced(core, first)
    if core.appended_from >= first:
        core.appended_from = 0
    _mark_log_dirty(core, first)
    if core.configurations[-1][0] >= first:
        core.configurations = core.rules.configurations_after_truncation(core.configurations, first)
        activate_configuration(core)


def replace_log_with_snapshot(core: Core, last: Base) -> None:
    """Discards the whole log in favor of a durable snapshot whose last included entry is `last`."""
    core.log.reset(last)
    core.durable = last.index
    _truncate_unsynced(core, last.index + 1)
    core.appended_from = 0
    core.log_was_reset = True
    core.dirty = True
    core.dirty_from = last.index + 1


def _truncate_unsynced(core: Core, first: int) -> None:
    """Updates the unfinished disk writes after the log was truncated from index `first` on.

    Such a write must no longer mark the truncated indexes as durable. For example, entry 7 is being written when a new
    leader replaces it. When the write finishes, only the old entry 7 is on disk, not the new one.
    """
    clamp = core.rules.durable_index_after_truncation
    core.unsynced = deque((number, clamp(last, first), issued_at) for number, last, issued_at in core.unsynced)


def _mark_log_dirty(core: Core, first: int) -> None:
    core.dirty = True
    if not core.dirty_from or first < core.dirty_from:
        core.dirty_from = first


def activate_configuration(core: Core) -> None:
    """Recomputes the active configuration, the voters and the peers after `configurations` or `commit` has changed."""
    core.configured_at, configuration = core.rules.active_configuration(core.configurations, core.commit)
    if configuration is not core.configuration:
        _switch_configuration(core, configuration)
    core.peers = _find_peers(core)
    if core.role == LEADER:
        next_index = core.log.last_index + 1
        core.progress = {
            peer: core.progress.get(peer) or FollowerProgress(next=next_index, contact_at=core.quorum_contact_at)
            for peer in core.peers
        }
        core.match_changed = True
        core.needs_broadcast = True
        core.quorum_check_at = 0  # The quorum may consist of other nodes now, so check it again.


def _switch_configuration(core: Core, configuration: Configuration) -> None:
    core.configuration = configuration
    # The voters may change, so end the leader's read lease. The lease was safe because a majority of the old voters
    # had promised this leader not to elect another. A majority of the new voters may have made no such promise.
    core.lease_end = -NEVER
    if core.removed_at and core.configured_at > core.removed_at:
        core.removed_at = 0
        core.problems.pop(core.id, None)
    # Drop the operator warnings about nodes that have left the cluster. Keep any warning about this node itself,
    # because that warning may tell the operator that this node was removed.
    members = {core.id, *everyone(configuration)}
    core.problems = {node_id: problem for node_id, problem in core.problems.items() if node_id in members}
    core.voter_sets = core.rules.list_voter_groups_needing_majority(configuration)
    core.voters = all_voters(configuration)
    recorded = get_directory_ids_and_settings(configuration)
    core.known = get_latest_cluster_settings(core.known, core.configurations) | recorded
    required = (*configuration.voters, *SETTINGS)
    core.has_unrecorded_ids = core.incarnation > 0 and any(name not in recorded for name in required)
    if core.started:
        emit_configuration_event(core)


def _find_peers(core: Core) -> tuple[str, ...]:
    """Returns the nodes to communicate with. A departing node stays a peer until its removal is committed."""
    last_committed = max(
        position for position, (index, _) in enumerate(core.configurations) if not index or index <= core.commit
    )
    node_ids: list[str] = []
    for _, configuration in core.configurations[last_committed:]:
        node_ids += everyone(configuration)
    return tuple(node_id for node_id in dict.fromkeys(node_ids) if node_id != core.id)


def emit_configuration_event(core: Core) -> None:
    """Logs the active configuration and its index, which is 0 for the node's initial configuration."""
    configuration = core.configuration
    emit_protocol_event(
        core,
        "configured",
        index=core.configured_at,
        term=core.term,
        voters=configuration.voters,
        old=configuration.old,
        learners=configuration.learners,
    )


def queue_disk_write_and_protocol_events(core: Core, now: int) -> None:
    """Queues the disk write and the event log records that result from the input that was just handled.

    They go into `core.effects`, the list of actions for the server to perform. If the term, the vote or the Raft log
    has changed, a disk write goes at the front. If entries were appended or committed, event log records go at the end.
    """
    log = core.log
    effects = core.effects
    last = log.last_index
    if core.appended_from:
        fields = {"first": core.appended_from, "last": last, "term": log.last_term, "digest": log.digest_at(last)}
        effects.append(Note("appended", fields))
        core.appended_from = 0
    if core.commit != core.last_logged_commit:
        index = core.commit
        if index > last:
            index = last
        fields = {"index": core.commit, "term": log.term_at(index), "digest": log.digest_at(index), "in": core.term}
        effects.append(Note("committed", fields))
        core.last_logged_commit = core.commit
    if core.dirty:
        core.issued += 1
        first = core.dirty_from
        if first:
            entries = log.entries_from(first)
            before = log.at(first - 1)
        else:
            entries = ()
            before = NO_LOG
        state = HardState(core.term, core.vote)
        effects.insert(0, Persist(core.issued, state, first, entries, before, core.log_was_reset, core.compacted_to))
        core.unsynced.append((core.issued, last, now))
        core.dirty = False
        core.dirty_from = 0
        core.log_was_reset = False
        core.compacted_to = 0


def reset_election_timer(core: Core, now: int) -> None:
    core.election_at = max(now + core.election_timeout_ns, core.bound_until)


def randomize_election_timeout(core: Core) -> None:
    """Draws a new election timeout, so that a split vote is unlikely to repeat (Raft paper, section 5.2)."""
    core.election_timeout_ns = core.draw_timeout(core.term, core.election_attempt)
    core.election_attempt += 1

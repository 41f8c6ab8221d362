"""The state of one Raft node, each field with its invariant, and the few steps that all modules of the core share.

Nothing here decides anything: decisions are in `rules.py`, behaviour in `elections.py`, `replication.py`, `reads.py`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Any

from .configuration import ORIGIN, SETTINGS, IndexedConfiguration, everyone, incarnations, settled, voting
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
from .rules import Halves, Rules

FOLLOWER, PRE_CANDIDATE, CANDIDATE, LEADER = "follower", "pre-candidate", "candidate", "leader"
NEVER = 1 << 62  # nanoseconds: a deadline that does not come
TELL_EVERY = 100_000_000  # nanoseconds
LIFE = 1 << 32  # rounds and tickets of a life start at a multiple of this, so that no other life has the same


@dataclass(slots=True)
class FollowerProgress:
    """What a leader knows of one follower."""

    match: int = 0  # invariant: the follower has the leader's log durably up to here
    next: int = 1  # the first index to send next; invariant: next > match
    probing: bool = True  # one message at a time, until the follower says where it stands (thesis 10.2.1)
    waiting: bool = False  # a probe is under way; `next` moves with its answer only
    in_flight: deque[int] = field(default_factory=deque)  # last index of each message sent and not acknowledged
    commit_told: int = 0
    round_sent: int = 0
    round_acked: int = 0  # the latest round that the follower answered in this term
    patience: int = 0  # ns: for how long after that round it gives no vote, as it said
    contact: int = 0  # ns: when it last answered
    incarnation: int = 0  # of the data directory that all of this is known of; 0: it has not said
    snapshot: Snapshot | None = None  # that it is being sent: what it needs next is gone from the log
    offset: int = 0  # the part of that which it wants next; as many as there are: not known
    sent: int = 0  # the parts from `offset` up to here are under way; one more than there are: so is the question which it wants
    part_round: int = 0  # once it has answered this round it has got, or lost, what was under way
    doubted: int = 0  # the round that asks it once more, as it refuses an entry that it has acknowledged; 0: none
    lost: int = 0  # it lacked what it had acknowledged up to here; 0 once it has that again
    kept_from: int = 0  # the log is kept from behind this index until it has that; 0: not for its sake


@dataclass(slots=True)
class ReadWait:
    """A read at the leader that waits for its round: a client's (`token`) or a follower's (`follower`, `ticket`)."""

    index: int
    round: int
    token: int = 0
    query: Query | None = None  # None: a follower's
    follower: str = ""
    ticket: int = 0


@dataclass(slots=True)
class Handover:
    """A leader's attempt to hand its office over (thesis 3.10), and who waits for what comes of it."""

    target: str
    term: int  # of the office
    until: int  # ns: given up then
    askers: list[int] = field(default_factory=list)  # tokens of those who asked for it
    parked: list[tuple[Request, Command]] = field(default_factory=list)  # commands that came meanwhile
    parked_bytes: int = 0


@dataclass(slots=True)
class Catching:
    """How a node that is to vote catches up, in rounds of replication (thesis 4.2.1)."""

    end: int  # the round is over when the node has the log up to here
    began: int  # ns
    heard_at: int  # ns
    rounds: int = 0  # that are over
    caught_up: bool = False


@dataclass(slots=True)
class Changing:
    """A change of the membership that this leader has begun."""

    target: Configuration
    token: int  # of the client that waits for it; 0: none does
    catching: dict[str, Catching]
    joined: bool = False  # C_old,new is in the log: everybody has caught up


@dataclass(slots=True)
class Incoming:
    """A snapshot that comes from a leader. Invariant: `digest` is that of the parts so far."""

    snapshot: Snapshot
    digest: blake2b
    parts: list[bytes] = field(default_factory=list)


@dataclass(slots=True)
class Core:
    """One node's Raft state. Times are nanoseconds of the driver's clock."""

    id: str
    limits: Limits
    rules: Rules
    machine: Machine
    draw_timeout: Callable[[int, int], int]  # (term, attempt) -> ns: the one random thing, an input
    incarnation: int = 0  # of this node's data directory; 0: it has none that is told
    patience: int = 0  # ns: for so long after it has heard a leader it gives no vote, as it says; 0: it says nothing

    # The membership, by `take_up`. `configurations` has those in the log, each with its index, behind the one before them.
    configurations: list[IndexedConfiguration] = field(default_factory=lambda: [(0, Configuration())])
    configuration: Configuration = field(default_factory=Configuration)  # in force
    configured_at: int = 0  # its index
    halves: Halves = ()  # whose majorities make a quorum
    voters: tuple[str, ...] = ()  # who votes in any of them
    peers: tuple[str, ...] = ()  # all others in the configuration, and in those from the last committed one on
    known: dict[str, int] = field(default_factory=dict)  # node -> incarnation, and the cluster's settings
    unnamed: bool = False  # the incarnation of some voter is not known, or a setting of the cluster
    ignored_peers: dict[str, int] = field(
        default_factory=dict
    )  # nodes that come with another one, and which: told once

    # Persistent (figure 2): what `Persist` effects carry.
    term: int = 0
    vote: str = ""
    log: Log = field(default_factory=Log)

    # Volatile, all nodes.
    role: str = FOLLOWER
    leader: str = ""
    commit: int = 0  # invariant: never falls
    applied: int = 0  # invariant: never falls; at most `commit`
    state: State = field(default_factory=State)  # what entries 1..applied make
    behind: bool = False  # more is to be applied, or scanned, than one step was to: the driver owes another one at once
    started: bool = False
    deadline: int = 0  # when the driver owes the core a Ticked(): at once before the first step and while `behind`
    attempt: int = 0  # how many elections this life has stood for
    timeout: int = 0  # ns: the election timeout drawn for this attempt
    election_at: int = 0
    heard_at: int = -NEVER  # when a leader of this term was last heard
    promised: int = 0  # ns: for how long, at most, an earlier life has promised to give no vote
    bound_until: int = -NEVER  # that is over then
    round: int = 0  # of the candidate's attempt, or of the leader's heartbeats; never falls
    votes: dict[str, int] = field(default_factory=dict)  # who granted this attempt, and how often that was heard

    # Persists. Invariant: persisted <= issued; `dirty`: this step will end with the next one.
    issued: int = 0
    persisted: int = 0
    dirty: bool = False
    dirty_from: int = 0  # first index that changed, 0: none
    unsynced: deque[tuple[int, int, int]] = field(default_factory=deque)  # under way: (number, last index, ns since)
    durable: int = 0  # this node's own log is durable up to here; invariant: at most its last index
    sworn: int = 0  # the persist of a term or vote of which it has not been told that it is durable; 0: none
    tell_at: int = 0  # ns: what is durable is told again from then on
    vote_number: int = 0  # the persist of this term's own candidacy
    anew: bool = False  # this step's persist begins the log anew, behind a snapshot
    compacted: int = 0  # what may go from the disk with this step's persist, up to this index; 0: nothing

    # Snapshots.
    snapshot: Snapshot | None = None  # the newest one that is durable
    taken: int = 0  # the last index of the newest one, durable or not
    saving_index: int = 0  # the last index of the one that is being written; 0: none
    wanted: bool = False  # somebody has asked for one
    incoming: Incoming | None = None  # from the leader; never behind `commit`
    storing_snapshot_id: str = ""  # the id of the one from a leader that is being written; "": none

    # Leaders only.
    progress: dict[str, FollowerProgress] = field(default_factory=dict)
    first_of_term: int = 0  # index of this term's no-op
    heartbeat_at: int = 0
    leader_since: int = 0
    last_quorum: int = 0  # when a majority, and the own disk, had last answered, as far as that was looked at
    quorum_at: int = 0  # when that must be looked at again: nothing can be overdue before
    moved: bool = False  # what is held somewhere has changed since `advance` looked at it
    news: bool = False  # there may be something to tell a follower since `broadcast` did so
    read_waits: list[ReadWait] = field(default_factory=list)
    # Not acknowledged by a majority: (round, ns when sent).
    rounds: deque[tuple[int, int]] = field(default_factory=deque)
    lease_end: int = -NEVER  # ns: reads need no round before; only with `Limits.lease_drift`
    told_to_stand: bool = False  # TimeoutNow has left in this term: no lease counts any more
    handover: Handover | None = None  # while it is under way; outlasts the office until the next leader is known
    changing: Changing | None = None

    # Clients that wait here, whatever this node's role is by now.
    waiters: dict[int, list[tuple[int, int]]] = field(default_factory=dict)  # index -> (token, term)
    waiting_at: dict[int, int] = field(default_factory=dict)  # token -> index
    tickets: dict[int, list[tuple[int, Query]]] = field(default_factory=dict)  # asked of the leader: (token, query)
    last_ticket: int = 0
    ready_reads: list[tuple[int, int, Query]] = field(default_factory=list)  # confirmed: (index, token, query)

    # What people have to see to (`problems.py`).
    problems: dict[str, str] = field(default_factory=dict)  # of which node, and what
    removed_at: int = 0  # the entry that made others the members while this node was away; 0: none that it was told of

    # What this step has come to so far.
    effects: list[Effect] = field(default_factory=list)
    appended_from: int = 0
    committed_before: int = 0


def promise(core: Core, kind: str) -> int:
    """The persist that a promise of this kind rests on if it leaves now."""
    return core.rules.required_persist(kind, core.issued, core.dirty)


def identity(core: Core) -> tuple[int, int]:
    """What a leader says of itself: which data directory it has, and which cluster it leads."""
    return core.incarnation, core.known.get(ORIGIN, 0)


def send(core: Core, to: str, message: Message, after: int) -> None:
    core.effects.append(Send(to, message, after))


def reply(core: Core, token: int, outcome: Outcome) -> None:
    """Answers a client. What is committed is durable at a majority: no disk of this node has to be waited for."""
    core.effects.append(Reply(token, outcome))


def emit_note(core: Core, kind: str, **fields: Any) -> None:
    core.effects.append(Note(kind, fields))


def log_end(core: Core) -> dict[str, Any]:
    """The end of the log, as events tell it."""
    log = core.log
    return {"last": log.last_index, "last_term": log.last_term, "digest": log.digest_at(log.last_index)}


def tell_durable(core: Core, now: int) -> None:
    """Tells what the disk has. Due from time to time, and for each term and vote: a restart must not know less."""
    if core.sworn > core.persisted:
        return  # another term or vote is on its way to the disk
    core.sworn, core.tell_at = 0, now + TELL_EVERY
    last = min(core.durable, core.log.last_index)
    emit_note(core, "durable", term=core.term, vote=core.vote, last=last, digest=core.log.digest_at(last))


def set_hard_state(core: Core, term: int, vote: str) -> None:
    core.term, core.vote, core.dirty, core.sworn = term, vote, True, core.issued + 1


def append(core: Core, entries: tuple[Entry, ...]) -> None:
    """Adds entries to the log's end; they become durable with this step's persist."""
    first = core.log.last_index + 1
    core.log.append(entries)
    core.moved = core.news = True
    _touch(core, first)
    core.appended_from = core.appended_from or first
    for place, entry in enumerate(entries, first):
        if type(entry.command) is Configuration:
            core.configurations.append((place, entry.command))
            take_up(core)


def truncate_log(core: Core, first: int) -> None:
    """Removes the log from `first` on."""
    emit_note(core, "cut", **{"from": first, "last": core.log.last_index, "term": core.term})
    core.log.cut(first)
    # Neither what is durable nor what is on its way to the disk vouches for anything at `first` or behind it any more.
    vouched = core.rules.still_vouched
    core.durable = vouched(core.durable, first)
    core.unsynced = deque((number, vouched(last, first), since) for number, last, since in core.unsynced)
    if core.appended_from >= first:
        core.appended_from = 0
    _touch(core, first)
    if core.configurations[-1][0] >= first:
        core.configurations = core.rules.configurations_left(core.configurations, first)
        take_up(core)


def take_up(core: Core) -> None:
    """Another configuration may be in force now: who counts follows from it, and with whom this node speaks."""
    rules, configurations = core.rules, core.configurations
    core.configured_at, configuration = rules.in_force(configurations, core.commit)
    if configuration is not core.configuration:
        core.configuration = configuration
        core.lease_end = -NEVER  # others vote now, who have not promised to wait
        if core.removed_at and core.configured_at > core.removed_at:
            core.removed_at = 0
            core.problems.pop(core.id, None)
        here = {core.id, *everyone(configuration)}  # that it was removed itself it is to tell until it is back
        core.problems = {id_: told for id_, told in core.problems.items() if id_ in here}
        core.halves = rules.halves(configuration)
        core.voters, told = voting(configuration), incarnations(configuration)
        core.known = settled(core.known, configurations) | told
        core.unnamed = core.incarnation > 0 and any(name not in told for name in (*configuration.voters, *SETTINGS))
        if core.started:
            tell_configuration(core)
    # Who leaves is spoken with until it is known to be committed that it has left.
    committed = max(place for place, (index, _) in enumerate(configurations) if not index or index <= core.commit)
    everybody = [id_ for _, each in configurations[committed:] for id_ in everyone(each)]
    core.peers = tuple(id_ for id_ in dict.fromkeys(everybody) if id_ != core.id)
    if core.role == LEADER:
        progress, following = core.progress, core.log.last_index + 1
        contact = core.last_quorum
        core.progress = {
            peer: progress.get(peer) or FollowerProgress(next=following, contact=contact) for peer in core.peers
        }
        core.moved = core.news = True
        core.quorum_at = 0  # others count now: whether a quorum is heard is to be looked at anew


def tell_configuration(core: Core) -> None:
    """Tells which configuration is in force, and by which entry (0: by none)."""
    now = core.configuration
    emit_note(
        core,
        "configured",
        index=core.configured_at,
        term=core.term,
        voters=now.voters,
        old=now.old,
        learners=now.learners,
    )


def begin_log(core: Core, last: Base) -> None:
    """A snapshot, which is durable, stands for the log up to this entry; nothing that this node had goes on from there."""
    core.log.begin_behind(last)
    core.durable = last.index
    vouched = core.rules.still_vouched
    core.unsynced = deque((number, vouched(old, last.index + 1), since) for number, old, since in core.unsynced)
    core.appended_from = 0
    core.anew, core.dirty, core.dirty_from = True, True, last.index + 1


def _touch(core: Core, first: int) -> None:
    core.dirty = True
    if not core.dirty_from or first < core.dirty_from:
        core.dirty_from = first


def conclude(core: Core, now: int) -> None:
    """Ends a step that changed something: the persist of it comes first, what it came to last."""
    log, effects = core.log, core.effects
    last = log.last_index
    if core.appended_from:
        fields = {"first": core.appended_from, "last": last, "term": log.last_term, "digest": log.digest_at(last)}
        effects.append(Note("appended", fields))
        core.appended_from = 0
    if core.commit != core.committed_before:
        index = core.commit if core.commit < last else last
        told = {"index": core.commit, "term": log.term_at(index), "digest": log.digest_at(index), "in": core.term}
        effects.append(Note("committed", told))
        core.committed_before = core.commit
    if core.dirty:
        core.issued += 1
        first = core.dirty_from
        entries, before = (log.entries_from(first), log.at(first - 1)) if first else ((), NO_LOG)
        state = HardState(core.term, core.vote)
        effects.insert(0, Persist(core.issued, state, first, entries, before, core.anew, core.compacted))
        core.unsynced.append((core.issued, last, now))
        core.dirty, core.dirty_from, core.anew, core.compacted = False, 0, False, 0


def wait_for_leader(core: Core, now: int) -> None:
    """A leader was heard, or a vote given, or an election begun: the next election is a timeout away."""
    core.election_at = max(now + core.timeout, core.bound_until)


def draw_timeout(core: Core) -> None:
    """A new election timeout, so that nodes that stood at the same time will not do so again (paper section 5.2)."""
    core.timeout = core.draw_timeout(core.term, core.attempt)
    core.attempt += 1

"""Holds the invariant checker's own copy of each node's state, disk and sent messages, and of all committed entries.

Each time a node has handled an input, the checks compare its real state with this copy (the "shadow state").

Logs are compared by hash. The 8-byte hash (digest) at an index covers the whole log up to that index
(`raftnode/log.py`). So two logs with the same hash at an index are equal up to there.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, NoReturn, Protocol

from msgspec import msgpack

from splitbrain.harness.simenv.clock import SimulatedClock
from splitbrain.raftnode.lists import Grown
from splitbrain.raftnode.log import Log
from splitbrain.raftnode.machine import KEY_VALUE, State, apply
from splitbrain.raftnode.messages import DIGEST_BYTES, Answer, Configuration, Entry, Noop, Request
from splitbrain.raftnode.replica import FOLLOWER, Core

EMPTY_LOG_DIGEST = bytes(DIGEST_BYTES)
_encode_msgpack = msgpack.Encoder(enc_hook=list).encode

VoterGroups = tuple[tuple[str, ...], ...]
"""A quorum needs a majority of each voter group. A joint configuration has two groups, and any other has one."""

IndexedConfiguration = tuple[int, Configuration]
"""An indexed configuration pairs the log index of a configuration entry with that configuration."""

StateFingerprint = tuple[int, int, object, int]
"""A summary of the state machine just after it has applied a log entry. It is cheaper to compare than the state.

The items are the number of keys, the number of client sessions, the value at the entry's key, and the latest sequence
number of the entry's session. A list value is reduced to its length and its last element.
"""


class Cause(NamedTuple):
    """The probable mistake behind a violation. `name` is a fixed identifier, and `explanation` is text for people."""

    name: str
    explanation: str


UNKNOWN_CAUSE = Cause("", "")


class InvariantViolation(Exception):
    """Raised when a node violates an invariant.

    `rule` and `cause` are fixed identifiers that programs can compare. `message` is a human-readable description.
    """

    def __init__(self, rule: str, message: str, node: str, cause: str = "") -> None:
        super().__init__(f"{rule}: {message}")
        self.rule = rule
        self.message = message
        self.node = node
        self.cause = cause


class ObservedHost(Protocol):
    """The interface through which the invariant checks inspect a simulated node."""

    id: str
    core: Core
    up: bool
    # The sequence number of the latest disk write that the node knows to be durable. A node holds a message back until
    # the write that it depends on is durable. No message is still waiting for this write or an earlier one.
    persisted: int

    @property
    def clock(self) -> SimulatedClock:
        """Returns the local clock of the node."""


@dataclass(slots=True)
class NodeShadow:
    """Holds what the checker has observed of one node."""

    host: ObservedHost
    id: str
    core: Core
    log: Log
    # The node's own list of log hashes. This is a reference and not a copy, so it changes with the node's log. The list
    # omits the compacted part of the log.
    core_digests: Sequence[bytes]
    # Item i is the hash of the node's log up to index i. This includes writes that are not yet durable.
    digests: list[bytes] = field(default_factory=lambda: [EMPTY_LOG_DIGEST])
    up: bool = True

    # The following fields are a copy of the node's Raft state after it handled its previous input. `state_summary`
    # combines the term, vote, role and more in one tuple, so that a single comparison detects any change.
    state_summary: tuple[object, ...] = ()
    term: int = 0
    vote: str = ""
    role: str = FOLLOWER
    leader: str = ""
    commit: int = 0
    applied: int = 0
    last_index: int = 0
    last_digest: bytes = EMPTY_LOG_DIGEST
    # This list starts with the initial configuration, and continues with all configuration entries in the log.
    configurations: list[IndexedConfiguration] = field(default_factory=list)
    configuration_before_step: IndexedConfiguration = (0, Configuration())
    initial_configuration: IndexedConfiguration = (0, Configuration())
    log_base: int = 0
    snapshot_index: int = 0
    issued_persist: int = 0
    durable_index: int = 0
    match_indexes: dict[str, int] = field(default_factory=dict)  # Only a leader has match indexes for its followers.

    # The following fields are a copy of the durable data on the node's disk. They are kept when the node crashes.
    disk_digests: list[bytes] = field(default_factory=lambda: [EMPTY_LOG_DIGEST])
    disk_entries: list[Entry] = field(default_factory=list)
    disk_term: int = 0
    disk_vote: str = ""

    # Each disk write of the node's current process has a sequence number. This is the number of the latest durable
    # write.
    durable_persist: int = 0
    # Maps the sequence number of each unfinished disk write to the hashes of the log entries in that write.
    pending_writes: dict[int, Sequence[bytes]] = field(default_factory=dict)
    # For each unfinished disk write that truncates the log, maps its sequence number to the first log index that it
    # removes.
    pending_truncations: dict[int, int] = field(default_factory=dict)
    # Maps the number of each unfinished write to the time at which the node requested it.
    persist_issued_ns: dict[int, int] = field(default_factory=dict)

    # The following fields record the terms, votes and acknowledgements that the node has sent to other nodes. The node
    # must not forget any of them when it restarts.
    highest_sent_term: int = 0
    sent_vote_term: int = 0
    sent_vote_for: str = ""
    # The highest log index that the node has acknowledged. It falls when a leader makes the node truncate its log.
    acknowledged_index: int = 0
    durable_votes: dict[int, str] = field(default_factory=dict)  # Maps each term to the candidate that got the vote.

    # The following fields track the node's current candidacy.
    pre_vote_round: int = 0
    # Maps each node that granted a pre-vote to the term and the election attempt (round) of that pre-vote.
    pre_vote_grants: dict[str, tuple[int, int]] = field(default_factory=dict)
    vote_grants: dict[str, int] = field(default_factory=dict)  # Maps each voter to the term of its vote.
    has_duplicate_grant: bool = False
    # The terms in which this node received TimeoutNow from the leader.
    timeout_now_terms: set[int] = field(default_factory=set)

    # The following fields track client requests by their ids, which are called tokens.
    parked_tokens: set[int] = field(default_factory=set)  # Ids of requests that wait for a leadership transfer to end.
    # Maps each linearizable read to the cluster's commit index at the time when the read arrived.
    pending_reads: dict[int, int] = field(default_factory=dict)
    # Maps the id of each unanswered write to (request, log index, term). The index is 0 if the write is not in the log.
    pending_commands: dict[int, tuple[Request, int, int]] = field(default_factory=dict)

    @property
    def configuration(self) -> Configuration:
        """Returns the membership configuration that the node must use: the last one in its log.

        This holds even if that configuration is not committed yet (section 4.1 of Ongaro's Raft thesis).
        """
        return self.configurations[-1][1]

    def record_configurations(self, first_index: int, entries: Sequence[Entry]) -> None:
        """Updates the list of membership configurations in the log, after `entries` were written at `first_index`."""
        while self.configurations[-1][0] >= first_index and len(self.configurations) > 1:
            self.configurations.pop()
        for index, entry in enumerate(entries, first_index):
            if type(entry.command) is Configuration:
                self.configurations.append((index, entry.command))


def fingerprint_state(state: State, entry: Entry) -> StateFingerprint:
    """Returns a summary of the state machine just after it has applied `entry`, for quick comparisons."""
    key = getattr(entry.command, "key", None)
    value = state.data.get(key) if key is not None else None
    if isinstance(value, list | Grown):
        value = (len(value), next(reversed(value), None))
    session = state.sessions.get(entry.identity.session) if entry.identity is not None else None
    return len(state.data), len(state.sessions), value, session.sequence if session is not None else 0


def serialize_state_machine(state: State) -> bytes:
    """Serializes a whole state machine, so that two states can be compared as bytes.

    This is stricter than Python's `==`. The client sessions must be in the same order, and the values 1, 1.0 and True
    count as different.
    """
    sessions = [(name, session.sequence, session.answer) for name, session in state.sessions.items()]
    return _encode_msgpack([sorted(state.data.items()), sessions])


@dataclass(slots=True)
class ClusterShadow:
    """Holds what the invariant checker has observed of the whole cluster.

    The attributes that are lists have one item per committed entry, after a placeholder at index 0. A log hash is the
    hash of a log from its start up to some entry.

    Attributes:
        leaders: The leader of each term.
        known_digests: Every log hash that has been seen on any node.
        digest_by_position: The log hash that was first seen for each (index, term).
        commit_terms: The term of the leader that committed each entry.
        entries: The committed entries.
        commit_groups: The set of voters under which the last entry was committed, or both sets in joint consensus.
        reference_state: The checker's own correct state machine, with which the nodes' states are compared.
        reference_answers: The correct response to each committed entry.
        reference_fingerprints: A short summary of the correct state after each committed entry.
        encoded_states: A cache of the correct states at the indexes of snapshots.
    """

    nodes: dict[str, NodeShadow] = field(default_factory=dict)
    leaders: dict[int, str] = field(default_factory=dict)
    newest_leader_term: int = 0
    known_digests: set[bytes] = field(default_factory=lambda: {EMPTY_LOG_DIGEST})
    digest_by_position: dict[tuple[int, int], bytes] = field(default_factory=dict)

    committed_digests: list[bytes] = field(default_factory=lambda: [EMPTY_LOG_DIGEST])
    commit_terms: list[int] = field(default_factory=lambda: [0])
    entries: list[Entry] = field(default_factory=lambda: [Entry(0, Noop())])
    commit_groups: VoterGroups = ()

    reference_state: State = field(default_factory=State)
    reference_answers: list[Answer] = field(default_factory=lambda: [Answer("ok")])
    reference_fingerprints: list[StateFingerprint] = field(default_factory=lambda: [(0, 0, None, 0)])
    encoded_states: dict[int, bytes] = field(default_factory=dict)

    @property
    def commit(self) -> int:
        """Returns the highest index that any node has committed."""
        return len(self.committed_digests) - 1

    def record_new_commits(self, leader: NodeShadow) -> None:
        """Appends a leader's newly committed entries to the checker's committed log, and computes their results.

        All other nodes must later commit and apply the same entries.
        """
        core = leader.core
        for index in range(len(self.committed_digests), core.commit + 1):
            entry = core.log.entry(index)
            self.committed_digests.append(leader.digests[index])
            self.commit_terms.append(core.term)
            self.entries.append(entry)
            self.reference_answers.append(apply(KEY_VALUE, self.reference_state, entry, index, core.limits.sessions))
            self.reference_fingerprints.append(fingerprint_state(self.reference_state, entry))

    def encode_state_at(self, index: int, max_sessions: int) -> bytes:
        """Returns the serialized state that a correct state machine has after applying all entries up to `index`."""
        if index not in self.encoded_states:
            self.encoded_states[index] = self.replay_entries(range(1, index + 1), max_sessions)
        return self.encoded_states[index]

    def replay_entries(self, indexes: Iterable[int], max_sessions: int) -> bytes:
        """Applies these committed entries to an empty state machine in order, and returns the final state as bytes."""
        state = State()
        for index in indexes:
            apply(KEY_VALUE, state, self.entries[index], index, max_sessions)
        return serialize_state_machine(state)

    def is_retried_request(self, index: int) -> bool:
        """Returns whether the committed entry at `index` repeats a request that was committed earlier."""
        identity = self.entries[index].identity
        return (
            identity is not None
            and identity.session != ""
            and any(entry.identity == identity for entry in self.entries[:index])
        )

    def find_nodes_storing(self, index: int, digest: bytes) -> list[str]:
        """Returns the nodes, including crashed ones, whose log on disk hashes to `digest` up to `index`."""
        return [
            node.id
            for node in self.nodes.values()
            if index < len(node.disk_digests) and node.disk_digests[index] == digest
        ]

    def full_log_digests(self, node: NodeShadow, log: Log) -> list[bytes]:
        """Returns the log's hash at every index from 0. Compacted entries are filled in from the committed log."""
        base = log.base
        if base >= len(self.committed_digests) or log.chain[0] != self.committed_digests[base]:
            raise_violation("state-machine-safety", node, f"has a log that starts after uncommitted index {base}")
        return [*self.committed_digests[:base], *log.chain]

    def full_log_entries(self, node: NodeShadow) -> list[Entry]:
        """Returns all entries of a running node's log. Compacted entries are filled in from the committed log."""
        log = node.core.log
        return [*self.entries[1 : log.base + 1], *log.entries_from(log.base + 1)]


def raise_violation(rule: str, node: NodeShadow, predicate: str, cause: Cause = UNKNOWN_CAUSE) -> NoReturn:
    """Raises InvariantViolation because `node` has broken the invariant named `rule`.

    The message is the node's name followed by `predicate`, such as "commits index 7, which is on the disk of n1 only".
    `cause` is an optional guess at the underlying bug, whose explanation is appended.
    """
    message = f"{node.id} {predicate}"
    if cause.explanation:
        message += f": {cause.explanation}"
    raise InvariantViolation(rule, message, node.id, cause.name)


def get_voter_groups(configuration: Configuration) -> VoterGroups:
    """Returns the groups of voters of a configuration: two during joint consensus, and otherwise one.

    A quorum needs a majority of each group. Learners belong to no group.
    """
    if configuration.old:
        return (configuration.voters, configuration.old)
    return (configuration.voters,)


def highest_value_reached_by_quorum(groups: VoterGroups, values: Mapping[str, int]) -> int:
    """Returns the highest value that a quorum has reached, such as the highest log index that is on a majority.

    `groups` has one set of voters, or two during joint consensus. Nodes without a value count as 0. This deliberately
    duplicates the node's own quorum code, because that code may contain a planted bug.
    """
    majority_values = []
    for group in groups:
        ranked = sorted((values.get(node, 0) for node in group), reverse=True)
        majority_values.append(ranked[len(group) // 2] if group else 0)
    return min(majority_values, default=0)


def is_quorum(groups: VoterGroups, nodes: Iterable[str]) -> bool:
    """Returns whether the nodes include a majority of the voters (in joint consensus, of both the old and the new)."""
    return highest_value_reached_by_quorum(groups, dict.fromkeys(nodes, 1)) == 1

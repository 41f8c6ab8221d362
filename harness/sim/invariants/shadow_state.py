"""What the checks remember of each node between steps: its last state, its disk, what left it; and the global record.

Nothing here decides anything. Chain digests (`raftnode/log.py`) stand for whole logs: equal digests at an index mean equal
logs up to there, so that comparing logs is comparing eight bytes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, NoReturn, Protocol

from msgspec import msgpack

from splitbrain.harness.sim.env.clock import SimulatedClock
from splitbrain.raftnode.lists import Grown
from splitbrain.raftnode.log import Log
from splitbrain.raftnode.machine import KEY_VALUE, State, apply
from splitbrain.raftnode.messages import DIGEST_BYTES, Answer, Configuration, Entry, Noop, Request
from splitbrain.raftnode.replica import FOLLOWER, Core

NO_LOG = bytes(DIGEST_BYTES)  # the digest of the empty log
_encode = msgpack.Encoder(enc_hook=list).encode
Groups = tuple[tuple[str, ...], ...]


class Cause(NamedTuple):
    """What a node probably did wrong (`explain.py`): a name that stays, and words for people."""

    name: str
    words: str


UNEXPLAINED = Cause("", "")


class InvariantViolation(Exception):
    """Something that must always hold does not. `name` and `cause` are stable slugs, `sentence` is for people, `node` broke it."""

    def __init__(self, name: str, sentence: str, node: str, cause: str = "") -> None:
        super().__init__(f"{name}: {sentence}")
        self.rule, self.message, self.node, self.cause = name, sentence, node, cause


class ObservedHost(Protocol):
    """What a host shows of itself. `core` is that of its present life."""

    id: str
    core: Core
    up: bool
    persisted: int  # the number of the persist up to which the host has released

    @property
    def clock(self) -> SimulatedClock:
        """The clock that its core goes by."""


@dataclass(slots=True)
class NodeShadow:
    """One node, as far as it was seen."""

    host: ObservedHost
    id: str
    core: Core
    log: Log  # the core's
    live: Sequence[bytes]  # the digests of that, from its base on; the log changes it in place
    # The digest at each index from 0, as last written down.
    chain: list[bytes] = field(default_factory=lambda: [NO_LOG])
    up: bool = True

    # As it was after its last step.
    state: tuple[object, ...] = ()  # much of what follows, in one
    term: int = 0
    vote: str = ""
    role: str = FOLLOWER
    leader: str = ""
    commit: int = 0
    applied: int = 0
    last: int = 0
    tip: bytes = NO_LOG  # the digest of the whole log
    # The configurations in its log, each with its index, behind the one that it was begun with; and those before this step.
    configurations: list[tuple[int, Configuration]] = field(default_factory=list)
    was_configured: tuple[int, Configuration] = (0, Configuration())
    origin: tuple[int, Configuration] = (0, Configuration())  # that it was begun with
    base: int = 0  # what its log begins behind
    snapshot: int = 0  # the last index of its newest durable snapshot
    issued: int = 0
    durable: int = 0
    matches: dict[str, int] = field(default_factory=dict)  # a leader's: what it knows of its followers

    # Its disk, as far as it was reported. It outlives the node.
    disk: list[bytes] = field(default_factory=lambda: [NO_LOG])  # the digest at each index
    entries: list[Entry] = field(default_factory=list)
    disk_term: int = 0
    disk_vote: str = ""
    number: int = 0  # of the last persist of this life that is durable
    # Persists under way: number -> digests from `first` on.
    writing: dict[int, Sequence[bytes]] = field(default_factory=dict)
    cuts: dict[int, int] = field(default_factory=dict)  # those of them that cut the log: number -> from where on
    since: dict[int, int] = field(default_factory=dict)  # when each of them was asked for (ns of its own clock)

    # What it has promised: nothing of that may be missing after a restart.
    spoken: int = 0  # the highest term in a message that left
    vote_term: int = 0  # the last term in which a vote left, and for whom
    vote_for: str = ""
    acked: int = 0  # the log was acknowledged up to here; lower again when an order to cut came
    votes: dict[int, str] = field(default_factory=dict)  # all votes that were durable: term -> for whom

    # What others told it in this life.
    round: int = 0  # of the pre-votes that it asked for last
    grants: dict[str, tuple[int, int]] = field(default_factory=dict)  # pre-votes: voter -> (term, round)
    ballots: dict[str, int] = field(default_factory=dict)  # votes: voter -> term
    repeated: bool = False  # one of either came a second time since it stood up

    told: set[int] = field(default_factory=set)  # terms in which its leader told it to stand in the next one
    put_off: set[int] = field(default_factory=set)  # commands that wait for the end of a transfer: tokens

    # Its clients.
    reads: dict[int, int] = field(default_factory=dict)  # token -> how much was committed anywhere when it was asked
    asked: dict[int, tuple[Request, int, int]] = field(default_factory=dict)  # token -> request, its index, its term

    @property
    def configuration(self) -> Configuration:
        """The one that must be in force: the last one in its log, committed or not (thesis 4.1)."""
        return self.configurations[-1][1]


Print = tuple[int, int, object, int]


def fingerprint(state: State, entry: Entry) -> Print:
    """What can be compared of a state at small cost: its size, and what the last entry touched."""
    key = getattr(entry.command, "key", None)
    value = state.data.get(key) if key is not None else None
    if isinstance(value, list | Grown):
        value = (len(value), next(reversed(value), None))
    session = state.sessions.get(entry.identity.session) if entry.identity is not None else None
    return len(state.data), len(state.sessions), value, session.sequence if session is not None else 0


def content(state: State) -> bytes:
    """All of a state, with the order of its sessions, so that 1, 1.0 and true differ."""
    sessions = [(name, session.sequence, session.answer) for name, session in state.sessions.items()]
    return _encode([sorted(state.data.items()), sessions])


@dataclass(slots=True)
class ClusterShadow:
    """What is known of all nodes together; lists are by index, with something for index 0."""

    nodes: dict[str, NodeShadow] = field(default_factory=dict)
    leaders: dict[int, str] = field(default_factory=dict)  # term -> who led it
    newest: int = 0  # the highest term that had a leader
    known: set[bytes] = field(default_factory=lambda: {NO_LOG})  # every digest that any log ever had
    places: dict[tuple[int, int], bytes] = field(default_factory=dict)  # (index, term) -> digest

    committed: list[bytes] = field(default_factory=lambda: [NO_LOG])  # the digest at each committed index
    committed_in: list[int] = field(default_factory=lambda: [0])  # the term of the leader that committed it
    entries: list[Entry] = field(default_factory=lambda: [Entry(0, Noop())])
    commit_groups: Groups = ()  # whose majorities had the last committed entry when it was committed

    # What a right machine makes of the committed entries, once for all nodes.
    state: State = field(default_factory=State)
    answers: list[Answer] = field(default_factory=lambda: [Answer("ok")])
    contents: dict[int, bytes] = field(default_factory=dict)  # index -> the state there, where a snapshot was installed
    prints: list[Print] = field(default_factory=lambda: [(0, 0, None, 0)])

    @property
    def commit(self) -> int:
        """The highest index that is committed anywhere."""
        return len(self.committed) - 1

    def grow(self, seen: NodeShadow) -> None:
        """A leader commits more than anybody before: its log up to there is what everybody must commit and apply."""
        core, log = seen.core, seen.core.log
        for index in range(len(self.committed), core.commit + 1):
            entry = log.entry(index)
            self.committed.append(seen.chain[index])
            self.committed_in.append(core.term)
            self.entries.append(entry)
            self.answers.append(apply(KEY_VALUE, self.state, entry, index, core.limits.sessions))
            self.prints.append(fingerprint(self.state, entry))

    def content_at(self, index: int, most_sessions: int) -> bytes:
        """The state that a right machine has after the entry at `index`."""
        if index not in self.contents:
            self.contents[index] = self.content_of(range(1, index + 1), most_sessions)
        return self.contents[index]

    def content_of(self, order: Iterable[int], most_sessions: int) -> bytes:
        """The state that a right machine comes to by these committed entries, in this order."""
        state = State()
        for index in order:
            apply(KEY_VALUE, state, self.entries[index], index, most_sessions)
        return content(state)

    def is_repeat(self, index: int) -> bool:
        """Whether the committed entry at `index` is a request that was committed before."""
        identity = self.entries[index].identity
        return (
            identity is not None
            and identity.session != ""
            and any(entry.identity == identity for entry in self.entries[:index])
        )

    def holders(self, index: int, digest: bytes) -> list[str]:
        """On whose disks the log with this digest at `index` is. Those of crashed nodes count."""
        return [name for name, seen in self.nodes.items() if index < len(seen.disk) and seen.disk[index] == digest]


def broken(name: str, seen: NodeShadow, sentence: str, why: Cause = UNEXPLAINED) -> NoReturn:
    words = f": {why.words}" if why.words else ""
    raise InvariantViolation(name, f"{seen.id} {sentence}{words}", seen.id, why.name)


def groups_of(configuration: Configuration) -> Groups:
    """The groups of nodes of each of which a majority is needed; learners are in none."""
    return (configuration.voters, configuration.old) if configuration.old else (configuration.voters,)


def agreed(groups: Groups, values: Mapping[str, int]) -> int:
    """What a majority of each group has reached; counted here, because the node's own rule may be the wrong one."""
    found = []
    for group in groups:
        ranked = sorted((values.get(node, 0) for node in group), reverse=True)
        found.append(ranked[len(group) // 2] if group else 0)
    return min(found, default=0)


def is_quorum(groups: Groups, nodes: Iterable[str]) -> bool:
    """Whether these are more than half of each group."""
    return agreed(groups, dict.fromkeys(nodes, 1)) == 1


def whole_log(record: ClusterShadow, log: Log, seen: NodeShadow) -> list[bytes]:
    """The digest at each index of a log from 0 on; for what a snapshot stands for, that of what was committed."""
    base = log.base
    if base >= len(record.committed) or log.chain[0] != record.committed[base]:
        broken("state-machine-safety", seen, f"has a log that begins behind index {base} of what was never committed")
    return [*record.committed[:base], *log.chain]

"""Checks Raft's invariants on the events that the nodes wrote: a second check beside the history of the clients.

Clients rarely see a wrong commit, since most are never answered. The nodes write what they vote, append, cut and commit,
with a chained digest of the log up to there: equal digests mean equal logs. After a run on any cluster this must hold, by the names of
the simulator's invariants; what clients saw comes first among the reasons of a violation.

name                 what must hold
election-safety      at most one leader is elected in a term, and nobody follows another one in it (figure 3)
vote-quorum          a leader has the votes of a majority (5.2)
one-vote-a-term      one vote a term, also over restarts; a candidacy is a vote for oneself (5.2)
up-to-date-vote      nobody votes for a candidate whose log is older than its own (5.4.1)
leader-append-only   a leader never cuts its log (figure 3)
leader-completeness  a leader has all that was committed in earlier terms (figure 3)
log-matching         entries of the same index and term have the same log before them (figure 3)
state-machine-safety whoever commits an index commits the same log up to there, and never cuts it (figure 3)
configuration-in-force  a node goes by the last configuration in its log, committed or not (thesis 4.1)
commit-on-quorum     a leader counts entries of its own term only (5.4.2), and a majority has what it commits; where the
                     membership changes, of each half of the configuration (thesis 4.3)
joint-consensus      a leader changes the voters by a joint configuration, one change after the other (thesis 4.3)
snapshot-durable     a log loses only what a snapshot on the disk stands for (section 7)
promise-kept         term, vote and log that were durable are there after a restart (figure 2, persistent state)
monotonic            term and commit never fall in a life
form                 logs are contiguous, terms never fall along them, nobody commits beyond its log

A node writes the events of a turn before any message or write that depends on it, so a kill never loses an event that a
peer can know about. Times are those of one host's clock, causes before effects; only quorums are checked by them. Events that an
older build does not write are not checked. Errors in transfers show in the votes, errors in leases in what clients saw.

If lines of a node may be missing, the verdict is at best "unknown", and only what two lines prove together counts as broken.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.analysis.raft.events import UNKNOWN, CommitIndex, EventLine, EventSource, merge_events_by_time
from splitbrain.harness.util.text import format_count

LEADER, CANDIDATE, FOLLOWER = "leader", "candidate", "follower"
REMEMBERED = 1_000  # the last so many places in a node's log: cuts and elections concern its end
PROVED_BY_TWO_LINES = frozenset({"election-safety", "one-vote-a-term", "log-matching"})
MOST_PLACES = 200_000  # more, before those are forgotten that all nodes have left behind


class RaftEventMarker(msgspec.Struct, frozen=True):
    """When a node wrote something, by the clock that all of them share (ns)."""

    t: int
    node: str
    message: str = msgspec.field(name="says")  # the sentence on what broke; of an election its term
    rule: str = ""


class RaftCheck(msgspec.Struct):
    """`checks/invariants.json`: how much was looked at, and what was found, the earliest first."""

    verdict: str = "valid"
    lines: int = 0
    leaders: int = 0
    commits: int = 0
    findings: list[Finding] = []
    messages: list[str] = msgspec.field(default=[], name="broken")  # the same in sentences
    nodes_with_gaps: list[str] = msgspec.field(default=[], name="gaps")  # nodes of whose lines some may be missing
    committed: tuple[int, str] = (0, "")  # the last entry that any node has told as committed: index and digest
    disks: int = 0  # that were read in the end, and agree
    violation_events: list[RaftEventMarker] = msgspec.field(
        default=[], name="moments"
    )  # of each of `broken` that one line showed, in their order
    first_election: RaftEventMarker | None = msgspec.field(
        default=None, name="election"
    )  # the first one, which relates the clock to that of the run


class Point(msgspec.Struct, frozen=True):
    """A log up to an index."""

    index: int
    digest: str
    term: int = UNKNOWN


@dataclass(slots=True)
class NodeRecord:
    """What is known of one node by its lines so far."""

    id: str
    # Of this life:
    term: int = 0
    vote: str = ""  # in this term
    stood: int = 0  # the last term in which it was a candidate
    role: str = ""
    commit: int = 0
    last: int = UNKNOWN  # of its log
    # The configurations that it told last, as groups of each of which a majority is needed; none: all nodes.
    groups: list[tuple[tuple[str, ...], ...]] = field(default_factory=list)
    points: list[Point] = field(default_factory=list)  # ascending
    configured: int = (
        UNKNOWN  # the index of the configuration that it goes by; UNKNOWN: it has just begun on another state
    )
    # Over all lives, what its disk had when it said so, or when others had heard it:
    sworn: tuple[int, str] = (0, "")  # term and vote
    kept: list[Point] = field(default_factory=list)  # ascending
    snapshot: int = 0  # the last index of the newest snapshot


class Judge:
    """Takes the lines of all nodes in the order of their times; the first sentence on each broken invariant stays."""

    def __init__(self, nodes: list[str], known: CommitIndex) -> None:
        self.nodes = {name: NodeRecord(name) for name in nodes}
        self.all = (tuple(nodes),)
        self.known = known
        self.broken: dict[str, Finding] = {}
        self.leaders: dict[int, list[str]] = {}  # term -> who was elected in it
        self.votes: dict[int, dict[str, str]] = {}  # term -> voter -> candidate
        self.places: dict[tuple[int, int], tuple[str, str]] = {}  # (index, term) -> digest, and who told it first
        self.lines = self.commits = 0
        self._most_places = MOST_PLACES
        self._line: tuple[int, str] | None = None  # the one that is judged: its time and node
        self.moments: list[RaftEventMarker] = []
        self.election: RaftEventMarker | None = None
        if known.parted is not None:
            index, who = known.parted
            self.breaks("state-machine-safety", f"committed logs differ at index {index}: {who}")

    def breaks(self, name: str, sentence: str) -> None:
        if name not in self.broken and self._line:
            self.moments.append(RaftEventMarker(*self._line, f"{name}: {sentence}", name))
        self.broken.setdefault(name, Finding("violation", "invariant", name, evidence=sentence))

    def take(self, name: str, line: EventLine) -> None:
        """The next line."""
        judge = JUDGES.get(line.kind)
        if judge is not None:
            self.lines += 1
            self._line = line.t, name
            if line.kind == "leader-elected" and self.election is None:
                self.election = RaftEventMarker(line.t, name, str(line.term))
            judge(self, self.nodes[name], line)

    def sees_term(self, node: NodeRecord, term: int) -> None:
        """The node says in which term it is."""
        if term < node.term and term != UNKNOWN:
            self.breaks("monotonic", f"{node.id} falls from term {node.term} to {term}")
        elif term > node.term:
            node.term, node.vote = term, ""

    def agree(self, node: NodeRecord, others: list[str]) -> bool:
        """Whether these are a quorum of a configuration that the node went by in its last step: it may have changed in its midst."""
        return any(
            all(sum(each in others for each in group) > len(group) // 2 for group in groups)
            for groups in node.groups[-2:] or [self.all]
        )

    def votes_for(self, node: NodeRecord, candidate: str, act: str) -> None:
        """The node has a vote in its term, be it a new one."""
        if node.vote not in {"", candidate}:
            self.breaks(
                "one-vote-a-term", f"{node.id} {act} in term {node.term}, in which it has voted for {node.vote}"
            )
        node.vote = candidate
        if candidate:
            self.votes.setdefault(node.term, {})[node.id] = candidate

    def has_log(self, node: NodeRecord, point: Point) -> None:
        """The node has a log up to there whose last entry is of this term."""
        if not point.index or point.term == UNKNOWN or not point.digest:
            return
        key = point.index, point.term
        digest, first = self.places.setdefault(key, (point.digest, node.id))
        if digest != point.digest:
            who = f"{first} and {node.id}" if first != node.id else f"{node.id}, now and before,"
            self.breaks("log-matching", f"{who} have index {point.index} of term {point.term} behind different logs")
        if len(self.places) > self._most_places:
            floor = min(each.last for each in self.nodes.values()) - REMEMBERED
            self.places = {place: value for place, value in self.places.items() if place[0] >= floor}
            self._most_places = len(self.places) + MOST_PLACES


# --- lives ------------------------------------------------------------------------------------------------------------------


def _started(judge: Judge, node: NodeRecord, line: EventLine) -> None:
    term, vote = node.sworn
    if line.term < term:
        judge.breaks("promise-kept", f"{node.id} starts in term {line.term}; its disk had term {term}")
    elif line.term == term and vote not in {"", line.vote}:
        has = f"with a vote for {line.vote}" if line.vote else "without a vote"
        judge.breaks("promise-kept", f"{node.id} starts in term {term} {has}; its disk had one for {vote}")
    had = node.kept[-1] if node.kept else None
    if had is not None and line.digest:
        if line.last == line.snapshot > node.snapshot:
            node.kept = []  # it died before it could tell that its leader's snapshot is there, and the log begins anew
        elif line.last < had.index:
            judge.breaks(
                "promise-kept",
                f"{node.id} starts with a log up to index {line.last}, and had told that its disk has index {had.index}",
            )
        elif line.last == had.index and line.digest != had.digest:
            judge.breaks("promise-kept", f"{node.id} starts with another log up to index {line.last} than its disk had")
    node.term, node.vote, node.role, node.stood, node.commit = line.term, "", FOLLOWER, 0, line.commit
    node.snapshot, node.configured = line.snapshot, UNKNOWN
    node.last = line.last
    end = Point(line.last, line.digest, line.last_term)
    node.points = [end]
    judge.has_log(node, end)
    judge.votes_for(node, line.vote, "starts")


def _replaced(judge: Judge, node: NodeRecord, _line: EventLine) -> None:
    """It had left the cluster, and has another disk now: what comes back has promised nothing."""
    judge.nodes[node.id] = NodeRecord(node.id)


def _durable(judge: Judge, node: NodeRecord, line: EventLine) -> None:
    judge.sees_term(node, line.term)
    node.sworn = (line.term, line.vote)
    if line.vote:
        judge.votes_for(node, line.vote, f"has a vote for {line.vote} on its disk")
    if line.last > (node.kept[-1].index if node.kept else 0):
        _remember(node.kept, Point(line.last, line.digest))


def _remember(points: list[Point], point: Point) -> None:
    points.append(point)
    if len(points) > 2 * REMEMBERED:
        del points[:REMEMBERED]


# --- elections ----------------------------------------------------------------------------------------------------------------


def _role(judge: Judge, node: NodeRecord, line: EventLine) -> None:
    judge.sees_term(node, line.term)
    node.role = line.role
    if line.role == CANDIDATE:
        node.stood = line.term
        judge.votes_for(node, node.id, "stands")


def _vote_granted(judge: Judge, node: NodeRecord, line: EventLine) -> None:
    judge.sees_term(node, line.term)
    judge.votes_for(node, line.candidate, f"votes for {line.candidate}")
    theirs, own = (line.last_term, line.last), (line.own_last_term, line.own_last)
    if theirs < own:
        judge.breaks(
            "up-to-date-vote",
            f"{node.id} votes for {line.candidate} in term {line.term}, whose log ends at index {line.last} of term"
            f" {line.last_term}; its own ends at index {line.own_last} of term {line.own_last_term}",
        )


def _elected(judge: Judge, node: NodeRecord, line: EventLine) -> None:
    judge.sees_term(node, line.term)
    node.role = LEADER
    leaders = judge.leaders.setdefault(line.term, [])
    if node.id not in leaders:
        leaders.append(node.id)
    if len(leaders) > 1:
        judge.breaks("election-safety", f"two leaders in term {line.term}: {' and '.join(sorted(leaders))}")
    if node.stood == line.term:
        voters = [voter for voter, candidate in judge.votes.get(line.term, {}).items() if candidate == node.id]
        if not judge.agree(node, voters):
            who = f"{', '.join(sorted(voters))} of {format_count(len(judge.nodes), 'node')}"
            judge.breaks("vote-quorum", f"{node.id} leads term {line.term} with the votes of {who}")
    for voter in line.votes:
        if (each := judge.nodes.get(voter)) and each.sworn[0] < line.term:
            each.sworn = (line.term, node.id)  # a vote that was heard is on a disk
    if line.digest:
        _has_all_committed(judge, node, line)


def _has_all_committed(judge: Judge, node: NodeRecord, line: EventLine) -> None:
    index = judge.known.committed_by(line.term - 1)
    if line.last < index:
        judge.breaks(
            "leader-completeness",
            f"{node.id} leads term {line.term} with a log up to index {line.last}; in earlier terms {index} was committed",
        )
        return
    for point in reversed(node.points):
        same = judge.known.is_committed(point.index, point.digest) if point.index <= index else None
        if same is False:
            judge.breaks(
                "leader-completeness",
                f"{node.id} leads term {line.term} with another log up to index {point.index} than was committed before",
            )
        if same is not None:
            return


def _followed(judge: Judge, node: NodeRecord, line: EventLine) -> None:
    judge.sees_term(node, line.term)
    leaders = judge.leaders.get(line.term)
    if leaders and line.leader not in leaders:
        judge.breaks(
            "election-safety", f"{node.id} follows {line.leader} in term {line.term}, which {leaders[0]} was elected in"
        )


# --- logs --------------------------------------------------------------------------------------------------------------------


def _appended(judge: Judge, node: NodeRecord, line: EventLine) -> None:
    if UNKNOWN != node.last != line.first - 1:
        judge.breaks("form", f"{node.id} appends index {line.first} to a log that ends at index {node.last}")
    before = node.points[-1].term if node.points else 0
    if line.term < before:
        judge.breaks("form", f"{node.id} has index {line.last} of term {line.term} behind an entry of term {before}")
    node.last = line.last
    end = Point(line.last, line.digest, line.term)
    _remember(node.points, end)
    judge.has_log(node, end)


def _cut(judge: Judge, node: NodeRecord, line: EventLine) -> None:
    first = line.cut_from
    judge.sees_term(node, line.term)
    if node.role == LEADER:
        judge.breaks("leader-append-only", f"{node.id} leads term {node.term} and cuts its log from index {first} on")
    if first <= node.commit:
        judge.breaks(
            "state-machine-safety",
            f"{node.id} cuts its log from index {first} on and has committed up to {node.commit}",
        )
    while node.points and node.points[-1].index >= first:
        gone = node.points.pop()
        if gone.index <= judge.known.committed_by(line.term) and judge.known.is_committed(gone.index, gone.digest):
            judge.breaks(
                "state-machine-safety",
                f"{node.id} cuts its log from index {first} on in term {line.term}; it had what is committed up to"
                f" {gone.index}",
            )
    while node.kept and node.kept[-1].index >= first:
        node.kept.pop()
    node.last = min(node.last, first - 1)


def _committed(judge: Judge, node: NodeRecord, line: EventLine) -> None:
    index = line.index
    judge.commits += 1
    judge.sees_term(node, line.own_term)
    if index <= node.commit:
        judge.breaks("monotonic", f"{node.id} commits up to {index}; it had committed up to {node.commit}")
    node.commit = index
    if UNKNOWN != node.last < index:
        judge.breaks("form", f"{node.id} commits up to index {index} in a log that ends at index {node.last}")
        return
    judge.has_log(node, Point(index, line.digest, line.term))
    if node.role == LEADER and line.own_term != UNKNOWN:
        _leader_committed(judge, node, line)


def _leader_committed(judge: Judge, node: NodeRecord, line: EventLine) -> None:
    if line.term != line.own_term:
        judge.breaks(
            "commit-on-quorum",
            f"{node.id} commits index {line.index} of term {line.term} by counting, as leader of term {line.own_term}",
        )
    holders = [each.id for each in judge.nodes.values() if each.last >= line.index or each.last == UNKNOWN]
    if not judge.agree(node, holders):
        judge.breaks(
            "commit-on-quorum",
            f"{node.id} commits index {line.index}, which only {', '.join(holders)} have in their logs",
        )


def _configured(judge: Judge, node: NodeRecord, line: EventLine) -> None:
    """The node goes by another configuration; while it is joint two groups must agree (thesis 4.3)."""
    if not line.voters:
        return
    if UNKNOWN != node.configured < line.index <= node.last:
        judge.breaks(
            "configuration-in-force",
            f"{node.id} has had the configuration of index {line.index} in its log before, and goes by it only now",
        )
    node.configured = line.index
    groups = (line.voters, line.old) if line.old else (line.voters,)
    if node.role == LEADER and node.groups:
        before, now = (tuple(frozenset(group) for group in each) for each in (node.groups[-1], groups))
        if now not in {before, before[:1]} and (len(before) > 1 or now[1:] != before):
            voters = " and ".join(", ".join(group) for group in node.groups[-1])
            judge.breaks(
                "joint-consensus",
                f"{node.id} leads term {node.term} and goes from voters {voters} to {' and '.join(map(', '.join, groups))}",
            )
    node.groups = [*node.groups[-1:], groups]


# --- snapshots ---------------------------------------------------------------------------------------------------------------


def _snapshot_durable(judge: Judge, node: NodeRecord, line: EventLine) -> None:
    node.snapshot = max(node.snapshot, line.index)
    if judge.known.is_committed(line.index, line.digest) is False:
        judge.breaks(
            "state-machine-safety",
            f"{node.id} has a snapshot of another log up to index {line.index} than was committed",
        )


def _installed(judge: Judge, node: NodeRecord, line: EventLine) -> None:
    """A leader's snapshot takes the place of the state, and of the log unless that goes on from it (figure 13)."""
    index = line.index
    if index <= node.commit:
        judge.breaks(
            "monotonic", f"{node.id} installs a snapshot of index {index}; it had committed up to {node.commit}"
        )
    node.commit, node.configured = index, UNKNOWN
    end = Point(index, line.digest, line.term)
    if line.stays:
        judge.has_log(node, end)
        return
    node.last, node.points, node.kept = index, [end], [end]


def _compacted(judge: Judge, node: NodeRecord, line: EventLine) -> None:
    if line.index > node.snapshot != UNKNOWN:
        judge.breaks(
            "snapshot-durable",
            f"{node.id} removes its log up to index {line.index}; the snapshot on its disk is of index {node.snapshot}",
        )


JUDGES: dict[str, Callable[[Judge, NodeRecord, EventLine], None]] = {
    "started": _started,
    "disk-replaced": _replaced,
    "durable": _durable,
    "role": _role,
    "vote-granted": _vote_granted,
    "leader-elected": _elected,
    "leader-known": _followed,
    "appended": _appended,
    "cut": _cut,
    "configured": _configured,
    "committed": _committed,
    "snapshot-taken": _snapshot_durable,
    "snapshot-kept": _snapshot_durable,
    "snapshot-installed": _installed,
    "compacted": _compacted,
}


def find_event_files(nodes: Path) -> dict[str, EventSource]:
    """`<nodes>/<node>/events.jsonl` of every node; each node of the cluster has a folder there."""
    names = sorted(path.name for path in nodes.iterdir() if path.is_dir())
    files = {name: nodes / name / "events.jsonl" for name in names}
    return {name: file if file.is_file() else b"" for name, file in files.items()}


def check_raft_events(sources: Mapping[str, EventSource]) -> RaftCheck:
    """The finding on what all nodes of a cluster wrote."""
    judge = Judge(list(sources), CommitIndex(sources))
    for _, name, line in merge_events_by_time(sources):
        judge.take(name, line)
    leaders = sum(map(len, judge.leaders.values()))
    gaps = judge.known.gaps
    if gaps:
        proved = PROVED_BY_TWO_LINES | ({"state-machine-safety"} if judge.known.parted else set())
        judge.broken = {name: found for name, found in judge.broken.items() if name in proved}
    return RaftCheck(
        verdict="invalid" if judge.broken else "unknown" if gaps else "valid",
        lines=judge.lines,
        leaders=leaders,
        commits=judge.commits,
        findings=list(judge.broken.values()),
        messages=[f"{each.rule}: {each.evidence}" for each in judge.broken.values()],
        nodes_with_gaps=gaps,
        committed=judge.known.last(),
        violation_events=[moment for moment in judge.moments if moment.rule in judge.broken],
        first_election=judge.election,
    )

"""Recognizes situations in a simulated run, from what its hosts do and what the cluster reports.

It changes nothing: the run goes the same way without it. The work for each message is a few comparisons;
the abstract state is computed anew only when a role, a term, the live nodes or the cuts change.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from splitbrain.harness.cluster import Completion, OperationAttempt
from splitbrain.harness.sim.coverage.counters import Coverage, CoverageCounter
from splitbrain.harness.sim.coverage.state_hash import hash_abstract_state
from splitbrain.harness.sim.env.config import Conditions
from splitbrain.harness.sim.env.fault_context import SimulatedFault
from splitbrain.harness.sim.env.host import SimulatedHost
from splitbrain.harness.sim.env.network import SimulatedNetwork
from splitbrain.harness.sim.invariants.shadow_state import agreed, groups_of
from splitbrain.raftnode.messages import (
    AppendEntries,
    AppendReply,
    Arrived,
    Effect,
    Event,
    InstallReply,
    InstallSnapshot,
    Message,
    Read,
    ReadIndex,
    ReadIndexReply,
    Request,
    RequestVote,
    SaveSnapshot,
    Send,
    TimeoutNow,
    Transfer,
    VoteReply,
)
from splitbrain.raftnode.replica import CANDIDATE, FOLLOWER, LEADER, LIFE, PRE_CANDIDATE, Core
from splitbrain.raftnode.storage import Recovered

DEEP = 5  # entries that are cut at once
MANY = 3  # attempts at one operation
LARGE = 7  # nodes

# Families of faults after which the abstract state is looked at anew; deaths and starts tell of themselves.
SEEN_IN_STATES = ("partition", "clog", "pause")

# Why a leader resigns, as its node tells it; every other reason is a higher term.
RESIGNED = {
    "no majority was heard": "leader-lost-quorum",
    "the own disk does not answer": "leader-slow-disk",
    "it has no vote any more": "leader-removed",
}

# What the error of an attempt tells a client.
TOLD = {
    "not-leader": "redirected",
    "no-leader": "no-leader",
    "busy": "busy",
    "overwritten": "overwritten",
    "unconfirmed": "unconfirmed",
    "unknown-session": "session-expired",
    "connect-failed": "connection-refused",
    "broken: connection lost": "connection-broken",
}


@dataclass(slots=True)
class ObservedCluster:
    """The cluster, and what is remembered of it as a whole."""

    saw: Callable[[str], None]
    reached: Callable[[int], None]
    hosts: Mapping[str, SimulatedHost]
    network: SimulatedNetwork
    quorum: int
    born: dict[str, int]  # node -> the least round of its present life
    nodes: dict[str, ObservedNode] = field(default_factory=dict)
    faults: list[str] = field(default_factory=list)  # the families of those that are under way
    began: bool = False  # every host has been started once
    alive: int = 0  # processes that are there
    leader_term: int = 0  # the highest term that had a leader
    stood: int = 0  # the highest term in which a node stood
    heir: tuple[str, int] = ("", 0)  # to whom an office was last being handed over, and its term
    commit: int = 0  # the highest index that was committed, and the digest of the log up to there
    digest: bytes = b""
    sequences: dict[str, int] = field(default_factory=dict)  # session -> its last request that was committed
    taught: set[str] = field(default_factory=set)  # who was a learner at any time
    # (index, term) on a majority uncommitted: where.
    held: dict[tuple[int, int], list[str]] = field(default_factory=dict)

    def changed(self) -> None:
        """A role, a term, the live nodes or the cuts are others than before."""
        self.began = self.began or all(host.start_count for host in self.hosts.values())
        if self.began:
            self.reached(hash_abstract_state(self.hosts.values(), self.commit, self.digest))


@dataclass(slots=True)
class ObservedNode:
    """Looks on at one host, and remembers what was seen of it."""

    run: ObservedCluster
    host: SimulatedHost
    term: int = 0
    role: str = FOLLOWER
    standing: str = FOLLOWER  # the role that it told last
    asked: bool = False  # this step answers a request for a vote
    append_term: int = 0  # of the leader that is heard, 0: to be looked at; with its highest round and commit index
    append_round: int = 0
    append_commit: int = 0
    memory_term: int = 0  # as it was when the process died
    memory_last: int = 0
    configured: int = 0  # the index of the configuration that it told last
    life: int = 0  # in which it was told

    def arrives(self, event: Arrived) -> None:
        """Messages and requests, before the core looks at them. What comes most often is looked at first and least."""
        core, run = self.host.core, self.run
        for message in event.messages:
            if type(message) is AppendEntries:
                if message.term != self.append_term:
                    look_at_leader(run, self, core, message)
                elif message.commit < self.append_commit or 0 < message.round < self.append_round:
                    run.saw("append-overtaken")  # a leader's rounds and its commit index never fall
                else:
                    self.append_commit = message.commit
                    if message.round:
                        self.append_round = message.round
                if message.entries:
                    look_at_entries(run, core, message)
            elif type(message) is AppendReply:
                odd = not message.success or message.term != core.term or core.role != LEADER
                if odd or core.commit < core.first_of_term:
                    look_at_reply(run, core, message)
            else:
                look_at_rare(run, self, core, message)
        if event.requests and core.role == LEADER:
            look_at_requests(run, core, event.requests)

    def lost(self, peer: str) -> None:
        """The connection to a peer is broken."""
        progress = self.host.core.progress.get(peer)
        if progress is not None and progress.in_flight:
            self.run.saw("in-flight-lost")
        if progress is not None and progress.snapshot is not None and 0 < progress.offset < progress.snapshot.frames:
            self.run.saw("snapshot-half-sent")
        core = self.host.core
        if core.leader == peer and core.limits.hint and not core.limits.lease_drift:
            self.run.saw("leader-hung-up")

    def after(self, event: Event, effects: list[Effect]) -> None:
        core = self.host.core
        if self.asked:
            self.asked = False
            if type(event) is Arrived:
                look_at_votes(self.run, core, event, effects)
        if core.role != self.role or core.term != self.term:
            self.term, self.role, self.append_term = core.term, core.role, 0
            self.run.changed()

    def crashed(self) -> None:
        self.run.alive -= 1
        look_at_crash(self.run, self.host, self)
        self.run.changed()

    def restarted(self, recovered: Recovered) -> None:
        if recovered.starts > 1:
            look_at_restart(self.run, self.host, self, recovered)
        self.run.alive += 1
        self.run.born[self.host.id] = recovered.starts * LIFE
        self.term, self.role, self.standing = self.host.core.term, FOLLOWER, FOLLOWER
        for node in self.run.nodes.values():
            node.append_term = 0
        self.run.changed()


class Situations:
    """Counts into a `Coverage` what is of interest in one cluster, which tells it of everything that happens."""

    def __init__(
        self, coverage: Coverage, hosts: Mapping[str, SimulatedHost], network: SimulatedNetwork, conditions: Conditions
    ) -> None:
        ids = network.node_ids
        tally = CoverageCounter(coverage)
        self.saw = tally.record_hit  # for situations that the cluster itself recognizes
        self._run = ObservedCluster(
            tally.record_hit, tally.record_state, hosts, network, len(ids) // 2 + 1, dict.fromkeys(ids, 0)
        )
        for node, host in hosts.items():
            host.probe = self._run.nodes[node] = ObservedNode(self._run, host)
        for name, true in (
            ("one-node", len(ids) == 1),
            ("even-sized", len(ids) % 2 == 0),
            ("large-cluster", len(ids) >= LARGE),
            ("datagrams", not conditions.network.stream and len(ids) > 1),
        ):
            if true:
                tally.record_hit(name)

    def noted(self, host: SimulatedHost, kind: str, fields: dict[str, Any]) -> None:
        """A protocol event of a node."""
        run = self._run
        if kind == "committed":
            if fields["index"] > run.commit:
                committed(run, host.core, fields["index"])
        elif kind in NOTES:
            NOTES[kind](run, run.nodes[host.id], fields)

    def injected(self, done: SimulatedFault) -> None:
        """A fault has begun."""
        run = self._run
        if run.faults:
            run.saw("faults-overlap")
        family = done.fault.family
        run.faults.append(family)
        if family == "pause" and any(run.hosts[node].up and run.hosts[node].core.role == LEADER for node in done.nodes):
            run.saw("leader-paused")
        if family in {"partition", "clog"}:
            look_at_cut(run)
        if family in SEEN_IN_STATES:
            run.changed()

    def healed(self, done: SimulatedFault, evidence: dict[str, Any]) -> None:
        """A fault has ended; `evidence` is what was seen of it."""
        run, fault = self._run, done.fault
        run.faults.remove(fault.family)
        if any(evidence.values()):
            run.saw(f"fault-{fault.family}")
            if fault.parameters.get("hold", False):
                run.saw("held-released")
        if fault.family in SEEN_IN_STATES:
            run.changed()

    def completed(self, completion: Completion) -> None:
        """A client's operation is over."""
        look_at_attempts(self._run, completion.attempts)

    def stopped(self, host: SimulatedHost) -> None:
        """A node ends itself, or does not start, since its disk fails."""
        self.saw("disk-stops-node" if host.up else "start-fails")


class Unnoticed:
    """Stands where nobody counts what the cluster tells."""

    def noted(self, host: SimulatedHost, kind: str, fields: dict[str, Any]) -> None: ...
    def injected(self, done: SimulatedFault) -> None: ...
    def healed(self, done: SimulatedFault, evidence: dict[str, Any]) -> None: ...
    def completed(self, completion: Completion) -> None: ...
    def saw(self, name: str) -> None: ...
    def stopped(self, host: SimulatedHost) -> None: ...


# --- messages -----------------------------------------------------------------------------------------------------------


def look_at_leader(run: ObservedCluster, node: ObservedNode, core: Core, message: AppendEntries) -> None:
    """AppendEntries of another leader than the last ones, or of the first one since a node was started."""
    if message.term < core.term:
        run.saw("append-of-old-term")
    elif 0 < message.round < run.born[message.leader]:
        run.saw("message-of-former-life")
    else:
        node.append_term, node.append_round, node.append_commit = message.term, message.round, message.commit


def look_at_entries(run: ObservedCluster, core: Core, message: AppendEntries) -> None:
    entries, log = message.entries, core.log
    if message.prev_index < log.base and message.term >= core.term:
        run.saw("entries-before-snapshot")
        return
    end = message.prev_index + len(entries)
    if end <= log.last_index and message.term >= core.term and log.term_at(end) == entries[-1].term:
        run.saw("append-repeated")
    if len(entries) == core.limits.entries_per_message > 1:
        run.saw("full-message")


def look_at_rare(run: ObservedCluster, node: ObservedNode, core: Core, message: Message) -> None:
    """Everything but AppendEntries and the replies to them."""
    if type(message) is RequestVote:
        node.asked = True
        if message.term < core.term and not message.pre:
            run.saw("candidacy-of-old-term")
        if message.round < run.born[message.candidate]:
            run.saw("message-of-former-life")
    elif type(message) is VoteReply:
        look_at_vote(run, core, message)
    elif type(message) is ReadIndex:
        if core.role == LEADER and core.commit < core.first_of_term:
            run.saw("read-before-noop")
    elif type(message) is ReadIndexReply:
        if message.ticket in core.tickets:
            run.saw("follower-read" if message.index >= 0 else "follower-read-refused")
        elif message.ticket < run.born[core.id]:
            run.saw("reply-to-former-life")
    elif type(message) is TimeoutNow and (message.term != core.term or message.leader != core.leader):
        run.saw("transfer-late")
    elif type(message) is InstallSnapshot and message.term >= core.term:
        if message.snapshot.last.index <= core.commit:
            run.saw("snapshot-of-the-past")
        elif core.incoming is not None and core.incoming.snapshot.id != message.snapshot.id:
            run.saw("snapshot-changed")
    elif type(message) is InstallReply:
        progress = core.progress.get(message.follower)
        asked = progress is not None and progress.snapshot is not None and progress.offset == progress.snapshot.frames
        if asked and not message.done and message.offset > 0:
            run.saw("snapshot-resumed")


def look_at_reply(run: ObservedCluster, core: Core, message: AppendReply) -> None:
    """A reply that is a refusal, or comes too late, or to a leader that has committed nothing in its term yet."""
    saw = run.saw
    if message.term < core.term or (message.term == core.term and core.role != LEADER):
        saw("reply-to-old-leadership")
        if 0 < message.round < run.born[core.id]:
            saw("reply-to-former-life")
    elif message.term == core.term and message.success:
        look_for_figure_8(run, core, message)
    elif message.term == core.term and message.hint_index:
        refused, progress = message.match, core.progress.get(message.follower)
        if progress is None:
            return  # it has left
        if refused <= progress.match or (progress.probing and refused != progress.next - 1):
            return  # of an earlier probe
        skips = message.hint_index < refused
        if message.hint_term:
            saw("append-refused-clash")
            if skips:
                saw("hint-skips-term")
        else:
            saw("append-refused-short")
            if skips:
                saw("hint-skips-missing")


def look_for_figure_8(run: ObservedCluster, core: Core, message: AppendReply) -> None:
    """Whether a majority has an entry of an earlier term that nobody has committed, now that a follower says what it has."""
    where = {core.id: core.durable, **{peer: progress.match for peer, progress in core.progress.items()}}
    where[message.follower] = max(where.get(message.follower, 0), message.match)
    index = min(agreed(groups_of(core.configuration), where), core.log.last_index)
    term = core.log.term_at(index) or 0
    if run.commit < index and term < core.term and (index, term) not in run.held:
        run.held[index, term] = [node for node, match in where.items() if match >= index]
        run.saw("earlier-term-on-majority")


def look_at_vote(run: ObservedCluster, core: Core, message: VoteReply) -> None:
    saw = run.saw
    if message.round < run.born[core.id]:
        saw("reply-to-former-life")
    if not message.granted:
        saw("pre-vote-refused" if message.pre else "vote-refused")
        return
    role, term = (PRE_CANDIDATE, core.term + 1) if message.pre else (CANDIDATE, core.term)
    if core.role != role or message.term != term or message.round != core.round:
        saw("late-vote")


def look_at_votes(run: ObservedCluster, core: Core, event: Arrived, effects: list[Effect]) -> None:
    """Why requests for votes were refused in a step that is over."""
    for effect in effects:
        if type(effect) is not Send or type(effect.message) is not VoteReply or effect.message.granted:
            continue
        reply = effect.message
        for request in event.messages:
            if type(request) is not RequestVote or (request.candidate, request.pre) != (effect.to, reply.pre):
                continue
            if request.round != reply.round or request.term < core.term:
                continue
            behind = (request.last_term, request.last_index) < (core.log.last_term, core.log.last_index)
            if request.term > core.term and not (request.pre and behind):
                run.saw("vote-withheld")
            elif behind:
                run.saw("vote-refused-for-log")
            elif not request.pre and core.vote != request.candidate:
                run.saw("vote-already-given")


def look_at_requests(run: ObservedCluster, core: Core, requests: Sequence[Request]) -> None:
    """What clients ask of a leader, before it has looked at that."""
    replaced = run.leader_term > core.term
    for request in requests:
        if type(request.ask) is not Read:
            if replaced:
                run.saw("write-at-old-leader")
            if core.handover is not None and type(request.ask) is not Transfer:
                run.saw("command-parked")
        elif not request.ask.stale:
            if replaced:
                run.saw("read-at-old-leader")
            if core.commit < core.first_of_term:
                run.saw("read-before-noop")
            lasts = run.hosts[core.id].clock.now() < core.lease_end
            if core.limits.lease_drift and core.told_to_stand and lasts:
                run.saw("lease-given-up")
            elif core.limits.lease_drift and core.lease_end > 0:
                run.saw("lease-read" if lasts else "lease-over")
    window = core.limits.window
    for progress in core.progress.values():
        if len(progress.in_flight) >= window:
            run.saw("window-full")


# --- the protocol -------------------------------------------------------------------------------------------------------


def role_told(run: ObservedCluster, node: ObservedNode, fields: dict[str, Any]) -> None:
    role, term = fields["role"], fields["term"]
    before, node.standing = node.standing, role
    if role == FOLLOWER:
        if before == CANDIDATE:
            run.saw("candidate-gives-way")
        return
    if before == CANDIDATE and role != LEADER:
        run.saw("split-vote")
    if before == role == PRE_CANDIDATE:
        run.saw("pre-vote-fails")
    if role == CANDIDATE:
        if term == run.stood:
            run.saw("contested-election")
        run.stood = max(run.stood, term)


def leader_elected(run: ObservedCluster, node: ObservedNode, fields: dict[str, Any]) -> None:
    run.saw("election")
    heir, term = run.heir
    if fields["term"] == term + 1 > 1:
        run.saw("transfer-done" if heir == node.host.id else "transfer-lost-to-another")
    run.leader_term = max(run.leader_term, fields["term"])
    if any(other.up and other is not node.host and other.core.role == LEADER for other in run.hosts.values()):
        run.saw("two-leaders")


def resigned(run: ObservedCluster, node: ObservedNode, fields: dict[str, Any]) -> None:
    core = node.host.core
    run.saw(RESIGNED.get(fields["why"], "leader-deposed-by-term"))
    if core.commit < core.first_of_term:
        run.saw("leader-ends-without-commit")


def transfer_begun(run: ObservedCluster, node: ObservedNode, fields: dict[str, Any]) -> None:
    core = node.host.core
    run.saw("transfer-begun")
    run.heir = fields["target"], core.term
    if core.progress[fields["target"]].match < core.log.last_index:
        run.saw("transfer-to-lagging")


def log_cut(run: ObservedCluster, node: ObservedNode, fields: dict[str, Any]) -> None:
    """The cut is made by now, and this step's persist is the last one that is not durable."""
    core, first, last = node.host.core, fields["from"], fields["last"]
    run.saw("log-cut")
    if last - first + 1 >= DEEP:
        run.saw("log-cut-deep")
    if len(core.unsynced) > 1:
        run.saw("cut-while-syncing")
    for (index, _), where in run.held.items():
        if first <= index <= last and core.id in where:
            where.remove(core.id)
            if index > run.commit:
                run.saw("earlier-term-overwritten")


def committed(run: ObservedCluster, core: Core, index: int) -> None:
    """More is committed than anywhere before; this node has applied it in the same step, or begun to."""
    log, sessions = core.log, core.state.sessions
    index = min(index, log.last_index)
    if run.alive == run.quorum < len(run.hosts):
        run.saw("commit-while-nodes-down")
    if core.behind:
        run.saw("applied-in-parts")
    for place in range(max(run.commit, log.base) + 1, index + 1):
        identity = log.entry(place).identity
        if identity is None or identity.session not in sessions:
            continue
        last = run.sequences.get(identity.session, 0)
        if identity.sequence > last:
            run.sequences[identity.session] = identity.sequence
        else:
            run.saw("repeat-committed" if identity.sequence == last else "sequence-passed")
    if index >= log.base:
        run.commit, run.digest = index, log.chain[index - log.base]


def snapshot_kept(run: ObservedCluster, node: ObservedNode, fields: dict[str, Any]) -> None:
    """It is on the disk; the core has looked at it already."""
    if node.host.core.commit > fields["index"]:
        run.saw("snapshot-overtaken")


def snapshot_installed(run: ObservedCluster, _node: ObservedNode, fields: dict[str, Any]) -> None:
    run.saw("snapshot-keeps-suffix" if fields["stays"] else "snapshot-installed")
    if fields["clashes"]:
        run.saw("snapshot-over-clash")


def configured(run: ObservedCluster, node: ObservedNode, fields: dict[str, Any]) -> None:
    """A node goes by another configuration, or by its first one."""
    core, index = node.host.core, fields["index"]
    before, node.configured = node.configured, index
    if index < before and node.life == node.host.start_count:
        run.saw("config-rolled-back")
    node.life = node.host.start_count
    if fields["old"]:
        run.saw("in-joint")
        if core.role == LEADER and core.id not in fields["voters"]:
            run.saw("leader-leaves")
        if any(voter in run.taught for voter in fields["voters"]):
            run.saw("learner-promoted")
    run.taught |= set(fields["learners"])


def change_refused(run: ObservedCluster, _node: ObservedNode, fields: dict[str, Any]) -> None:
    run.saw(f"change-{fields['why']}" if fields["why"] in REFUSED else "change-refused")


REFUSED = ("not-caught-up", "leader-changed", "term-not-committed")

NOTES: dict[str, Callable[[ObservedCluster, ObservedNode, dict[str, Any]], None]] = {
    "role": role_told,
    "leader-elected": leader_elected,
    "resigned": resigned,
    "transfer-begun": transfer_begun,
    "transfer-given-up": lambda run, _node, _fields: run.saw("transfer-given-up"),
    "cut": log_cut,
    "snapshot-taken": lambda run, _node, _fields: run.saw("snapshot-taken"),
    "snapshot-kept": snapshot_kept,
    "snapshot-installed": snapshot_installed,
    "configured": configured,
    "change-refused": change_refused,
}


# --- crashes and restarts -----------------------------------------------------------------------------------------------


def look_at_crash(run: ObservedCluster, host: SimulatedHost, node: ObservedNode) -> None:
    """The process is gone; what it had in memory is still there to be looked at."""
    saw, core, disk = run.saw, host.core, host.disk
    node.memory_term, node.memory_last = core.term, core.log.last_index
    if core.role == LEADER:
        saw("leader-crashes")
        if core.commit < core.first_of_term:
            saw("leader-ends-without-commit")
    elif core.role != FOLLOWER:
        saw("crash-while-candidate")
    if core.incoming is not None and 0 < len(core.incoming.parts) < core.incoming.snapshot.frames:
        saw("snapshot-half-sent")
    if disk.batch:
        saw("crash-while-syncing")
    if disk.orders:
        saw("crash-while-saving" if type(disk.orders[0]) is SaveSnapshot else "crash-while-installing")
    promises = [effect.message for held in host.deferred_effects.values() for effect in held if type(effect) is Send]
    if promises:
        saw("crash-before-promise")
    if any(type(promise) is VoteReply and promise.granted and not promise.pre for promise in promises):
        saw("crash-before-vote")
    if "partition" in run.faults:
        saw("crash-while-cut")
    if run.alive == run.quorum - 1:
        saw("majority-down")
    if not run.alive:
        saw("all-down")


def look_at_restart(run: ObservedCluster, host: SimulatedHost, before: ObservedNode, recovered: Recovered) -> None:
    saw = run.saw
    saw("restart")
    others = [other for other in run.hosts.values() if other.up and other is not host and other.core.role == LEADER]
    if any(other.core.lease_end > other.clock.now() for other in others):
        saw("voter-restarts-in-lease")
    if recovered.torn is not None:
        saw("torn-tail")
    if recovered.loaded is not None:
        saw("restart-from-snapshot")
        if host.core.log.base > recovered.base.index:
            saw("restart-before-log-anew")
    if host.disk.journal is not None and len(host.disk.journal.segments) > 1:
        saw("segments-left")
    if host.core.log.last_index < before.memory_last:
        saw("entries-lost")
    if recovered.hard_state.term < before.memory_term:
        saw("term-lost")
    if recovered.hard_state.vote not in {"", host.id}:
        saw("vote-recovered")


# --- faults and clients -------------------------------------------------------------------------------------------------


def look_at_cut(run: ObservedCluster) -> None:
    """Who can still speak with whom, both ways, now that these links are cut."""
    peers = run.network.peers
    open_ = {
        (a, b): not (link.partition_count or link.clog_count) for a, links in peers.items() for b, link in links.items()
    }
    if any(open_[a, b] != open_[b, a] for a, b in open_):
        run.saw("one-way-cut")
    connected = {a: 1 + sum(open_[a, b] and open_[b, a] for b in links) for a, links in peers.items()}
    small = [node for node, others in connected.items() if others < run.quorum]
    if len(small) == len(connected):
        run.saw("no-majority-connected")
    if any(run.hosts[node].up and run.hosts[node].core.role == LEADER for node in small):
        run.saw("leader-in-minority")


def look_at_attempts(run: ObservedCluster, attempts: Sequence[OperationAttempt]) -> None:
    """How an operation went for its client."""
    saw = run.saw
    unknown = False
    for attempt in attempts:
        if not attempt.error:
            if unknown:
                saw("answered-in-the-end")
            continue
        name = TOLD.get(attempt.error)
        if name is None and attempt.error == "timeout":
            told = "read-times-out" if attempt.definite else "unknown-told"
            name = told if attempt.status else "patience-over"
        if name is not None:
            saw(name)
        unknown = unknown or (attempt.sent and not attempt.definite)
    if len(attempts) > MANY:
        saw("many-attempts")
    if not attempts or (attempts[-1].error and attempts[-1].status not in {404, 409}):
        saw("never-answered")

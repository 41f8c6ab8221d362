"""`step`: one event in, effects out; each event goes to the module that handles it. No clock, socket, disk or thread.

A step handles everything that one turn of the driver brought: one persist, few messages to each peer, one round of heartbeats
for all reads (batching: thesis 10.2.1). Every Send and Reply names the persist that must be durable before it leaves.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, assert_never

from . import elections, membership, reads, replication, snapshots, transfers
from .configuration import ORIGIN, incarnations
from .log import Log
from .machine import Machine, State
from .messages import (
    NO_LOG,
    AppendEntries,
    AppendReply,
    Arrived,
    Base,
    Change,
    Configuration,
    ConnectionLost,
    Effect,
    Entry,
    Event,
    Forgotten,
    HardState,
    InstallReply,
    InstallSnapshot,
    Limits,
    Loaded,
    Message,
    Persisted,
    Read,
    ReadIndex,
    ReadIndexReply,
    Register,
    Request,
    RequestVote,
    Scan,
    SnapshotReady,
    SnapshotSpoilt,
    SnapshotWanted,
    Ticked,
    TimeoutNow,
    Transfer,
    VoteReply,
)
from .replica import (
    CANDIDATE,
    FOLLOWER,
    LEADER,
    LIFE,
    Core,
    begin_log,
    conclude,
    draw_timeout,
    emit_note,
    log_end,
    promise,
    send,
    take_up,
    tell_configuration,
    tell_durable,
    wait_for_leader,
)
from .rules import REFUSAL, Rules


def recover(
    *,
    id: str,  # noqa: A002 - the paper's word for it
    configuration: Configuration,
    limits: Limits,
    rules: Rules,
    machine: Machine,
    draw_timeout: Callable[[int, int], int],
    hard_state: HardState,
    entries: Sequence[Entry],
    life: int = 0,
    incarnation: int = 0,
    base: Base = NO_LOG,
    loaded: Loaded | None = None,
    promised: int = 0,
) -> Core:
    """A node as its disk remembers it: a follower that knows of no leader, and of no commit behind its snapshot (figure 2).

    `entries` stand behind `base`; `loaded` is the snapshot, if one was ever taken or installed here.

    `draw_timeout(term, attempt)` gives an election timeout in nanoseconds. `life` is the number of this start of the
    node: an answer to a question that an earlier life asked must not be taken for one to a question of this life.
    `configuration` is the one that this node was begun with, in force until there is one in the log; an empty one is that
    of a node that is to join. `incarnation` is that of its data directory, 0 where it is not to be told. `promised` is the longest
    time (ns) for which an earlier life may have promised to withhold its votes.
    """
    patience = rules.patience(limits.election_min, limits.sticky, limits.lease_drift)
    core = Core(id, limits, rules, machine, draw_timeout, incarnation, patience)
    core.promised = max(promised, patience)
    core.term, core.vote = hard_state.term, hard_state.vote
    core.log = Log(entries, base)
    core.durable = core.log.last_index
    first = (0, configuration) if loaded is None else loaded.snapshot.configured
    core.configurations = [first]
    for index, entry in enumerate(entries, base.index + 1):
        if type(entry.command) is Configuration and index > first[0]:
            core.configurations.append((index, entry.command))
    if loaded is not None:
        _restore(core, loaded)
    take_up(core)
    core.round = core.last_ticket = life * LIFE
    return core


def _restore(core: Core, loaded: Loaded) -> None:
    """The state of a snapshot. A crash may have come between the snapshot of a leader and the log that begins behind it."""
    last = loaded.snapshot.last
    core.snapshot, core.taken = loaded.snapshot, last.index
    if not core.rules.suffix_stays(core.log.term_at(last.index), last.term):
        begin_log(core, last)
        core.configurations = [loaded.snapshot.configured]  # those of the log went with it
    core.state = core.machine.restored(State(), loaded.data, loaded.sessions)
    core.commit = core.committed_before = last.index
    core.applied = core.rules.applied_by(last.index)


def step(core: Core, event: Event, now: int) -> list[Effect]:
    """Handles one event at `now` (nanoseconds) and returns what the driver must do, in order."""
    if not core.started:
        _start(core, now)
    if core.role == LEADER and now >= core.quorum_at:
        # Before anything is served: a leader that was stopped for long may have been replaced.
        elections.check_quorum(core, now)
    _take(core, event, now)

    # What follows from it: commit, apply, answer, speak.
    if core.handover is not None:
        transfers.settle(core, core.handover, now)
    if core.moved and core.role == LEADER:
        replication.advance(core)
    if core.role == LEADER and (core.configuration.old or core.changing is not None or core.unnamed):
        membership.go_on(core, now)
        if core.moved:
            replication.advance(core)  # the quorum may be another one
    if core.applied != core.commit or core.dirty or core.behind:
        replication.apply_entries(core)
        snapshots.consider(core)
    if core.read_waits or core.ready_reads:
        reads.settle(core)
    if core.role == LEADER:
        replication.broadcast(core, now)
    _set_deadline(core)
    if len(core.configurations) > 1 and core.configurations[1][0] <= core.commit and membership.settle(core):
        elections.become_follower(core, now, core.term, "", "it has no vote any more")
        _set_deadline(core)
    if core.dirty or core.commit != core.committed_before:
        conclude(core, now)
    effects, core.effects = core.effects, []
    return effects


def _take(core: Core, event: Event, now: int) -> None:
    """Hands an event to the rooms that it concerns."""
    if type(event) is Arrived:
        for message in event.messages:
            _ROOMS[type(message)](core, message, now)
        if event.requests:
            _take_requests(core, event.requests, now)
    elif type(event) is Persisted:
        core.persisted = event.number
        replication.own_log_durable(core)
        if core.role == CANDIDATE:
            elections.own_vote_durable(core, now)
        if core.sworn or now >= core.tell_at:
            tell_durable(core, now)
    elif type(event) is Ticked:
        if core.role != LEADER and now >= core.election_at:
            elections.campaign(core, now)
    elif type(event) is ConnectionLost:
        replication.on_lost(core, event.peer)
        if event.peer == core.leader:
            reads.leader_lost(core)
            elections.leader_hung_up(core, now)
    elif type(event) is Forgotten:
        replication.forget(core, event.tokens)
        membership.forget(core, event.tokens)
        reads.forget(core, event.tokens)
        transfers.forget(core, event.tokens)
    elif type(event) is SnapshotReady:
        snapshots.on_ready(core, event)
    elif type(event) is SnapshotWanted:
        core.wanted = True
        snapshots.consider(core)
    elif type(event) is SnapshotSpoilt:
        snapshots.spoilt(core)
    else:
        assert_never(event)


def _set_deadline(core: Core) -> None:
    """When the core wants a step at the latest, whatever happens until then."""
    if core.role != LEADER:
        core.deadline = core.election_at
    else:
        core.deadline = core.heartbeat_at if core.heartbeat_at < core.quorum_at else core.quorum_at
    if core.handover is not None and core.handover.until < core.deadline:
        core.deadline = core.handover.until
    if core.behind:
        core.deadline = 0


def _start(core: Core, now: int) -> None:
    core.started = True
    draw_timeout(core)
    core.bound_until = now + core.rules.bound_at_start(core.promised)
    wait_for_leader(core, now)
    snapshot = core.snapshot.last.index if core.snapshot is not None else 0
    emit_note(core, "started", term=core.term, vote=core.vote, commit=core.commit, snapshot=snapshot, **log_end(core))
    tell_configuration(core)


def _take_requests(core: Core, requests: tuple[Request, ...], now: int) -> None:
    questions = []
    for request in requests:
        ask = request.ask
        if type(ask) is Read or type(ask) is Scan:
            questions.append(request)
        elif type(ask) is Change:
            membership.propose(core, request, ask, now)
        elif type(ask) is Transfer:
            transfers.ask(core, request.token, ask, now)
        else:
            told = membership.with_room(core, request) if type(ask) is Register else request
            if core.handover is not None:
                transfers.park(core, core.handover, told, ask)
            else:
                replication.propose(core, told, ask)
    if questions:
        reads.ask(core, questions, now)


LOST = "it has lost its disk: it must come back under another name"


class OverruledError(AssertionError):
    """A leader has something else where this node knows what is committed. The node must stop, and keep what it has."""


def _is(core: Core, name: str, incarnation: int) -> bool:
    """Whether it is that node, as far as this one knows, and not another one under its name; nobody speaks to itself."""
    if name == core.id or core.rules.same_incarnation(core.known.get(name, 0), incarnation):
        return name != core.id
    return _ignore(core, name, incarnation, LOST)


def _leads(core: Core, message: AppendEntries | InstallSnapshot | TimeoutNow) -> bool:
    """Whether it comes from one that may lead this node's cluster."""
    known = core.known.get(message.leader, 0)
    if message.incarnation == known:
        return True
    # Against a stranger only what is committed counts: another leader may have settled something else.
    settled = core.known if known else incarnations(core.configurations[0][1])
    told = message.incarnation, settled.get(ORIGIN, 0), message.origin
    why = LOST if known else "it leads another cluster of the same name"
    return core.rules.may_lead(known, *told) or _ignore(core, message.leader, message.incarnation, why)


def _ignore(core: Core, name: str, incarnation: int, why: str) -> bool:
    """Tells, once, that nothing is heard from this one: no."""
    if core.ignored_peers.get(name) != incarnation:
        core.ignored_peers[name] = incarnation
        emit_note(core, "ignored", term=core.term, peer=name, why=why)
    return False


def _adopt(core: Core, now: int, term: int) -> None:
    """A higher term in a message is one that this node is behind (paper section 5.1)."""
    if term > core.term:
        elections.become_follower(core, now, term, "", "another node has a higher term")


def _on_entries(core: Core, message: AppendEntries, now: int) -> None:
    """AppendEntries is heartbeat and replication in one; whoever sends it in a current term leads."""
    if not _leads(core, message):
        return
    if not core.rules.obeys(message.term, core.term):
        refusal = AppendReply(core.term, core.id, False, 0, 0, 0, message.round, core.incarnation)
        send(core, message.leader, refusal, promise(core, REFUSAL))
        return
    _hear(core, message.term, message.leader, now)
    if message.prev_index <= core.commit and message.term == core.term:
        _must_agree(core, message)
    replication.on_entries(core, message)


def _must_agree(core: Core, message: AppendEntries) -> None:
    """Raises OverruledError where the leader has another entry than the one that is committed."""
    first = message.prev_index
    terms = (message.prev_term, *(entry.term for entry in message.entries[: core.commit - first]))
    for index, term in enumerate(terms, first):
        if not core.rules.agrees(core.log.term_at(index), term):
            raise OverruledError(
                f"{message.leader}, which leads term {message.term}, has an entry of term {term} at index {index}, and this node "
                f"one of term {core.log.term_at(index)} that is committed: nodes that elected {message.leader} have lost what was "
                "on their disks. This node's copy stays as it is",
            )


def _hear(core: Core, term: int, leader: str, now: int) -> None:
    """The leader of a term that is not older than this node's own is followed."""
    if core.leader != leader or core.term != term or core.role != FOLLOWER:
        elections.become_follower(core, now, term, leader, "another leader was heard")
    core.heard_at = now
    wait_for_leader(core, now)


def _on_part(core: Core, message: InstallSnapshot, now: int) -> None:
    """InstallSnapshot comes from the leader of its term, as AppendEntries do (figure 13)."""
    if not _leads(core, message):
        return
    if not core.rules.obeys(message.term, core.term):
        refusal = InstallReply(core.term, core.id, message.snapshot.id, 0, False, 0, core.incarnation)
        send(core, message.leader, refusal, promise(core, REFUSAL))
        return
    _hear(core, message.term, message.leader, now)
    snapshots.on_part(core, message)


def _counts(core: Core, message: AppendReply | InstallReply, now: int) -> bool:
    """Only a reply to what this node sent as a leader in this term says anything about its followers; a higher term deposes it."""
    if not _is(core, message.follower, message.incarnation):
        return False
    if core.rules.reply_deposes(message.term, core.term):
        elections.become_follower(core, now, message.term, "", "a follower has a higher term")
        return False
    return core.role == LEADER and core.rules.reply_counts(message.term, core.term)


def _on_part_reply(core: Core, message: InstallReply, now: int) -> None:
    if _counts(core, message, now):
        snapshots.on_answer(core, now, message)


def _on_append_reply(core: Core, message: AppendReply, now: int) -> None:
    if _counts(core, message, now):
        replication.on_reply(core, now, message)
        if core.rounds:
            reads.renew_lease(core, now)
        if core.handover is not None and now < core.handover.until:  # else it is given up at the end of this very step
            transfers.on_reply(core, core.handover, message.follower)


def _on_vote_request(core: Core, message: RequestVote, now: int) -> None:
    if _is(core, message.candidate, message.incarnation):
        elections.on_request_vote(core, now, message)


def _on_vote_reply(core: Core, message: VoteReply, now: int) -> None:
    if _is(core, message.voter, message.incarnation):
        elections.on_reply(core, now, message)


def _on_question(core: Core, message: ReadIndex, now: int) -> None:
    _adopt(core, now, message.term)
    reads.on_question(core, message, now)


def _on_index(core: Core, message: ReadIndexReply, now: int) -> None:
    _adopt(core, now, message.term)
    reads.on_index(core, message)


def _on_timeout_now(core: Core, message: TimeoutNow, now: int) -> None:
    if _leads(core, message):
        _adopt(core, now, message.term)
        elections.on_timeout_now(core, now, message)


# Which room a message belongs to. Whom it comes from is no matter of the receiver's own configuration (thesis 4.1): a leader
# or a candidate may be newer in the cluster than what this node has of its log. Only whose grants and acknowledgements count is.
_ROOMS: dict[type[Message], Callable[[Core, Any, int], None]] = {
    AppendEntries: _on_entries,
    AppendReply: _on_append_reply,
    RequestVote: _on_vote_request,
    VoteReply: _on_vote_reply,
    ReadIndex: _on_question,
    ReadIndexReply: _on_index,
    TimeoutNow: _on_timeout_now,
    InstallSnapshot: _on_part,
    InstallReply: _on_part_reply,
}

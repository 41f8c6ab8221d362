"""Provides `step`, the entry point of the Raft logic, which turns an input into a list of actions to perform.

The Raft logic (the "core") uses no clock, socket, disk or thread. Its caller, the server or the simulator, supplies the
inputs and performs the actions ("effects"): disk writes, messages and client replies. `replica.py` defines the node's
state.

For throughput, one input can hold many peer messages and client requests (Ongaro's Raft thesis, section 10.2.1). They
share at most one disk write, and all reads among them share one round of heartbeats. Each outgoing message and reply
says which disk write must finish before it may be sent.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, assert_never

from . import elections, leader_transfers, membership, reads, replication, snapshots
from .configuration import ORIGIN, get_directory_ids_and_settings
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
    activate_configuration,
    describe_last_log_entry,
    emit_configuration_event,
    emit_durable_state_event,
    emit_protocol_event,
    get_disk_write_to_await_before_sending,
    queue_disk_write_and_protocol_events,
    randomize_election_timeout,
    replace_log_with_snapshot,
    reset_election_timer,
    send_to_peer,
)
from .safety_rules import REFUSAL, Rules

# These are the reasons that the node logs when it ignores a peer's messages.
_LOST_DISK = "it has lost its disk: it must come back under another name"
_FOREIGN_CLUSTER = "it leads another cluster of the same name"


class OverruledError(AssertionError):
    """The leader's log conflicts with an entry that this node has committed. The node must stop and keep its data."""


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
    """Builds a node from its persistent state (Raft paper, figure 2).

    The node starts as a follower without a leader. Its commit index is the last index of its snapshot.

    - `configuration` applies until the log contains a configuration. It is empty for a node that joins a cluster.
    - `draw_timeout(term, attempt)` returns an election timeout in nanoseconds.
    - `entries` is the node's log, and `base` describes the entry just before the first of them.
    - `loaded` is the node's snapshot, if it has one.
    - `life` counts how often the node has started. It keeps request ids unique across restarts, so that a reply from
      before a restart is not mistaken for a reply to a new request.
    - `incarnation` is the id of the data directory, or 0 for none.
    - `promised` is a delay in nanoseconds. The node must not vote during this delay, because a leader may still hold a
      lease that the node granted before the restart.
    """
    no_vote_period_ns = rules.patience(limits.election_min, limits.sticky, limits.lease_drift)
    core = Core(id, limits, rules, machine, draw_timeout, incarnation, no_vote_period_ns)
    core.startup_no_vote_period_ns = max(promised, no_vote_period_ns)
    core.term = hard_state.term
    core.vote = hard_state.vote
    core.log = Log(entries, base)
    core.durable = core.log.last_index
    configured_at = 0
    if loaded is not None:
        configured_at, configuration = loaded.snapshot.configured
    core.configurations = [(configured_at, configuration)]
    for index, entry in enumerate(entries, base.index + 1):
        if type(entry.command) is Configuration and index > configured_at:
            core.configurations.append((index, entry.command))
    if loaded is not None:
        _restore_snapshot(core, loaded)
    activate_configuration(core)
    core.round = core.last_ticket = life * LIFE
    return core


def _restore_snapshot(core: Core, loaded: Loaded) -> None:
    last = loaded.snapshot.last
    core.snapshot = loaded.snapshot
    core.newest_snapshot_index = last.index
    if not core.rules.should_keep_log_after_snapshot(core.log.term_at(last.index), last.term):
        # The log does not contain the snapshot's last entry, so discard the log. This happens if the node stored a
        # snapshot from the leader, and then crashed before it discarded its old log (Raft paper, figure 13).
        replace_log_with_snapshot(core, last)
        core.configurations = [loaded.snapshot.configured]
    core.state = core.machine.restore_state(State(), loaded.data, loaded.sessions)
    core.commit = core.last_logged_commit = last.index
    core.applied = core.rules.applied_index_after_restore(last.index)


def step(core: Core, event: Event, now: int) -> list[Effect]:
    """Handles one event at time `now` (nanoseconds). Returns the actions that the caller must perform, in order."""
    if not core.started:
        _start_node(core, now)
    if core.role == LEADER and now >= core.quorum_check_at:
        # This process may have been paused for so long that another leader was elected. So before it serves any
        # request, it checks that it has recently heard from a quorum.
        elections.check_quorum(core, now)
    _dispatch_event(core, event, now)

    # Work through the consequences of the event: commit, apply, reply to clients, and send to peers.
    if core.handover is not None:
        leader_transfers.end_transfer_if_done_or_expired(core, core.handover, now)
    if core.match_changed and core.role == LEADER:
        replication.advance_commit_index(core)
    if core.role == LEADER and (core.configuration.old or core.changing is not None or core.has_unrecorded_ids):
        membership.advance_membership_change(core, now)
        if core.match_changed:
            replication.advance_commit_index(core)  # A new configuration may have a different quorum.
    if core.applied != core.commit or core.dirty or core.behind:
        replication.apply_entries(core)
        snapshots.maybe_take_snapshot(core)
    if core.read_waits or core.ready_reads:
        reads.serve_reads(core)
    if core.role == LEADER:
        replication.replicate_to_followers(core, now)
    _set_deadline(core)
    if len(core.configurations) > 1 and core.configurations[1][0] <= core.commit:
        _on_configuration_committed(core, now)
    if core.dirty or core.commit != core.last_logged_commit:
        queue_disk_write_and_protocol_events(core, now)
    effects = core.effects
    core.effects = []
    return effects


def _dispatch_event(core: Core, event: Event, now: int) -> None:
    if type(event) is Arrived:
        for message in event.messages:
            _MESSAGE_HANDLERS[type(message)](core, message, now)
        if event.requests:
            _dispatch_requests(core, event.requests, now)
    elif type(event) is Persisted:
        core.persisted = event.number
        replication.advance_durable_index(core)
        if core.role == CANDIDATE:
            elections.count_own_vote_if_durable(core, now)
        if core.hard_state_persist or now >= core.durable_event_at:
            emit_durable_state_event(core, now)
    elif type(event) is Ticked:
        if core.role != LEADER and now >= core.election_at:
            elections.on_election_timeout(core, now)
    elif type(event) is ConnectionLost:
        replication.on_connection_lost(core, event.peer)
        if event.peer == core.leader:
            reads.fail_reads_waiting_for_old_leader(core)
            elections.on_leader_disconnected(core, now)
    elif type(event) is Forgotten:
        replication.drop_cancelled_requests(core, event.tokens)
        membership.drop_cancelled_requests(core, event.tokens)
        reads.drop_cancelled_requests(core, event.tokens)
        leader_transfers.drop_cancelled_requests(core, event.tokens)
    elif type(event) is SnapshotReady:
        snapshots.on_snapshot_durable(core, event)
    elif type(event) is SnapshotWanted:
        core.snapshot_requested = True
        snapshots.maybe_take_snapshot(core)
    elif type(event) is SnapshotSpoilt:
        snapshots.on_snapshot_corrupt(core)
    else:
        assert_never(event)


def _set_deadline(core: Core) -> None:
    """Sets the time at which the server or simulator must call `step` again, even if no other event occurs."""
    if core.role != LEADER:
        core.deadline = core.election_at
    elif core.heartbeat_at < core.quorum_check_at:
        core.deadline = core.heartbeat_at
    else:
        core.deadline = core.quorum_check_at
    if core.handover is not None and core.handover.deadline < core.deadline:
        core.deadline = core.handover.deadline
    if core.behind:
        core.deadline = 0


def _start_node(core: Core, now: int) -> None:
    core.started = True
    randomize_election_timeout(core)
    core.bound_until = now + core.rules.time_to_refuse_votes_after_restart(core.startup_no_vote_period_ns)
    reset_election_timer(core, now)
    snapshot_index = 0
    if core.snapshot is not None:
        snapshot_index = core.snapshot.last.index
    emit_protocol_event(
        core,
        "started",
        term=core.term,
        vote=core.vote,
        commit=core.commit,
        snapshot=snapshot_index,
        **describe_last_log_entry(core),
    )
    emit_configuration_event(core)


def _on_configuration_committed(core: Core, now: int) -> None:
    membership.drop_superseded_configurations(core)
    if core.role == LEADER and core.rules.is_leader_removal_committed(
        core.id, core.configuration, core.configured_at, core.commit
    ):
        elections.become_follower(core, now, core.term, "", "it has no vote any more")
        _set_deadline(core)


def _dispatch_requests(core: Core, requests: tuple[Request, ...], now: int) -> None:
    read_requests = []
    for request in requests:
        payload = request.ask
        if type(payload) is Read or type(payload) is Scan:
            read_requests.append(request)
        elif type(payload) is Change:
            membership.propose_membership_change(core, request, payload, now)
        elif type(payload) is Transfer:
            leader_transfers.request_transfer(core, request.token, payload, now)
        else:
            proposal = request
            if type(payload) is Register:
                proposal = membership.add_session_limit_to_request(core, request)
            if core.handover is not None:
                leader_transfers.defer_command_during_transfer(core, core.handover, proposal, payload)
            else:
                replication.propose_command(core, proposal, payload)
    if read_requests:
        reads.accept_read_requests(core, read_requests, now)


def _accept_peer(core: Core, peer: str, incarnation: int) -> bool:
    """Returns whether to handle a message from `peer`.

    The message is ignored if the peer has lost its disk and restarted under its old name. This shows as a mismatch
    between `incarnation` (the id of the peer's data directory) and the id recorded in the cluster configuration. A
    message that claims to come from this node itself is ignored too.
    """
    if peer == core.id:
        return False
    if core.rules.has_same_data_directory(core.known.get(peer, 0), incarnation):
        return True
    _report_ignored_peer(core, peer, incarnation, _LOST_DISK)
    return False


def _accept_leader(core: Core, message: AppendEntries | InstallSnapshot | TimeoutNow) -> bool:
    """Returns whether to accept the sender of a message as leader.

    A sender is refused, with a warning, if it appears to have lost its disk or to belong to another cluster.
    """
    known_incarnation = core.known.get(message.leader, 0)
    if message.incarnation == known_incarnation:
        return True
    if known_incarnation:
        settings = core.known
        reason = _LOST_DISK
    else:
        # The sender is unknown, so it may belong to another cluster. Compare the two nodes' cluster ids. Read the local
        # cluster id from the committed configuration, because an uncommitted configuration could still be overwritten.
        settings = get_directory_ids_and_settings(core.configurations[0][1])
        reason = _FOREIGN_CLUSTER
    if core.rules.may_follow_leader(known_incarnation, message.incarnation, settings.get(ORIGIN, 0), message.origin):
        return True
    _report_ignored_peer(core, message.leader, message.incarnation, reason)
    return False


def _report_ignored_peer(core: Core, peer: str, incarnation: int, reason: str) -> None:
    """Logs a warning that this node is ignoring a peer's messages.

    The warning is logged once per peer, and again only if the peer comes back with yet another data directory.
    """
    if core.ignored_peers.get(peer) != incarnation:
        core.ignored_peers[peer] = incarnation
        emit_protocol_event(core, "ignored", term=core.term, peer=peer, why=reason)


def _adopt_higher_term(core: Core, now: int, term: int) -> None:
    """Becomes a follower if a message has a higher term than this node (Raft paper, section 5.1)."""
    if term > core.term:
        elections.become_follower(core, now, term, "", "another node has a higher term")


def _on_append_entries(core: Core, message: AppendEntries, now: int) -> None:
    """Handles entries and heartbeats from a leader. This node follows the sender unless its term is stale."""
    if not _accept_leader(core, message):
        return
    if not core.rules.accepts_leader_term(message.term, core.term):
        rejection = AppendReply(core.term, core.id, False, 0, 0, 0, message.round, core.incarnation)
        send_to_peer(core, message.leader, rejection, get_disk_write_to_await_before_sending(core, REFUSAL))
        return
    _on_leader_contact(core, message.term, message.leader, now)
    if message.prev_index <= core.commit and message.term == core.term:
        _check_committed_entries(core, message)
    replication.on_append_entries(core, message)


def _check_committed_entries(core: Core, message: AppendEntries) -> None:
    """Raises OverruledError if the message conflicts with an entry that this node has committed."""
    first = message.prev_index
    terms = (message.prev_term, *(entry.term for entry in message.entries[: core.commit - first]))
    for index, term in enumerate(terms, first):
        if not core.rules.leader_has_committed_entry(core.log.term_at(index), term):
            raise OverruledError(
                f"{message.leader}, which leads term {message.term}, has an entry of term {term} at index {index}, "
                f"and this node one of term {core.log.term_at(index)} that is committed: nodes that elected "
                f"{message.leader} have lost what was on their disks. This node's copy stays as it is",
            )


def _on_leader_contact(core: Core, term: int, leader: str, now: int) -> None:
    """Accepts `leader` as the leader and restarts the election timer. The caller must have rejected stale terms."""
    if core.leader != leader or core.term != term or core.role != FOLLOWER:
        elections.become_follower(core, now, term, leader, "another leader was heard")
    core.heard_at = now
    reset_election_timer(core, now)


def _on_install_snapshot(core: Core, message: InstallSnapshot, now: int) -> None:
    """Handles one part of a snapshot from the leader, or rejects the message if its term is stale.

    This is the InstallSnapshot RPC in figure 13 of the Raft paper.
    """
    if not _accept_leader(core, message):
        return
    if not core.rules.accepts_leader_term(message.term, core.term):
        rejection = InstallReply(core.term, core.id, message.snapshot.id, 0, False, 0, core.incarnation)
        send_to_peer(core, message.leader, rejection, get_disk_write_to_await_before_sending(core, REFUSAL))
        return
    _on_leader_contact(core, message.term, message.leader, now)
    snapshots.on_install_snapshot(core, message)


def _accept_follower_reply(core: Core, message: AppendReply | InstallReply, now: int) -> bool:
    """Returns True if this node is the leader and a follower's reply is from the current term.

    If the reply has a higher term, this node steps down. Replies from a follower that has lost its disk are ignored.
    """
    if not _accept_peer(core, message.follower, message.incarnation):
        return False
    if core.rules.reply_forces_step_down(message.term, core.term):
        elections.become_follower(core, now, message.term, "", "a follower has a higher term")
        return False
    return core.role == LEADER and core.rules.is_reply_term_current(message.term, core.term)


def _on_install_reply(core: Core, message: InstallReply, now: int) -> None:
    if _accept_follower_reply(core, message, now):
        snapshots.on_install_reply(core, now, message)


def _on_append_reply(core: Core, message: AppendReply, now: int) -> None:
    if _accept_follower_reply(core, message, now):
        replication.on_append_reply(core, now, message)
        if core.unacked_rounds:
            reads.renew_lease(core, now)
        # During a leadership transfer, send TimeoutNow once the chosen follower has caught up. Skip this after the
        # transfer's deadline, because the transfer is about to be aborted.
        if core.handover is not None and now < core.handover.deadline:
            leader_transfers.on_append_reply(core, core.handover, message.follower)


def _on_request_vote(core: Core, message: RequestVote, now: int) -> None:
    if _accept_peer(core, message.candidate, message.incarnation):
        elections.on_request_vote(core, now, message)


def _on_vote_reply(core: Core, message: VoteReply, now: int) -> None:
    if _accept_peer(core, message.voter, message.incarnation):
        elections.on_vote_reply(core, now, message)


def _on_read_index(core: Core, message: ReadIndex, now: int) -> None:
    _adopt_higher_term(core, now, message.term)
    reads.on_read_index(core, message, now)


def _on_read_index_reply(core: Core, message: ReadIndexReply, now: int) -> None:
    _adopt_higher_term(core, now, message.term)
    reads.on_read_index_reply(core, message)


def _on_timeout_now(core: Core, message: TimeoutNow, now: int) -> None:
    if _accept_leader(core, message):
        _adopt_higher_term(core, now, message.term)
        elections.on_timeout_now(core, now, message)


# Messages are handled even if the sender is not in this node's member list, because that list may be outdated (Raft
# thesis, section 4.1). Membership matters only later, when votes and acknowledgements are counted towards a quorum.
_MESSAGE_HANDLERS: dict[type[Message], Callable[[Core, Any, int], None]] = {
    AppendEntries: _on_append_entries,
    AppendReply: _on_append_reply,
    RequestVote: _on_request_vote,
    VoteReply: _on_vote_reply,
    ReadIndex: _on_read_index,
    ReadIndexReply: _on_read_index_reply,
    TimeoutNow: _on_timeout_now,
    InstallSnapshot: _on_install_snapshot,
    InstallReply: _on_install_reply,
}

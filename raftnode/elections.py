"""Implements elections: timeouts, pre-votes, votes and role changes.

See the Raft paper, sections 5.2, 5.4.1, and the Raft thesis, sections 4.2.3, 6.2, 9.6.
"""

from __future__ import annotations

from . import membership, operator_warnings, reads, replication
from .configuration import everyone
from .messages import Entry, Noop, RequestVote, TimeoutNow, VoteReply
from .replica import (
    CANDIDATE,
    FOLLOWER,
    LEADER,
    NEVER,
    PRE_CANDIDATE,
    Core,
    FollowerProgress,
    append_to_log,
    describe_last_log_entry,
    emit_protocol_event,
    get_disk_write_to_await_before_sending,
    randomize_election_timeout,
    reset_election_timer,
    send_to_peer,
    set_hard_state,
)
from .safety_rules import QUESTION, REFUSAL, VOTE, max_value_reached_by_quorum


def become_follower(core: Core, now: int, term: int, leader: str, reason: str) -> None:
    """Becomes a follower. A higher term clears the vote; within the same term the vote is kept.

    `leader` is "" if the leader is unknown. `reason` is logged if this node was the leader.

    See the Raft paper, figure 2.
    """
    if core.role == FOLLOWER and leader == core.leader and term <= core.term:
        return
    previous_role = core.role
    if previous_role == LEADER:
        emit_protocol_event(core, "resigned", term=core.term, why=reason)
    is_new_term = term > core.term
    vote = core.rules.vote_after_term_change(core.vote, core.term, term)
    if is_new_term or vote != core.vote:
        set_hard_state(core, max(term, core.term), vote)
    if is_new_term:
        # Pick a new random timeout in each term. If a node kept a long timeout forever, other nodes would always start
        # elections first, and it would never be a candidate.
        randomize_election_timeout(core)
    core.role = FOLLOWER
    if previous_role != FOLLOWER:
        emit_protocol_event(core, "role", role=FOLLOWER, term=core.term, leader=leader)
    if leader and leader != core.leader:
        emit_protocol_event(core, "leader-known", term=core.term, leader=leader)
    if previous_role == LEADER:
        replication.on_step_down(core)
        reads.on_step_down(core)
        membership.on_step_down(core)
        reset_election_timer(core, now)
    _set_leader(core, leader)


def _set_leader(core: Core, leader: str) -> None:
    """Records the current leader ("" for none). If it changed, reads that were waiting for the old leader fail."""
    if core.leader != leader:
        core.leader = leader
        reads.fail_reads_waiting_for_old_leader(core)


def on_leader_disconnected(core: Core, now: int) -> None:
    """Schedules an early pre-vote when the connection to the leader breaks, because the leader has probably crashed.

    If the leader is still alive, no harm is done: the nodes that still hear from it deny the pre-vote (Raft thesis,
    section 9.6).

    Does nothing if leader leases are enabled, because a lease is safe only if followers wait for the full election
    timeout.
    """
    limits = core.limits
    if limits.hint and limits.pre_vote and not limits.lease_drift and core.role == FOLLOWER:
        _set_leader(core, "")
        # All followers may notice the broken connection at once, and would then split the vote. So each waits for a
        # random time before its pre-vote: between `limits.hint` and `3 * limits.hint` nanoseconds.
        span_ns = limits.election_max - limits.election_min + 1
        early_at = now + limits.hint + 2 * limits.hint * (core.election_timeout_ns - limits.election_min) // span_ns
        core.election_at = max(min(core.election_at, early_at), core.bound_until)


def on_election_timeout(core: Core, now: int) -> None:
    """Handles an election timeout: starts a pre-vote, or an election if pre-votes are disabled.

    See the Raft thesis, section 9.6.
    """
    _set_leader(core, "")
    randomize_election_timeout(core)
    reset_election_timer(core, now)
    if core.removed_at:
        return
    core.round += 1
    if not core.rules.may_campaign(core.id, core.configurations, core.commit):
        # This node is not a voter, so it cannot be elected. It requests pre-votes anyway, because it may have been
        # removed from the cluster without noticing, and the replies would tell it so.
        _request_votes(core, core.term + 1, pre=True)
    elif core.limits.pre_vote:
        _become_pre_candidate(core, now)
    else:
        _become_candidate(core, now)


def on_timeout_now(core: Core, now: int, message: TimeoutNow) -> None:
    """Starts an election at once, because the leader is transferring its leadership to this node.

    There is no pre-vote. Voters deny pre-votes while they hear from a leader, so a pre-vote would fail.

    See the Raft thesis, section 3.10.
    """
    is_from_leader = core.role == FOLLOWER and core.leader == message.leader
    is_voter = core.rules.may_campaign(core.id, core.configurations, core.commit)
    if is_voter and core.rules.accepts_timeout_now(message.term, core.term, is_from_leader):
        _set_leader(core, "")
        randomize_election_timeout(core)
        core.round += 1
        _become_candidate(core, now, transfer=True)


def _become_pre_candidate(core: Core, now: int) -> None:
    core.role = PRE_CANDIDATE
    core.votes = {core.id: 1}
    emit_protocol_event(core, "role", role=PRE_CANDIDATE, term=core.term, leader="")
    _request_votes(core, core.term + 1, pre=True)
    _tally_votes(core, now)


def _become_candidate(core: Core, now: int, *, transfer: bool = False) -> None:
    """Starts an election. Like any other vote, the candidate's vote for itself counts only once it is durable."""
    core.role = CANDIDATE
    core.votes = {}
    set_hard_state(core, core.term + 1, core.id)
    core.candidacy_persist = core.issued + 1
    reset_election_timer(core, now)
    emit_protocol_event(core, "role", role=CANDIDATE, term=core.term, leader="")
    _request_votes(core, core.term, pre=False, transfer=transfer)


def _request_votes(core: Core, term: int, *, pre: bool, transfer: bool = False) -> None:
    log = core.log
    message = RequestVote(term, core.id, log.last_index, log.last_term, pre, core.round, transfer, core.incarnation)
    for voter in core.voters:
        if voter != core.id:
            send_to_peer(core, voter, message, get_disk_write_to_await_before_sending(core, QUESTION))


def count_own_vote_if_durable(core: Core, now: int) -> None:
    """Counts the candidate's vote for itself, but only once that vote is on disk and would survive a crash."""
    if core.persisted >= core.candidacy_persist and core.id not in core.votes:
        core.votes[core.id] = 1
        _tally_votes(core, now)


def on_request_vote(core: Core, now: int, message: RequestVote) -> None:
    """Grants or denies a vote or a pre-vote."""
    if not core.voters:
        # A node that has not joined a cluster yet denies all votes (Raft thesis, section 4.2.1). It could be a former
        # member that lost its disk, and so forgot that it has already voted in this term.
        _send_vote_reply(core, message, granted=False)
        return
    if not message.transfer and _must_withhold_vote(core, now, pre=message.pre):
        # The current leader may still be alive, so deny the vote and do not adopt the candidate's term (Raft thesis,
        # section 4.2.3).
        _send_vote_reply(core, message, granted=False)
        return
    if message.term > core.term and not message.pre:
        become_follower(core, now, message.term, "", "a candidate has a higher term")
    log = core.log
    is_up_to_date = core.rules.is_log_up_to_date(message.last_term, message.last_index, log.last_term, log.last_index)
    if message.pre:
        _send_vote_reply(core, message, granted=message.term > core.term and is_up_to_date)
        return
    granted = message.term == core.term and is_up_to_date and core.rules.may_vote(core.vote, message.candidate)
    if granted:
        if core.vote != message.candidate:
            set_hard_state(core, core.term, message.candidate)
            _emit_vote_granted_event(core, message)
        # If this node was collecting pre-votes for itself, it gives up now that it has voted for another node.
        become_follower(core, now, core.term, core.leader, "voted for another")
        reset_election_timer(core, now)
    _send_vote_reply(core, message, granted=granted)


def _emit_vote_granted_event(core: Core, message: RequestVote) -> None:
    """Logs a granted vote, with the last index and term of the candidate's log and of the voter's log."""
    emit_protocol_event(
        core,
        "vote-granted",
        term=core.term,
        candidate=message.candidate,
        last=message.last_index,
        last_term=message.last_term,
        own_last=core.log.last_index,
        own_last_term=core.log.last_term,
    )


def _must_withhold_vote(core: Core, now: int, *, pre: bool) -> bool:
    """Checks whether this node must deny votes because the current leader may still be alive.

    That is the case if the node has heard from a leader recently. It is also the case just after a restart if leases
    are enabled, because the node may have heard from a leader just before it stopped.
    """
    if now < core.bound_until:
        return True
    heard_at = core.heard_at
    if core.role == LEADER:
        heard_at, _ = get_last_quorum_and_disk_contact(core, now)
    # Normally, a node that knows of no leader is free to vote. With leases, it must still wait for an election timeout
    # after the last heartbeat, because the sender of that heartbeat may still hold a lease.
    may_have_leader = core.leader != "" or core.limits.lease_drift > 0
    if not core.limits.sticky or not may_have_leader:
        return False
    return core.rules.has_heard_from_leader_recently(heard_at, now, core.limits.election_min, pre)


def _send_vote_reply(core: Core, message: RequestVote, *, granted: bool) -> None:
    if granted:
        # Reply with the term from the request. For a real vote, that is also this node's term. For a pre-vote, it is
        # the term that the candidate proposes, which this node has not adopted.
        term = message.term
        kind = VOTE
    else:
        term = core.term
        kind = REFUSAL
    excluded = 0
    if core.configured_at <= core.commit and message.candidate not in everyone(core.configuration):
        excluded = core.configured_at
    reply = VoteReply(term, core.id, granted, message.pre, message.round, core.incarnation, excluded)
    send_to_peer(core, message.candidate, reply, get_disk_write_to_await_before_sending(core, kind))


def on_vote_reply(core: Core, now: int, message: VoteReply) -> None:
    """Counts a vote for the current election. Each voter counts once, however many replies it sends."""
    if message.excluded >= max(core.configured_at, core.removed_at + 1):
        core.removed_at = message.excluded
        operator_warnings.report_removal_from_cluster(core, message.excluded)
    # A reply with a higher term normally makes this node a follower. A granted pre-vote is the exception: its term is
    # just the future term that this node proposed in its request.
    is_granted_pre_vote = message.pre and message.granted
    if core.rules.reply_forces_step_down(message.term, core.term) and not is_granted_pre_vote:
        become_follower(core, now, message.term, "", "a voter has a higher term")
        return
    if message.pre:
        expected_role = PRE_CANDIDATE
        expected_term = core.term + 1
    else:
        expected_role = CANDIDATE
        expected_term = core.term
    is_current_attempt = message.term == expected_term and core.rules.is_vote_for_current_election(
        message.round, core.round
    )
    if core.role == expected_role and message.granted and is_current_attempt:
        core.votes[message.voter] = core.votes.get(message.voter, 0) + 1
        _tally_votes(core, now)


def _tally_votes(core: Core, now: int) -> None:
    if not core.rules.has_vote_quorum(core.rules.quorum, core.voter_sets, core.votes):
        return
    if core.role == PRE_CANDIDATE:
        _become_candidate(core, now)
    else:
        _become_leader(core, now)


def _become_leader(core: Core, now: int) -> None:
    """Becomes the leader and appends a no-op entry, so that entries of earlier terms can commit.

    See the Raft paper, section 8.
    """
    core.role = LEADER
    core.leader = core.id
    core.leader_since = core.quorum_contact_at = core.quorum_check_at = now
    core.first_of_term = core.log.last_index + 1
    core.progress = {peer: FollowerProgress(next=core.first_of_term, contact_at=now) for peer in core.peers}
    core.heartbeat_at = now
    core.unacked_rounds.clear()
    core.lease_end = -NEVER
    core.told_to_stand = False
    emit_protocol_event(core, "role", role=LEADER, term=core.term, leader=core.id)
    votes = tuple(sorted(core.votes))
    emit_protocol_event(
        core, "leader-elected", term=core.term, index=core.first_of_term, votes=votes, **describe_last_log_entry(core)
    )
    append_to_log(core, (Entry(core.term, Noop()),))


def check_quorum(core: Core, now: int) -> None:
    """Steps down if the leader has not heard from a quorum for too long, or if its disk hangs.

    Such a leader may already have been replaced. If not, it may be unable to commit entries, while its heartbeats keep
    the other nodes from electing a new leader.

    See the Raft thesis, section 6.2.
    """
    core.quorum_contact_at, reason = get_last_quorum_and_disk_contact(core, now)
    limit_ns = core.limits.check_quorum
    if limit_ns:
        core.quorum_check_at = core.quorum_contact_at + limit_ns
    else:
        core.quorum_check_at = NEVER
    if not core.rules.may_remain_leader(core.quorum_contact_at, now, limit_ns):
        become_follower(core, now, core.term, "", reason)


def get_last_quorum_and_disk_contact(core: Core, now: int) -> tuple[int, str]:
    """Returns the last time at which the leader knew that both its quorum and its disk were responsive.

    The leader steps down if this time is too far in the past. The result is a pair (time, reason). The time is in
    nanoseconds and never decreases. It is the earlier of these two:

    - the leader's last contact with a quorum;
    - the start of the leader's oldest unfinished disk write, if there is one.

    The reason is the message to log if the leader steps down. It says whether the quorum or the disk is to blame.
    """
    contacts = {peer: progress.contact_at for peer, progress in core.progress.items()}
    contacts[core.id] = now
    quorum_at = max_value_reached_by_quorum(core.rules.quorum, core.voter_sets, contacts)
    disk_at = now
    if core.unsynced:
        _, _, disk_at = core.unsynced[0]
    contact_at = core.rules.last_time_quorum_and_disk_replied(quorum_at, disk_at)
    if contact_at == quorum_at:
        return contact_at, "no majority was heard"
    return contact_at, "the own disk does not answer"

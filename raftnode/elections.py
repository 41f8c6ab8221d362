"""Elections: timeouts, pre-votes, votes, becoming leader and resigning (paper 5.2, 5.4.1; thesis 4.2.3, 6.2, 9.6)."""

from __future__ import annotations

from typing import Any

from . import membership, problems, reads, replication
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
    append,
    draw_timeout,
    emit_note,
    log_end,
    promise,
    send,
    set_hard_state,
    wait_for_leader,
)
from .rules import QUESTION, REFUSAL, VOTE, reached


def become_follower(core: Core, now: int, term: int, leader: str, why: str) -> None:
    """Becomes a follower. A higher term comes without a vote; in the same term the vote stays (figure 2)."""
    if core.role == FOLLOWER and leader == core.leader and term <= core.term:
        return
    was = core.role
    if was == LEADER:
        emit_note(core, "resigned", term=core.term, why=why)
    risen = term > core.term
    vote = core.rules.vote_kept(core.vote, core.term, term)
    if risen or vote != core.vote:
        set_hard_state(core, max(term, core.term), vote)
    if risen:
        draw_timeout(core)  # else whoever drew a long one keeps it for as long as others stand first
    core.role = FOLLOWER
    if was != FOLLOWER:
        emit_note(core, "role", role=FOLLOWER, term=core.term, leader=leader)
    if leader and leader != core.leader:
        emit_note(core, "leader-known", term=core.term, leader=leader)
    if was == LEADER:
        replication.leave_office(core)
        reads.leave_office(core)
        membership.leave_office(core)
        wait_for_leader(core, now)
    lose_leader(core, leader)


def lose_leader(core: Core, successor: str) -> None:
    """Another leader, or none ("" ): what this node asked the last one will not be answered."""
    if core.leader != successor:
        core.leader = successor
        reads.leader_lost(core)


def leader_hung_up(core: Core, now: int) -> None:
    """The connection to the leader broke, as it does at once where its process died: ask around soon, by pre-votes.

    Nobody who still hears the leader grants one (thesis 9.6). Not with leases, which voters keep by waiting for their full time.
    """
    limits = core.limits
    if limits.hint and limits.pre_vote and not limits.lease_drift and core.role == FOLLOWER:
        lose_leader(core, "")
        span = limits.election_max - limits.election_min + 1
        soon = now + limits.hint + 2 * limits.hint * (core.timeout - limits.election_min) // span
        core.election_at = max(min(core.election_at, soon), core.bound_until)


def campaign(core: Core, now: int) -> None:
    """The election timeout is over: ask around first, without changing anything (thesis 9.6), or stand at once."""
    lose_leader(core, "")
    draw_timeout(core)
    wait_for_leader(core, now)
    if core.removed_at:
        return
    core.round += 1
    if not core.rules.may_stand(core.id, core.configurations, core.commit):
        _request_votes(
            core, core.term + 1, pre=True
        )  # for no vote: it may have been removed, and its log does not say so
        return
    if not core.limits.pre_vote:
        _stand(core, now)
        return
    core.role = PRE_CANDIDATE
    core.votes = {core.id: 1}
    emit_note(core, "role", role=PRE_CANDIDATE, term=core.term, leader="")
    _request_votes(core, core.term + 1, pre=True)
    _count(core, now)


def on_timeout_now(core: Core, now: int, message: TimeoutNow) -> None:
    """The leader hands its office over to this node, which stands as if it had waited for it in vain (thesis 3.10).

    Without pre-votes: they would be denied, since the leader is heard.
    """
    follows = core.role == FOLLOWER and core.leader == message.leader
    votes = core.rules.may_stand(core.id, core.configurations, core.commit)
    if votes and core.rules.may_stand_at_once(message.term, core.term, follows):
        lose_leader(core, "")
        draw_timeout(core)
        core.round += 1
        _stand(core, now, transfer=True)


def _stand(core: Core, now: int, *, transfer: bool = False) -> None:
    """Becomes a candidate. Its own vote counts once it is durable, as does everybody's."""
    core.role = CANDIDATE
    core.votes = {}
    set_hard_state(core, core.term + 1, core.id)
    core.vote_number = core.issued + 1
    wait_for_leader(core, now)
    emit_note(core, "role", role=CANDIDATE, term=core.term, leader="")
    _request_votes(core, core.term, pre=False, transfer=transfer)


def _request_votes(core: Core, term: int, *, pre: bool, transfer: bool = False) -> None:
    last, last_term = core.log.last_index, core.log.last_term
    message = RequestVote(term, core.id, last, last_term, pre, core.round, transfer, core.incarnation)
    for voter in core.voters:
        if voter != core.id:
            send(core, voter, message, promise(core, QUESTION))


def own_vote_durable(core: Core, now: int) -> None:
    """The disk has this candidacy: the candidate's own vote counts now."""
    if core.persisted >= core.vote_number and core.id not in core.votes:
        core.votes[core.id] = 1
        _count(core, now)


def on_request_vote(core: Core, now: int, message: RequestVote) -> None:
    """Grants or denies a vote or a pre-vote."""
    if not core.voters:
        # It waits to be taken in, and may be one that has lost its disk: a new voter catches up first (thesis 4.2.1).
        _answer(core, message, granted=False)
        return
    if not message.transfer and _withholds(core, now, message.pre):
        _answer(core, message, granted=False)  # neither the term nor the vote changes (thesis 4.2.3)
        return
    if message.term > core.term and not message.pre:
        become_follower(core, now, message.term, "", "a candidate has a higher term")
    current = core.rules.log_is_current(message.last_term, message.last_index, core.log.last_term, core.log.last_index)
    if message.pre:
        _answer(core, message, granted=message.term > core.term and current)
        return
    granted = message.term == core.term and current and core.rules.may_vote(core.vote, message.candidate)
    if granted:
        if core.vote != message.candidate:
            set_hard_state(core, core.term, message.candidate)
            emit_note(core, "vote-granted", **_grant(core, message))
        become_follower(
            core, now, core.term, core.leader, "voted for another"
        )  # a pre-candidate gives up its own attempt
        wait_for_leader(core, now)
    _answer(core, message, granted=granted)


def _grant(core: Core, message: RequestVote) -> dict[str, Any]:
    """What is told of a vote: for whom, and both logs as they were compared."""
    theirs = {"last": message.last_index, "last_term": message.last_term}
    own = {"own_last": core.log.last_index, "own_last_term": core.log.last_term}
    return {"term": core.term, "candidate": message.candidate, **theirs, **own}


def _withholds(core: Core, now: int, pre: bool) -> bool:  # noqa: FBT001 - a field of the message
    """Whether a leader is heard that may go on, or an earlier life of this node has promised to give no vote yet."""
    if now < core.bound_until:
        return True
    heard_at = last_quorum_contact(core, now)[0] if core.role == LEADER else core.heard_at
    # A lease runs whether or not its voters still know whose it is.
    known = core.leader != "" or core.limits.lease_drift > 0
    return core.limits.sticky and known and core.rules.hears_leader(heard_at, now, core.limits.election_min, pre)


def _answer(core: Core, message: RequestVote, *, granted: bool) -> None:
    # A granted pre-vote speaks of the term to come, everything else of the voter's own.
    term = message.term if granted else core.term
    gone = core.configured_at <= core.commit and message.candidate not in everyone(core.configuration)
    excluded = core.configured_at if gone else 0
    reply = VoteReply(term, core.id, granted, message.pre, message.round, core.incarnation, excluded)
    send(core, message.candidate, reply, promise(core, VOTE if granted else REFUSAL))


def on_reply(core: Core, now: int, message: VoteReply) -> None:
    """Counts a vote of this attempt; a node counts once, however many messages it sends."""
    if message.excluded >= max(core.configured_at, core.removed_at + 1):
        core.removed_at = message.excluded
        problems.report_removal(core, message.excluded)
    granted_pre_vote = message.pre and message.granted  # its term is one that nobody has yet
    if core.rules.reply_deposes(message.term, core.term) and not granted_pre_vote:
        become_follower(core, now, message.term, "", "a voter has a higher term")
        return
    role, term = (PRE_CANDIDATE, core.term + 1) if message.pre else (CANDIDATE, core.term)
    this_attempt = message.term == term and core.rules.same_attempt(message.round, core.round)
    if core.role == role and message.granted and this_attempt:
        core.votes[message.voter] = core.votes.get(message.voter, 0) + 1
        _count(core, now)


def _count(core: Core, now: int) -> None:
    if not core.rules.votes_granted(core.rules.quorum, core.halves, core.votes):
        return
    if core.role == PRE_CANDIDATE:
        _stand(core, now)
    else:
        _become_leader(core, now)


def _become_leader(core: Core, now: int) -> None:
    """Takes office: a no-op of the own term goes out at once, so that earlier entries can commit (section 8)."""
    core.role = LEADER
    core.leader = core.id
    core.leader_since = core.last_quorum = core.quorum_at = now
    core.first_of_term = core.log.last_index + 1
    core.progress = {peer: FollowerProgress(next=core.first_of_term, contact=now) for peer in core.peers}
    core.heartbeat_at = now
    core.rounds.clear()
    core.lease_end, core.told_to_stand = -NEVER, False
    emit_note(core, "role", role=LEADER, term=core.term, leader=core.id)
    emit_note(
        core,
        "leader-elected",
        term=core.term,
        index=core.first_of_term,
        votes=tuple(sorted(core.votes)),
        **log_end(core),
    )
    append(core, (Entry(core.term, Noop()),))


def check_quorum(core: Core, now: int) -> None:
    """A leader that a majority, or its own disk, has not answered for long resigns (thesis 6.2).

    It may have been replaced, or its heartbeats may hide that nothing can be committed any more.
    """
    core.last_quorum, why = last_quorum_contact(core, now)
    limit = core.limits.check_quorum
    core.quorum_at = core.last_quorum + limit if limit else NEVER
    if not core.rules.keeps_office(core.last_quorum, now, limit):
        become_follower(core, now, core.term, "", why)


def last_quorum_contact(core: Core, now: int) -> tuple[int, str]:
    """When a majority, and the own disk, had last answered (ns), and which of the two it is that lags. Never falls."""
    contacts = {peer: progress.contact for peer, progress in core.progress.items()}
    contacts[core.id] = now
    heard_at = reached(core.rules.quorum, core.halves, contacts)
    disk_at = core.unsynced[0][2] if core.unsynced else now
    contact = core.rules.last_contact(heard_at, disk_at)
    return contact, "no majority was heard" if contact == heard_at else "the own disk does not answer"

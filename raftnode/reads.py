"""Serves linearizable reads with ReadIndex or leases, on leaders and on followers (Raft thesis, section 6.4).

A read waits for three conditions:

1. An entry of the leader's term is committed, so the leader's commit index is up to date.
2. A majority has acknowledged heartbeats that were sent after the read arrived, so there was no newer leader.
3. The state machine has applied the log up to the read index: the leader's commit index when the read arrived, or the
   first entry of the leader's term if that is later.

Leases (Raft thesis, section 6.4.1) let the leader skip the second condition. They are off unless `Limits.lease_drift`
is set. With leases, each follower promises not to vote for a while after each heartbeat, even if it restarts. While a
majority is bound by that promise, no new leader can be elected.

Leases are safe only if clock drift stays within `lease_drift`. If a clock drifts more, or stops while its machine is
suspended, a deposed leader can return a stale value.
"""

from __future__ import annotations

from .machine import PAGE_BYTES, json_size
from .messages import NotLeader, Query, Read, ReadIndex, ReadIndexReply, Request, Scan, Unconfirmed
from .replica import (
    LEADER,
    Core,
    UnconfirmedRead,
    get_disk_write_to_await_before_sending,
    reply_to_request,
    send_to_peer,
)
from .safety_rules import QUESTION, REFUSAL, max_value_reached_by_quorum

REJECTED_INDEX = -1
"""The value of `ReadIndexReply.index` that means that the request for a read index was rejected."""

SCANS_PER_STEP = 8
"""The maximum number of scan pages that one call of `serve_reads` returns.

Reads of single keys count towards this limit by their size. Building one page can take several milliseconds, so the
remaining reads wait for the next call, and the node can send heartbeats in between.
"""


# --- accepting reads --------------------------------------------------------------------------------------------------


def accept_read_requests(core: Core, requests: list[Request], now: int) -> None:
    """Queues a batch of client reads. They share one heartbeat round, or one ReadIndex request to the leader."""
    linearizable = []
    for request in requests:
        query = request.ask
        assert type(query) is Read or type(query) is Scan, "only reads come here"
        if query.stale:
            min_index = 0
            if type(query) is Read:
                min_index = query.since
            core.ready_reads.append((min_index, request.token, query))
        elif not core.leader:
            reply_to_request(core, request.token, NotLeader(""))
        else:
            linearizable.append((request.token, query))
    if not linearizable:
        return
    if core.role != LEADER:
        core.last_ticket += 1
        core.tickets[core.last_ticket] = linearizable
        send_to_peer(
            core,
            core.leader,
            ReadIndex(core.term, core.id, core.last_ticket),
            get_disk_write_to_await_before_sending(core, QUESTION),
        )
    elif _has_lease(core, now):
        core.ready_reads += [(_read_index(core), token, query) for token, query in linearizable]
    else:
        _start_heartbeat_round(core)
        index = _read_index(core)
        core.read_waits += [UnconfirmedRead(index, core.round, token, query) for token, query in linearizable]


def on_read_index(core: Core, message: ReadIndex, now: int) -> None:
    """Handles a ReadIndex request, in which a follower asks how far it must apply the log before serving a read.

    If the request has a higher term than this node, the caller must already have made this node a follower.
    """
    if core.role != LEADER or message.term != core.term:
        _reject_read_index(core, message.follower, message.ticket)
        return
    if _has_lease(core, now):
        response = ReadIndexReply(core.term, message.ticket, _read_index(core))
        send_to_peer(core, message.follower, response, core.candidacy_persist)
        return
    _start_heartbeat_round(core)
    core.read_waits.append(
        UnconfirmedRead(_read_index(core), core.round, follower=message.follower, ticket=message.ticket)
    )


def on_read_index_reply(core: Core, message: ReadIndexReply) -> None:
    """Handles the leader's ReadIndexReply, which says how far this node must apply the log before serving a read."""
    reads = core.tickets.pop(message.ticket, [])
    if message.index == REJECTED_INDEX:
        _fail_reads(core, reads)
    else:
        core.ready_reads += [(message.index, token, query) for token, query in reads]


def _start_heartbeat_round(core: Core) -> None:
    """Schedules a fresh round of heartbeats, to confirm that this node is still the leader before it serves a read.

    Heartbeats that were sent before the read arrived cannot prove that.
    """
    if any(progress.round_sent == core.round for progress in core.progress.values()):
        core.round += 1
    core.needs_broadcast = True


def _has_lease(core: Core, now: int) -> bool:
    # After sending TimeoutNow, a leader has no lease for the rest of its term. Even if the transfer was aborted, that
    # message may still arrive and start an election.
    is_transferring = core.told_to_stand or core.handover is not None
    return core.limits.lease_drift > 0 and core.rules.may_read_by_lease(now, core.lease_end, is_transferring)


def renew_lease(core: Core, now: int) -> None:
    """Extends the leader's lease, during which it may serve reads without contacting a quorum.

    The lease is extended when a quorum has acknowledged a heartbeat. With that acknowledgement, each follower promises
    the leader not to vote in any election for a while (Raft thesis, section 6.4.1).
    """
    rules = core.rules
    leader_period_ns = core.limits.election_min
    while core.unacked_rounds:
        round_, sent_at = core.unacked_rounds[0]
        # The lease can last only as long as a quorum refuses to vote for a new leader. Each follower reports how long
        # it will refuse, measured on its own clock. A follower reports 0 if it has leases disabled or runs an old
        # release (0.1.0). Such a follower does not count towards the lease.
        periods_ns = {
            peer: rules.voter_no_vote_period(progress.no_vote_period_ns, leader_period_ns)
            for peer, progress in core.progress.items()
            if progress.round_acked >= round_
        }
        periods_ns[core.id] = leader_period_ns
        quorum_period_ns = max_value_reached_by_quorum(rules.quorum, core.voter_sets, periods_ns)
        if not quorum_period_ns:
            return
        core.unacked_rounds.popleft()
        lease_end = rules.lease_end(rules.lease_start(sent_at, now), quorum_period_ns, core.limits.lease_drift)
        core.lease_end = max(core.lease_end, lease_end)


def _read_index(core: Core) -> int:
    return core.rules.read_index(core.commit, core.first_of_term)


# --- serving reads ----------------------------------------------------------------------------------------------------


def serve_reads(core: Core) -> None:
    """Replies to the pending reads that are now safe to serve.

    A read is safe once the leadership has been confirmed and the log is applied up to the read index. Each call sends a
    limited amount of data, and leaves the remaining reads for the next call.
    """
    if core.read_waits:
        acked_rounds = {peer: progress.round_acked for peer, progress in core.progress.items()}
        acked_rounds[core.id] = core.round
        core.read_waits = [read for read in core.read_waits if not _release_read_if_confirmed(core, read, acked_rounds)]
    if core.ready_reads:
        postponed = []
        budget_bytes = SCANS_PER_STEP * PAGE_BYTES
        for index, token, query in core.ready_reads:
            if budget_bytes <= 0 or not core.rules.has_applied_up_to_read_index(core.applied, index):
                postponed.append((index, token, query))
                continue
            answer = core.machine.execute_query(core.state.data, query, core.applied)
            reply_to_request(core, token, answer)
            if type(query) is Scan:
                budget_bytes -= PAGE_BYTES
            else:
                budget_bytes -= json_size(answer.value)
        core.ready_reads = postponed
        if budget_bytes <= 0 and postponed:
            core.behind = True


def _release_read_if_confirmed(core: Core, read: UnconfirmedRead, acked_rounds: dict[str, int]) -> bool:
    """Lets a read proceed if a quorum has confirmed this node's leadership since the read arrived.

    Returns whether the read may proceed. If a follower forwarded the read, that follower gets a ReadIndexReply. If a
    client sent the read, it is queued until enough of the log is applied.
    """
    if not core.rules.is_read_confirmed_by_quorum(core.rules.quorum, core.voter_sets, acked_rounds, read.round):
        return False
    if read.query is None:
        send_to_peer(core, read.follower, ReadIndexReply(core.term, read.ticket, read.index), core.candidacy_persist)
    else:
        core.ready_reads.append((read.index, read.token, read.query))
    return True


# --- cancelling reads -------------------------------------------------------------------------------------------------


def drop_cancelled_requests(core: Core, tokens: tuple[int, ...]) -> None:
    """Drops the pending reads whose clients have timed out or disconnected."""
    forgotten = set(tokens)
    core.read_waits = [read for read in core.read_waits if read.token not in forgotten or read.follower]
    core.ready_reads = [(index, token, query) for index, token, query in core.ready_reads if token not in forgotten]
    for ticket, reads in list(core.tickets.items()):
        remaining = [(token, query) for token, query in reads if token not in forgotten]
        if remaining:
            core.tickets[ticket] = remaining
        else:
            del core.tickets[ticket]


def on_step_down(core: Core) -> None:
    """Fails the pending reads of a leader that steps down, because it can no longer prove that its data is current.

    Unlike a write, a read has no effect, so it can safely be reported as failed.
    """
    for read in core.read_waits:
        if read.follower:
            _reject_read_index(core, read.follower, read.ticket)
        else:
            reply_to_request(core, read.token, Unconfirmed())
    core.read_waits = []


def fail_reads_waiting_for_old_leader(core: Core) -> None:
    """Fails the reads that are waiting for a ReadIndexReply, after the leader has changed or become unreachable.

    Their clients can then retry at once.
    """
    for reads in core.tickets.values():
        _fail_reads(core, reads)
    core.tickets = {}


def _reject_read_index(core: Core, follower: str, ticket: int) -> None:
    send_to_peer(
        core,
        follower,
        ReadIndexReply(core.term, ticket, REJECTED_INDEX),
        get_disk_write_to_await_before_sending(core, REFUSAL),
    )


def _fail_reads(core: Core, reads: list[tuple[int, Query]]) -> None:
    for token, _ in reads:
        reply_to_request(core, token, Unconfirmed())

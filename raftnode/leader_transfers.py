"""Implements leadership transfer: the leader brings a follower up to date and sends it TimeoutNow.

Client writes that arrive during a transfer wait until it ends. If the transfer succeeds, they are redirected to the new
leader. If it fails, the old leader appends them to its log. So a leader that transfers its leadership before a shutdown
need not reject any client.

TimeoutNow may get lost, so the leader sends it again after each reply from the chosen follower. The follower accepts
TimeoutNow only from its current leader, in the current term. See the Raft thesis, section 3.10.
"""

from __future__ import annotations

import msgspec

from . import replication
from .messages import Busy, Command, NotLeader, NotTransferred, Request, TimeoutNow, Transfer, Transferred
from .replica import (
    LEADER,
    Core,
    LeadershipTransfer,
    emit_protocol_event,
    get_directory_id_and_cluster_id,
    reply_to_request,
    send_to_peer,
)

_encode = msgspec.msgpack.Encoder().encode


def request_transfer(core: Core, token: int, request: Transfer, now: int) -> None:
    """Handles a client's request to transfer the leadership.

    If a transfer to the same node is already in progress, the client gets the result of that transfer.
    """
    transfer = core.handover
    if core.role != LEADER:
        reply_to_request(core, token, NotLeader(core.leader))
    elif transfer is None:
        _start_transfer(core, token, request.target or _choose_transfer_target(core), now)
    elif request.target in {"", transfer.target}:
        transfer.tokens.append(token)
    else:
        reply_to_request(core, token, NotTransferred(f"{transfer.target} is already taking over", definite=True))


def _start_transfer(core: Core, token: int, target: str, now: int) -> None:
    if target == core.id:
        reply_to_request(core, token, Transferred(target))
        return
    if target not in core.progress or target not in core.voters:
        reply_to_request(
            core, token, NotTransferred(f"there is no {target or 'other node'} to take over", definite=True)
        )
        return
    # Abort the transfer after one election timeout, so that the leader can accept writes again (Raft thesis, section
    # 3.10).
    core.handover = LeadershipTransfer(target, core.term, now + core.limits.election_max, [token])
    emit_protocol_event(core, "transfer-begun", term=core.term, target=target)
    _maybe_send_timeout_now(core, core.handover)


def _choose_transfer_target(core: Core) -> str:
    """Returns the voter with the highest match index, or "" if there is none.

    If several voters are tied, returns the one that replied to the leader most recently.
    """
    peers = [peer for peer in core.voters if peer in core.progress]
    return max(peers, key=lambda peer: (core.progress[peer].match, core.progress[peer].contact_at), default="")


def _maybe_send_timeout_now(core: Core, transfer: LeadershipTransfer) -> None:
    """Sends TimeoutNow to the intended new leader if its log has caught up with this node's log."""
    if core.rules.may_send_timeout_now(core.progress[transfer.target].match, core.log.last_index):
        core.told_to_stand = True
        send_to_peer(
            core,
            transfer.target,
            TimeoutNow(core.term, core.id, *get_directory_id_and_cluster_id(core)),
            core.candidacy_persist,
        )


def on_append_reply(core: Core, transfer: LeadershipTransfer, follower: str) -> None:
    """Resends TimeoutNow whenever the intended new leader replies, because the previous one may have been lost."""
    if follower == transfer.target and transfer.term == core.term:
        _maybe_send_timeout_now(core, transfer)


def defer_command_during_transfer(core: Core, transfer: LeadershipTransfer, request: Request, command: Command) -> None:
    """Queues a client's command until the leadership transfer ends, or replies `Busy` if the queue is full."""
    size = len(_encode(command))
    if transfer.deferred_bytes + size > core.limits.uncommitted_bytes:
        reply_to_request(core, request.token, Busy())
        return
    transfer.deferred_bytes += size
    transfer.deferred.append((request, command))


def drop_cancelled_requests(core: Core, tokens: tuple[int, ...]) -> None:
    """Drops the waiting requests that were cancelled. The leadership transfer itself continues."""
    transfer = core.handover
    if transfer is None:
        return
    forgotten = set(tokens)
    transfer.tokens = [token for token in transfer.tokens if token not in forgotten]
    transfer.deferred = [(request, command) for request, command in transfer.deferred if request.token not in forgotten]


def end_transfer_if_done_or_expired(core: Core, transfer: LeadershipTransfer, now: int) -> None:
    """Ends the leadership transfer if the next leader is known or the deadline has passed."""
    is_still_leader = core.role == LEADER and core.term == transfer.term
    if now < transfer.deadline and (is_still_leader or not core.leader):
        return
    core.handover = None
    if is_still_leader:
        emit_protocol_event(core, "transfer-given-up", term=core.term, target=transfer.target)
    for token in transfer.tokens:
        if core.leader == transfer.target:
            reply_to_request(core, token, Transferred(core.leader))
        else:
            reply_to_request(core, token, NotTransferred(f"{transfer.target} did not take over", definite=False))
    for request, command in transfer.deferred:
        replication.propose_command(core, request, command)

"""Implements leadership transfer: the leader brings a follower up to date and sends it TimeoutNow (thesis 3.10).

Commands that arrive during a transfer are deferred. Afterwards they are redirected to the new leader, or appended to
the log if the transfer failed, so a graceful shutdown rejects no client.

TimeoutNow is sent again whenever the target acknowledges a heartbeat. The target accepts it only in the same term, and
only from the leader that it follows.
"""

from __future__ import annotations

import msgspec

from . import replication
from .messages import Busy, Command, NotLeader, NotTransferred, Request, TimeoutNow, Transfer, Transferred
from .replica import LEADER, Core, LeadershipTransfer, emit_note, leader_identity, reply, send

_encode = msgspec.msgpack.Encoder().encode


def request_transfer(core: Core, token: int, request: Transfer, now: int) -> None:
    """Starts a transfer for a client, or lets the client wait for the transfer that is in progress."""
    transfer = core.handover
    if core.role != LEADER:
        reply(core, token, NotLeader(core.leader))
    elif transfer is None:
        _start_transfer(core, token, request.target or _choose_target(core), now)
    elif request.target in {"", transfer.target}:
        transfer.tokens.append(token)
    else:
        reply(core, token, NotTransferred(f"{transfer.target} is already taking over", definite=True))


def _start_transfer(core: Core, token: int, target: str, now: int) -> None:
    if target == core.id:
        reply(core, token, Transferred(target))
        return
    if target not in core.progress or target not in core.voters:
        reply(core, token, NotTransferred(f"there is no {target or 'other node'} to take over", definite=True))
        return
    # A healthy target needs less than an election timeout. After that, the leader resumes service (thesis 3.10).
    core.handover = LeadershipTransfer(target, core.term, now + core.limits.election_max, [token])
    emit_note(core, "transfer-begun", term=core.term, target=target)
    _maybe_send_timeout_now(core, core.handover)


def _choose_target(core: Core) -> str:
    """Returns the voter with the highest match index, or "" if there is none. The latest reply breaks a tie."""
    peers = [peer for peer in core.voters if peer in core.progress]
    return max(peers, key=lambda peer: (core.progress[peer].match, core.progress[peer].contact_at), default="")


def _maybe_send_timeout_now(core: Core, transfer: LeadershipTransfer) -> None:
    """Sends TimeoutNow if the target has the whole log."""
    if core.rules.may_send_timeout_now(core.progress[transfer.target].match, core.log.last_index):
        core.told_to_stand = True
        send(core, transfer.target, TimeoutNow(core.term, core.id, *leader_identity(core)), core.candidacy_persist)


def on_append_reply(core: Core, transfer: LeadershipTransfer, follower: str) -> None:
    """Retries TimeoutNow after every reply from the target, because the previous TimeoutNow may have been lost."""
    if follower == transfer.target and transfer.term == core.term:
        _maybe_send_timeout_now(core, transfer)


def defer_command(core: Core, transfer: LeadershipTransfer, request: Request, command: Command) -> None:
    """Queues a command until the transfer ends, or replies `Busy` if the queue is full."""
    size = len(_encode(command))
    if transfer.deferred_bytes + size > core.limits.uncommitted_bytes:
        reply(core, request.token, Busy())
        return
    transfer.deferred_bytes += size
    transfer.deferred.append((request, command))


def forget_clients(core: Core, tokens: tuple[int, ...]) -> None:
    """Drops the requests of clients that no longer wait. The transfer itself continues."""
    transfer = core.handover
    if transfer is None:
        return
    forgotten = set(tokens)
    transfer.tokens = [token for token in transfer.tokens if token not in forgotten]
    transfer.deferred = [(request, command) for request, command in transfer.deferred if request.token not in forgotten]


def finish_if_over(core: Core, transfer: LeadershipTransfer, now: int) -> None:
    """Ends the transfer if the next leader is known or the deadline has passed."""
    is_still_leader = core.role == LEADER and core.term == transfer.term
    if now < transfer.deadline and (is_still_leader or not core.leader):
        return
    core.handover = None
    if is_still_leader:
        emit_note(core, "transfer-given-up", term=core.term, target=transfer.target)
    for token in transfer.tokens:
        if core.leader == transfer.target:
            reply(core, token, Transferred(core.leader))
        else:
            reply(core, token, NotTransferred(f"{transfer.target} did not take over", definite=False))
    for request, command in transfer.deferred:
        replication.propose(core, request, command)

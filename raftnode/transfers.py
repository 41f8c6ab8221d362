"""Leadership transfer: the leader brings a follower up to date and tells it to stand for election (thesis 3.10).

Commands that arrive meanwhile wait here. They go to the next leader, or into the log if the transfer fails, so an orderly stop
refuses no client. The message that tells the target to stand is repeated with each heartbeat that the target answers. It counts only
in its term, and only for a node that follows the leader that sent it.
"""

from __future__ import annotations

import msgspec

from . import replication
from .messages import Busy, Command, NotLeader, NotTransferred, Request, TimeoutNow, Transfer, Transferred
from .replica import LEADER, Core, Handover, emit_note, identity, reply, send

_encode = msgspec.msgpack.Encoder().encode


def ask(core: Core, token: int, transfer: Transfer, now: int) -> None:
    """A client wants another node to lead."""
    handover = core.handover
    if core.role != LEADER:
        reply(core, token, NotLeader(core.leader))
    elif handover is not None and transfer.target not in {"", handover.target}:
        reply(core, token, NotTransferred(f"{handover.target} is already taking over", definite=True))
    elif handover is not None:
        handover.askers.append(token)
    else:
        _begin(core, token, transfer.target or _closest(core), now)


def _begin(core: Core, token: int, target: str, now: int) -> None:
    if target == core.id:
        reply(core, token, Transferred(target))
        return
    if target not in core.progress or target not in core.voters:
        reply(core, token, NotTransferred(f"there is no {target or 'other node'} to take over", definite=True))
        return
    # About an election timeout, then the leader serves again (thesis 3.10): longer than a right target needs.
    core.handover = handover = Handover(target, core.term, now + core.limits.election_max, [token])
    emit_note(core, "transfer-begun", term=core.term, target=target)
    _tell(core, handover)


def _closest(core: Core) -> str:
    """The voter that has most of the log; of several, whoever answered last. "" where there is none."""
    peers = [peer for peer in core.voters if peer in core.progress]
    return max(peers, key=lambda peer: (core.progress[peer].match, core.progress[peer].contact), default="")


def _tell(core: Core, handover: Handover) -> None:
    """Tells the target to stand, if it has everything."""
    if core.rules.may_take_over(core.progress[handover.target].match, core.log.last_index):
        core.told_to_stand = True
        send(core, handover.target, TimeoutNow(core.term, core.id, *identity(core)), core.vote_number)


def on_reply(core: Core, handover: Handover, follower: str) -> None:
    """The target has said how far it is. Each heartbeat that it answers tells it again: what tells it may be lost."""
    if follower == handover.target and handover.term == core.term:
        _tell(core, handover)


def park(core: Core, handover: Handover, request: Request, command: Command) -> None:
    """A command that came meanwhile waits, as long as there is room for it."""
    size = len(_encode(command))
    if handover.parked_bytes + size > core.limits.uncommitted_bytes:
        reply(core, request.token, Busy())
        return
    handover.parked_bytes += size
    handover.parked.append((request, command))


def forget(core: Core, tokens: tuple[int, ...]) -> None:
    """Nobody waits behind these tokens any more. The transfer itself goes on."""
    if core.handover is not None:
        gone = set(tokens)
        core.handover.askers = [token for token in core.handover.askers if token not in gone]
        core.handover.parked = [each for each in core.handover.parked if each[0].token not in gone]


def settle(core: Core, handover: Handover, now: int) -> None:
    """Ends the attempt where it is known who leads now, or where it has taken too long."""
    kept = core.role == LEADER and core.term == handover.term
    if now < handover.until and (kept or not core.leader):
        return
    core.handover = None
    if kept:
        emit_note(core, "transfer-given-up", term=core.term, target=handover.target)
    for token in handover.askers:
        if core.leader == handover.target:
            reply(core, token, Transferred(core.leader))
        else:
            reply(core, token, NotTransferred(f"{handover.target} did not take over", definite=False))
    for request, command in handover.parked:
        replication.propose(core, request, command)

"""Snapshots: when one is taken, what the log loses for it, and how a follower that lags too far gets one (paper 7, thesis 5).

The state is copied in a step, shallowly, since values are never changed in place. It is encoded and written outside the step
(SaveSnapshot) while the node keeps serving. When the snapshot is durable the log before it is dropped, except for a tail for slow
followers. A follower that needs dropped entries is sent the snapshot in parts, several at a time. It takes them in order and names the
one that it wants next, so a transfer continues where it broke off, also at another leader that has the same snapshot. The driver puts
each part into its message: the core holds no file. Meanwhile the log is kept from the snapshot on, and no newer one takes its place, so
that a follower catches up if it only takes data faster than clients write it. If a follower crashes between installing a snapshot and
cutting its log, its restart finds both and applies the rule of figure 13 again.
"""

from __future__ import annotations

from .messages import (
    InstallReply,
    InstallSnapshot,
    KeepSnapshot,
    SaveSnapshot,
    Send,
    Snapshot,
    SnapshotReady,
)
from .replica import FOLLOWER, Core, FollowerProgress, Incoming, begin_log, emit_note, identity, promise, send, take_up
from .rules import ACKNOWLEDGEMENT
from .snapshot_content import start_snapshot_digest

PUT_OFF = 4  # times as much may be applied as usual, besides the size of the last snapshot, before a transfer of that is given up


# --- taking one -----------------------------------------------------------------------------------------------------------


def consider(core: Core) -> None:
    """Takes a snapshot if one is due. Called when more has been applied, or one is asked for."""
    _compact(core)
    if core.incoming is not None and not core.rules.installs(core.incoming.snapshot.last.index, core.commit):
        core.incoming = None  # what it says has come otherwise
    entries = core.applied - core.taken
    if core.saving_index or core.storing_snapshot_id or entries <= 0:
        core.wanted = core.wanted and entries > 0
        return
    limits, size = core.limits, core.log.bytes_after(core.taken)
    due = core.rules.snapshot_due(entries, size, limits.snapshot_entries, limits.snapshot_bytes)
    if due and any(progress.snapshot is not None for progress in core.progress.values()):
        # One that is being sent has to stay until it is, or a follower would never come to the end of one.
        due = core.rules.snapshot_due(entries, size, *_most_for_a_follower(core))
    if due or core.wanted:
        _take(core)


def _take(core: Core) -> None:
    last = core.log.at(core.applied)
    core.saving_index = core.taken = last.index
    core.wanted = False
    emit_note(core, "snapshot-begun", index=last.index, term=last.term)
    sessions = core.machine.saved_sessions(core.state.sessions)
    configured = core.rules.configured_by(core.configurations, last.index)
    # Not dict(...): once a key has been removed, that puts one key after the other, ten times as slowly.
    core.effects.append(SaveSnapshot(last, configured, dict.copy(core.state.data), sessions))


def on_ready(core: Core, event: SnapshotReady) -> None:
    """A snapshot is durable: this node's own, or the one that its leader has sent."""
    snapshot = event.snapshot
    last = snapshot.last
    kind = "snapshot-taken"
    if event.data is None:
        core.saving_index = 0
    else:
        kind = "snapshot-kept"
        core.storing_snapshot_id = ""
    if core.snapshot is None or last.index >= core.snapshot.last.index:
        core.snapshot = snapshot
        for progress in core.progress.values():
            progress.snapshot = None  # the one that was being sent has gone from the disk
        core.news = True
    emit_note(
        core, kind, index=last.index, term=last.term, digest=last.digest.hex(), size=snapshot.size, id=snapshot.id
    )
    if event.data is not None and event.sessions is not None:
        if core.rules.installs(last.index, core.commit):
            _install(core, event)
        core.incoming = None
        if core.role == FOLLOWER and core.leader:
            _answer(core, core.leader, snapshot, snapshot.frames, done=True)
    consider(core)


def _compact(core: Core) -> None:
    """Removes what a durable snapshot stands for from the log, but for a tail (the limits), which serves slow followers."""
    durable = core.snapshot.last.index if core.snapshot is not None else 0
    # One that came from the leader may stand for entries that are committed here, and not applied yet.
    index = min(core.rules.may_compact_to(durable, core.taken), core.applied)
    log, limits = core.log, core.limits
    if index <= log.base:
        return
    if index - limits.kept_entries <= log.base and log.bytes_after(log.base) <= limits.kept_bytes:
        return
    base = min(index, max(index - limits.kept_entries, log.first_with_at_most(limits.kept_bytes)))
    if base > log.base and not _is_needed(core, base):
        log.compact(base)
        while len(core.configurations) > 1 and core.configurations[1][0] <= base:
            del core.configurations[0]  # no cut reaches back so far
        core.durable = max(core.durable, base)  # by the snapshot, whatever of the log is still on its way to the disk
        core.compacted, core.dirty, core.news = base, True, True
        emit_note(core, "compacted", index=base, last=log.last_index)


def _is_needed(core: Core, base: int) -> bool:
    """Whether a follower that was sent a snapshot still needs entries before `base`, and the log is not too long for its sake."""
    most_entries, most_bytes = _most_for_a_follower(core)
    log = core.log
    fits = log.bytes_after(log.base) <= most_bytes and log.last_index - log.base <= (most_entries or log.last_index)
    for progress in core.progress.values():
        if progress.kept_from and not (fits and max(progress.kept_from, progress.match) < base):
            progress.kept_from = 0
    return any(progress.kept_from for progress in core.progress.values())


def _most_for_a_follower(core: Core) -> tuple[int, int]:
    """How many entries, and bytes of them, may come while a follower gets the snapshot: at least as much as that has."""
    limits = core.limits
    size = core.snapshot.size if core.snapshot is not None else 0
    times = PUT_OFF + size // max(limits.snapshot_bytes, 1)
    return times * limits.snapshot_entries, times * limits.snapshot_bytes


# --- the follower's side ----------------------------------------------------------------------------------------------------


def on_part(core: Core, message: InstallSnapshot) -> None:
    """A part of a snapshot, or the question how far this node is. The caller has seen to term and leader (figure 13)."""
    snapshot, rules = message.snapshot, core.rules
    if not rules.installs(snapshot.last.index, core.commit):
        _answer(core, message.leader, snapshot, snapshot.frames, done=True)
        return
    held = core.incoming
    if held is None or not rules.same_snapshot(held.snapshot.id, snapshot.id):
        held = core.incoming = Incoming(snapshot, start_snapshot_digest(snapshot.last, snapshot.configured))
    if message.offset == len(held.parts) < held.snapshot.frames:
        held.parts.append(message.data)
        held.digest.update(message.data)
    if len(held.parts) == held.snapshot.frames and not core.storing_snapshot_id:
        _complete(core, held)
    _answer(core, message.leader, snapshot, len(held.parts), done=False)


def _complete(core: Core, held: Incoming) -> None:
    """All parts are there: if they are what was announced, they go to the disk."""
    if core.rules.same_snapshot(held.digest.hexdigest(), held.snapshot.id):
        core.storing_snapshot_id = held.snapshot.id
        core.effects.append(KeepSnapshot(held.snapshot, tuple(held.parts)))
    else:
        spoilt(core)


def spoilt(core: Core) -> None:
    """What came was not what was announced: it has to come again."""
    core.storing_snapshot_id = ""
    if core.incoming is not None:
        emit_note(core, "snapshot-spoilt", index=core.incoming.snapshot.last.index, id=core.incoming.snapshot.id)
        core.incoming = Incoming(
            core.incoming.snapshot,
            start_snapshot_digest(core.incoming.snapshot.last, core.incoming.snapshot.configured),
        )


def _install(core: Core, event: SnapshotReady) -> None:
    """The snapshot takes the place of the state, and of the log, unless that goes on from it (figure 13, steps 6 to 8)."""
    last = event.snapshot.last
    own_term = core.log.term_at(last.index)
    stays, clashes = core.rules.suffix_stays(own_term, last.term), own_term not in {None, last.term}
    told = {"index": last.index, "term": last.term, "digest": last.digest.hex(), "stays": stays, "clashes": clashes}
    emit_note(core, "snapshot-installed", **told)
    if not stays:
        begin_log(core, last)
    core.state = core.machine.restored(core.state, event.data or {}, event.sessions or {})
    core.commit = core.applied = core.committed_before = last.index
    configured = event.snapshot.configured
    behind = [each for each in core.configurations if each[0] > last.index] if stays else []
    core.configurations = [configured, *behind]
    take_up(core)
    core.taken = max(core.taken, last.index)


def _answer(core: Core, leader: str, snapshot: Snapshot, offset: int, *, done: bool) -> None:
    """Which part is wanted next; done: what it stands for is durable once this may leave."""
    match = snapshot.last.index if done else 0
    reply = InstallReply(core.term, core.id, snapshot.id, offset, done, match, core.incarnation)
    send(core, leader, reply, promise(core, ACKNOWLEDGEMENT))


# --- the leader's side ----------------------------------------------------------------------------------------------------


def on_answer(core: Core, now: int, message: InstallReply) -> None:
    """Learns how far a follower is with its snapshot. The caller has seen that the term is current and that this node leads."""
    progress = core.progress.get(message.follower)
    if progress is None or progress.incarnation != message.incarnation:
        return  # it has left, or is another one under its name, of which its next answer to a heartbeat tells
    progress.contact = now
    snapshot = progress.snapshot
    if snapshot is None or not core.rules.same_snapshot(message.id, snapshot.id):
        return
    if message.done:
        core.news = True
        caught_up(core, progress, min(message.match, core.log.last_index))
    elif message.offset == snapshot.frames:  # it is writing, and is asked again later
        progress.offset, progress.sent, progress.part_round = message.offset, message.offset + 1, core.round + 1
    elif message.offset != progress.offset and message.offset < snapshot.frames:
        # A restart forgets what has come: then it wants an earlier one again.
        progress.sent = max(progress.sent, message.offset) if message.offset > progress.offset else message.offset
        progress.offset, core.news = message.offset, True


def caught_up(core: Core, progress: FollowerProgress, match: int) -> None:
    """A follower has what its snapshot stands for: entries follow."""
    progress.snapshot = None
    progress.probing = progress.waiting = False
    if match > progress.match:
        progress.match = match
        core.moved = True
    progress.next = max(progress.next, match + 1)


def look_after(core: Core, now: int) -> bool:
    """Whether a follower is being sent a snapshot. One that has said nothing for long is not waited for any more."""
    for progress in core.progress.values():
        if now - progress.contact > core.limits.catch_up:
            progress.snapshot, progress.kept_from = None, 0
    return any(progress.snapshot is not None for progress in core.progress.values())


def send_parts(core: Core, peer: str, progress: FollowerProgress, now: int) -> None:
    """Sends the parts that a follower wants next, as many as may be under way; lost ones go again.

    The first question is how far it is: it may have got parts of the same snapshot from another leader.
    """
    if progress.snapshot is None:
        if core.snapshot is None or now - progress.contact > core.limits.catch_up:
            return
        progress.snapshot, progress.kept_from = core.snapshot, core.snapshot.last.index
        progress.in_flight.clear()
        progress.offset = progress.sent = core.snapshot.frames
    frames = progress.snapshot.frames
    end = min(progress.offset + core.limits.snapshot_window, frames) if progress.offset < frames else frames + 1
    for part in range(progress.sent, end):
        message = InstallSnapshot(core.term, core.id, progress.snapshot, part, b"", *identity(core))
        core.effects.append(Send(peer, message, core.vote_number))
    if progress.sent < end:
        progress.sent, progress.part_round = end, core.round + 1

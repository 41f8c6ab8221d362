"""Takes snapshots, compacts the log, and sends snapshots to followers that lag too far.

To take a snapshot, the node makes a shallow copy of its state. A deep copy is not needed, as values never change in
place. The server writes the copy to disk in the background. The log entries that the snapshot covers are then
discarded, except for the newest ones, which slow followers may still need.

A follower that needs discarded entries is sent the snapshot in parts, several at a time. The follower accepts parts
only in order, and reports which part it needs next. So an interrupted transfer can resume, even under a new leader that
has the same snapshot.

During a transfer, the leader postpones new snapshots and keeps the log entries that follow the snapshot. So the
follower catches up as long as it receives data faster than clients write it.

See the Raft paper, section 7, and the Raft thesis, section 5.
"""

from __future__ import annotations

from .messages import InstallReply, InstallSnapshot, KeepSnapshot, SaveSnapshot, Send, Snapshot, SnapshotReady
from .replica import (
    FOLLOWER,
    Core,
    FollowerProgress,
    IncomingSnapshot,
    activate_configuration,
    emit_protocol_event,
    get_directory_id_and_cluster_id,
    get_disk_write_to_await_before_sending,
    replace_log_with_snapshot,
    send_to_peer,
)
from .safety_rules import ACKNOWLEDGEMENT
from .snapshot_encoding import start_snapshot_digest

TRANSFER_GRACE_FACTOR = 4
"""While a snapshot is being sent, the log may grow to this multiple of its usual limit, plus the snapshot's size."""


# --- taking snapshots and compacting the log --------------------------------------------------------------------------


def maybe_take_snapshot(core: Core) -> None:
    """Compacts the log, and takes a snapshot if the log has grown enough or an operator has asked for one."""
    _compact_log(core)
    if core.incoming is not None and not core.rules.should_install_snapshot(
        core.incoming.snapshot.last.index, core.commit
    ):
        # Drop the partly received snapshot, because this node has meanwhile caught up through normal log replication.
        core.incoming = None
    new_entries = core.applied - core.newest_snapshot_index
    if new_entries <= 0:
        core.snapshot_requested = False
        return
    if core.saving_index or core.storing_snapshot_id:
        return
    limits = core.limits
    new_bytes = core.log.bytes_after(core.newest_snapshot_index)
    is_due = core.rules.is_snapshot_due(new_entries, new_bytes, limits.snapshot_entries, limits.snapshot_bytes)
    if is_due and is_sending_snapshot(core):
        # A follower is still receiving the current snapshot, so let the log grow longer than usual before taking a new
        # one. A new snapshot would make the follower start over, and a slow follower might then never finish.
        is_due = core.rules.is_snapshot_due(new_entries, new_bytes, *_limits_during_transfer(core))
    if is_due or core.snapshot_requested:
        _take_snapshot(core)


def _take_snapshot(core: Core) -> None:
    last = core.log.at(core.applied)
    core.saving_index = core.newest_snapshot_index = last.index
    core.snapshot_requested = False
    emit_protocol_event(core, "snapshot-begun", index=last.index, term=last.term)
    sessions = core.machine.save_sessions(core.state.sessions)
    configured = core.rules.configuration_to_store_in_snapshot(core.configurations, last.index)
    # Use `dict.copy`, because `dict(data)` is ten times slower on a dict from which keys were deleted.
    core.effects.append(SaveSnapshot(last, configured, dict.copy(core.state.data), sessions))


def on_snapshot_durable(core: Core, event: SnapshotReady) -> None:
    """Handles a snapshot that has become durable, whether this node took it or received it from the leader."""
    snapshot = event.snapshot
    last = snapshot.last
    if event.data is None:
        kind = "snapshot-taken"
        core.saving_index = 0
    else:
        kind = "snapshot-kept"
        core.storing_snapshot_id = ""
    if core.snapshot is None or last.index >= core.snapshot.last.index:
        core.snapshot = snapshot
        for progress in core.progress.values():
            progress.snapshot = None  # Restart any snapshot transfer, because the new snapshot replaces the old file.
        core.needs_broadcast = True
    emit_protocol_event(
        core, kind, index=last.index, term=last.term, digest=last.digest.hex(), size=snapshot.size, id=snapshot.id
    )
    if event.data is not None and event.sessions is not None:
        if core.rules.should_install_snapshot(last.index, core.commit):
            _install_snapshot(core, event)
        core.incoming = None
        if core.role == FOLLOWER and core.leader:
            _send_install_reply(core, core.leader, snapshot, snapshot.frames, done=True)
    maybe_take_snapshot(core)


def _compact_log(core: Core) -> None:
    """Discards the log entries that the snapshot on disk covers. Keeps the most recent ones for slow followers."""
    durable_index = 0
    if core.snapshot is not None:
        durable_index = core.snapshot.last.index
    # Compact no further than the applied index, because the node still needs the unapplied entries. This matters when a
    # snapshot received from the leader is ahead of the applied index.
    index = min(core.rules.last_index_to_compact(durable_index, core.newest_snapshot_index), core.applied)
    log = core.log
    limits = core.limits
    if index <= log.base:
        return
    if index - limits.kept_entries <= log.base and log.bytes_after(log.base) <= limits.kept_bytes:
        return
    base = min(index, max(index - limits.kept_entries, log.earliest_base_within(limits.kept_bytes)))
    if base <= log.base:
        return
    _release_retained_entries(core, base)
    if any(progress.retain_log_from for progress in core.progress.values()):
        return
    log.compact(base)
    while len(core.configurations) > 1 and core.configurations[1][0] <= base:
        # Drop the oldest cluster configuration, because the snapshot already covers a newer one.
        del core.configurations[0]
    core.durable = max(core.durable, base)  # The compacted entries are durable, because the snapshot holds them.
    core.compacted_to = base
    core.dirty = True
    core.needs_broadcast = True
    emit_protocol_event(core, "compacted", index=base, last=log.last_index)


def _release_retained_entries(core: Core, base: int) -> None:
    """Allows the leader to compact log entries that it has been keeping for lagging followers.

    While a follower catches up from a snapshot, the leader keeps all log entries after that snapshot. `base` is the
    index up to which the leader now wants to compact. It stops keeping entries for a follower in two cases:

    - The follower no longer needs any entry up to `base`.
    - The log has grown too long.
    """
    max_entries, max_bytes = _limits_during_transfer(core)
    log = core.log
    has_too_many_entries = max_entries > 0 and log.last_index - log.base > max_entries
    is_too_long = has_too_many_entries or log.bytes_after(log.base) > max_bytes
    for progress in core.progress.values():
        if is_too_long or max(progress.retain_log_from, progress.match) >= base:
            progress.retain_log_from = 0


def _limits_during_transfer(core: Core) -> tuple[int, int]:
    """Returns how far the log may grow, as (entries, bytes), while a follower is receiving a snapshot.

    The limits are higher than usual, to give the follower time to finish. They also grow with the size of the snapshot,
    because a larger snapshot takes longer to send.
    """
    limits = core.limits
    factor = TRANSFER_GRACE_FACTOR
    # While a snapshot is being sent, the log may grow to `factor` times its usual limit. A larger snapshot takes longer
    # to send, so raise the limit by about the snapshot's size. For example, with a usual limit of 64 MB, a 640 MB
    # snapshot adds 10 to `factor`.
    if core.snapshot is not None:
        factor += core.snapshot.size // max(limits.snapshot_bytes, 1)
    return factor * limits.snapshot_entries, factor * limits.snapshot_bytes


# --- follower ---------------------------------------------------------------------------------------------------------


def on_install_snapshot(core: Core, message: InstallSnapshot) -> None:
    """Handles InstallSnapshot on a follower (Raft paper, figure 13).

    The message either carries one part of a snapshot, or just asks which part this node needs next. The caller must
    already have rejected messages with a stale term.
    """
    snapshot = message.snapshot
    if not core.rules.should_install_snapshot(snapshot.last.index, core.commit):
        _send_install_reply(core, message.leader, snapshot, snapshot.frames, done=True)
        return
    incoming = core.incoming
    if incoming is None or not core.rules.is_same_snapshot(incoming.snapshot.id, snapshot.id):
        incoming = core.incoming = _start_receiving_snapshot(snapshot)
    if message.offset == len(incoming.parts) < incoming.snapshot.frames:
        incoming.parts.append(message.data)
        incoming.digest.update(message.data)
    if len(incoming.parts) == incoming.snapshot.frames and not core.storing_snapshot_id:
        _verify_and_store_snapshot(core, incoming)
    _send_install_reply(core, message.leader, snapshot, len(incoming.parts), done=False)


def _start_receiving_snapshot(snapshot: Snapshot) -> IncomingSnapshot:
    return IncomingSnapshot(snapshot, start_snapshot_digest(snapshot.last, snapshot.configured))


def _verify_and_store_snapshot(core: Core, incoming: IncomingSnapshot) -> None:
    """Verifies the hash of a fully received snapshot, and requests that it be written to disk if it is intact."""
    if core.rules.is_same_snapshot(incoming.digest.hexdigest(), incoming.snapshot.id):
        core.storing_snapshot_id = incoming.snapshot.id
        core.effects.append(KeepSnapshot(incoming.snapshot, tuple(incoming.parts)))
    else:
        on_snapshot_corrupt(core)


def on_snapshot_corrupt(core: Core) -> None:
    """Discards the received parts of a corrupt snapshot, so that the transfer starts over."""
    core.storing_snapshot_id = ""
    if core.incoming is not None:
        snapshot = core.incoming.snapshot
        emit_protocol_event(core, "snapshot-spoilt", index=snapshot.last.index, id=snapshot.id)
        core.incoming = _start_receiving_snapshot(snapshot)


def _install_snapshot(core: Core, event: SnapshotReady) -> None:
    """Loads a snapshot from the leader into the state machine (Raft paper, figure 13, steps 6-8).

    The local log is discarded, unless it contains the snapshot's last entry.
    """
    last = event.snapshot.last
    local_term = core.log.term_at(last.index)
    keeps_log = core.rules.should_keep_log_after_snapshot(local_term, last.term)
    has_conflict = local_term not in {None, last.term}
    emit_protocol_event(
        core,
        "snapshot-installed",
        index=last.index,
        term=last.term,
        digest=last.digest.hex(),
        stays=keeps_log,
        clashes=has_conflict,
    )
    configurations = [event.snapshot.configured]
    if keeps_log:
        configurations += [(index, configuration) for index, configuration in core.configurations if index > last.index]
    else:
        replace_log_with_snapshot(core, last)
    core.state = core.machine.restore_state(core.state, event.data or {}, event.sessions or {})
    core.commit = core.applied = core.last_logged_commit = last.index
    core.configurations = configurations
    activate_configuration(core)
    core.newest_snapshot_index = max(core.newest_snapshot_index, last.index)


def _send_install_reply(core: Core, leader: str, snapshot: Snapshot, offset: int, *, done: bool) -> None:
    """Tells the leader which part of the snapshot this node needs next. `done` means that no more parts are needed."""
    match = 0
    if done:
        match = snapshot.last.index
    reply = InstallReply(core.term, core.id, snapshot.id, offset, done, match, core.incarnation)
    send_to_peer(core, leader, reply, get_disk_write_to_await_before_sending(core, ACKNOWLEDGEMENT))


# --- leader -----------------------------------------------------------------------------------------------------------


def on_install_reply(core: Core, now: int, message: InstallReply) -> None:
    """Handles a follower's reply to InstallSnapshot, and records how much of the snapshot has arrived.

    The caller has checked that this node is the leader, and that the reply is from the current term.
    """
    progress = core.progress.get(message.follower)
    if progress is None or progress.incarnation != message.incarnation:
        return  # Ignore the reply: the follower has left the cluster, or its disk has been replaced.
    progress.contact_at = now
    snapshot = progress.snapshot
    if snapshot is None or not core.rules.is_same_snapshot(message.id, snapshot.id):
        return
    if message.done:
        core.needs_broadcast = True
        _finish_transfer(core, progress, min(message.match, core.log.last_index))
    elif message.offset == snapshot.frames:
        # The follower has all parts, but is still writing them to disk. Wait for its reply to the next heartbeat, and
        # then ask whether it has finished.
        progress.offset = message.offset
        progress.next_part = message.offset + 1
        progress.part_round = core.round + 1
    elif message.offset != progress.offset and message.offset < snapshot.frames:
        if message.offset > progress.offset:
            progress.next_part = max(progress.next_part, message.offset)
        else:
            # The follower asks for an earlier part than before, for example because it restarted and lost the parts
            # that it had. Resend from there.
            progress.next_part = message.offset
        progress.offset = message.offset
        core.needs_broadcast = True


def _finish_transfer(core: Core, progress: FollowerProgress, match: int) -> None:
    """Ends a snapshot transfer, and resumes sending log entries to the follower after index `match`."""
    progress.snapshot = None
    progress.probing = progress.probe_sent = False
    if match > progress.match:
        progress.match = match
        core.match_changed = True
    progress.next = max(progress.next, match + 1)


def abort_stalled_snapshot_transfers(core: Core, now: int) -> None:
    """Gives up sending a snapshot to followers that have stopped responding.

    The leader also stops keeping the log entries that they would have needed after the snapshot.
    """
    for progress in core.progress.values():
        if now - progress.contact_at > core.limits.catch_up:
            progress.snapshot = None
            progress.retain_log_from = 0


def is_sending_snapshot(core: Core) -> bool:
    return any(progress.snapshot is not None for progress in core.progress.values())


def send_snapshot_parts(core: Core, peer: str, progress: FollowerProgress, now: int) -> None:
    """Sends the next parts of the snapshot to a follower, up to the limit on unacknowledged parts.

    A transfer first asks the follower which part it needs, because an earlier leader may have sent it some already.
    """
    if progress.snapshot is None:
        if core.snapshot is None or now - progress.contact_at > core.limits.catch_up:
            return
        progress.snapshot = core.snapshot
        progress.retain_log_from = core.snapshot.last.index
        progress.in_flight.clear()
        progress.offset = progress.next_part = core.snapshot.frames
    frames = progress.snapshot.frames
    if progress.offset < frames:
        end = min(progress.offset + core.limits.snapshot_window, frames)
    else:
        # Send a message without data, which asks the follower which part it needs next.
        end = frames + 1
    for part in range(progress.next_part, end):
        message = InstallSnapshot(
            core.term, core.id, progress.snapshot, part, b"", *get_directory_id_and_cluster_id(core)
        )
        core.effects.append(Send(peer, message, core.candidacy_persist))
    if progress.next_part < end:
        progress.next_part = end
        progress.part_round = core.round + 1

"""Implements log replication: proposals, AppendEntries, backtracking, committing and applying.

The leader sends entries to its followers while its own disk is still writing them. This is safe because the leader's
copy counts towards a quorum only once it is durable (Raft thesis, section 10.2.1).

Clients keep waiting when their leader is deposed, because the next leader may still commit their entries. If a client's
entry is committed at its index, the client gets the result. If another leader's entry is committed there, the request
fails definitely (`Overwritten`). If neither happens in time, the outcome is unknown.

See the Raft paper, sections 5.3, 5.4.2.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from . import operator_warnings, snapshots
from .machine import apply
from .messages import (
    Answer,
    AppendEntries,
    AppendReply,
    Busy,
    Command,
    Entry,
    Identity,
    NotLeader,
    Overwritten,
    Request,
    Send,
)
from .replica import (
    LEADER,
    Core,
    FollowerProgress,
    append_to_log,
    get_directory_id_and_cluster_id,
    get_disk_write_to_await_before_sending,
    reply_to_request,
    send_to_peer,
    truncate_log,
)
from .safety_rules import ACKNOWLEDGEMENT, REFUSAL

MAX_UNACKED_ROUNDS = 1_000
"""The maximum number of unacknowledged heartbeat rounds whose send times the leader keeps for its read lease."""

MAX_ANSWER_BYTES_PER_STEP = 4 * 1024 * 1024
"""One call of `apply_entries` stops once the results of the applied entries exceed this total size.

Producing that much data takes a few milliseconds. The remaining entries wait for the next call.
"""

NO_ROUND = 0
"""The sequence number (`round`) of an AppendEntries that only announces a new commit index. Real ones start at 1.

A follower does not acknowledge such a message, which saves a fifth of the messages that a write needs. The leader does
not need the reply: the follower acknowledges entries when it receives them, and its replies to heartbeats repeat that
acknowledgement and show that it is alive.
"""

MessageCache: TypeAlias = dict[tuple[int, int, int], AppendEntries]
"""The AppendEntries messages that the leader has built during one broadcast, for reuse with other followers.

A key is (first log index, maximum number of entries, sequence number of the message).
"""


# --- client requests --------------------------------------------------------------------------------------------------


def propose_command(core: Core, request: Request, command: Command) -> None:
    """Appends a client's command to the log, or rejects it immediately."""
    if core.role != LEADER:
        reply_to_request(core, request.token, NotLeader(core.leader))
        return
    if core.log.bytes_after(core.commit) > core.limits.uncommitted_bytes:
        reply_to_request(core, request.token, Busy())
        return
    admitted = _find_cached_answer(core, request.identity) or core.rules.prepare_command_for_log(
        command, core.state.data.get
    )
    if type(admitted) is Answer:
        reply_to_request(core, request.token, admitted)
        return
    append_to_log(core, core.rules.log_entries_for_command(Entry(core.term, admitted, request.identity)))
    index = core.log.last_index
    core.waiters.setdefault(index, []).append((request.token, core.term))
    core.waiting_at[request.token] = index


def _find_cached_answer(core: Core, identity: Identity | None) -> Answer | None:
    """A hook for a deliberate bug that detects retries too early. In a correct node, it always returns None.

    The buggy leader looks for a cached response as soon as a request arrives. So it misses a retry whose original
    request is in the log but not yet applied. A correct node checks later, when it applies the request.
    """
    if identity is None:
        return None
    session = core.machine.get_session_without_touching(core.state.sessions, identity.session)
    if session is None:
        return None
    return core.machine.get_cached_response_for_retry(session, identity.sequence, True)


def drop_cancelled_requests(core: Core, tokens: tuple[int, ...]) -> None:
    """Forgets the clients that have timed out or disconnected while waiting for a write. The writes stay in the log."""
    for token in tokens:
        index = core.waiting_at.pop(token, None)
        if index is not None:
            remaining = [waiter for waiter in core.waiters[index] if waiter[0] != token]
            if remaining:
                core.waiters[index] = remaining
            else:
                del core.waiters[index]


def on_step_down(core: Core) -> None:
    """Discards the leader's replication state when it steps down.

    Clients with pending writes keep waiting, because the next leader may still commit their entries.
    """
    core.progress = {}
    outcome = core.rules.pending_write_outcome_on_step_down()
    if outcome is not None:
        for token in core.waiting_at:
            reply_to_request(core, token, outcome)
        core.waiters = {}
        core.waiting_at = {}


# --- follower ---------------------------------------------------------------------------------------------------------


def on_append_entries(core: Core, message: AppendEntries) -> None:
    """Appends the leader's entries if the previous entry matches, and advances the commit index.

    See the Raft paper, figure 2.
    """
    rules = core.rules
    log = core.log
    prev_index = message.prev_index
    if prev_index < log.base:
        _skip_compacted_entries(core, message)
        return
    if message.lost > log.last_index:
        operator_warnings.report_lost_entries(core, core.id, log.last_index, message.lost)
    local_term: int | None = log.last_term
    if prev_index != log.last_index:
        local_term = log.term_at(prev_index)
    if not rules.previous_entry_matches(local_term, message.prev_term):
        _reject_entries(core, message)
        return
    if message.entries:
        _merge_entries(core, prev_index + 1, message.entries)
    match = rules.last_index_to_acknowledge(prev_index, len(message.entries), log.last_index)
    commit = rules.compute_follower_commit_index(message.commit, match, log.last_index)
    if commit > core.commit:
        core.commit = commit
    if message.round != NO_ROUND:
        _acknowledge_entries(core, message, match)


def _skip_compacted_entries(core: Core, message: AppendEntries) -> None:
    """Handles an AppendEntries whose first entries this node has already replaced with a snapshot.

    Those entries cannot be compared with the local log. They need not be: a snapshot holds only committed entries,
    which are the same on every node. So they are skipped, and the rest of the message is handled as usual.
    """
    log = core.log
    skipped = log.base - message.prev_index
    if len(message.entries) > skipped:
        base = log.at(log.base)
        entries = message.entries[skipped:]
        rest = msgspec.structs.replace(message, prev_index=base.index, prev_term=base.term, entries=entries)
        on_append_entries(core, rest)
    elif message.round != NO_ROUND:
        _acknowledge_entries(core, message, message.prev_index + len(message.entries))


def _merge_entries(core: Core, first: int, entries: tuple[Entry, ...]) -> None:
    """Stores `entries` from index `first` on, and skips those that the log already has.

    The log is truncated only if an entry conflicts. Always truncating would be wrong, because a delayed AppendEntries
    would then delete newer entries.
    """
    rules = core.rules
    log = core.log
    for offset, entry in enumerate(entries):
        index = first + offset
        local_term = log.term_at(index)
        if local_term is None:
            append_to_log(core, entries[offset:])
            return
        if rules.has_term_conflict(local_term, entry.term):
            new_suffix = rules.entries_after_conflict(entries[offset:], log.entries_from(index))
            truncate_log(core, index)
            append_to_log(core, new_suffix)
            return


def _acknowledge_entries(core: Core, message: AppendEntries, match: int) -> None:
    """Queues a successful AppendReply. If one is already last in the queue, the two are merged to save a message."""
    round_ = message.round
    if core.effects:
        last_effect = core.effects[-1]
        if type(last_effect) is Send and last_effect.to == message.leader and type(last_effect.message) is AppendReply:
            previous = last_effect.message
            if previous.success and previous.term == message.term:
                core.effects.pop()
                match = max(match, previous.match)
                round_ = max(round_, previous.round)
    # Reply with the request's term. Leaders ignore replies from earlier terms, so a later leader cannot mistake this
    # reply for an acknowledgement of its own entries.
    response = AppendReply(message.term, core.id, True, match, 0, 0, round_, core.incarnation, core.no_vote_period_ns)
    persist = core.rules.disk_write_required_before_send(ACKNOWLEDGEMENT, core.issued, core.dirty)
    core.effects.append(Send(message.leader, response, persist))


def _reject_entries(core: Core, message: AppendEntries) -> None:
    """Sends a rejection with a hint that lets the leader skip a whole term (Raft paper, end of section 5.3)."""
    log = core.log
    prev_index = message.prev_index
    conflict_term = log.term_at(prev_index)
    conflict_start = 0
    if conflict_term:
        conflict_start = log.first_of_term_at(prev_index)
    hint = core.rules.conflict_hint(conflict_term, conflict_start, log.last_index)
    response = AppendReply(
        message.term, core.id, False, prev_index, *hint, message.round, core.incarnation, core.no_vote_period_ns
    )
    send_to_peer(core, message.leader, response, get_disk_write_to_await_before_sending(core, REFUSAL))


# --- leader -----------------------------------------------------------------------------------------------------------


def on_append_reply(core: Core, now: int, message: AppendReply) -> None:
    """Handles a reply to AppendEntries by updating the follower's match index and next index.

    The caller must have checked that this node is the leader, and that the reply is from the current term.
    """
    progress = core.progress.get(message.follower)
    if progress is None:
        return  # The follower has left the cluster.
    if message.incarnation != progress.incarnation:
        progress = _on_new_incarnation(core, progress, message)
    progress.contact_at = now
    if message.round > progress.round_acked:
        progress.round_acked = message.round
        progress.no_vote_period_ns = message.patience
        if progress.snapshot is not None and message.round >= progress.part_round:
            # The follower has replied to a heartbeat that was sent after the latest snapshot parts. Any parts that it
            # has not acknowledged were probably lost, so send them again.
            progress.next_part = progress.offset
            core.needs_broadcast = True
    if not message.success:
        if progress.snapshot is None:
            _on_rejection(core, progress, message)
        return
    # An outdated acknowledgement must not end the probing. If messages are reordered, such acknowledgements alternate
    # with rejections, and each would make the leader send a whole window again.
    if progress.probing and message.match >= progress.match:
        progress.probing = progress.probe_sent = False
        core.needs_broadcast = True
    progress.recheck_round = 0
    if message.match >= progress.lost_index:
        progress.lost_index = 0
    if message.match > progress.match:
        # Cap the match index, because a buggy follower may acknowledge more entries than the leader has.
        progress.match = match = min(message.match, core.log.last_index)
        progress.next = max(progress.next, match + 1)
        if progress.next > core.log.base:
            # Stop sending the snapshot, because the follower can now catch up from the leader's log.
            progress.snapshot = None
        while progress.in_flight and progress.in_flight[0] <= match:
            progress.in_flight.popleft()
        # Recompute the commit index only if the follower has acknowledged an entry that is not committed yet.
        if match > core.commit:
            core.match_changed = True
    if progress.next <= core.log.last_index:
        core.needs_broadcast = True


def _on_new_incarnation(core: Core, progress: FollowerProgress, message: AppendReply) -> FollowerProgress:
    """Records the id of a follower's data directory (its "incarnation"), and handles a lost disk.

    If the follower reported a different id earlier, it has lost its disk, and with it the entries that it acknowledged.
    The leader then replaces the follower's `FollowerProgress` with a new one. So the caller must continue with the
    returned object, not with `progress`.
    """
    if progress.incarnation:
        progress = core.progress[message.follower] = FollowerProgress(next=progress.next)
    progress.incarnation = message.incarnation
    core.has_unrecorded_ids = core.incarnation > 0
    return progress


def _on_rejection(core: Core, progress: FollowerProgress, message: AppendReply) -> None:
    """Moves the follower's next index back, unless the rejection is stale."""
    rejected = message.match
    if not message.hint_index:
        return  # The rejected message had a stale term, so the follower did not compare the logs.
    if rejected and rejected == progress.match:
        _check_for_lost_entries(core, progress, message)
        return
    is_for_earlier_probe = progress.probing and rejected != progress.next - 1
    if rejected <= progress.match or is_for_earlier_probe:
        return
    # Choose the index from which to resend entries. By default, use the follower's suggestion. If the follower has a
    # conflicting entry, it also reports that entry's term (`hint_term`). If the leader has entries of that term too,
    # the logs match up to the last of them, so resend only the entries after it.
    hint = message.hint_index
    if message.hint_term:
        last_shared = core.log.last_of_term(message.hint_term)
        if last_shared is not None and last_shared < rejected:
            hint = last_shared + 1
    _start_probing(core, progress, core.rules.next_index_after_rejection(progress.match, rejected, hint))


def _check_for_lost_entries(core: Core, progress: FollowerProgress, message: AppendReply) -> None:
    """Finds out whether a follower has lost data, after it reports missing an entry that it had acknowledged.

    The report may just be an old rejection that was delayed in the network. So the leader sends a fresh AppendEntries.
    If the follower rejects that one too, the entry is really lost.
    """
    if not progress.recheck_round:
        core.round += 1
        progress.recheck_round = core.round
        _start_probing(core, progress, progress.match + 1)
    elif message.round >= progress.recheck_round:
        last = message.hint_index - 1
        operator_warnings.report_lost_entries(core, message.follower, last, progress.match)
        progress.lost_index = progress.match
        progress.match = 0
        progress.recheck_round = 0
        _start_probing(core, progress, last + 1)


def _start_probing(core: Core, progress: FollowerProgress, next_index: int) -> None:
    """Stops pipelining to a follower, and starts searching for the point where its log matches the leader's.

    The leader sends one AppendEntries at a time, beginning at `next_index`.
    """
    progress.next = next_index
    progress.probing = True
    progress.probe_sent = False
    progress.in_flight.clear()
    core.needs_broadcast = True


def on_connection_lost(core: Core, peer: str) -> None:
    """Handles a broken connection to a peer, on which messages may have been lost.

    The leader resends everything that the peer has not acknowledged, starting with one message at a time.
    """
    progress = core.progress.get(peer)
    if progress is not None:
        _start_probing(core, progress, progress.match + 1)
        progress.next_part = progress.offset


def advance_durable_index(core: Core) -> None:
    """Advances `core.durable` to the last log index that is now safely on disk."""
    while core.unsynced and core.unsynced[0][0] <= core.persisted:
        _, last, _ = core.unsynced.popleft()
        if last > core.durable:
            core.durable = last
            core.match_changed = True


def advance_commit_index(core: Core) -> None:
    """Commits the last entry that a quorum has stored durably, if it belongs to the current term.

    See the Raft paper, section 5.4.2.
    """
    core.match_changed = False
    rules = core.rules
    matches = {peer: progress.match for peer, progress in core.progress.items()}
    matches[core.id] = rules.leader_match_index(core.durable, core.log.last_index)
    index = rules.highest_index_stored_by_quorum(rules.quorum, core.voter_sets, matches, core.id)
    if index > core.commit and rules.may_commit(core.log.term_at(index), core.term):
        core.commit = index
        core.needs_broadcast = True


def apply_entries(core: Core) -> None:
    """Applies committed entries in order, and replies to the clients that wait for them.

    Each call applies a limited amount, so a long backlog takes several calls.
    """
    last = core.log.last_index
    target = core.rules.last_index_to_apply(core.commit, last)
    if target > last:
        target = last  # Never apply entries beyond the end of the local log.
    if core.applied >= target:
        core.behind = False
        return
    log = core.log
    state = core.state
    machine = core.machine
    limits = core.limits
    waiters = core.waiters
    end = log.last_within(core.applied, min(target, core.applied + limits.apply_entries), limits.apply_bytes)
    max_response_bytes = state.data.response_bytes + MAX_ANSWER_BYTES_PER_STEP
    for index in core.rules.indexes_to_apply(core.applied, end):
        entry = log.entry(index)
        answer = apply(machine, state, entry, index, limits.sessions)
        if index in waiters:
            for token, term in waiters.pop(index):
                del core.waiting_at[token]
                if core.rules.is_entry_that_client_proposed(term, entry.term):
                    reply_to_request(core, token, answer)
                else:
                    reply_to_request(core, token, Overwritten())
        if state.data.response_bytes > max_response_bytes:
            end = index
            break
    core.applied = end
    core.behind = end < target


def replicate_to_followers(core: Core, now: int) -> None:
    """Sends each follower new entries, the new commit index, or a heartbeat, if any of them is due."""
    limits = core.limits
    heartbeat_due = now >= core.heartbeat_at
    if heartbeat_due:
        core.heartbeat_at = now + limits.heartbeat
        snapshots.abort_stalled_snapshot_transfers(core, now)
        if snapshots.is_sending_snapshot(core):
            # Give this heartbeat a new sequence number. A reply with that number tells the leader that all snapshot
            # parts sent before the heartbeat have either arrived or been lost.
            core.round += 1
    elif not core.needs_broadcast:
        return
    if limits.lease_drift and limits.sticky:
        _record_round_time(core, now, is_heartbeat=heartbeat_due)
    core.needs_broadcast = False
    last = core.log.last_index
    cache: MessageCache = {}
    for peer, progress in core.progress.items():
        has_more = True
        if progress.next <= core.log.base:
            # Keep sending heartbeats during a snapshot transfer. Even a rejection shows that the follower is alive.
            snapshots.send_snapshot_parts(core, peer, progress, now)
            has_more = heartbeat_due or progress.round_sent < core.round
        while has_more:
            has_more = False
            if progress.next <= core.log.base:
                message = _build_append_entries(core, cache, core.log.base + 1, 0, core.round)
            elif progress.probing and not progress.probe_sent:
                progress.probe_sent = True
                message = _build_append_entries(core, cache, progress.next, limits.entries_per_message, core.round)
            elif not progress.probing and progress.next <= last and len(progress.in_flight) < limits.window:
                message = _build_append_entries(core, cache, progress.next, limits.entries_per_message, core.round)
                progress.next += len(message.entries)
                progress.in_flight.append(progress.next - 1)
                has_more = progress.next <= last and len(progress.in_flight) < limits.window
            elif heartbeat_due or progress.round_sent < core.round:
                message = _build_append_entries(core, cache, progress.next, 0, core.round)
            elif (
                progress.commit_sent < core.commit and progress.commit_sent < progress.next - 1 and not progress.probing
            ):
                message = _build_append_entries(core, cache, progress.next, 0, NO_ROUND)
            else:
                break
            if progress.lost_index:
                message = msgspec.structs.replace(message, lost=progress.lost_index)
            # The message waits only for the disk write that stored this leader's term. It does not wait for the entries
            # to reach the leader's disk, so the leader and its followers write them in parallel.
            core.effects.append(Send(peer, message, core.candidacy_persist))
            progress.commit_sent = core.commit
            if message.round:
                progress.round_sent = message.round


def _record_round_time(core: Core, now: int, *, is_heartbeat: bool) -> None:
    """Records when the current round of heartbeats was first sent.

    If a quorum acknowledges this round, the leader's read lease starts at the recorded time.
    """
    if is_heartbeat:
        # Give every heartbeat a new sequence number, because only a reply with a new number extends the lease.
        core.round += 1
    if not core.unacked_rounds or core.unacked_rounds[-1][0] != core.round:
        if len(core.unacked_rounds) == MAX_UNACKED_ROUNDS:
            core.unacked_rounds.popleft()
        core.unacked_rounds.append((core.round, now))


def _build_append_entries(core: Core, cache: MessageCache, first: int, max_entries: int, round_: int) -> AppendEntries:
    """Builds an AppendEntries message with at most `max_entries` entries, starting at index `first`.

    The message is stored in `cache`, so that it can be reused for other followers that need the same entries.
    """
    message = cache.get((first, max_entries, round_))
    if message is not None:
        return message
    log = core.log
    entries: tuple[Entry, ...] = ()
    if max_entries:
        entries = log.entries_from(first, max_entries, core.limits.bytes_per_message)
    prev_term = log.last_term
    if first <= log.last_index:
        prev_term = log.term_at(first - 1) or 0
    message = AppendEntries(
        core.term, core.id, first - 1, prev_term, entries, core.commit, round_, *get_directory_id_and_cluster_id(core)
    )
    cache[first, max_entries, round_] = message
    return message

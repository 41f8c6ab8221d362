"""Replication: proposals into the log, AppendEntries out and in, backing up, commit and apply (paper 5.3, 5.4.2).

Entries leave for followers while the leader's own disk still writes them. The leader's copy counts only when it is durable, which
makes the parallel write safe (thesis 10.2.1).

Clients keep waiting when their leader is deposed, because the next leader may still commit their entries. If the entry committed at
that index is theirs, they get its result. If it belongs to another leader, they fail definitely (`overwritten`). If neither happens
in time, the outcome is unknown.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from . import problems, snapshots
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
from .replica import LEADER, Core, FollowerProgress, append, identity, promise, reply, send, truncate_log
from .rules import ACKNOWLEDGEMENT, REFUSAL

MOST_ROUNDS = 1_000  # whose time is remembered while nobody answers
MOST_ANSWERED = 4 * 1024 * 1024
"""Bytes of values that commands may answer before a step ends: some milliseconds. What is left is applied in the next one."""
NO_ROUND = 0
"""The round of a message that only tells of a commit. A leader's own rounds begin at 1.

Nobody waits for an answer to it: what the follower has was acknowledged with its entries, or will be with the next
heartbeat, which also asks for a sign of life. That is a fifth of all messages of a write.
"""

Built: TypeAlias = dict[tuple[int, int, int], AppendEntries]
"""The messages that one broadcast has made so far, by first index, most entries and round."""


# --- clients ----------------------------------------------------------------------------------------------------------------


def propose(core: Core, request: Request, command: Command) -> None:
    """Takes a client's command into the log, or says at once why not."""
    if core.role != LEADER:
        reply(core, request.token, NotLeader(core.leader))
        return
    if core.log.bytes_after(core.commit) > core.limits.uncommitted_bytes:
        reply(core, request.token, Busy())
        return
    admitted = _known(core, request.identity) or core.rules.admit(command, core.state.data.get)
    if type(admitted) is Answer:
        reply(core, request.token, admitted)
        return
    append(core, core.rules.entries_of(Entry(core.term, admitted, request.identity)))
    index = core.log.last_index
    core.waiters.setdefault(index, []).append((request.token, core.term))
    core.waiting_at[request.token] = index


def _known(core: Core, identity: Identity | None) -> Answer | None:
    """What the session table says of a request before it is in the log."""
    if identity is None:
        return None
    session = core.machine.look(core.state.sessions, identity.session)
    return core.machine.recall(session, identity.sequence, True) if session is not None else None


def forget(core: Core, tokens: tuple[int, ...]) -> None:
    """Nobody waits behind these tokens any more."""
    for token in tokens:
        index = core.waiting_at.pop(token, None)
        if index is not None:
            left = [waiter for waiter in core.waiters[index] if waiter[0] != token]
            if left:
                core.waiters[index] = left
            else:
                del core.waiters[index]


def leave_office(core: Core) -> None:
    """What only a leader keeps. Clients that wait for an index go on waiting: nobody knows yet what becomes of it."""
    core.progress = {}
    fate = core.rules.fate_when_deposed()
    if fate is not None:
        for token in core.waiting_at:
            reply(core, token, fate)
        core.waiters, core.waiting_at = {}, {}


# --- the follower's side ----------------------------------------------------------------------------------------------


def on_entries(core: Core, message: AppendEntries) -> None:
    """Appends what follows a shared entry; cuts only what clashes: a late message must not remove what came after it."""
    if message.prev_index < core.log.base:
        _on_known(core, message)
        return
    rules, log, prev = core.rules, core.log, message.prev_index
    if message.lost > log.last_index:
        problems.report_lost_entries(core, core.id, log.last_index, message.lost)
    own_term = log.last_term if prev == log.last_index else log.term_at(prev)
    if not rules.prev_matches(own_term, message.prev_term):
        _refuse(core, message)
        return
    if message.entries:
        _take_in(core, prev + 1, message.entries)
    match = rules.acknowledged(prev, len(message.entries), log.last_index)
    commit = rules.follower_commit(message.commit, match, log.last_index)
    if commit > core.commit:
        core.commit = commit
    if message.round != NO_ROUND:
        _acknowledge(core, message, match)


def _on_known(core: Core, message: AppendEntries) -> None:
    """Entries that a snapshot stands for here: they are committed, so the leader has the same ones. What follows counts."""
    log = core.log
    known = log.base - message.prev_index
    if len(message.entries) > known:
        last = log.at(log.base)
        rest = msgspec.structs.replace(
            message, prev_index=last.index, prev_term=last.term, entries=message.entries[known:]
        )
        on_entries(core, rest)
    elif message.round != NO_ROUND:
        _acknowledge(core, message, message.prev_index + len(message.entries))


def _take_in(core: Core, index: int, entries: tuple[Entry, ...]) -> None:
    """Appends entries that stand from `index` on, but those that are there already; what clashes makes room."""
    rules, log = core.rules, core.log
    for place, entry in enumerate(entries):
        own_term = log.term_at(index + place)
        if own_term is None:
            append(core, entries[place:])
            return
        if rules.clashes(own_term, entry.term):
            fresh = rules.replacement(entries[place:], log.entries_from(index + place))
            truncate_log(core, index + place)
            append(core, fresh)
            return


def _acknowledge(core: Core, message: AppendEntries, match: int) -> None:
    """One acknowledgement for all messages of a leader that came in one step: the last says what the others say."""
    round_ = message.round
    last = core.effects[-1] if core.effects else None
    if type(last) is Send and last.to == message.leader and type(last.message) is AppendReply:
        earlier = last.message
        if earlier.success and earlier.term == message.term:
            core.effects.pop()
            match, round_ = max(match, earlier.match), max(round_, earlier.round)
    # The term is the message's: who obeys an order acknowledges it to the one who gave it.
    answer = AppendReply(message.term, core.id, True, match, 0, 0, round_, core.incarnation, core.patience)
    core.effects.append(
        Send(message.leader, answer, core.rules.required_persist(ACKNOWLEDGEMENT, core.issued, core.dirty))
    )


def _refuse(core: Core, message: AppendEntries) -> None:
    """Says no, with a hint that lets the leader skip a whole term (end of section 5.3)."""
    log, prev = core.log, message.prev_index
    clash = log.term_at(prev)
    hint = core.rules.conflict_hint(clash, log.first_of_term_at(prev) if clash else 0, log.last_index)
    answer = AppendReply(message.term, core.id, False, prev, *hint, message.round, core.incarnation, core.patience)
    send(core, message.leader, answer, promise(core, REFUSAL))


# --- the leader's side ------------------------------------------------------------------------------------------------


def on_reply(core: Core, now: int, message: AppendReply) -> None:
    """Learns how far a follower is. The caller has seen that the term is current and that this node leads."""
    progress = core.progress.get(message.follower)
    if progress is None:
        return  # it has left the cluster
    if message.incarnation != progress.incarnation:
        progress = _other_incarnation(core, progress, message)
    progress.contact = now
    if message.round > progress.round_acked:
        progress.round_acked, progress.patience = message.round, message.patience
        if progress.snapshot is not None and message.round >= progress.part_round:
            progress.sent, core.news = progress.offset, True  # what it has not got by now is lost
    if not message.success:
        if progress.snapshot is None:
            _back_up(core, progress, message)
        return
    if progress.probing:
        progress.probing = progress.waiting = False
        core.news = True
    progress.doubted = 0
    if message.match >= progress.lost:
        progress.lost = 0
    if message.match > progress.match:
        # No right follower claims more than there is; the match of a wrong one must not reach beyond the log.
        progress.match = match = min(message.match, core.log.last_index)
        progress.next = max(progress.next, match + 1)
        if progress.next > core.log.base:
            progress.snapshot = None  # it has what it needs, wherever that came from
        while progress.in_flight and progress.in_flight[0] <= match:
            progress.in_flight.popleft()
        core.moved = core.moved or match > core.commit  # what is committed stays so, whoever else has it
    core.news = core.news or progress.next <= core.log.last_index


def _other_incarnation(core: Core, progress: FollowerProgress, message: AppendReply) -> FollowerProgress:
    """The first answer, or another disk under the name of a learner: of that one nothing is known."""
    if progress.incarnation:
        progress = core.progress[message.follower] = FollowerProgress(next=progress.next)
    progress.incarnation = message.incarnation
    core.unnamed = core.incarnation > 0
    return progress


def _back_up(core: Core, progress: FollowerProgress, message: AppendReply) -> None:
    """Finds an earlier place to try. A refusal of what is known to match by now, or of an earlier probe, is stale."""
    refused = message.match
    if refused and refused == progress.match and message.hint_index:
        _doubt(core, progress, message)
        return
    if not message.hint_index or refused <= progress.match or (progress.probing and refused != progress.next - 1):
        return
    # Behind the leader's own last entry of the clashing term, if it has one before; else at the follower's first of it.
    shared = core.log.last_of_term(message.hint_term) if message.hint_term else None
    hint = shared + 1 if shared is not None and shared < refused else message.hint_index
    _probe(core, progress, core.rules.back_up(progress.match, refused, hint))


def _doubt(core: Core, progress: FollowerProgress, message: AppendReply) -> None:
    """A follower refuses the last entry that it has acknowledged. If it does so in a later round, too, this is no old refusal."""
    if not progress.doubted:
        core.round += 1
        progress.doubted = core.round
        _probe(core, progress, progress.match + 1)
    elif message.round >= progress.doubted:
        last = message.hint_index - 1
        problems.report_lost_entries(core, message.follower, last, progress.match)
        progress.lost, progress.match, progress.doubted = progress.match, 0, 0
        _probe(core, progress, last + 1)


def _probe(core: Core, progress: FollowerProgress, following: int) -> None:
    """Asks, one message at a time, whether the follower has what is before the index `following`."""
    progress.next = following
    progress.probing, progress.waiting = True, False
    progress.in_flight.clear()
    core.news = True


def on_lost(core: Core, peer: str) -> None:
    """What was in flight may be lost: probe from what is known to match."""
    progress = core.progress.get(peer)
    if progress is not None:
        _probe(core, progress, progress.match + 1)
        progress.sent = progress.offset


def own_log_durable(core: Core) -> None:
    """The disk has the log up to what it was at the last persist, unless that was cut since (see `cut`)."""
    while core.unsynced and core.unsynced[0][0] <= core.persisted:
        _, last, _ = core.unsynced.popleft()
        if last > core.durable:
            core.durable = last
            core.moved = True


def advance(core: Core) -> None:
    """Commits what a majority holds durably, if it is of this term (section 5.4.2)."""
    core.moved = False
    rules = core.rules
    matches = {peer: progress.match for peer, progress in core.progress.items()}
    matches[core.id] = rules.own_match(core.durable, core.log.last_index)
    index = rules.held_by(rules.quorum, core.halves, matches, core.id)
    if index > core.commit and rules.may_commit(core.log.term_at(index), core.term):
        core.commit = index
        core.news = True


def apply_entries(core: Core) -> None:
    """Applies what may be applied, in order, and answers the clients that wait for it."""
    last = core.log.last_index
    limit = core.rules.may_apply_to(core.commit, last)
    if limit > last:
        limit = last  # what is committed may not have come yet
    if core.applied >= limit:
        core.behind = False
        return
    log, state, machine, limits, waiters = core.log, core.state, core.machine, core.limits, core.waiters
    end = log.last_within(core.applied, min(limit, core.applied + limits.apply_entries), limits.apply_bytes)
    answered = state.data.response_bytes + MOST_ANSWERED
    for index in core.rules.to_apply(core.applied, end):
        entry = log.entry(index)
        answer = apply(machine, state, entry, index, limits.sessions)
        if index in waiters:
            for token, term in waiters.pop(index):
                del core.waiting_at[token]
                reply(core, token, answer if core.rules.same_entry(term, entry.term) else Overwritten())
        if state.data.response_bytes > answered:
            end = index
            break
    core.applied = end
    core.behind = end < limit


def broadcast(core: Core, now: int) -> None:
    """Sends each follower what is new for it: entries, the commit index, a round for waiting reads, or a heartbeat."""
    beat = now >= core.heartbeat_at
    if beat:
        core.heartbeat_at = now + core.limits.heartbeat
        core.round += snapshots.look_after(core, now)
    elif not core.news:
        return
    if core.limits.lease_drift and core.limits.sticky:
        _date_round(core, now, beat=beat)
    core.news = False
    last, limits = core.log.last_index, core.limits
    built: Built = {}
    for peer, progress in core.progress.items():
        more = True
        if progress.next <= core.log.base:
            # Heartbeats go on; what they ask it refuses, and the round of that counts.
            snapshots.send_parts(core, peer, progress, now)
            more = beat or progress.round_sent < core.round
        while more:
            more = False
            if progress.next <= core.log.base:
                message = _message(core, built, core.log.base + 1, 0)
            elif progress.probing and not progress.waiting:
                progress.waiting = True
                message = _message(core, built, progress.next, limits.entries_per_message)
            elif not progress.probing and progress.next <= last and len(progress.in_flight) < limits.window:
                message = _message(core, built, progress.next, limits.entries_per_message)
                progress.next += len(message.entries)
                progress.in_flight.append(progress.next - 1)
                more = progress.next <= last and len(progress.in_flight) < limits.window
            elif beat or progress.round_sent < core.round:
                message = _message(core, built, progress.next, 0)
            elif (
                progress.commit_told < core.commit and progress.commit_told < progress.next - 1 and not progress.probing
            ):
                message = _message(core, built, progress.next, 0, NO_ROUND)
            else:
                break
            if progress.lost:
                message = msgspec.structs.replace(message, lost=progress.lost)
            # The entries need no disk of ours, but the term in the message does: it is that of a durable candidacy.
            core.effects.append(Send(peer, message, core.vote_number))
            progress.commit_told = core.commit
            if message.round:
                progress.round_sent = message.round


def _date_round(core: Core, now: int, *, beat: bool) -> None:
    """Remembers when a round was first sent, which is now at the earliest. With leases each heartbeat is a round of its own."""
    core.round += beat
    if not core.rounds or core.rounds[-1][0] != core.round:
        if len(core.rounds) == MOST_ROUNDS:
            core.rounds.popleft()
        core.rounds.append((core.round, now))


def _message(core: Core, built: Built, first: int, most: int, round_: int | None = None) -> AppendEntries:
    """What tells of at most so many entries from index `first` on: the same message for all followers that are so far."""
    round_ = core.round if round_ is None else round_
    message = built.get((first, most, round_))
    if message is None:
        log = core.log
        entries = log.entries_from(first, most, core.limits.bytes_per_message) if most else ()
        before = log.last_term if first > log.last_index else log.term_at(first - 1) or 0
        message = AppendEntries(core.term, core.id, first - 1, before, entries, core.commit, round_, *identity(core))
        built[first, most, round_] = message
    return message

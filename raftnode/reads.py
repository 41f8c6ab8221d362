"""Linearizable reads by ReadIndex or by lease, at the leader and at followers (thesis 6.4).

A read waits for three things: an entry of the leader's own term is committed (so that the leader knows what is), a round
of heartbeats sent after the read arrived is acknowledged by a majority (so that there was no other leader), and the state machine
has caught up with the read's index.

**Leases** (`lease_drift`, off by default; thesis 6.4.1) replace the round. Each heartbeat is then a round of its own. After a quorum has
answered one, the leader reads without another for as long as all of that quorum withhold their votes, less the drift and a twentieth,
counted from when the round was *sent*. Each voter says in its answers how long that is: its own `election_min`, by its own clock, even if
it no longer knows the leader, and also after a restart, which forgets when it last heard from one and may change its options. A voter
without `lease_drift`, or of release 9a751d1, promises nothing and helps nobody to a lease. A leader that has told another node to stand
for election has no lease for the rest of its term, because that message may still arrive. Lease reads depend on clock drift: with clocks
beyond the bound, or on a machine that sleeps (its clock stops), an old leader can answer with a stale value.
"""

from __future__ import annotations

from .machine import PAGE_BYTES, execute_query, size_of
from .messages import NotLeader, Query, Read, ReadIndex, ReadIndexReply, Request, Scan, Unconfirmed
from .replica import LEADER, Core, ReadWait, promise, reply, send
from .rules import QUESTION, REFUSAL, reached

REFUSED = -1
SCANS_PER_STEP = 8
"""A page of a scan may take some milliseconds: after so many, or reads of as many bytes, the others wait for the next step, and
heartbeats go out between."""


# --- questions ------------------------------------------------------------------------------------------------------------


def ask(core: Core, requests: list[Request], now: int) -> None:
    """Takes in the reads that one step brought: they share one round, or one question to the leader."""
    fresh = []
    for request in requests:
        query = request.ask
        assert type(query) is Read or type(query) is Scan, "only reads come here"
        if query.stale:
            core.ready_reads.append((query.since if type(query) is Read else 0, request.token, query))
        elif not core.leader:
            reply(core, request.token, NotLeader(""))
        else:
            fresh.append((request.token, query))
    if not fresh:
        return
    if core.role == LEADER and _has_lease(core, now):
        core.ready_reads += [(_index(core), token, query) for token, query in fresh]
        return
    if core.role == LEADER:
        _new_round(core)
        index = _index(core)
        core.read_waits += [ReadWait(index, core.round, token, query) for token, query in fresh]
        return
    core.last_ticket += 1
    core.tickets[core.last_ticket] = fresh
    send(core, core.leader, ReadIndex(core.term, core.id, core.last_ticket), promise(core, QUESTION))


def on_question(core: Core, message: ReadIndex, now: int) -> None:
    """A follower asks for an index. The caller has seen to a higher term."""
    if core.role != LEADER or message.term != core.term:
        _refuse(core, message.follower, message.ticket)
        return
    if _has_lease(core, now):
        send(core, message.follower, ReadIndexReply(core.term, message.ticket, _index(core)), core.vote_number)
        return
    _new_round(core)
    core.read_waits.append(ReadWait(_index(core), core.round, follower=message.follower, ticket=message.ticket))


def on_index(core: Core, message: ReadIndexReply) -> None:
    """The leader's answer: the reads of that ticket may be answered once this node has applied up to the index."""
    asked = core.tickets.pop(message.ticket, [])
    if message.index == REFUSED:
        _unconfirmed(core, asked)
    else:
        core.ready_reads += [(message.index, token, query) for token, query in asked]


def _new_round(core: Core) -> None:
    """The reads of one step share a round that nobody was sent before they came."""
    if any(progress.round_sent == core.round for progress in core.progress.values()):
        core.round += 1
    core.news = True


def _has_lease(core: Core, now: int) -> bool:
    gives_way = core.told_to_stand or core.handover is not None
    return core.limits.lease_drift > 0 and core.rules.may_read_by_lease(now, core.lease_end, gives_way)


def renew_lease(core: Core, now: int) -> None:
    """A majority may have acknowledged a later round, and promised to withhold its votes for a while (thesis 6.4.1)."""
    rules, own, drift = core.rules, core.limits.election_min, core.limits.lease_drift
    while core.rounds:
        round_, sent_at = core.rounds[0]
        promised = {
            peer: rules.waits_for(progress.patience, own)
            for peer, progress in core.progress.items()
            if progress.round_acked >= round_
        }
        patience = reached(rules.quorum, core.halves, {**promised, core.id: own})
        if not patience:
            return
        core.rounds.popleft()
        core.lease_end = max(core.lease_end, rules.lease_end(rules.lease_start(sent_at, now), patience, drift))


def _index(core: Core) -> int:
    return core.rules.read_index(core.commit, core.first_of_term)


# --- answers --------------------------------------------------------------------------------------------------------------


def settle(core: Core) -> None:
    """Answers every read that is confirmed and whose index is applied, but not too much in one step."""
    if core.read_waits:
        rounds = {peer: progress.round_acked for peer, progress in core.progress.items()}
        rounds[core.id] = core.round
        core.read_waits = [wait for wait in core.read_waits if not _confirmed(core, wait, rounds)]
    if core.ready_reads:
        late, room = [], SCANS_PER_STEP * PAGE_BYTES
        for index, token, query in core.ready_reads:
            if room <= 0 or not core.rules.read_ready(core.applied, index):
                late.append((index, token, query))
                continue
            answer = execute_query(core.state.data, query, core.applied)  # its index says up to where
            reply(core, token, answer)
            room -= PAGE_BYTES if type(query) is Scan else size_of(answer.value)
        core.ready_reads = late
        core.behind = core.behind or (room <= 0 and bool(late))


def _confirmed(core: Core, wait: ReadWait, rounds: dict[str, int]) -> bool:
    """Whether the round of a read has confirmed it: it only waits for its index then, here or at the follower that has it."""
    if not core.rules.read_confirmed(core.rules.quorum, core.halves, rounds, wait.round):
        return False
    if wait.query is None:
        send(core, wait.follower, ReadIndexReply(core.term, wait.ticket, wait.index), core.vote_number)
    else:
        core.ready_reads.append((wait.index, wait.token, wait.query))
    return True


# --- what ends a wait ---------------------------------------------------------------------------------------------------


def forget(core: Core, tokens: tuple[int, ...]) -> None:
    """Nobody waits behind these tokens any more."""
    gone = set(tokens)
    core.read_waits = [wait for wait in core.read_waits if wait.token not in gone or wait.follower]
    core.ready_reads = [wait for wait in core.ready_reads if wait[1] not in gone]
    for ticket, asked in list(core.tickets.items()):
        left = [each for each in asked if each[0] not in gone]
        if left:
            core.tickets[ticket] = left
        else:
            del core.tickets[ticket]


def leave_office(core: Core) -> None:
    """A leader that is none any more confirms nothing; a read did nothing, so saying no is safe."""
    for wait in core.read_waits:
        if wait.follower:
            _refuse(core, wait.follower, wait.ticket)
        else:
            reply(core, wait.token, Unconfirmed())
    core.read_waits = []


def leader_lost(core: Core) -> None:
    """Questions to a leader that is gone will not be answered: say so at once instead of letting clients wait."""
    for asked in core.tickets.values():
        _unconfirmed(core, asked)
    core.tickets = {}


def _refuse(core: Core, follower: str, ticket: int) -> None:
    send(core, follower, ReadIndexReply(core.term, ticket, REFUSED), promise(core, REFUSAL))


def _unconfirmed(core: Core, asked: list[tuple[int, Query]]) -> None:
    for token, _ in asked:
        reply(core, token, Unconfirmed())

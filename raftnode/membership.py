"""Membership changes: joint consensus for every change, with new members as learners first (thesis 4.2, 4.3).

Each step of a change is a log entry. Nodes that are new and will vote become learners; when they have caught up, C_old,new is
appended; when that is committed, C_new is. The leader at that time continues the change. A leader that is not in C_new leads without
counting itself, and resigns when C_new is committed (thesis 4.2.2). There is no shortcut for single servers: one algorithm that is
always right needs no conditions.

A configuration applies as soon as it is in the log, committed or not. Every quorum is counted by `reached` in `rules.py`, over both
halves if the configuration is joint. A node handles messages from non-members too, because its own log may be the older one;
only the receiver decides what a message counts for. A node that is being removed keeps standing for election until it knows
that the change is committed: it may be needed until then.
"""

from __future__ import annotations

from . import configuration as shapes
from .messages import Change, Configuration, Entry, Identity, NotLeader, Request, Unchanged
from .replica import LEADER, Catching, Changing, Core, append, emit_note, reply, take_up

ROUNDS = 10
"""A node that has not caught up after so many rounds is too slow, and would be a hindrance as a voter (thesis 4.2.1)."""


# --- what is asked for --------------------------------------------------------------------------------------------------------


def propose(core: Core, request: Request, change: Change, now: int) -> None:
    """Begins a change, or says at once why not."""
    if core.role != LEADER:
        reply(core, request.token, NotLeader(core.leader))
        return
    present = core.configuration
    under_way = core.changing is not None or bool(present.old)
    if core.handover is not None:
        refuse(core, request.token, "transfer-under-way")
        return
    code = core.rules.change_refused(core.commit, core.first_of_term, core.configured_at, under_way)
    target = shapes.target_configuration(present, change)
    if code or isinstance(target, str):
        refuse(core, request.token, code or str(target))
        return
    if set(target.voters) == set(present.voters):
        _append(core, target)  # quorums are what they were: one step is enough
        _answer_at_end(core, request.token)
        return
    fresh = [voter for voter in target.voters if voter not in present.voters]
    core.changing = Changing(target, request.token, {voter: Catching(core.log.last_index, now, now) for voter in fresh})
    if not fresh:
        _join(core, core.changing)
    elif any(voter not in present.learners for voter in fresh):
        _append(core, shapes.with_learners(present, target))
        for catching in core.changing.catching.values():
            catching.end = core.log.last_index


def refuse(core: Core, token: int, code: str, *, definite: bool = True) -> None:
    """Says that a change is not made, if anybody still waits for it."""
    emit_note(core, "change-refused", term=core.term, why=code)
    if token:
        reply(core, token, Unchanged(code, definite))


def forget(core: Core, tokens: tuple[int, ...]) -> None:
    """Nobody waits for the change any more; it goes on."""
    if core.changing is not None and core.changing.token in tokens:
        core.changing.token = 0


def leave_office(core: Core) -> None:
    """A leader that is none any more: what has become of the change only the next one can say, if C_old,new is in a log."""
    changing, core.changing = core.changing, None
    if changing is not None:
        refuse(core, changing.token, "leader-changed", definite=not changing.joined)


# --- how it goes on ------------------------------------------------------------------------------------------------------------


def go_on(core: Core, now: int) -> None:
    """Takes the next step of a change, if its time has come. The caller has seen that this node leads."""
    if core.configured_at > core.commit or core.handover is not None:
        return  # the next leader goes on with it: until there is one nothing enters the log (thesis 3.10)
    if core.changing is not None and not core.changing.joined:
        _catch_up(core, core.changing, now)
    elif core.commit < core.first_of_term:
        return  # what is committed of the log that this leader took over it does not know yet
    elif core.configuration.old:
        _append(core, shapes.new(core.configuration))  # C_old,new is committed (thesis 4.3)
        if core.changing is not None:
            _answer_at_end(core, core.changing.token)
            core.changing = None
    elif core.unnamed:
        _name(core)


def _catch_up(core: Core, changing: Changing, now: int) -> None:
    """Rounds of replication to the new voters; once each had a short one, C_old,new begins (thesis 4.2.1)."""
    for voter, catching in changing.catching.items():
        progress = core.progress.get(voter)
        if progress is None or catching.caught_up:
            continue
        if progress.contact > catching.heard_at:
            catching.heard_at = progress.contact
        if progress.match >= catching.end:
            catching.caught_up = core.rules.caught_up(catching.began, now, core.limits.election_min)
            catching.end, catching.began, catching.rounds = core.log.last_index, now, catching.rounds + 1
        if not catching.caught_up and (catching.rounds >= ROUNDS or now - catching.heard_at > core.limits.catch_up):
            core.changing = None
            refuse(core, changing.token, "not-caught-up")
            return
    if all(catching.caught_up for catching in changing.catching.values()):
        _join(core, changing)


def _join(core: Core, changing: Changing) -> None:
    """Appends C_old,new. It names whoever is new, so that nobody else can vote under that name."""
    changing.joined = True
    told = {voter: core.progress[voter].incarnation for voter in changing.catching}
    known = {voter: incarnation for voter, incarnation in told.items() if incarnation}
    _append(core, shapes.named(shapes.enter_joint(core.configuration, changing.target), known))


def _name(core: Core) -> None:
    """Writes down which incarnations the voters are, as far as they have told: nobody else is to pass for them later.

    The settings of the cluster come with that, once: the options of whoever leads it first.
    """
    told = {peer: progress.incarnation for peer, progress in core.progress.items() if progress.incarnation}
    if core.incarnation:
        settings = {shapes.ORIGIN: core.incarnation, shapes.SESSIONS: core.limits.sessions}
        told |= {core.id: core.incarnation, **settings, **shapes.settled(core.known, ())}
    known = shapes.incarnations(core.configuration)
    names = (*core.configuration.voters, *shapes.SETTINGS)
    fresh = {name: told[name] for name in names if name in told and name not in known}
    core.unnamed = False  # until somebody tells more
    if fresh:
        _append(core, shapes.named(core.configuration, fresh))


def _append(core: Core, configuration: Configuration) -> None:
    append(core, (Entry(core.term, configuration),))


def _answer_at_end(core: Core, token: int) -> None:
    """The client is answered once the entry at the log's end is applied."""
    if token:
        index = core.log.last_index
        core.waiters.setdefault(index, []).append((token, core.term))
        core.waiting_at[token] = index


def with_room(core: Core, request: Request) -> Request:
    """A request for a session says how many there may be: every replica is to do the same about those that are too many.

    It has the place of a session's name and sequence, of which this request has none, so that nodes of release 9a751d1 can read it.
    """
    most = core.known.get(shapes.SESSIONS, core.limits.sessions)
    return Request(request.token, request.ask, Identity("", most)) if core.incarnation else request


# --- what is over -----------------------------------------------------------------------------------------------------------------


def settle(core: Core) -> bool:
    """What a committed configuration leaves behind is forgotten; whether a leader that is not in it has to resign."""
    configurations = core.configurations
    # A snapshot has to name the one in force at what is applied; and a wrong node may apply what is not committed.
    behind = min(core.applied, core.commit)
    while len(configurations) > 1 and configurations[1][0] <= behind:
        del configurations[0]
    take_up(core)
    return core.role == LEADER and core.rules.retires(core.id, core.configuration, core.configured_at, core.commit)

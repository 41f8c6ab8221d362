"""Implements membership changes by joint consensus; new voters first catch up as learners.

Each step of a change is a log entry, which takes effect as soon as it is in the log:

1. The leader adds the future voters as learners.
2. When they have caught up, the leader appends the joint configuration C_old,new.
3. When C_old,new is committed, the leader (possibly a new one) appends C_new.

Adding or removing a single voter takes the same steps, so there is only one algorithm to get right.

A leader that is being removed steps down only once C_new is committed, and does not count towards the majority of C_new
(Raft thesis, section 4.2.2).

Until a node knows that its removal is committed, it may start elections. The cluster may still need that node as
leader.

A node also handles messages from nodes outside its configuration, because its own log may be out of date.

See the Raft thesis, sections 4.2, 4.3.
"""

from __future__ import annotations

from . import configuration as config
from .messages import Change, Configuration, Entry, Identity, NotLeader, Request, Unchanged
from .replica import (
    LEADER,
    CatchUp,
    Core,
    MembershipChange,
    activate_configuration,
    append_to_log,
    emit_protocol_event,
    reply_to_request,
)

MAX_CATCH_UP_ROUNDS = 10
"""The maximum number of replication rounds in which a new node must catch up with the leader's log.

A node that needs more rounds is too slow, and would delay commits if it became a voter (Raft thesis, section 4.2.1).
"""


# --- client requests --------------------------------------------------------------------------------------------------


def propose_membership_change(core: Core, request: Request, change: Change, now: int) -> None:
    """Starts a membership change, or rejects it immediately."""
    if core.role != LEADER:
        reply_to_request(core, request.token, NotLeader(core.leader))
        return
    if core.handover is not None:
        _reject_change(core, request.token, "transfer-under-way")
        return
    current = core.configuration
    in_progress = core.changing is not None or bool(current.old)
    rejection = core.rules.membership_change_error(core.commit, core.first_of_term, core.configured_at, in_progress)
    if rejection is not None:
        _reject_change(core, request.token, rejection)
        return
    target = config.build_target_configuration(current, change)
    if isinstance(target, str):
        _reject_change(core, request.token, target)
        return
    if set(target.voters) == set(current.voters):
        _append_configuration(core, target)  # The voters stay the same, so no joint configuration is needed.
        _reply_when_applied(core, request.token)
        return
    new_voters = {
        voter: CatchUp(core.log.last_index, now, now) for voter in target.voters if voter not in current.voters
    }
    core.changing = MembershipChange(target, request.token, new_voters)
    if not new_voters:
        _enter_joint(core, core.changing)
    elif any(voter not in current.learners for voter in new_voters):
        _append_configuration(core, config.add_learners(current, target))
        for catch_up in new_voters.values():
            catch_up.end_index = core.log.last_index


def _reject_change(core: Core, token: int, code: str, *, definite: bool = True) -> None:
    """Logs that a membership change was rejected or aborted, and replies to the client if it is still waiting."""
    emit_protocol_event(core, "change-refused", term=core.term, why=code)
    if token:
        reply_to_request(core, token, Unchanged(code, definite))


def drop_cancelled_requests(core: Core, tokens: tuple[int, ...]) -> None:
    """Stops tracking the client of a membership change if its request was cancelled. The change itself continues."""
    if core.changing is not None and core.changing.token in tokens:
        core.changing.token = 0


def on_step_down(core: Core) -> None:
    """Abandons the membership change in progress when the leader steps down.

    If the joint configuration was already appended, the next leader may still complete the change. The client is then
    told that the outcome is unknown.
    """
    change = core.changing
    if change is not None:
        core.changing = None
        _reject_change(core, change.token, "leader-changed", definite=not change.entered_joint)


def add_session_limit_to_request(core: Core, request: Request) -> Request:
    """Adds the cluster's maximum number of client sessions to a request that opens a session.

    The limit thus ends up in the log, and all replicas enforce the same one. The limit gets no field of its own,
    because nodes of release 0.1.0 could not decode a new field. It goes into the sequence number
    field, which this kind of request does not use.
    """
    if not core.incarnation:
        return request
    limit = core.known.get(config.SESSIONS, core.limits.sessions)
    return Request(request.token, request.ask, Identity("", limit))


# --- the steps of a change --------------------------------------------------------------------------------------------


def advance_membership_change(core: Core, now: int) -> None:
    """Takes the next step of a membership change if one is due. Only a leader may call this."""
    if core.configured_at > core.commit:
        return
    if core.handover is not None:
        # The log must not grow during a leadership transfer (Raft thesis, section 3.10), so the membership change must
        # wait.
        return
    if core.changing is not None and not core.changing.entered_joint:
        _advance_catch_up(core, core.changing, now)
    elif core.commit < core.first_of_term:
        return  # A new leader does not know the true commit index until it has committed an entry of its own term.
    elif core.configuration.old:
        # The joint configuration C_old,new is committed, so C_new can follow (Raft thesis, section 4.3).
        _append_configuration(core, config.build_final_configuration(core.configuration))
        if core.changing is not None:
            _reply_when_applied(core, core.changing.token)
            core.changing = None
    elif core.has_unrecorded_ids:
        _record_incarnations(core)


def _advance_catch_up(core: Core, change: MembershipChange, now: int) -> None:
    """Tracks how far the new voters have caught up. Once all are ready, appends the joint configuration.

    A new voter catches up in rounds (Raft thesis, section 4.2.1). In each round, it fetches the entries that it lacked
    when the round began. It is ready once a round takes less than an election timeout. The membership change is aborted
    if a new voter needs too many rounds or stops responding.
    """
    for voter, catch_up in change.new_voters.items():
        progress = core.progress.get(voter)
        if progress is None or catch_up.is_learner_caught_up:
            continue
        if progress.contact_at > catch_up.contact_at:
            catch_up.contact_at = progress.contact_at
        if progress.match >= catch_up.end_index:
            catch_up.is_learner_caught_up = core.rules.is_learner_caught_up(
                catch_up.round_started_at, now, core.limits.election_min
            )
            catch_up.end_index = core.log.last_index
            catch_up.round_started_at = now
            catch_up.completed_rounds += 1
        is_too_slow = catch_up.completed_rounds >= MAX_CATCH_UP_ROUNDS
        is_unresponsive = now - catch_up.contact_at > core.limits.catch_up
        if not catch_up.is_learner_caught_up and (is_too_slow or is_unresponsive):
            core.changing = None
            _reject_change(core, change.token, "not-caught-up")
            return
    if all(catch_up.is_learner_caught_up for catch_up in change.new_voters.values()):
        _enter_joint(core, change)


def _enter_joint(core: Core, change: MembershipChange) -> None:
    """Appends the joint configuration C_old,new to the log.

    The entry also records the id of each new voter's data directory. If such a voter later comes back with an empty
    disk, its id no longer matches, and the cluster does not count its votes.
    """
    change.entered_joint = True
    reported = {}
    for voter in change.new_voters:
        incarnation = core.progress[voter].incarnation
        if incarnation:
            reported[voter] = incarnation
    joint = config.build_joint_configuration(core.configuration, change.target)
    _append_configuration(core, config.add_data_directory_ids(joint, reported))


def _record_incarnations(core: Core) -> None:
    """Writes the id of each voter's data directory to the log, so that a voter with a wiped disk can be recognized.

    Also writes the cluster id and the session limit if they are missing. In a new cluster, the first leader chooses
    both.
    """
    reported = {peer: progress.incarnation for peer, progress in core.progress.items() if progress.incarnation}
    if core.incarnation:
        reported[core.id] = core.incarnation
        reported[config.ORIGIN] = core.incarnation
        reported[config.SESSIONS] = core.limits.sessions
        # Settings that the cluster has already recorded override this node's command-line options.
        reported |= config.get_latest_cluster_settings(core.known, ())
    recorded = config.get_directory_ids_and_settings(core.configuration)
    names = (*core.configuration.voters, *config.SETTINGS)
    unrecorded = {name: reported[name] for name in names if name in reported and name not in recorded}
    # Clear the flag that triggers this function, because all missing ids are appended to the log just below.
    core.has_unrecorded_ids = False
    if unrecorded:
        _append_configuration(core, config.add_data_directory_ids(core.configuration, unrecorded))


def _append_configuration(core: Core, configuration: Configuration) -> None:
    append_to_log(core, (Entry(core.term, configuration),))


def _reply_when_applied(core: Core, token: int) -> None:
    """Arranges for a client to get its reply once the entry that was just appended to the log is applied.

    `token` is the id of the client's request, or 0 if no client is waiting.
    """
    if token:
        index = core.log.last_index
        core.waiters.setdefault(index, []).append((token, core.term))
        core.waiting_at[token] = index


def drop_superseded_configurations(core: Core) -> None:
    """Forgets old cluster configurations once a newer one is committed and applied."""
    configurations = core.configurations
    # A snapshot must store the configuration that was in effect at the last applied entry. So keep each configuration
    # until the next one is applied. Check that the next one is committed too, because a deliberately buggy node may
    # apply uncommitted entries.
    bound = min(core.applied, core.commit)
    while len(configurations) > 1 and configurations[1][0] <= bound:
        del configurations[0]
    activate_configuration(core)

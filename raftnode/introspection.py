"""What a node reports about itself: its status, whether it can serve, its log, and its metrics.

Everything here is read only. What the server alone knows comes in a `View`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias

import msgspec

from . import bodies
from .bodies import BODY_TYPE_BY_COMMAND
from .configuration import everyone
from .elections import last_quorum_contact
from .messages import Batch, Command, Configuration, Member, Operation, Txn
from .metrics import MetricSample, samples_by_label
from .replica import CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE, Core

DiskState: TypeAlias = Literal["ok", "slow", "failed"]
MAX_CONFIRMED_READ_AGE_NS = 3_000_000_000
"""A node that could not read for so long is not ready."""
MAX_LOG_PAGE_BYTES = 1024 * 1024
"""Of entries in a page of the log, as they are on disk; one entry always goes."""


@dataclass(frozen=True, slots=True)
class NodeStateView:
    """A node at one moment."""

    core: Core
    now: int  # ns, by the clock of the core
    build: str
    pid: int
    disk: DiskState
    disk_error: str = ""
    since_confirmed_read_ns: int = 0  # ns since the node last read something of its own as a client would


def get_status(view: NodeStateView) -> bodies.Status:
    core, now = view.core, view.now
    leads = core.role == LEADER
    return bodies.Status(
        id=core.id,
        role=core.role,
        term=core.term,
        leader=core.leader,
        commit=core.commit,
        applied=core.applied,
        last=core.log.last_index,
        persisted=core.persisted,
        members=everyone(core.configuration),
        build=view.build,
        pid=view.pid,
        leader_since_ms=(now - core.leader_since) // 1_000_000 if leads else None,
        last_quorum_ms=(now - last_quorum_contact(core, now)[0]) // 1_000_000 if leads else None,
        snapshot=core.snapshot.last.index if core.snapshot is not None else 0,
        first=core.log.base + 1,
        disk=view.disk,
        disk_error=view.disk_error,
        incarnation=_named(core.incarnation),
        ignored=_ignored(core),
        problems=tuple(core.problems.values()),
    )


def _ignored(core: Core) -> tuple[str, ...]:
    """Members that have come back under their id without their disk, as far as this node has heard them."""
    return tuple(sorted(peer for peer, told in core.ignored_peers.items() if core.known.get(peer, told) != told))


def get_health(view: NodeStateView) -> bodies.Health:
    return bodies.Health(view.core.id, view.disk)


def get_readiness(view: NodeStateView) -> bodies.Readiness:
    """A node serves clients while it gets reads confirmed, has applied what it knows to be committed, and its disk keeps up."""
    core = view.core
    reasons = [core.problems[core.id]] if core.removed_at else []
    if not core.leader:
        reasons.append("no leader is known")
    if core.role == LEADER and core.commit < core.first_of_term:
        reasons.append(f"nothing of term {core.term} is committed yet")
    if core.behind and core.applied < core.commit:
        reasons.append(f"applied up to {core.applied}, committed up to {core.commit}")
    if view.since_confirmed_read_ns > MAX_CONFIRMED_READ_AGE_NS and not reasons:
        reasons.append("no read was confirmed in the last seconds")
    if view.disk != "ok":
        reasons.append(f"the disk is {view.disk}")
    return bodies.Readiness(not reasons, tuple(reasons))


def get_members(core: Core, clients: Mapping[str, str]) -> bodies.Members:
    """The configuration in force. `clients`: node id to the URL that a redirect names."""
    now = core.configuration
    known = {member.id: member for member in now.members}
    found = []
    for id_ in everyone(now):
        member = known.get(id_, Member(id_))
        named = _named(member.incarnation)
        client = member.client or clients.get(id_, "")
        found.append(bodies.MemberFound(id_, id_ in now.voters, id_ in now.old, member.peer, client, named))
    return bodies.Members(tuple(found), bool(now.old), core.configured_at, core.configured_at <= core.commit)


def _named(incarnation: int) -> str:
    return f"{incarnation:016x}" if incarnation else ""


# --- the log ----------------------------------------------------------------------------------------------------------------


def get_log_page(core: Core, first: int, most: int) -> bodies.LogPage:
    """At most so many entries from index `first` on; 0: those at the end of the log."""
    log = core.log
    first = max(first or log.last_index - most + 1, log.base + 1)
    entries = log.entries_from(first, most, MAX_LOG_PAGE_BYTES) if first <= log.last_index else ()
    following = first + len(entries)
    return bodies.LogPage(
        first=log.base + 1,
        last=log.last_index,
        commit=core.commit,
        applied=core.applied,
        durable=min(core.durable, log.last_index),
        entries=tuple(
            bodies.LogEntry(
                index=index,
                term=entry.term,
                committed=index <= core.commit,
                applied=index <= core.applied,
                digest=log.digest_at(index),
                command=_shown(entry.command),
                session=entry.identity.session if entry.identity is not None else None,
                sequence=entry.identity.sequence if entry.identity is not None else None,
            )
            for index, entry in enumerate(entries, first)
        ),
        next=following if following <= log.last_index else None,
    )


def _shown(command: Command | Operation) -> Any:
    """A command as the API writes it."""
    match command:
        case Configuration(voters, old, learners):
            return bodies.MembersOp(voters, old, learners)
        case Batch(operations):
            return bodies.BatchOp(tuple(_shown(each) for each in operations))
        case Txn(compares, then, otherwise):
            conditions = tuple(bodies.Condition(*msgspec.structs.astuple(one)) for one in compares)
            branches = (tuple(_shown(each) for each in branch) for branch in (then, otherwise))
            return bodies.TxnOp(conditions, *branches)
        case _:
            return BODY_TYPE_BY_COMMAND[type(command)](*msgspec.structs.astuple(command))


# --- figures ----------------------------------------------------------------------------------------------------------------


def collect_core_metrics(core: Core) -> list[MetricSample]:
    """The metrics that are read off the core."""
    now, log, state, following = core.configuration, core.log, core.state, core.progress
    roles = {role: int(core.role == role) for role in (FOLLOWER, PRE_CANDIDATE, CANDIDATE, LEADER)}
    snapshot, size = (core.snapshot.last.index, core.snapshot.size) if core.snapshot is not None else (0, 0)
    receiving = sum(progress.snapshot is not None for progress in following.values())
    votes = {"voter": len(now.voters), "old-voter": len(now.old), "learner": len(now.learners)}
    reads = len(core.read_waits) + len(core.ready_reads) + sum(map(len, core.tickets.values()))
    matches = {peer: progress.match for peer, progress in following.items()}
    in_flight = {peer: len(progress.in_flight) for peer, progress in following.items()}
    return [
        MetricSample("term", "The node's current term.", core.term),
        *samples_by_label("role", "1 for the role the node has.", "role", roles),
        MetricSample("leader_known", "Whether the node knows who leads.", int(core.leader != "")),
        MetricSample("commit_index", "The highest index known to be committed.", core.commit),
        MetricSample("applied_index", "The highest index applied to the state machine.", core.applied),
        MetricSample("last_index", "The last index of the log.", log.last_index),
        MetricSample("durable_index", "The last index that is on this node's disk.", min(core.durable, log.last_index)),
        MetricSample(
            "first_index", "The first index of the log; a snapshot replaces what was before it.", log.base + 1
        ),
        MetricSample("log_bytes", "Size of the log's entries.", log.bytes_after(log.base)),
        MetricSample("snapshot_index", "The last index in the newest durable snapshot.", snapshot),
        MetricSample("snapshot_bytes", "The size of that snapshot.", size),
        MetricSample(
            "snapshot_under_way",
            "1 while a snapshot is being written.",
            int(bool(core.saving_index or core.storing_snapshot_id)),
        ),
        MetricSample("snapshot_receivers", "Followers that are receiving a snapshot from this leader.", receiving),
        MetricSample(
            "uncommitted_bytes", "Size of the entries not known to be committed.", log.bytes_after(core.commit)
        ),
        MetricSample("keys", "Keys in the store.", len(state.data)),
        MetricSample("sessions", "Open sessions of clients.", len(state.sessions)),
        MetricSample(
            "sessions_kept_bytes",
            "Size of the answers that sessions keep for repeated requests.",
            state.cached_answer_bytes,
        ),
        MetricSample("problems", "Problems that need an operator; /status describes them.", len(core.problems)),
        *samples_by_label("members", "Members of the current configuration.", "vote", votes),
        MetricSample("configuration_index", "The index of its entry in the log.", core.configured_at),
        MetricSample(
            "ignored_nodes", "Members that lost their disk and came back with the same id.", len(_ignored(core))
        ),
        MetricSample("reads_waiting", "Reads that wait for heartbeats, entries, or the leader.", reads),
        *samples_by_label("peer_match_index", "The last index on the follower's disk.", "peer", matches),
        *samples_by_label(
            "peer_in_flight", "Messages with entries that the follower has not acknowledged.", "peer", in_flight
        ),
    ]

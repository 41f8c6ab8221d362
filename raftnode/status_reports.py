"""Builds a node's reports about itself: its status, health, readiness, members, log and metrics.

These functions only read the node's state. `NodeStateView` gives them the Raft state, along with facts that only the
server knows, such as the condition of the disk.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias

import msgspec

from . import bodies
from .bodies import BODY_TYPE_BY_COMMAND
from .configuration import everyone
from .elections import get_last_quorum_and_disk_contact
from .messages import Batch, Command, Configuration, Entry, Member, Operation, Txn
from .metrics import MetricSample, build_labeled_metric_samples
from .replica import CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE, Core

DiskState: TypeAlias = Literal["ok", "slow", "failed"]
NS_PER_MS = 1_000_000
MAX_CONFIRMED_READ_AGE_NS = 3_000_000_000
"""A node is not ready if its readiness probe has not succeeded for this long."""
MAX_LOG_PAGE_BYTES = 1024 * 1024
"""The limit on the encoded size of the entries in a page of the log. A page may exceed it if it has only one entry."""


@dataclass(frozen=True, slots=True)
class NodeStateView:
    """The state of a node at one point in time."""

    core: Core
    now_ns: int  # the current time, on the same clock as the timestamps in the Raft state
    build: str
    pid: int
    disk: DiskState
    disk_error: str | None = None
    since_confirmed_read_ns: int = 0  # the time since the readiness probe last succeeded


def get_status(view: NodeStateView) -> bodies.Status:
    core = view.core
    leader_since_ms = None
    last_quorum_ms = None
    if core.role == LEADER:
        quorum_contact_ns = get_last_quorum_and_disk_contact(core, view.now_ns)[0]
        leader_since_ms = (view.now_ns - core.leader_since) // NS_PER_MS
        last_quorum_ms = (view.now_ns - quorum_contact_ns) // NS_PER_MS
    snapshot_index, _ = _get_snapshot_index_and_size(core)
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
        leader_since_ms=leader_since_ms,
        last_quorum_ms=last_quorum_ms,
        snapshot=snapshot_index,
        first=core.log.base + 1,
        disk=view.disk,
        disk_error=view.disk_error or "",
        incarnation=_format_incarnation(core.incarnation),
        ignored=_find_ignored_members(core),
        problems=tuple(core.problems.values()),
    )


def _get_snapshot_index_and_size(core: Core) -> tuple[int, int]:
    if core.snapshot is None:
        return 0, 0
    return core.snapshot.last.index, core.snapshot.size


def _find_ignored_members(core: Core) -> tuple[str, ...]:
    """Returns the members whose messages are ignored because they lost their disk and came back with the same id."""
    ignored = []
    for peer, incarnation in core.ignored_peers.items():
        if peer in core.known and core.known[peer] != incarnation:
            ignored.append(peer)
    return tuple(sorted(ignored))


def get_health(view: NodeStateView) -> bodies.Health:
    return bodies.Health(view.core.id, view.disk)


def get_readiness(view: NodeStateView) -> bodies.Readiness:
    """Checks whether the node can serve clients, and gives the reasons if it cannot.

    A node is ready if a recent linearizable read succeeded, it has applied the committed log, and its disk keeps up.
    """
    core = view.core
    reasons = []
    if core.removed_at:
        reasons.append(core.problems[core.id])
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


def get_members(core: Core, client_urls: Mapping[str, str]) -> bodies.Members:
    """Returns the cluster's current members. A client URL missing from the configuration comes from `client_urls`."""
    configuration = core.configuration
    details = {member.id: member for member in configuration.members}
    members = []
    for node_id in everyone(configuration):
        member = details.get(node_id, Member(node_id))
        members.append(
            bodies.MemberFound(
                id=node_id,
                vote=node_id in configuration.voters,
                old_vote=node_id in configuration.old,
                peer=member.peer,
                client=member.client or client_urls.get(node_id, ""),
                incarnation=_format_incarnation(member.incarnation),
            )
        )
    return bodies.Members(
        members=tuple(members),
        joint=bool(configuration.old),
        index=core.configured_at,
        committed=core.configured_at <= core.commit,
    )


def _format_incarnation(incarnation: int) -> str:
    if not incarnation:
        return ""
    return f"{incarnation:016x}"


# --- The log ----------------------------------------------------------------------------------------------------------


def get_log_page(core: Core, first: int, limit: int) -> bodies.LogPage:
    """Returns up to `limit` log entries starting at index `first`, or the most recent entries if `first` is 0."""
    log = core.log
    if first == 0:
        first = log.last_index - limit + 1
    first = max(first, log.base + 1)
    entries = []
    if first <= log.last_index:
        for index, entry in enumerate(log.entries_from(first, limit, MAX_LOG_PAGE_BYTES), first):
            entries.append(_to_api_log_entry(core, index, entry))
    next_index = None
    if first + len(entries) <= log.last_index:
        next_index = first + len(entries)
    return bodies.LogPage(
        first=log.base + 1,
        last=log.last_index,
        commit=core.commit,
        applied=core.applied,
        durable=min(core.durable, log.last_index),
        entries=tuple(entries),
        next=next_index,
    )


def _to_api_log_entry(core: Core, index: int, entry: Entry) -> bodies.LogEntry:
    session = None
    sequence = None
    if entry.identity is not None:
        session = entry.identity.session
        sequence = entry.identity.sequence
    return bodies.LogEntry(
        index=index,
        term=entry.term,
        committed=index <= core.commit,
        applied=index <= core.applied,
        digest=core.log.digest_at(index),
        command=_to_api_command(entry.command),
        session=session,
        sequence=sequence,
    )


def _to_api_command(command: Command | Operation) -> Any:
    """Converts a command from its type in the log to its type in the HTTP API."""
    match command:
        case Configuration(voters, old, learners):
            return bodies.MembersOp(voters, old, learners)
        case Batch(operations):
            return bodies.BatchOp(tuple(_to_api_command(operation) for operation in operations))
        case Txn(compares, then, otherwise):
            conditions = tuple(bodies.Condition(*msgspec.structs.astuple(compare)) for compare in compares)
            return bodies.TxnOp(conditions, tuple(map(_to_api_command, then)), tuple(map(_to_api_command, otherwise)))
        case _:
            return BODY_TYPE_BY_COMMAND[type(command)](*msgspec.structs.astuple(command))


# --- Metrics ----------------------------------------------------------------------------------------------------------


def collect_core_metrics(core: Core) -> list[MetricSample]:
    """Returns the metrics that describe the node's Raft state."""
    configuration = core.configuration
    log = core.log
    state = core.state
    roles = {role: int(core.role == role) for role in (FOLLOWER, PRE_CANDIDATE, CANDIDATE, LEADER)}
    snapshot_index, snapshot_bytes = _get_snapshot_index_and_size(core)
    snapshot_receivers = sum(progress.snapshot is not None for progress in core.progress.values())
    member_counts = {
        "voter": len(configuration.voters),
        "old-voter": len(configuration.old),
        "learner": len(configuration.learners),
    }
    waiting_reads = len(core.read_waits) + len(core.ready_reads) + sum(map(len, core.tickets.values()))
    match_indexes = {peer: progress.match for peer, progress in core.progress.items()}
    in_flight = {peer: len(progress.in_flight) for peer, progress in core.progress.items()}
    return [
        MetricSample("term", "The node's current term.", core.term),
        *build_labeled_metric_samples("role", "1 for the role the node has.", "role", roles),
        MetricSample("leader_known", "Whether the node knows a leader.", int(core.leader != "")),
        MetricSample("commit_index", "The highest index known to be committed.", core.commit),
        MetricSample("applied_index", "The highest index applied to the state machine.", core.applied),
        MetricSample("last_index", "The last index of the log.", log.last_index),
        MetricSample("durable_index", "The last index that is on this node's disk.", min(core.durable, log.last_index)),
        MetricSample(
            "first_index", "The first index of the log; a snapshot replaces what was before it.", log.base + 1
        ),
        MetricSample("log_bytes", "Size of the log's entries.", log.bytes_after(log.base)),
        MetricSample("snapshot_index", "The last index in the newest durable snapshot.", snapshot_index),
        MetricSample("snapshot_bytes", "The size of that snapshot.", snapshot_bytes),
        MetricSample(
            "snapshot_under_way",
            "1 while a snapshot is being written.",
            int(bool(core.saving_index or core.storing_snapshot_id)),
        ),
        MetricSample(
            "snapshot_receivers", "Followers that are receiving a snapshot from this leader.", snapshot_receivers
        ),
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
        *build_labeled_metric_samples("members", "Members of the current configuration.", "vote", member_counts),
        MetricSample("configuration_index", "The index of its entry in the log.", core.configured_at),
        MetricSample(
            "ignored_nodes",
            "Members that lost their disk and came back with the same id.",
            len(_find_ignored_members(core)),
        ),
        MetricSample("reads_waiting", "Reads that wait for heartbeats, entries, or the leader.", waiting_reads),
        *build_labeled_metric_samples(
            "peer_match_index", "The last index on the follower's disk.", "peer", match_indexes
        ),
        *build_labeled_metric_samples(
            "peer_in_flight", "Messages with entries that the follower has not acknowledged.", "peer", in_flight
        ),
    ]

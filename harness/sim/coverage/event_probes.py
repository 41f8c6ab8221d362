"""Measures test coverage by counting rare situations in the nodes' events, such as elections and commits.

Each function runs after the node has finished handling the input that caused the event.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.sim.coverage.tracked_cluster_state import TrackedCluster, TrackedNode
from splitbrain.raftnode.replica import CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE, Core

EventFields = dict[str, Any]

MIN_DEEP_TRUNCATION_ENTRIES = 5
# Maps the reason why a leader stepped down to the name of a coverage counter. If a reason is not listed here, the
# leader stepped down because it saw a higher term.
PROBES_BY_STEP_DOWN_REASON = {
    "no majority was heard": "leader-lost-quorum",
    "the own disk does not answer": "leader-slow-disk",
    "it has no vote any more": "leader-removed",
}
CHANGE_REJECTIONS_WITH_OWN_PROBE = ("not-caught-up", "leader-changed", "term-not-committed")


def count_commit_for_coverage(cluster: TrackedCluster, core: Core, index: int) -> None:
    """Updates the test coverage counters when a node commits entries.

    For example, one counter records that a retried request was committed twice. Each entry is examined only once, on
    the first node that commits it. When this function runs, the node has already applied some or all of the new
    entries.
    """
    log, sessions = core.log, core.state.sessions
    index = min(index, log.last_index)
    if cluster.running_count == cluster.quorum_size < len(cluster.hosts):
        cluster.record_hit("commit-while-nodes-down")
    if core.behind:
        cluster.record_hit("applied-in-parts")
    for entry_index in range(max(cluster.commit, log.base) + 1, index + 1):
        identity = log.entry(entry_index).identity
        if identity is None or identity.session not in sessions:
            continue
        last_sequence = cluster.committed_sequences.get(identity.session, 0)
        if identity.sequence > last_sequence:
            cluster.committed_sequences[identity.session] = identity.sequence
        else:
            cluster.record_hit("repeat-committed" if identity.sequence == last_sequence else "sequence-passed")
    if index >= log.base:
        cluster.commit = index
        cluster.commit_digest = log.chain[index - log.base]


def _probe_role_change(cluster: TrackedCluster, node: TrackedNode, fields: EventFields) -> None:
    role, term = fields["role"], fields["term"]
    previous_role, node.announced_role = node.announced_role, role
    if role == FOLLOWER:
        if previous_role == CANDIDATE:
            cluster.record_hit("candidate-gives-way")
        return
    if previous_role == CANDIDATE and role != LEADER:
        cluster.record_hit("split-vote")
    if previous_role == role == PRE_CANDIDATE:
        cluster.record_hit("pre-vote-fails")
    if role == CANDIDATE:
        if term == cluster.newest_candidate_term:
            cluster.record_hit("contested-election")
        cluster.newest_candidate_term = max(cluster.newest_candidate_term, term)


def _probe_leader_election(cluster: TrackedCluster, node: TrackedNode, fields: EventFields) -> None:
    cluster.record_hit("election")
    transferee, transfer_term = cluster.last_transfer
    if transfer_term and fields["term"] == transfer_term + 1:
        cluster.record_hit("transfer-done" if transferee == node.host.id else "transfer-lost-to-another")
    cluster.newest_leader_term = max(cluster.newest_leader_term, fields["term"])
    if any(host.up and host is not node.host and host.core.role == LEADER for host in cluster.hosts.values()):
        cluster.record_hit("two-leaders")


def _probe_leader_step_down(cluster: TrackedCluster, node: TrackedNode, fields: EventFields) -> None:
    core = node.host.core
    cluster.record_hit(PROBES_BY_STEP_DOWN_REASON.get(fields["why"], "leader-deposed-by-term"))
    if core.commit < core.first_of_term:
        cluster.record_hit("leader-ends-without-commit")


def _probe_transfer_start(cluster: TrackedCluster, node: TrackedNode, fields: EventFields) -> None:
    core, transferee = node.host.core, fields["target"]
    cluster.record_hit("transfer-begun")
    cluster.last_transfer = transferee, core.term
    if core.progress[transferee].match < core.log.last_index:
        cluster.record_hit("transfer-to-lagging")


def _probe_log_truncation(cluster: TrackedCluster, node: TrackedNode, fields: EventFields) -> None:
    core, first, last = node.host.core, fields["from"], fields["last"]
    cluster.record_hit("log-cut")
    if last - first + 1 >= MIN_DEEP_TRUNCATION_ENTRIES:
        cluster.record_hit("log-cut-deep")
    # Check whether the node truncated its log while an earlier disk write was still unsynced. `core.unsynced` lists the
    # unsynced writes and includes the truncation itself, so any second item is an earlier write.
    if len(core.unsynced) > 1:
        cluster.record_hit("cut-while-syncing")
    for (index, _term), replicas in cluster.old_term_replicas.items():
        if first <= index <= last and core.id in replicas:
            replicas.remove(core.id)
            if index > cluster.commit:
                cluster.record_hit("earlier-term-overwritten")


def _probe_stored_leader_snapshot(cluster: TrackedCluster, node: TrackedNode, fields: EventFields) -> None:
    if node.host.core.commit > fields["index"]:
        cluster.record_hit("snapshot-overtaken")


def _probe_installed_snapshot(cluster: TrackedCluster, _node: TrackedNode, fields: EventFields) -> None:
    cluster.record_hit("snapshot-keeps-suffix" if fields["stays"] else "snapshot-installed")
    if fields["clashes"]:
        cluster.record_hit("snapshot-over-clash")


def _probe_configuration_change(cluster: TrackedCluster, node: TrackedNode, fields: EventFields) -> None:
    host = node.host
    if fields["index"] < node.configuration_index and node.configuration_start_count == host.start_count:
        cluster.record_hit("config-rolled-back")
    node.configuration_index = fields["index"]
    node.configuration_start_count = host.start_count
    if fields["old"]:
        cluster.record_hit("in-joint")
        if host.core.role == LEADER and host.core.id not in fields["voters"]:
            cluster.record_hit("leader-leaves")
        if any(voter in cluster.former_learners for voter in fields["voters"]):
            cluster.record_hit("learner-promoted")
    cluster.former_learners |= set(fields["learners"])


def _probe_rejected_membership_change(cluster: TrackedCluster, _node: TrackedNode, fields: EventFields) -> None:
    reason = fields["why"]
    cluster.record_hit(f"change-{reason}" if reason in CHANGE_REJECTIONS_WITH_OWN_PROBE else "change-refused")


PROBES_BY_EVENT_KIND: dict[str, Callable[[TrackedCluster, TrackedNode, EventFields], None]] = {
    EventKind.ROLE_CHANGED: _probe_role_change,
    EventKind.LEADER_ELECTED: _probe_leader_election,
    EventKind.RESIGNED: _probe_leader_step_down,
    EventKind.TRANSFER_BEGUN: _probe_transfer_start,
    EventKind.TRANSFER_GIVEN_UP: lambda cluster, _node, _fields: cluster.record_hit("transfer-given-up"),
    EventKind.TRUNCATED: _probe_log_truncation,
    EventKind.SNAPSHOT_TAKEN: lambda cluster, _node, _fields: cluster.record_hit("snapshot-taken"),
    EventKind.SNAPSHOT_KEPT: _probe_stored_leader_snapshot,
    EventKind.SNAPSHOT_INSTALLED: _probe_installed_snapshot,
    EventKind.CONFIGURED: _probe_configuration_change,
    EventKind.CHANGE_REFUSED: _probe_rejected_membership_change,
}

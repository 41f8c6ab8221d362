"""Checks each change to a simulated node's log, configuration and snapshot against Raft's invariants."""

from __future__ import annotations

from splitbrain.harness.sim.invariants.root_causes import (
    explain_wrong_configuration,
    explain_wrong_restored_state,
)
from splitbrain.harness.sim.invariants.shadow_state import (
    ClusterShadow,
    NodeShadow,
    raise_violation,
    serialize_state_machine,
)
from splitbrain.harness.sim.invariants.whole_cluster_checks import find_joint_consensus_error
from splitbrain.raftnode.messages import Effect, Persist, SnapshotReady
from splitbrain.raftnode.replica import LEADER

UNPERSISTED_CHANGE_MESSAGE = "changes its log without persisting it"

# --- The log ---


def check_requested_log_write(cluster: ClusterShadow, node: NodeShadow, effects: list[Effect]) -> None:
    """Checks that the disk write which a node requests is a legal change of its log, and records that change."""
    core = node.core
    persist = effects[0] if effects else None
    if type(persist) is not Persist or persist.number != core.issued or core.issued != node.issued_persist + 1:
        message = (
            f"issues persist {core.issued} after {node.issued_persist};"
            " a step may issue only one persist, as its first effect"
        )
        raise_violation("form", node, message)
    node.issued_persist = core.issued
    node.persist_issued_ns[persist.number] = node.host.clock.now()
    first, entries = persist.first, persist.entries
    core_digests, base = node.core_digests, node.log.base
    if base != node.log_base:
        _check_new_log_base(cluster, node, base, replaces_log=persist.anew)
    if not first:
        # This disk write stores only the term and the vote, and no log entries. So the node's log must not have
        # changed.
        if core_digests[-1] != node.last_digest:
            raise_violation("form", node, UNPERSISTED_CHANGE_MESSAGE)
        return
    last_index = base + len(core_digests) - 1
    node.digests[first:] = core_digests[first - base :]
    if (first > node.last_index + 1 and not persist.anew) or first + len(entries) != last_index + 1:
        message = f"writes entries {first}..{first + len(entries) - 1} of a log {node.last_index}..{last_index}"
        raise_violation("form", node, message)
    if first <= node.last_index:
        _check_truncation(cluster, node, persist, last_index)
    written_digests = node.pending_writes[persist.number] = node.digests[first:]
    node.record_configurations(first, entries)
    if core.role == LEADER and node.configurations[-1][0] >= first:
        _check_appended_configuration(node)
    node.last_index = last_index
    node.last_digest = core_digests[-1]
    if entries and entries[-1].term > core.term:
        raise_violation("form", node, f"has an entry of term {entries[-1].term} in term {core.term}")
    if written_digests and written_digests[-1] not in cluster.known_digests:
        check_new_entries(cluster, node, first)


def _check_truncation(cluster: ClusterShadow, node: NodeShadow, persist: Persist, new_last_index: int) -> None:
    """Checks that only a follower truncates its log, and never a committed entry."""
    core, first, commit = node.core, persist.first, node.commit
    if core.role == LEADER == node.role and core.term == node.term:
        message = f"leads term {core.term} and truncates its log from index {first} on"
        raise_violation("leader-append-only", node, message)
    if first <= commit and (commit > new_last_index or node.digests[commit] != cluster.committed_digests[commit]):
        message = f"truncates its log from index {first} on and has committed up to {commit}"
        raise_violation("state-machine-safety", node, message)
    node.acknowledged_index = min(node.acknowledged_index, first - 1)
    node.pending_truncations[persist.number] = first


def check_new_entries(cluster: ClusterShadow, node: NodeShadow, first_index: int) -> None:
    """Checks the log entries from `first_index` on: they must satisfy log matching, and terms must not decrease."""
    log, digests, known_digests = node.core.log, node.digests, cluster.known_digests
    index = node.last_index
    # Skip the entries that were already checked on any node. `digests[index]` is a hash of the whole log up to `index`,
    # so a known hash means that this whole prefix was checked. Walk backwards until the first known hash.
    while index >= first_index and digests[index] not in known_digests:
        digest = digests[index]
        term = log.term_at(index) or 0
        previous_term = log.term_at(index - 1) or 0
        if previous_term > term:
            message = f"has an entry of term {term} at index {index} after one of term {previous_term}"
            raise_violation("form", node, message)
        if cluster.digest_by_position.setdefault((index, term), digest) != digest:
            raise_violation("log-matching", node, f"differs from another log at or before index {index} of term {term}")
        known_digests.add(digest)
        index -= 1


def _check_new_log_base(cluster: ClusterShadow, node: NodeShadow, base: int, *, replaces_log: bool) -> None:
    """Checks the new start index of a log after compaction, or after the node has installed a leader's snapshot.

    The log may drop only entries that are committed.
    """
    committed = cluster.committed_digests
    if base < node.log_base:
        raise_violation("monotonic", node, f"moves the start of its log back from index {node.log_base} to {base}")
    if base >= len(committed) or node.core_digests[0] != committed[base]:
        raise_violation("state-machine-safety", node, f"has a snapshot of index {base}, which was never committed")
    if replaces_log:
        if node.last_index > base:
            node.acknowledged_index = min(node.acknowledged_index, base)
        node.digests = committed[: base + 1]
    elif node.digests[base] != committed[base]:
        raise_violation("state-machine-safety", node, f"has a snapshot of index {base} that does not match its log")
    node.log_base = base


# --- Configurations ---


def check_node_uses_latest_configuration(node: NodeShadow) -> None:
    """Checks that the node uses the last configuration in its log."""
    used = node.core.configuration
    index, expected = node.configurations[-1]
    if used != expected:
        message = f"uses {used} and has {expected} at index {index} of its log"
        raise_violation("configuration-in-force", node, message, explain_wrong_configuration(node))


def _check_appended_configuration(leader: NodeShadow) -> None:
    """Checks that a leader changes the membership one step at a time, through joint consensus.

    See sections 4.1 and 4.3 of Ongaro's Raft thesis.
    """
    core = leader.core
    previous_index, previous = leader.configuration_before_step
    index, appended = leader.configurations[-1]
    appended_count = sum(entry_index > previous_index for entry_index, _ in leader.configurations)
    if appended_count > 1 or previous_index > core.commit:
        message = f"appends a configuration at index {index}; the one at {previous_index} is not committed"
        raise_violation("one-change-at-a-time", leader, message)
    if core.log.term_at(core.commit) != core.term:
        message = f"appends a configuration at index {index} before an entry of its term {core.term} is committed"
        raise_violation("one-change-at-a-time", leader, message)
    if error := find_joint_consensus_error(previous, appended):
        raise_violation("joint-consensus", leader, f"appends a configuration at index {index} that {error}")


# --- Snapshots ---


def check_durable_snapshot(cluster: ClusterShadow, node: NodeShadow, event: SnapshotReady) -> None:
    """Records a snapshot that has become durable.

    If the node has installed the snapshot, this also checks that the restored state equals the correct state.
    """
    index = event.snapshot.last.index
    if index < node.snapshot_index:
        message = f"has a snapshot up to index {index} after one up to {node.snapshot_index}"
        raise_violation("monotonic", node, message)
    node.snapshot_index = index
    committed = cluster.committed_digests
    if index < len(committed) and (index >= len(node.disk_digests) or node.disk_digests[index] != committed[index]):
        # A snapshot stands in for all entries up to its index. So count them as stored on this node's disk.
        node.disk_digests = committed[: index + 1]
        node.disk_entries = cluster.entries[1 : index + 1]
    if event.data is not None and node.core.applied == index:
        check_restored_state(cluster, node)
        # Installing a snapshot raises the node's commit index, because a snapshot holds only committed entries. Update
        # the checker's copy of that index now. Otherwise, the checker would treat the increase as an ordinary commit,
        # and apply checks that make sense only for entries in the node's own log.
        node.commit = max(node.commit, index)
        if not event.snapshot.configured[0]:
            # A node that joins the cluster later starts without knowing the cluster's initial members. This snapshot
            # predates all membership changes, so the node has just learned the initial members from it. Record that.
            node.initial_configuration = event.snapshot.configured
        node.configurations = [node.initial_configuration]
        node.record_configurations(1, cluster.full_log_entries(node))


def check_restored_state(cluster: ClusterShadow, node: NodeShadow) -> None:
    """Checks that a state restored from a snapshot, including its sessions, equals the correct state at its index."""
    core = node.core
    index = core.applied
    if index > cluster.commit:
        message = f"restores a state of index {index}; {cluster.commit} is committed"
        raise_violation("state-machine-safety", node, message)
    if serialize_state_machine(core.state) != cluster.encode_state_at(index, core.limits.sessions):
        message = f"has restored index {index} and differs from a correct state machine"
        raise_violation("same-state", node, message, explain_wrong_restored_state(cluster, node))

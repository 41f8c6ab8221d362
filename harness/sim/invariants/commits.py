"""Checks each change to a node's commit index and applied index, and to a leader's matchIndex for its followers."""

from __future__ import annotations

from splitbrain.harness.sim.invariants.root_causes import (
    COUNTED_EARLIER_TERM,
    REPEATED_REQUEST,
    explain_commit_without_quorum,
    explain_wrong_applied_state,
    explain_wrong_commit,
)
from splitbrain.harness.sim.invariants.shadow_state import (
    ClusterShadow,
    NodeShadow,
    fingerprint_state,
    get_voter_groups,
    highest_value_reached_by_quorum,
    is_quorum,
    raise_violation,
)
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.raftnode.messages import AppendReply, Arrived, Event, InstallReply
from splitbrain.raftnode.replica import LEADER

# --- The commit index and the applied index ---


def check_commit_index_change(cluster: ClusterShadow, node: NodeShadow, event: Event, *, as_leader: bool) -> None:
    """Checks a node's new commit index. If a leader has committed new entries, also records those entries."""
    core, digests, committed = node.core, node.digests, cluster.committed_digests
    index = core.commit
    if index < node.commit:
        raise_violation("monotonic", node, f"falls from commit {node.commit} to {index}")
    if index >= len(digests):
        raise_violation("form", node, f"commits up to {index} in a log that ends at {len(digests) - 1}")
    node.commit = index
    is_new_commit = index >= len(committed)
    if not is_new_commit and digests[index] != committed[index]:
        first = next(position for position, digest in enumerate(committed) if digests[position] != digest)
        message = f"commits a log up to index {index} that differs from the committed log from index {first} on"
        raise_violation("state-machine-safety", node, message, explain_wrong_commit(event, index))
    if not as_leader:
        if is_new_commit:
            message = f"commits index {index} as {core.role}; no leader has committed it"
            raise_violation("commit-on-quorum", node, message)
        return
    entry_term = core.log.term_at(index)
    if entry_term != core.term:
        message = f"commits index {index} of term {entry_term} by counting, as leader of term {core.term}"
        raise_violation("commit-on-quorum", node, message, COUNTED_EARLIER_TERM)
    _check_commit_quorum(cluster, node, index)
    if is_new_commit:
        if digests[cluster.commit] != committed[-1]:
            message = f"commits a log up to index {index} that differs from the committed log"
            raise_violation("state-machine-safety", node, message)
        cluster.record_new_commits(node)
        _check_newest_leader_has_commit(cluster, node, index)


def _check_newest_leader_has_commit(cluster: ClusterShadow, committer: NodeShadow, index: int) -> None:
    """Checks that the newest leader has the entry that an older leader has just committed (leader completeness).

    An old leader can still commit an entry after its successor was elected, for example if acknowledgements arrive
    late. The check at the successor's election did not cover this entry, because the entry was not yet committed then.
    """
    term = cluster.newest_leader_term
    leader = cluster.nodes.get(cluster.leaders.get(term, ""))
    if leader is None or not leader.up or leader.term != term or leader.role != LEADER:
        return
    if index > leader.last_index or leader.digests[index] != committer.digests[index]:
        message = f"commits index {index} in term {committer.core.term}; {leader.id} leads term {term} without it"
        raise_violation("leader-completeness", committer, message)


def _check_commit_quorum(cluster: ClusterShadow, leader: NodeShadow, index: int) -> None:
    """Checks that the entry which a leader commits is on the disks of a quorum.

    Each membership change that gets committed along with the entry is checked too. For example, committing index 9 also
    commits a new configuration at index 8. Entry 8 must then be on the disks of a quorum of that new configuration.
    """
    holders = cluster.find_nodes_storing(index, leader.digests[index])
    # A quorum of either the current or the previous configuration is sufficient. While handling a single input, the
    # leader may have committed the entry under the previous configuration, and then appended a new configuration.
    previous_configuration = leader.configuration_before_step[1]
    current_groups, previous_groups = get_voter_groups(leader.configuration), get_voter_groups(previous_configuration)
    if is_quorum(current_groups, holders):
        cluster.commit_groups = current_groups
    elif is_quorum(previous_groups, holders):
        cluster.commit_groups = previous_groups
    else:
        cause = explain_commit_without_quorum(leader, holders, leader.configuration, previous_configuration)
        message = f"commits index {index}, which is on the disk of {', '.join(holders) or 'nobody'} only"
        raise_violation("commit-on-quorum", leader, message, cause)
    for configuration_index, configuration in leader.configurations[1:]:
        if cluster.commit < configuration_index <= index:
            holders = cluster.find_nodes_storing(configuration_index, leader.digests[configuration_index])
            if not is_quorum(get_voter_groups(configuration), holders):
                message = (
                    f"commits the configuration at index {configuration_index},"
                    f" which is on the disk of {', '.join(holders) or 'nobody'} only"
                )
                cause = explain_commit_without_quorum(leader, holders, configuration)
                raise_violation("commit-on-quorum", leader, message, cause)


def check_state_after_applying_entries(cluster: ClusterShadow, node: NodeShadow) -> None:
    """Checks that a node that has just applied entries has the same state as a correct state machine."""
    core = node.core
    index, previous_index = core.applied, node.applied
    if index < previous_index:
        raise_violation("monotonic", node, f"falls from applied {previous_index} to {index}")
    if index > core.commit:
        raise_violation("form", node, f"applies index {index} while {core.commit} is committed")
    node.applied = index
    fingerprint = fingerprint_state(core.state, cluster.entries[index])
    if fingerprint != cluster.reference_fingerprints[index]:
        message = f"has applied entry {index} and differs from a correct state machine"
        if cluster.is_retried_request(index):
            raise_violation("exactly-once", node, message, REPEATED_REQUEST)
        cause = explain_wrong_applied_state(cluster, node, previous_index, fingerprint)
        raise_violation("same-state", node, message, cause)


# --- The leader's view of replication ---


def check_leader_match_indexes_and_commit(cluster: ClusterShadow, leader: NodeShadow, event: Event) -> None:
    """Checks a leader's view of which entries are replicated.

    Each follower's disk must really hold the log up to its matchIndex. The leader must also commit an entry of its own
    term as soon as it knows that a quorum has the entry.
    """
    core = leader.core
    may_commit_more = False
    if core.durable != leader.durable_index:
        leader.durable_index = core.durable
        _check_leader_log_is_durable(leader)
        may_commit_more = True
    has_new_configuration = leader.configurations[-1] != leader.configuration_before_step
    if has_new_configuration or len(leader.match_indexes) != len(core.progress):
        leader.match_indexes = {peer: leader.match_indexes.get(peer, 0) for peer in core.progress}
        may_commit_more = True
    if type(event) is Arrived:
        for reply in event.messages:
            if (type(reply) is AppendReply or type(reply) is InstallReply) and reply.follower in core.progress:
                peer = reply.follower
                progress = core.progress[peer]
                if progress.match != leader.match_indexes[peer]:
                    _check_new_match_index(cluster, leader, peer, progress.match)
                    may_commit_more = may_commit_more or progress.match > core.commit
                if progress.next <= progress.match:
                    message = (
                        f"would send index {progress.next} next to {peer}, which already has index {progress.match}"
                    )
                    raise_violation("match-is-true", leader, message)
    if may_commit_more:
        stored_indexes = {**leader.match_indexes, leader.id: core.durable}
        quorum_index = highest_value_reached_by_quorum(get_voter_groups(leader.configuration), stored_indexes)
        if quorum_index > core.commit and core.log.term_at(quorum_index) == core.term:
            message = (
                f"knows that a majority has index {quorum_index}, of its term, and has committed {core.commit} only"
            )
            raise_violation("commit-not-late", leader, message)


def _check_leader_log_is_durable(leader: NodeShadow) -> None:
    index, stored, digests = leader.durable_index, leader.disk_digests, leader.digests
    if index >= len(stored) or index >= len(digests) or stored[index] != digests[index]:
        message = f"considers its log durable up to index {index}; its disk does not have it"
        raise_violation("match-is-true", leader, message)


def _check_new_match_index(cluster: ClusterShadow, leader: NodeShadow, peer: str, match: int) -> None:
    """Checks that a follower's matchIndex never falls, and that its disk has the leader's log up to that index."""
    previous_match = leader.match_indexes[peer]
    if match < previous_match:
        raise_violation("match-is-true", leader, f"lowers the match index of {peer} from {previous_match} to {match}")
    leader.match_indexes[peer] = match
    follower = cluster.nodes.get(peer)
    if follower is None or follower.disk_term > leader.core.term:
        # Skip a follower that is in a later term. A newer leader may have made it drop the acknowledged entries.
        return
    stored = follower.disk_digests
    if match >= len(stored) or match >= len(leader.digests) or stored[match] != leader.digests[match]:
        message = f"believes that {peer} has its log up to index {match}, but the disk of {peer} differs"
        raise_violation("match-is-true", leader, message)


def check_leader_resigns_on_disk_stall(leader: NodeShadow) -> None:
    """Checks that a leader steps down if one of its disk writes has been pending for too long (Raft thesis 6.2).

    Otherwise its heartbeats would keep the other nodes from replacing a leader whose disk hangs.
    """
    timeout_ns = leader.core.limits.check_quorum
    number, issued_ns = next(iter(leader.persist_issued_ns.items()))
    waited_ns = leader.host.clock.now() - issued_ns
    if timeout_ns and waited_ns >= timeout_ns:
        message = (
            f"waits for persist {number} of its own disk for {waited_ns // MILLISECOND} ms"
            f" and still leads term {leader.core.term}"
        )
        raise_violation("office-kept", leader, message)

"""Checks each event that a Raft node has logged, such as a vote or a commit, against Raft's rules.

The checks use a model of the cluster's state that is built from the earlier events. Each event then updates that model.
"""

from __future__ import annotations

from collections.abc import Callable

from splitbrain.harness.analysis.raft.event_logs import UNKNOWN, EventLine
from splitbrain.harness.analysis.raft.reconstructed_cluster_state import (
    LogPrefix,
    ReplayedCluster,
    ReplayedNode,
    VoterGroups,
    remember_recent_log_prefix_hash,
)
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.util.text import format_count

LEADER, CANDIDATE, FOLLOWER = "leader", "candidate", "follower"

# --- Restarts and durability ---


def _check_node_start(cluster: ReplayedCluster, node: ReplayedNode, event: EventLine) -> None:
    _check_recovered_term_and_vote(cluster, node, event)
    if node.durable_prefixes and event.digest:
        _check_recovered_log(cluster, node, event)
    node.term = event.term
    node.vote = ""
    node.role = FOLLOWER
    node.candidate_term = 0
    node.commit = event.commit
    node.snapshot_index = event.snapshot
    node.configuration_index = UNKNOWN
    node.last_index = event.last
    recovered_log = LogPrefix(event.last, event.digest, event.last_term)
    node.log_prefixes = [recovered_log]
    cluster.check_log_matching(node, recovered_log)
    cluster.record_vote(node, event.vote, "starts")


def _check_recovered_term_and_vote(cluster: ReplayedCluster, node: ReplayedNode, event: EventLine) -> None:
    term, vote = node.durable_term, node.durable_vote
    if event.term < term:
        cluster.report_violation("promise-kept", f"{node.id} starts in term {event.term}; its disk had term {term}")
    elif event.term == term and vote not in {"", event.vote}:
        recovered_vote = f"with a vote for {event.vote}" if event.vote else "without a vote"
        message = f"{node.id} starts in term {term} {recovered_vote}; its disk had one for {vote}"
        cluster.report_violation("promise-kept", message)


def _check_recovered_log(cluster: ReplayedCluster, node: ReplayedNode, event: EventLine) -> None:
    durable = node.durable_prefixes[-1]
    if event.last == event.snapshot > node.snapshot_index:
        # The node has restarted from a snapshot that its event log never mentioned. So it must have stored a snapshot
        # from the leader, and died before logging that event. Such a snapshot replaces the node's Raft log, so do not
        # expect the old entries to survive.
        node.durable_prefixes = []
    elif event.last < durable.index:
        message = f"{node.id} starts with a log up to index {event.last}; its disk had index {durable.index}"
        cluster.report_violation("promise-kept", message)
    elif event.last == durable.index and event.digest != durable.digest:
        message = f"{node.id} starts with a log up to index {event.last} that differs from the one its disk had"
        cluster.report_violation("promise-kept", message)


def _forget_replaced_node(cluster: ReplayedCluster, node: ReplayedNode, _event: EventLine) -> None:
    """Forgets a node's state after the node was removed from the cluster and wiped. It rejoins as a new member."""
    cluster.nodes[node.id] = ReplayedNode(node.id)


def _check_durable_state(cluster: ReplayedCluster, node: ReplayedNode, event: EventLine) -> None:
    cluster.record_term(node, event.term)
    node.durable_term = event.term
    node.durable_vote = event.vote
    if event.vote:
        cluster.record_vote(node, event.vote, f"has a vote for {event.vote} on its disk")
    durable_index = node.durable_prefixes[-1].index if node.durable_prefixes else 0
    if event.last > durable_index:
        remember_recent_log_prefix_hash(node.durable_prefixes, LogPrefix(event.last, event.digest))


# --- Elections ---


def _check_role_change(cluster: ReplayedCluster, node: ReplayedNode, event: EventLine) -> None:
    cluster.record_term(node, event.term)
    node.role = event.role
    if event.role == CANDIDATE:
        node.candidate_term = event.term
        cluster.record_vote(node, node.id, "starts an election")


def _check_granted_vote(cluster: ReplayedCluster, node: ReplayedNode, event: EventLine) -> None:
    cluster.record_term(node, event.term)
    cluster.record_vote(node, event.candidate, f"votes for {event.candidate}")
    if (event.last_term, event.last) < (event.own_last_term, event.own_last):
        cluster.report_violation(
            "up-to-date-vote",
            f"{node.id} votes for {event.candidate} in term {event.term}, whose log ends at index {event.last} of term"
            f" {event.last_term}; its own ends at index {event.own_last} of term {event.own_last_term}",
        )


def _check_elected_leader(cluster: ReplayedCluster, node: ReplayedNode, event: EventLine) -> None:
    term = event.term
    cluster.record_term(node, term)
    node.role = LEADER
    leaders = cluster.leaders_by_term.setdefault(term, [])
    if node.id not in leaders:
        leaders.append(node.id)
    if len(leaders) > 1:
        cluster.report_violation("election-safety", f"two leaders in term {term}: {' and '.join(sorted(leaders))}")
    if node.candidate_term == term:
        voters = [voter for voter, candidate in cluster.votes_by_term.get(term, {}).items() if candidate == node.id]
        if not cluster.has_quorum(node, voters):
            voters_text = f"{', '.join(sorted(voters))} of {format_count(len(cluster.nodes), 'node')}"
            cluster.report_violation("vote-quorum", f"{node.id} leads term {term} with the votes of {voters_text}")
    for voter_id in event.votes:
        voter = cluster.nodes.get(voter_id)
        if voter is not None and voter.durable_term < term:
            # A node saves its vote to disk before it sends the vote. The leader has received this vote, so treat it as
            # saved, even if the voter's event log does not say so.
            voter.durable_term = term
            voter.durable_vote = node.id
    if event.digest:
        _check_leader_completeness(cluster, node, event)


def _check_leader_completeness(cluster: ReplayedCluster, leader: ReplayedNode, event: EventLine) -> None:
    committed_index = cluster.commits.highest_commit_until_term(event.term - 1)
    if event.last < committed_index:
        cluster.report_violation(
            "leader-completeness",
            f"{leader.id} leads term {event.term} with a log up to index {event.last};"
            f" in earlier terms {committed_index} was committed",
        )
        return
    # Check that the leader's log contains the committed entries, by comparing hashes. Each hash covers the whole log up
    # to some index, so one comparison is enough. Use the highest index at which the hash is known for both the leader's
    # log and the committed log.
    for prefix in reversed(leader.log_prefixes):
        if prefix.index > committed_index:
            continue
        is_committed = cluster.commits.is_committed(prefix.index, prefix.digest)
        if is_committed is None:
            continue
        if not is_committed:
            cluster.report_violation(
                "leader-completeness",
                f"{leader.id} leads term {event.term} with a log that differs from the committed log"
                f" up to index {prefix.index}",
            )
        return


def _check_followed_leader(cluster: ReplayedCluster, node: ReplayedNode, event: EventLine) -> None:
    cluster.record_term(node, event.term)
    leaders = cluster.leaders_by_term.get(event.term)
    if leaders and event.leader not in leaders:
        message = f"{node.id} follows {event.leader} in term {event.term}, which {leaders[0]} was elected in"
        cluster.report_violation("election-safety", message)


# --- Logs and commits ---


def _check_appended_entries(cluster: ReplayedCluster, node: ReplayedNode, event: EventLine) -> None:
    if node.last_index not in {UNKNOWN, event.first - 1}:
        message = f"{node.id} appends index {event.first} to a log that ends at index {node.last_index}"
        cluster.report_violation("form", message)
    previous_term = node.log_prefixes[-1].term if node.log_prefixes else 0
    if event.term < previous_term:
        message = f"{node.id} has index {event.last} of term {event.term} after an entry of term {previous_term}"
        cluster.report_violation("form", message)
    node.last_index = event.last
    whole_log = LogPrefix(event.last, event.digest, event.term)
    remember_recent_log_prefix_hash(node.log_prefixes, whole_log)
    cluster.check_log_matching(node, whole_log)


def _check_log_truncation(cluster: ReplayedCluster, node: ReplayedNode, event: EventLine) -> None:
    first, commits = event.cut_from, cluster.commits
    cluster.record_term(node, event.term)
    truncation = f"truncates its log from index {first} on"
    if node.role == LEADER:
        cluster.report_violation("leader-append-only", f"{node.id} leads term {node.term} and {truncation}")
    if first <= node.commit:
        cluster.report_violation(
            "state-machine-safety", f"{node.id} {truncation} and has committed up to {node.commit}"
        )
    while node.log_prefixes and node.log_prefixes[-1].index >= first:
        removed = node.log_prefixes.pop()
        could_be_committed = removed.index <= commits.highest_commit_until_term(event.term)
        if could_be_committed and commits.is_committed(removed.index, removed.digest):
            message = f"{node.id} {truncation} in term {event.term}; it had the committed log up to {removed.index}"
            cluster.report_violation("state-machine-safety", message)
    while node.durable_prefixes and node.durable_prefixes[-1].index >= first:
        node.durable_prefixes.pop()
    node.last_index = min(node.last_index, first - 1)


def _check_commit_event(cluster: ReplayedCluster, node: ReplayedNode, event: EventLine) -> None:
    index = event.index
    cluster.commit_event_count += 1
    cluster.record_term(node, event.own_term)
    if index <= node.commit:
        cluster.report_violation("monotonic", f"{node.id} commits up to {index}; it had committed up to {node.commit}")
    node.commit = index
    if node.last_index != UNKNOWN and node.last_index < index:
        message = f"{node.id} commits up to index {index} in a log that ends at index {node.last_index}"
        cluster.report_violation("form", message)
        return
    cluster.check_log_matching(node, LogPrefix(index, event.digest, event.term))
    if node.role == LEADER and event.own_term != UNKNOWN:
        _check_leader_commit_quorum(cluster, node, event)


def _check_leader_commit_quorum(cluster: ReplayedCluster, leader: ReplayedNode, event: EventLine) -> None:
    if event.term != event.own_term:
        cluster.report_violation(
            "commit-on-quorum",
            f"{leader.id} commits index {event.index} of term {event.term} by counting,"
            f" as leader of term {event.own_term}",
        )
    holders = [
        node.id for node in cluster.nodes.values() if node.last_index >= event.index or node.last_index == UNKNOWN
    ]
    if not cluster.has_quorum(leader, holders):
        message = f"{leader.id} commits index {event.index}, which only {', '.join(holders)} have in their logs"
        cluster.report_violation("commit-on-quorum", message)


# --- Configurations ---


def _check_configuration_change(cluster: ReplayedCluster, node: ReplayedNode, event: EventLine) -> None:
    if not event.voters:
        return
    if node.configuration_index != UNKNOWN and node.configuration_index < event.index <= node.last_index:
        cluster.report_violation(
            "configuration-in-force",
            f"{node.id} has had the configuration of index {event.index} in its log before, and uses it only now",
        )
    node.configuration_index = event.index
    groups = (event.voters, event.old) if event.old else (event.voters,)
    if node.role == LEADER and node.recent_voter_groups:
        previous_groups = node.recent_voter_groups[-1]
        if not _is_joint_consensus_step(previous_groups, groups):
            cluster.report_violation(
                "joint-consensus",
                f"{node.id} leads term {node.term} and goes from voters {_format_voter_groups(previous_groups)}"
                f" to {_format_voter_groups(groups)}",
            )
    node.recent_voter_groups = [*node.recent_voter_groups[-1:], groups]


def _is_joint_consensus_step(previous_groups: VoterGroups, new_groups: VoterGroups) -> bool:
    """Returns whether a change of voters is allowed under joint consensus (Raft thesis, section 4.3).

    The voters may stay the same, go from the old set to a joint configuration, or go from a joint configuration to its
    new set.
    """
    previous = tuple(frozenset(group) for group in previous_groups)
    new = tuple(frozenset(group) for group in new_groups)
    enters_joint = len(previous) == 1 and new[1:] == previous
    return new in {previous, previous[:1]} or enters_joint


def _format_voter_groups(groups: VoterGroups) -> str:
    return " and ".join(", ".join(group) for group in groups)


# --- Snapshots ---


def _check_stored_snapshot(cluster: ReplayedCluster, node: ReplayedNode, event: EventLine) -> None:
    node.snapshot_index = max(node.snapshot_index, event.index)
    if cluster.commits.is_committed(event.index, event.digest) is False:
        message = f"{node.id} has a snapshot up to index {event.index} that differs from the committed log"
        cluster.report_violation("state-machine-safety", message)


def _check_installed_snapshot(cluster: ReplayedCluster, node: ReplayedNode, event: EventLine) -> None:
    """Checks a snapshot that a follower has installed from its leader.

    The snapshot replaces the follower's whole log, unless the log contains the snapshot's last entry (figure 13 of the
    Raft paper).
    """
    index = event.index
    if index <= node.commit:
        message = f"{node.id} installs a snapshot of index {index}; it had committed up to {node.commit}"
        cluster.report_violation("monotonic", message)
    node.commit = index
    node.configuration_index = UNKNOWN
    snapshot_prefix = LogPrefix(index, event.digest, event.term)
    if event.stays:
        cluster.check_log_matching(node, snapshot_prefix)
        return
    node.last_index = index
    node.log_prefixes = [snapshot_prefix]
    node.durable_prefixes = [snapshot_prefix]


def _check_log_compaction(cluster: ReplayedCluster, node: ReplayedNode, event: EventLine) -> None:
    if node.snapshot_index != UNKNOWN and event.index > node.snapshot_index:
        cluster.report_violation(
            "snapshot-durable",
            f"{node.id} removes its log up to index {event.index};"
            f" the snapshot on its disk is of index {node.snapshot_index}",
        )


CHECKS_BY_EVENT_KIND: dict[str, Callable[[ReplayedCluster, ReplayedNode, EventLine], None]] = {
    EventKind.STARTED: _check_node_start,
    EventKind.DISK_REPLACED: _forget_replaced_node,
    EventKind.DURABLE: _check_durable_state,
    EventKind.ROLE_CHANGED: _check_role_change,
    EventKind.VOTE_GRANTED: _check_granted_vote,
    EventKind.LEADER_ELECTED: _check_elected_leader,
    EventKind.LEADER_KNOWN: _check_followed_leader,
    EventKind.APPENDED: _check_appended_entries,
    EventKind.TRUNCATED: _check_log_truncation,
    EventKind.CONFIGURED: _check_configuration_change,
    EventKind.COMMITTED: _check_commit_event,
    EventKind.SNAPSHOT_TAKEN: _check_stored_snapshot,
    EventKind.SNAPSHOT_KEPT: _check_stored_snapshot,
    EventKind.SNAPSHOT_INSTALLED: _check_installed_snapshot,
    EventKind.COMPACTED: _check_log_compaction,
}

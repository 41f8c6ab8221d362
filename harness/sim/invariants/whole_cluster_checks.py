"""Checks Raft's safety properties (figure 3 of the paper) and durability from scratch, on all logs and disks.

These checks are slow but simple, so they can catch mistakes in the incremental checks of `invariant_checker.py`.
To stay independent, they compare whole entries instead of hashes, and reuse only the list of committed entries.
"""

from __future__ import annotations

from splitbrain.harness.sim.invariants.shadow_state import (
    ClusterShadow,
    NodeShadow,
    highest_value_reached_by_quorum,
    raise_violation,
    serialize_state_machine,
)
from splitbrain.raftnode.machine import KEY_VALUE, State, apply
from splitbrain.raftnode.messages import Configuration, Entry
from splitbrain.raftnode.replica import LEADER

LogsByNode = dict[str, list[Entry]]


def check_cluster_wide_invariants(cluster: ClusterShadow) -> int:
    """Runs all checks, and returns the number of entries that they examined.

    Raises InvariantViolation at the first check that fails.
    """
    nodes = [cluster.nodes[node_id] for node_id in sorted(cluster.nodes)]
    for node in nodes:
        if node.up and (node.host.core is not node.core or node.host.up != node.up):
            raise_violation("form", node, "has started or died without being reported to the checker")
        entry_count, digest_count = len(node.disk_entries), len(node.disk_digests) - 1
        if entry_count != digest_count:
            raise_violation("form", node, f"has {entry_count} entries on disk and {digest_count} digests")
    running_nodes = [node for node in nodes if node.up]
    leaders = [node for node in running_nodes if node.core.role == LEADER]
    logs = {node.id: cluster.full_log_entries(node) for node in running_nodes}
    _check_election_safety(cluster, leaders)
    _check_log_matching(nodes, logs)
    _check_state_machine_safety(cluster, running_nodes, logs)
    _check_leader_completeness(cluster, leaders, logs)
    _check_commits_are_durable(cluster, nodes)
    _check_follower_progress(cluster, leaders, logs)
    _check_configuration_sequences(running_nodes, logs)
    _check_applied_states(cluster, running_nodes)
    return sum(map(len, logs.values())) + sum(len(node.disk_entries) for node in nodes)


def _check_election_safety(cluster: ClusterShadow, leaders: list[NodeShadow]) -> None:
    for leader in leaders:
        term = leader.core.term
        if cluster.leaders.get(term) != leader.id:
            elected = cluster.leaders.get(term, "nobody")
            raise_violation("election-safety", leader, f"leads term {term}, which {elected} is known to lead")


def _check_log_matching(nodes: list[NodeShadow], logs: LogsByNode) -> None:
    """Checks that if two logs have an entry with the same index and term, they are equal up to that entry.

    Both the logs in memory and the logs on disk are checked.
    """
    # Log matching requires two logs that share an (index, term) to be equal up to that index. It is sufficient to
    # compare just the entry at that index and the term of the previous entry. If those agree, the logs also share the
    # previous (index, term), so by induction they are equal all the way back to index 1.
    entries_by_position: dict[tuple[int, int], tuple[Entry, int]] = {}
    all_logs = [(node, log) for node in nodes for log in (logs.get(node.id, []), node.disk_entries)]
    checked_logs: list[list[Entry]] = []
    for node, log in sorted(all_logs, key=lambda node_and_log: -len(node_and_log[1])):
        if any(log == longer_log[: len(log)] for longer_log in checked_logs):
            continue  # Skip this log, because it is a prefix of a log that was already checked.
        checked_logs.append(log)
        previous_term = 0
        for index, entry in enumerate(log, 1):
            term = entry.term
            linked_entry = (entry, previous_term)
            if entries_by_position.setdefault((index, term), linked_entry) != linked_entry:
                message = f"differs from another log at or before index {index} of term {term}"
                raise_violation("log-matching", node, message)
            if term < previous_term:
                message = f"has an entry of term {term} at index {index} after one of term {previous_term}"
                raise_violation("form", node, message)
            previous_term = term


def _check_state_machine_safety(cluster: ClusterShadow, running_nodes: list[NodeShadow], logs: LogsByNode) -> None:
    """Checks that all nodes have committed the same entries."""
    for node in running_nodes:
        commit = node.core.commit
        if logs[node.id][:commit] != cluster.entries[1 : commit + 1]:
            raise_violation("state-machine-safety", node, f"has committed different entries up to index {commit}")


def _check_leader_completeness(cluster: ClusterShadow, leaders: list[NodeShadow], logs: LogsByNode) -> None:
    """Checks that each leader has all entries that were committed in its own term or an earlier one."""
    for leader in leaders:
        term = leader.core.term
        required_index = cluster.commit
        while cluster.commit_terms[required_index] > term:
            required_index -= 1
        missing_index = _find_first_mismatch(logs[leader.id], cluster.entries[1 : required_index + 1])
        if missing_index <= required_index:
            raise_violation("leader-completeness", leader, f"leads term {term} without committed index {missing_index}")


def _find_first_mismatch(log: list[Entry], expected: list[Entry]) -> int:
    """Returns the first log index at which `log` differs from `expected`, or `len(expected) + 1` if there is none."""
    if log[: len(expected)] == expected:
        return len(expected) + 1
    for index, (entry, expected_entry) in enumerate(zip(log, expected, strict=False), 1):
        if entry != expected_entry:
            return index
    return len(log) + 1


def _check_follower_progress(cluster: ClusterShadow, leaders: list[NodeShadow], logs: LogsByNode) -> None:
    """Checks that each follower's disk really has the entries that its leader believes it has (matchIndex).

    A follower in a later term is skipped, because a newer leader may have overwritten its log. The leader's nextIndex
    for each follower must also be above matchIndex.
    """
    for leader in leaders:
        for peer, progress in leader.core.progress.items():
            follower, match = cluster.nodes.get(peer), progress.match
            if (
                follower is not None
                and follower.disk_term <= leader.core.term
                and follower.disk_entries[:match] != logs[leader.id][:match]
            ):
                message = f"believes that {peer} has its log up to index {match}, but the disk of {peer} differs"
                raise_violation("match-is-true", leader, message)
            if progress.next <= match:
                message = f"would send index {progress.next} next to {peer}, which already has index {match}"
                raise_violation("match-is-true", leader, message)


def _check_commits_are_durable(cluster: ClusterShadow, nodes: list[NodeShadow]) -> None:
    """Checks that each committed entry is on a majority of disks, including the disks of crashed nodes."""
    if not cluster.commit_groups:
        return
    committed_entries = cluster.entries[1:]
    stored_indexes = {node.id: _find_first_mismatch(node.disk_entries, committed_entries) - 1 for node in nodes}
    durable_index = highest_value_reached_by_quorum(cluster.commit_groups, stored_indexes)
    if durable_index < cluster.commit:
        message = f"and the others have committed {cluster.commit}; a majority of disks has {durable_index}"
        raise_violation("promise-kept", nodes[0], message)


def _check_configuration_sequences(running_nodes: list[NodeShadow], logs: LogsByNode) -> None:
    """Checks that each node uses the last configuration in its log, and that all changes follow joint consensus."""
    for node in running_nodes:
        start_index, latest = node.core.configurations[0]
        for entry in logs[node.id][start_index:]:
            if isinstance(entry.command, Configuration):
                if error := find_joint_consensus_error(latest, entry.command):
                    raise_violation("joint-consensus", node, f"has a configuration in its log that {error}")
                latest = entry.command
        if node.core.configuration != latest:
            message = f"uses {node.core.configuration}; the last one in its log is {latest}"
            raise_violation("configuration-in-force", node, message)


def find_joint_consensus_error(previous: Configuration, following: Configuration) -> str | None:
    """Checks that two consecutive configurations follow the rules of joint consensus (Raft thesis 4.3).

    Returns a description of the error, or None if there is no error.
    """
    if previous.old:
        if (following.voters, following.old) != (previous.voters, ()):
            return "does not complete the joint one before it"
    elif following.old:
        if following.old != previous.voters:
            return "has other old voters than the one before it"
    elif previous.voters and set(following.voters) != set(previous.voters):
        return "changes the voters without a joint one before it"
    return None


def _check_applied_states(cluster: ClusterShadow, running_nodes: list[NodeShadow]) -> None:
    """Checks each node's whole state against a correct state machine that has applied the same entries."""
    reference_state = State()
    reference_index = 0
    for node in sorted(running_nodes, key=lambda node: node.core.applied):
        core = node.core
        for index in range(reference_index + 1, core.applied + 1):
            apply(KEY_VALUE, reference_state, cluster.entries[index], index, core.limits.sessions)
        reference_index = core.applied
        if serialize_state_machine(core.state) != serialize_state_machine(reference_state):
            message = f"has applied up to {reference_index} and differs from a correct state machine"
            raise_violation("same-state", node, message)

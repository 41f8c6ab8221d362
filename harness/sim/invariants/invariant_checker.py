"""Checks Raft's invariants each time a simulated node has handled an input. The code calls this a step.

The invariants are the safety properties in figure 3 of the Raft paper, plus stricter rules. The stricter rules expose a
bug at once, even if it would only rarely lose data. A run ends at its first violation.

For speed, each check looks only at what has changed since the node's previous step (`shadow_state.py`). A typical
step therefore costs O(1), or O(nodes) if a quorum must be counted. From time to time, `whole_cluster_checks.py` checks
everything from scratch.

The checker counts quorums itself, and runs its own state machine. It does not use the node's `Rules` for this,
because deliberately planted bugs replace that code.

The table lists the invariants by name. Section numbers refer to the Raft paper, or to Ongaro's thesis where stated.

election-safety          At most one leader is elected in a term (figure 3).
leader-append-only       A leader never truncates or overwrites its log (figure 3).
state-machine-safety     All nodes commit the same log up to an index, and never truncate it (figure 3).
leader-completeness      A leader has all entries that were committed in earlier terms (figure 3).
log-matching             If two logs have an entry with the same index and term, they agree up to it (figure 3).
commit-on-quorum         A leader commits only entries of its own term that are on a majority of disks, and followers
                         commit only what a leader has committed (5.4.2). A joint configuration needs a majority of
                         both the old and the new voters, and learners do not count (thesis 4.3).
configuration-in-force   A node uses the last configuration in its log, committed or not (thesis 4.1).
joint-consensus          The voters change through a joint configuration, followed by the new one (thesis 4.3).
change-made              A membership change succeeds only after the requested configuration is committed.
one-change-at-a-time     A leader appends a configuration only after the previous one, and an entry of its own term,
                         are committed (thesis 4.1).
match-is-true            A follower's disk has the leader's log up to matchIndex, and nextIndex > matchIndex.
promise-kept             A node syncs a term, vote or entry before it announces or acknowledges it, and still has it
                         after a restart. Committed entries stay on a majority of disks.
form                     A log has no gaps, and no entry has a lower term than the entry before it. A node applies only
                         committed entries, and commits only entries that are in its log. While it handles one input,
                         it requests at most one write to the log.
read-safety              A linearizable read sees everything that any node had committed when the read arrived.
lease-kept               A node does not vote while a leader's read lease depends on that node (thesis 6.4.1).
same-state               Nodes that have applied the same entries have the same state.
monotonic                Term, commit index and applied index never fall while a process runs.
one-vote-a-term          A node votes once per term, even across restarts. A candidate votes for itself (5.2).
terms-rule               A node adopts higher terms, ignores lower ones, and never raises its term without cause (5.1).
prevote-leaves-no-trace  A pre-vote changes neither term nor vote (thesis 9.6).
prevote-quorum           A node starts an election only with a majority of pre-votes from one round (thesis 9.6).
transfer-told            A node requests votes for a leadership transfer only after TimeoutNow (thesis 3.10).
transfer-caught-up       The target of TimeoutNow has the leader's whole log on its disk (thesis 3.10).
vote-withheld            A node that hears from a leader grants neither votes nor pre-votes (thesis 4.2.3 and 9.6).
vote-quorum              A leader has durable votes from a majority of distinct nodes.
release-order            No message is sent before the disk write that it depends on is durable.
office-kept              A leader whose disk has hung for too long steps down instead of serving (thesis 6.2).
leader-is-itself         A leader has voted for itself, and names itself as the leader.
exactly-once             A request is applied once, and its response is the correct result of its own entry.
commit-not-late          A leader commits an entry as soon as a majority has acknowledged it.

The following are not violations:

- A node votes for a candidate that has committed entries which the voter lacks.
- A leader commits an entry that is on a majority of disks, but not yet on its own (thesis 10.2.1).

A crashed node is not checked, but its disk still counts as a replica.
"""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.sim.invariants import (
    client_response_checks,
    commits,
    durability,
    elections,
    log_change_checks,
    whole_cluster_checks,
)
from splitbrain.harness.sim.invariants.shadow_state import (
    ClusterShadow,
    InvariantViolation,
    NodeShadow,
    ObservedHost,
    raise_violation,
)
from splitbrain.harness.simenv.host import StepObserver
from splitbrain.raftnode.messages import (
    AppendEntries,
    Arrived,
    Effect,
    Event,
    Forgotten,
    Persist,
    Persisted,
    Reply,
    Send,
    SnapshotReady,
)
from splitbrain.raftnode.replica import CANDIDATE, LEADER
from splitbrain.raftnode.storage import Recovered

__all__ = ["InvariantChecker", "InvariantViolation", "ObservedHost"]

# The checker runs cheap checks after every change of a node's state, and a full check of all logs only occasionally.
# These constants set the number of changes between two full checks. Full checks get slower as the logs grow, so each
# log entry that a full check examines postpones the next one further.
MIN_CHANGES_BETWEEN_FULL_CHECKS = 1_000
EXTRA_CHANGES_PER_CHECKED_ENTRY = 10


class InvariantChecker(StepObserver):
    """Observes all nodes of one cluster, and raises InvariantViolation at the first violation."""

    def __init__(self) -> None:
        self.shadow = ClusterShadow()
        self.change_count = 0
        self._nodes = self.shadow.nodes
        self._next_full_check = MIN_CHANGES_BETWEEN_FULL_CHECKS

    def on_step(self, host: ObservedHost, event: Event, effects: list[Effect]) -> None:
        node = self._nodes[host.id]
        core = node.core
        was_leader = node.role == LEADER
        if type(event) is Arrived:
            if node.role == CANDIDATE:
                elections.check_message_terms(node, event, effects)
            else:
                for message in event.messages:
                    if message.term != node.term:
                        elections.check_message_terms(node, event, effects)
                        break
            if event.requests:
                client_response_checks.record_arrived_requests(self.shadow, node, event)
        elif type(event) is Persisted:
            if event.number > node.durable_persist:
                text = f"is told that persist {event.number} is durable; its disk has {node.durable_persist}"
                raise_violation("release-order", node, text)
        elif type(event) is Forgotten:
            client_response_checks.forget_abandoned_requests(node, event)
        elif type(event) is SnapshotReady:
            log_change_checks.check_durable_snapshot(self.shadow, node, event)
        if node.parked_tokens:
            client_response_checks.record_log_indexes_of_queued_commands(node)
        # Most inputs change none of the following values. Comparing them as one tuple is a quick way to skip the slower
        # checks in that case.
        digest = node.core_digests[-1]
        summary = (core.term, core.vote, core.role, core.leader, core.issued, core.commit, core.applied, digest)
        if summary != node.state_summary:
            self._check_state_change(node, event, effects)
            node.state_summary = summary
        if core.configuration is not node.configurations[-1][1]:
            log_change_checks.check_node_uses_latest_configuration(node)
        if core.role == LEADER:
            if was_leader and node.persist_issued_ns:
                commits.check_leader_resigns_on_disk_stall(node)
            commits.check_leader_match_indexes_and_commit(self.shadow, node, event)
        node.configuration_before_step = node.configurations[-1]

    def _check_state_change(self, node: NodeShadow, event: Event, effects: list[Effect]) -> None:
        """Runs the checks for each part of the node's state that the latest input has changed."""
        core, cluster = node.core, self.shadow
        # Decide whether to apply the checks for leaders. They also apply to a node that has just stepped down within
        # its term. A leader does that when it commits its own removal from the cluster (Raft thesis 4.2.2), and it made
        # that commit as a leader.
        as_leader = core.role == LEADER or (node.role == LEADER and node.term == core.term)
        if core.issued != node.issued_persist:
            log_change_checks.check_requested_log_write(cluster, node, effects)
        elif node.core_digests[-1] != node.last_digest:
            raise_violation("form", node, log_change_checks.UNPERSISTED_CHANGE_MESSAGE)
        if core.term != node.term or core.role != node.role or core.vote != node.vote:
            self._check_election_state_change(node, event)
        if core.commit != node.commit:
            index, committed = core.commit, cluster.committed_digests
            is_catching_up = not as_leader and node.commit < index < len(committed)
            if is_catching_up and index < len(node.digests) and node.digests[index] == committed[index]:
                # This is a shortcut for the common case, in which a follower catches up with the leader's commit index.
                # Up to that index, the follower's log equals the cluster's committed log. Those entries were checked
                # when a leader committed them, so they need no second check.
                node.commit = index
            else:
                commits.check_commit_index_change(cluster, node, event, as_leader=as_leader)
        if core.applied != node.applied:
            commits.check_state_after_applying_entries(cluster, node)
        if core.role == LEADER and (core.leader != node.id or core.vote != node.id):
            text = f"leads term {core.term}, follows {core.leader!r}, voted for {core.vote!r}"
            raise_violation("leader-is-itself", node, text)
        if core.leader != node.leader:
            elections.check_followed_leader_won_election(cluster, node)
        self.change_count += 1
        if self.change_count >= self._next_full_check:
            self.run_full_check()

    def _check_election_state_change(self, node: NodeShadow, event: Event) -> None:
        core = node.core
        if core.term != node.term or core.vote != node.vote:
            elections.check_term_or_vote_change(self.shadow, node, event)
        if core.term != node.term or core.role != node.role:
            elections.check_role_or_term_change(self.shadow, node)
        node.term, node.vote, node.role = core.term, core.vote, core.role

    def on_durable(self, host: ObservedHost, batch: Sequence[Persist]) -> None:
        durability.record_durable_writes(self.shadow, self._nodes[host.id], batch)

    def on_send(self, host: ObservedHost, effects: Sequence[Send | Reply]) -> None:
        node = self._nodes[host.id]
        durable_persist = node.durable_persist if node.durable_persist < host.persisted else host.persisted
        for effect in effects:
            if effect.after > durable_persist:
                text = f"sends a message that depends on persist {effect.after}; its disk has {node.durable_persist}"
                raise_violation("release-order", node, text)
            if type(effect) is Reply:
                client_response_checks.check_client_response(self.shadow, node, effect)
            elif type(effect.message) is not AppendEntries or effect.message.term != node.highest_sent_term:
                durability.check_state_was_durable_before_send(self.shadow, node, effect)

    def on_crash(self, host: ObservedHost) -> None:
        node = self._nodes.get(host.id)
        if node is None:
            return
        node.up = False
        node.pending_writes.clear()
        node.pending_truncations.clear()
        node.persist_issued_ns.clear()
        node.pending_reads.clear()
        node.pending_commands.clear()
        node.pre_vote_grants.clear()
        node.vote_grants.clear()
        node.parked_tokens.clear()

    def on_restart(self, host: ObservedHost, recovered: Recovered) -> None:
        node = self._nodes.get(host.id) or self._register_node(host)
        durability.check_recovered_state(node, recovered, self.shadow.full_log_digests(node, host.core.log))
        _reset_shadow_after_start(self.shadow, node, host)
        _check_core_matches_disk(node, recovered)
        if recovered.loaded is not None:
            log_change_checks.check_restored_state(self.shadow, node)
        durability.check_commits_survived_restart(self.shadow, node)

    def on_disk_replaced(self, host: ObservedHost) -> None:
        """Forgets a node whose disk was wiped. As a new member, it is not bound by its earlier votes and acks."""
        self._nodes.pop(host.id, None)

    def run_full_check(self) -> None:
        entry_count = whole_cluster_checks.check_cluster_wide_invariants(self.shadow)
        interval = MIN_CHANGES_BETWEEN_FULL_CHECKS + EXTRA_CHANGES_PER_CHECKED_ENTRY * entry_count
        self._next_full_check = self.change_count + interval

    def _register_node(self, host: ObservedHost) -> NodeShadow:
        log = host.core.log
        node = self._nodes[host.id] = NodeShadow(host, host.id, host.core, log, log.chain)
        node.initial_configuration = host.core.configurations[0]
        _reset_shadow_after_start(self.shadow, node, host)
        return node


def _reset_shadow_after_start(cluster: ClusterShadow, node: NodeShadow, host: ObservedHost) -> None:
    """Resets the checker's copy of a node's state to what the node has just recovered from its disk at startup."""
    core = host.core
    log = core.log
    node.host, node.core, node.log, node.core_digests = host, core, log, log.chain
    node.up = True
    node.state_summary = ()
    node.digests = cluster.full_log_digests(node, log)
    node.log_base = log.base
    node.term, node.vote, node.role, node.leader = core.term, core.vote, core.role, core.leader
    node.commit, node.applied = core.commit, core.applied
    node.issued_persist = core.issued
    node.durable_persist = 0
    node.disk_digests = list(node.digests)
    node.disk_entries = cluster.full_log_entries(node)
    node.last_index = log.last_index
    node.last_digest = node.digests[-1]
    node.configurations = [node.initial_configuration]
    node.record_configurations(1, node.disk_entries)
    node.configuration_before_step = node.configurations[-1]
    log_change_checks.check_node_uses_latest_configuration(node)
    node.snapshot_index = core.snapshot.last.index if core.snapshot is not None else 0
    durability.record_durable_vote(node, core.term, core.vote)
    if log.last_term > core.term:
        raise_violation("form", node, f"has an entry of term {log.last_term} in term {core.term}")
    log_change_checks.check_new_entries(cluster, node, log.base + 1)


def _check_core_matches_disk(node: NodeShadow, recovered: Recovered) -> None:
    """Checks that a node that has just started uses the term and the log that were recovered from its disk."""
    recovered_last_index = recovered.base.index + len(recovered.entries)
    # A node can crash after it has stored a leader's snapshot, but before it has replaced its log.
    # After the restart, the node rightly discards the old log, and starts at the snapshot's index.
    starts_at_snapshot = (
        recovered.loaded is not None and node.log_base == node.last_index == recovered.loaded.snapshot.last.index
    )
    has_recovered_log = node.last_index == recovered_last_index or starts_at_snapshot
    if node.core.term != recovered.hard_state.term or not has_recovered_log:
        raise_violation("form", node, "starts with a state that differs from its disk")

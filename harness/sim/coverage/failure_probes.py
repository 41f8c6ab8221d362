"""Measures test coverage by counting rare situations in crashes, restarts, partitions and failed client requests."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.cluster import OperationAttempt
from splitbrain.harness.sim.coverage.tracked_cluster_state import TrackedCluster, TrackedNode
from splitbrain.harness.simenv.admin_requests import is_leader
from splitbrain.raftnode.messages import SaveSnapshot, Send, VoteReply
from splitbrain.raftnode.replica import FOLLOWER, LEADER
from splitbrain.raftnode.storage import Recovered

MANY_ATTEMPTS_THRESHOLD = 3
# HTTP statuses that look like errors, but are normal results of an operation: the key does not exist (404), or a
# compare-and-set did not match (409).
ANSWERING_ERROR_STATUSES = frozenset({404, 409})
PROBES_BY_CLIENT_ERROR = {
    "not-leader": "redirected",
    "no-leader": "no-leader",
    "busy": "busy",
    "overwritten": "overwritten",
    "unconfirmed": "unconfirmed",
    "unknown-session": "session-expired",
    "connect-failed": "connection-refused",
    "broken: connection lost": "connection-broken",
}


def count_crash_for_coverage(cluster: TrackedCluster, node: TrackedNode) -> None:
    """Updates the coverage counters when a node crashes, for example to note that it was the leader.

    Call this before the node's in-memory state is discarded.
    """
    record_hit, host = cluster.record_hit, node.host
    core, disk = host.core, host.disk
    node.term_at_crash = core.term
    node.last_index_at_crash = core.log.last_index
    if core.role == LEADER:
        record_hit("leader-crashes")
        if core.commit < core.first_of_term:
            record_hit("leader-ends-without-commit")
    elif core.role != FOLLOWER:
        record_hit("crash-while-candidate")
    if core.incoming is not None and 0 < len(core.incoming.parts) < core.incoming.snapshot.frames:
        record_hit("snapshot-half-sent")
    if disk.syncing_batch:
        record_hit("crash-while-syncing")
    if disk.snapshot_writes:
        is_own_snapshot = type(disk.snapshot_writes[0]) is SaveSnapshot
        record_hit("crash-while-saving" if is_own_snapshot else "crash-while-installing")
    unsent_messages = [
        effect.message for effects in host.deferred_effects.values() for effect in effects if type(effect) is Send
    ]
    if unsent_messages:
        record_hit("crash-before-promise")
    if any(type(message) is VoteReply and message.granted and not message.pre for message in unsent_messages):
        record_hit("crash-before-vote")
    if "partition" in cluster.active_fault_types:
        record_hit("crash-while-cut")
    if cluster.running_count == cluster.quorum_size - 1:
        record_hit("majority-down")
    if not cluster.running_count:
        record_hit("all-down")


def count_restart_for_coverage(cluster: TrackedCluster, node: TrackedNode, recovered: Recovered) -> None:
    record_hit, host = cluster.record_hit, node.host
    record_hit("restart")
    leaders = [other for other in cluster.hosts.values() if other is not host and is_leader(other)]
    if any(leader.core.lease_end > leader.clock.now() for leader in leaders):
        record_hit("voter-restarts-in-lease")
    if recovered.torn is not None:
        record_hit("torn-tail")
    if recovered.loaded is not None:
        record_hit("restart-from-snapshot")
        if host.core.log.base > recovered.base.index:
            record_hit("restart-before-log-anew")
    if host.disk.wal is not None and len(host.disk.wal.segments) > 1:
        record_hit("segments-left")
    if host.core.log.last_index < node.last_index_at_crash:
        record_hit("entries-lost")
    if recovered.hard_state.term < node.term_at_crash:
        record_hit("term-lost")
    if recovered.hard_state.vote not in {"", host.id}:
        record_hit("vote-recovered")


def count_partition_for_coverage(cluster: TrackedCluster) -> None:
    """Updates the coverage counters when a partition starts.

    It counts one-way partitions, partitions that leave no majority connected, and those that put a leader in a
    minority.
    """
    peers = cluster.network.peers
    is_open = {
        (source, to): not (link.partition_count or link.clog_count)
        for source, links in peers.items()
        for to, link in links.items()
    }
    if any(is_open[source, to] != is_open[to, source] for source, to in is_open):
        cluster.record_hit("one-way-cut")
    minority_nodes = [
        node
        for node, links in peers.items()
        if 1 + sum(is_open[node, peer] and is_open[peer, node] for peer in links) < cluster.quorum_size
    ]
    if len(minority_nodes) == len(peers):
        cluster.record_hit("no-majority-connected")
    if any(is_leader(cluster.hosts[node]) for node in minority_nodes):
        cluster.record_hit("leader-in-minority")


def count_client_errors_and_retries(cluster: TrackedCluster, attempts: Sequence[OperationAttempt]) -> None:
    """Updates the coverage counters with the errors and retries that one client operation went through."""
    is_outcome_unknown = False
    for attempt in attempts:
        if not attempt.error:
            if is_outcome_unknown:
                cluster.record_hit("answered-in-the-end")
            continue
        probe = _find_probe_for_error(attempt)
        if probe is not None:
            cluster.record_hit(probe)
        if attempt.sent and not attempt.definite:
            is_outcome_unknown = True
    if len(attempts) > MANY_ATTEMPTS_THRESHOLD:
        cluster.record_hit("many-attempts")
    if not attempts or (attempts[-1].error and attempts[-1].status not in ANSWERING_ERROR_STATUSES):
        cluster.record_hit("never-answered")


def _find_probe_for_error(attempt: OperationAttempt) -> str | None:
    if attempt.error != "timeout":
        return PROBES_BY_CLIENT_ERROR.get(attempt.error)
    if not attempt.status:
        # A timeout without an HTTP status means that the client itself gave up waiting. A timeout that the node
        # reported would have a status.
        return "patience-over"
    return "read-times-out" if attempt.definite else "unknown-told"

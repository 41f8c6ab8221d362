"""Holds the facts about a simulated cluster and its nodes that are needed to measure test coverage."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from splitbrain.harness.sim.coverage.state_hash import hash_abstract_state
from splitbrain.harness.simenv.host import SimulatedHost
from splitbrain.harness.simenv.network import SimulatedNetwork
from splitbrain.raftnode.replica import FOLLOWER


@dataclass(slots=True)
class TrackedNode:
    """Holds the facts about one simulated node that are needed to measure test coverage.

    Attributes:
        announced_role: The Raft role that the node last reported.
        append_term: The term of the latest up-to-date AppendEntries that the node received.
        append_round: The highest heartbeat number that has arrived in `append_term`.
        append_commit: The highest commit index that has arrived in `append_term`.
        term_at_crash: The node's in-memory term at its last crash.
        last_index_at_crash: The node's in-memory last log index at its last crash.
        configuration_index: The log index of the configuration that the node last reported.
        configuration_start_count: How often the node had been started at the time of that report.
    """

    host: SimulatedHost
    announced_role: str = FOLLOWER
    # A cache that speeds up the counting of stale AppendEntries messages. A message is stale if it has an old term, or
    # if its sender has restarted since sending it. Once a message is found not to be stale, its term is stored here,
    # and further messages of that term skip the check. A restart can make such messages stale, so this field is reset
    # to 0 whenever any node restarts.
    append_term: int = 0
    append_round: int = 0
    append_commit: int = 0
    term_at_crash: int = 0
    last_index_at_crash: int = 0
    configuration_index: int = 0
    configuration_start_count: int = 0


@dataclass(slots=True)
class TrackedCluster:
    """Holds the facts about a whole simulated cluster that are needed to measure test coverage.

    Attributes:
        first_rounds: Used to recognize messages that a node sent before it restarted. A node numbers its heartbeats
            and elections, and begins at a higher number after each restart. This maps each node to that first number.
        last_transfer: The target node and the term of the latest leadership transfer.
        commit: The highest index that any node has committed.
        commit_digest: The hash of the log up to that index.
        committed_sequences: For each client session, the sequence number of its latest committed request.
        former_learners: All nodes that have been learners at some time.
        old_term_replicas: Tracks uncommitted entries from an earlier term that have reached a majority (figure 8 of the
            Raft paper). Maps each entry's (index, term) to the nodes that store it.
    """

    record_hit: Callable[[str], None]
    record_state: Callable[[int], None]
    hosts: Mapping[str, SimulatedHost]
    network: SimulatedNetwork
    quorum_size: int
    first_rounds: dict[str, int]
    nodes: dict[str, TrackedNode]
    active_fault_types: list[str] = field(default_factory=list)
    have_all_nodes_started: bool = False
    running_count: int = 0
    newest_leader_term: int = 0
    newest_candidate_term: int = 0
    last_transfer: tuple[str, int] = ("", 0)
    commit: int = 0
    commit_digest: bytes = b""
    committed_sequences: dict[str, int] = field(default_factory=dict)
    former_learners: set[str] = field(default_factory=set)
    old_term_replicas: dict[tuple[int, int], list[str]] = field(default_factory=dict)

    def record_abstract_state(self) -> None:
        """Records a hash of the cluster's current state for test coverage, once all nodes have started."""
        if not self.have_all_nodes_started:
            self.have_all_nodes_started = all(host.start_count for host in self.hosts.values())
        if self.have_all_nodes_started:
            self.record_state(hash_abstract_state(self.hosts.values(), self.commit, self.commit_digest))

"""Holds the state that coverage probes remember about the cluster and its nodes between two events."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from splitbrain.harness.sim.coverage.state_hash import hash_abstract_state
from splitbrain.harness.sim.env.host import SimulatedHost
from splitbrain.harness.sim.env.network import SimulatedNetwork
from splitbrain.raftnode.replica import FOLLOWER


@dataclass(slots=True)
class TrackedNode:
    """Holds what the probes remember about one node.

    Attributes:
        announced_role: The role in the node's latest `role` event.
        append_term: The term of the latest AppendEntries. It is reset to 0 to make the probe check the sender again.
        append_round: The highest heartbeat round that has arrived in `append_term`.
        append_commit: The highest commit index that has arrived in `append_term`.
        term_at_crash: The term that the process had in memory when it last died.
        last_index_at_crash: The last log index that the process had in memory when it last died.
        configuration_index: The index in the node's latest `configured` event.
        configuration_start_count: The host's start count at the time of that event.
    """

    host: SimulatedHost
    announced_role: str = FOLLOWER
    append_term: int = 0
    append_round: int = 0
    append_commit: int = 0
    term_at_crash: int = 0
    last_index_at_crash: int = 0
    configuration_index: int = 0
    configuration_start_count: int = 0


@dataclass(slots=True)
class TrackedCluster:
    """Holds what the probes remember about the whole cluster.

    Attributes:
        first_rounds: For each node, the lowest heartbeat or election round since it started. A lower round
            belongs to a process that has died.
        last_transfer: The transferee and the term of the latest leadership transfer.
        commit: The highest index that any node has committed.
        commit_digest: The log digest at that index.
        committed_sequences: For each client session, the sequence number of its latest committed request.
        former_learners: All nodes that have been learners at some time.
        old_term_replicas: The nodes that store each (index, term) that was on a majority while it was uncommitted and
            older than the leader's term, as in the paper's figure 8.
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
        """Records a hash of how the roles, terms and logs of the nodes compare, once all nodes have started."""
        if not self.have_all_nodes_started:
            self.have_all_nodes_started = all(host.start_count for host in self.hosts.values())
        if self.have_all_nodes_started:
            self.record_state(hash_abstract_state(self.hosts.values(), self.commit, self.commit_digest))

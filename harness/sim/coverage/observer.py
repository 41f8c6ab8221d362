"""Connects the test coverage counters (called probes) to a simulated cluster and its nodes.

The counters only observe, so a run behaves the same with and without them. They are also cheap: each message costs a
few comparisons. The cluster's state is hashed only when a role, a term, a partition or the set of running nodes
changes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from splitbrain.harness.cluster import Completion
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.faults.catalog import FAULT_TYPES
from splitbrain.harness.faults.fault_type import FaultType
from splitbrain.harness.sim.coverage import failure_probes, message_probes
from splitbrain.harness.sim.coverage.counters import Coverage, CoverageCounter
from splitbrain.harness.sim.coverage.event_probes import PROBES_BY_EVENT_KIND, count_commit_for_coverage
from splitbrain.harness.sim.coverage.tracked_cluster_state import TrackedCluster, TrackedNode
from splitbrain.harness.simenv.admin_requests import is_leader
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.simenv.fault_injection_primitives import SimulatedFault
from splitbrain.harness.simenv.host import SimulatedHost
from splitbrain.harness.simenv.network import SimulatedNetwork
from splitbrain.raftnode.messages import AppendEntries, AppendReply, Arrived, Effect, Event, RequestVote
from splitbrain.raftnode.replica import FOLLOWER, LEADER, LIFE
from splitbrain.raftnode.storage import Recovered

MIN_LARGE_CLUSTER_NODES = 7


@dataclass(slots=True)
class NodeProbes:
    """Watches one simulated node, and counts the rare situations that it reaches, for test coverage."""

    cluster: TrackedCluster
    node: TrackedNode
    host: SimulatedHost
    term: int = 0
    role: str = FOLLOWER
    wants_next_step: bool = False

    def on_arrival(self, event: Arrived) -> None:
        """Updates the coverage counters for arriving messages and requests, before the node handles them.

        To keep the simulation fast, routine AppendEntries messages and their replies are filtered out here with a few
        comparisons. The slower functions in `message_probes.py` examine the rest.
        """
        core, cluster, node = self.host.core, self.cluster, self.node
        for message in event.messages:
            if type(message) is AppendEntries:
                if message.term != node.append_term:
                    message_probes.count_stale_append_entries(cluster, node, core, message)
                elif message.commit < node.append_commit or 0 < message.round < node.append_round:
                    # This message has a lower commit index or heartbeat number than an earlier one from the same
                    # leader. A leader never lowers either, so the network has reordered the messages.
                    cluster.record_hit("append-overtaken")
                else:
                    node.append_commit = message.commit
                    if message.round:
                        node.append_round = message.round
                if message.entries:
                    message_probes.count_unusual_append_entries(cluster, core, message)
            elif type(message) is AppendReply:
                is_unusual = not message.success or message.term != core.term or core.role != LEADER
                if is_unusual or core.commit < core.first_of_term:
                    message_probes.count_unusual_append_reply(cluster, core, message)
            else:
                if type(message) is RequestVote:
                    # Rejected vote requests are counted for test coverage, but the node has not handled this request
                    # yet. This flag requests a call of `on_step` afterwards, which counts the rejection if there is
                    # one.
                    self.wants_next_step = True
                message_probes.count_unusual_non_append_message(cluster, core, message)
        if event.requests and core.role == LEADER:
            message_probes.count_unusual_requests_to_leader(cluster, core, event.requests)

    def on_connection_lost(self, peer: str) -> None:
        core = self.host.core
        progress = core.progress.get(peer)
        if progress is not None:
            if progress.in_flight:
                self.cluster.record_hit("in-flight-lost")
            if progress.snapshot is not None and 0 < progress.offset < progress.snapshot.frames:
                self.cluster.record_hit("snapshot-half-sent")
        if core.leader == peer and core.limits.hint and not core.limits.lease_drift:
            self.cluster.record_hit("leader-hung-up")

    def on_step(self, event: Event, effects: list[Effect]) -> None:
        core = self.host.core
        if self.wants_next_step:
            self.wants_next_step = False
            if type(event) is Arrived:
                message_probes.count_vote_rejections_by_reason(self.cluster, core, event, effects)
        if core.role != self.role or core.term != self.term:
            self.term, self.role = core.term, core.role
            self.node.append_term = 0
            self.cluster.record_abstract_state()

    def on_crash(self) -> None:
        self.cluster.running_count -= 1
        failure_probes.count_crash_for_coverage(self.cluster, self.node)
        self.cluster.record_abstract_state()

    def on_restart(self, recovered: Recovered) -> None:
        cluster = self.cluster
        if recovered.starts > 1:
            failure_probes.count_restart_for_coverage(cluster, self.node, recovered)
        cluster.running_count += 1
        cluster.first_rounds[self.host.id] = recovered.starts * LIFE
        self.term, self.role = self.host.core.term, FOLLOWER
        self.node.announced_role = FOLLOWER
        for node in cluster.nodes.values():
            node.append_term = 0
        cluster.record_abstract_state()


class CoverageListener:
    """Receives the events of a simulated cluster. This base class ignores them, and is used when coverage is off."""

    def record_hit(self, probe: str) -> None:
        """Adds one to the coverage counter named `probe`."""

    def on_protocol_event(self, host: SimulatedHost, kind: str, fields: dict[str, Any]) -> None:
        """Handles a protocol event that a node has emitted."""

    def on_fault_injected(self, injected: SimulatedFault) -> None:
        """Handles a fault that has just started."""

    def on_fault_healed(self, healed: SimulatedFault, evidence: dict[str, Any]) -> None:
        """Runs when a fault has ended. The fault had an effect if any value in `evidence` is truthy."""

    def on_operation_completed(self, completion: Completion) -> None:
        """Handles the end of a client's operation."""


class ClusterProbes(CoverageListener):
    """Measures the test coverage of one simulated cluster, and adds the counts to a `Coverage` object."""

    def __init__(
        self, coverage: Coverage, hosts: Mapping[str, SimulatedHost], network: SimulatedNetwork, conditions: Conditions
    ) -> None:
        node_count = len(network.node_ids)
        counter = CoverageCounter(coverage)
        self._cluster = TrackedCluster(
            record_hit=counter.record_hit,
            record_state=counter.record_state,
            hosts=hosts,
            network=network,
            quorum_size=node_count // 2 + 1,
            first_rounds=dict.fromkeys(network.node_ids, 0),
            nodes={node_id: TrackedNode(host) for node_id, host in hosts.items()},
        )
        for node_id, host in hosts.items():
            host.probe = NodeProbes(self._cluster, self._cluster.nodes[node_id], host)
        if node_count == 1:
            counter.record_hit("one-node")
        if node_count % 2 == 0:
            counter.record_hit("even-sized")
        if node_count >= MIN_LARGE_CLUSTER_NODES:
            counter.record_hit("large-cluster")
        if node_count > 1 and not conditions.network.stream:
            counter.record_hit("datagrams")

    def record_hit(self, probe: str) -> None:
        self._cluster.record_hit(probe)

    def on_protocol_event(self, host: SimulatedHost, kind: str, fields: dict[str, Any]) -> None:
        cluster = self._cluster
        if kind == EventKind.COMMITTED:
            if fields["index"] > cluster.commit:
                count_commit_for_coverage(cluster, host.core, fields["index"])
        elif kind in PROBES_BY_EVENT_KIND:
            PROBES_BY_EVENT_KIND[kind](cluster, cluster.nodes[host.id], fields)

    def on_fault_injected(self, injected: SimulatedFault) -> None:
        cluster, fault_type = self._cluster, FAULT_TYPES[injected.fault.family]
        if cluster.active_fault_types:
            cluster.record_hit("faults-overlap")
        cluster.active_fault_types.append(fault_type.name)
        if fault_type.pauses_nodes and any(is_leader(cluster.hosts[node]) for node in injected.nodes):
            cluster.record_hit("leader-paused")
        if fault_type.stops_messages:
            failure_probes.count_partition_for_coverage(cluster)
        self._record_state_changed_by(fault_type)

    def on_fault_healed(self, healed: SimulatedFault, evidence: dict[str, Any]) -> None:
        cluster, fault = self._cluster, healed.fault
        cluster.active_fault_types.remove(fault.family)
        if any(evidence.values()):
            cluster.record_hit(f"fault-{fault.family}")
            if fault.parameters.get("hold", False):
                cluster.record_hit("held-released")
        self._record_state_changed_by(FAULT_TYPES[fault.family])

    def _record_state_changed_by(self, fault_type: FaultType) -> None:
        # Kills need no case here, because `on_crash` and `on_restart` record the state themselves.
        if fault_type.stops_messages or fault_type.pauses_nodes:
            self._cluster.record_abstract_state()

    def on_operation_completed(self, completion: Completion) -> None:
        failure_probes.count_client_errors_and_retries(self._cluster, completion.attempts)

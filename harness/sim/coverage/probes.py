"""Attaches the coverage probes, which count rare situations, to a simulated cluster and its hosts.

Probes only observe, so a run behaves the same with and without them. Each message costs a few comparisons. The
cluster's state is hashed again only when a role, a term, the set of running nodes, or a partition changes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from splitbrain.harness.cluster import Completion
from splitbrain.harness.sim.coverage import failure_probes, message_probes
from splitbrain.harness.sim.coverage.counters import Coverage, CoverageCounter
from splitbrain.harness.sim.coverage.event_probes import PROBES_BY_EVENT_KIND, count_coverage_of_new_commit
from splitbrain.harness.sim.coverage.probe_state import TrackedCluster, TrackedNode
from splitbrain.harness.sim.env.admin_requests import is_leader
from splitbrain.harness.sim.env.environment_parameters import Conditions
from splitbrain.harness.sim.env.fault_injection_primitives import SimulatedFault
from splitbrain.harness.sim.env.host import SimulatedHost
from splitbrain.harness.sim.env.network import SimulatedNetwork
from splitbrain.raftnode.messages import AppendEntries, AppendReply, Arrived, Effect, Event, RequestVote
from splitbrain.raftnode.replica import FOLLOWER, LEADER, LIFE
from splitbrain.raftnode.storage import Recovered

MIN_LARGE_CLUSTER_NODES = 7
# These fault types change which nodes can communicate, so the cluster's state is hashed again after them.
# Crashes and restarts are not listed, because the host reports those itself.
STATE_CHANGING_FAULT_TYPES = ("partition", "clog", "pause")


@dataclass(slots=True)
class NodeProbes:
    """Runs the coverage probes of one host. It implements `HostCoverageProbe`."""

    cluster: TrackedCluster
    node: TrackedNode
    host: SimulatedHost
    term: int = 0
    role: str = FOLLOWER
    wants_next_step: bool = False

    def on_arrival(self, event: Arrived) -> None:
        """Counts coverage hits for arriving messages and requests, before the node handles them.

        Most messages are routine AppendEntries and AppendReply messages. To keep the simulation fast, a few inline
        comparisons recognize those, and the functions in `message_probes` are called only if a rare situation is
        possible.
        """
        core, cluster, node = self.host.core, self.cluster, self.node
        for message in event.messages:
            if type(message) is AppendEntries:
                if message.term != node.append_term:
                    message_probes.count_coverage_of_stale_append(cluster, node, core, message)
                elif message.commit < node.append_commit or 0 < message.round < node.append_round:
                    # This message has a lower commit index or heartbeat number than an earlier one from the same
                    # leader. A leader never lowers either, so the network has reordered the messages.
                    cluster.record_hit("append-overtaken")
                else:
                    node.append_commit = message.commit
                    if message.round:
                        node.append_round = message.round
                if message.entries:
                    message_probes.count_coverage_of_appended_entries(cluster, core, message)
            elif type(message) is AppendReply:
                is_unusual = not message.success or message.term != core.term or core.role != LEADER
                if is_unusual or core.commit < core.first_of_term:
                    message_probes.count_coverage_of_append_reply(cluster, core, message)
            else:
                if type(message) is RequestVote:
                    # Whether the node rejects this vote request is known only after it has handled the request. So ask
                    # the host to call `on_step` then.
                    self.wants_next_step = True
                message_probes.count_coverage_of_non_append_message(cluster, core, message)
        if event.requests and core.role == LEADER:
            message_probes.count_coverage_of_leader_requests(cluster, core, event.requests)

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
                message_probes.count_coverage_of_rejected_votes(self.cluster, core, event, effects)
        if core.role != self.role or core.term != self.term:
            self.term, self.role = core.term, core.role
            self.node.append_term = 0
            self.cluster.record_abstract_state()

    def on_crash(self) -> None:
        self.cluster.running_count -= 1
        failure_probes.count_coverage_of_node_crash(self.cluster, self.node)
        self.cluster.record_abstract_state()

    def on_restart(self, recovered: Recovered) -> None:
        cluster = self.cluster
        if recovered.starts > 1:
            failure_probes.count_coverage_of_node_restart(cluster, self.node, recovered)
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
        """Counts one occurrence of the rare situation with this name. The cluster calls this for those it detects."""

    def on_protocol_event(self, host: SimulatedHost, kind: str, fields: dict[str, Any]) -> None:
        """Handles a protocol event that a node has emitted."""

    def on_fault_injected(self, injected: SimulatedFault) -> None:
        """Handles a fault that has just started."""

    def on_fault_healed(self, healed: SimulatedFault, evidence: dict[str, Any]) -> None:
        """Runs when a fault has ended. The fault had an effect if any value in `evidence` is truthy."""

    def on_operation_completed(self, completion: Completion) -> None:
        """Handles the end of a client's operation."""


class ClusterProbes(CoverageListener):
    """Attaches probes to all hosts of one cluster, and counts their hits in a `Coverage`."""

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
        if kind == "committed":
            if fields["index"] > cluster.commit:
                count_coverage_of_new_commit(cluster, host.core, fields["index"])
        elif kind in PROBES_BY_EVENT_KIND:
            PROBES_BY_EVENT_KIND[kind](cluster, cluster.nodes[host.id], fields)

    def on_fault_injected(self, injected: SimulatedFault) -> None:
        cluster, fault_type = self._cluster, injected.fault.family
        if cluster.active_fault_types:
            cluster.record_hit("faults-overlap")
        cluster.active_fault_types.append(fault_type)
        if fault_type == "pause" and any(is_leader(cluster.hosts[node]) for node in injected.nodes):
            cluster.record_hit("leader-paused")
        if fault_type in {"partition", "clog"}:
            failure_probes.count_coverage_of_partition(cluster)
        if fault_type in STATE_CHANGING_FAULT_TYPES:
            cluster.record_abstract_state()

    def on_fault_healed(self, healed: SimulatedFault, evidence: dict[str, Any]) -> None:
        cluster, fault = self._cluster, healed.fault
        cluster.active_fault_types.remove(fault.family)
        if any(evidence.values()):
            cluster.record_hit(f"fault-{fault.family}")
            if fault.parameters.get("hold", False):
                cluster.record_hit("held-released")
        if fault.family in STATE_CHANGING_FAULT_TYPES:
            cluster.record_abstract_state()

    def on_operation_completed(self, completion: Completion) -> None:
        failure_probes.count_coverage_of_client_attempts(self._cluster, completion.attempts)

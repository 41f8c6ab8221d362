"""Simulates a cluster in virtual time and in a single thread, so that the seed alone decides what happens in a run.

The simulator runs the real node's code for Raft, storage, recovery, parsing requests and choosing responses. It
replaces only sockets, HTTP parsing, files and clocks. Raft's invariants are checked each time a node has handled an
input (`harness/sim/invariants/invariant_checker.py`).

Raft must stay safe under the following faults. It must also make progress again once a majority is running and
connected.

- Messages are lost, duplicated, delayed, reordered, or held back for a long time (`harness/simenv/network.py`).
- Processes are paused, slowed down, or killed, even between two sends or disk writes.
- Power cuts lose any subset of the unsynced writes (`harness/simenv/file_system.py`).
- Disks are slow, full or failing. A node must stop after a failed write.
- Clocks drift, jump and freeze. Only lease reads depend on clocks: they assume that the drift is bounded.

No protocol like Raft can survive a disk that only pretends to sync, or a node that comes back with an empty disk under
the name of an existing member.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec

from splitbrain.harness.cluster import (
    VIRTUAL_TIME,
    ClusterReport,
    Fault,
    FaultProgress,
    OperationRequest,
    UnsupportedFault,
)
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES, get_fault_kind, list_links_affected_by_fault
from splitbrain.harness.faults.fault_type import NEEDS_REAL_NODES
from splitbrain.harness.faults.targets import resolve_targets
from splitbrain.harness.sim.cluster_event_collector import SimulatedClusterListener
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.coverage.observer import ClusterProbes
from splitbrain.harness.sim.disaster import simulate_quorum_loss
from splitbrain.harness.sim.invariants.shadow_state import InvariantViolation
from splitbrain.harness.simenv.admin_requests import find_newest_leader, schedule_membership_restore
from splitbrain.harness.simenv.clients import ClientContext, SimulatedClient
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.simenv.fault_injection_primitives import (
    SimulatedFault,
    SimulatedFaultContext,
    break_peer_connection,
)
from splitbrain.harness.simenv.host import NodeCodeError, SimulatedHost, StepObserver
from splitbrain.harness.simenv.network import SimulatedNetwork
from splitbrain.harness.simenv.scheduler import SimulationScheduler
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.units import SECOND
from splitbrain.raftnode.build import Build
from splitbrain.raftnode.messages import Configuration, Limits

# The simulator runs events in batches of at most this size. Between batches, it checks whether a node is flooding the
# network. The batch size does not affect the order or the timing of the events.
MAX_EVENTS_PER_BATCH = 20_000
# The limit on events per simulated second, above which the simulator reports a violation. This catches a buggy node
# that sends messages endlessly, so that simulated time hardly advances. Busy clients legitimately cause many events
# too, so each client operation raises the limit for that second by `EXTRA_EVENTS_PER_OPERATION`.
MAX_EVENTS_PER_SECOND = 400_000
EXTRA_EVENTS_PER_OPERATION = 100
DEFAULT_LIMITS = Limits()


def apply_raft_settings_to_build(build: Build, limits: Limits) -> Build:
    """Returns a copy of `build` (a variant of the Raft node) that uses the settings in `limits`, such as timeouts.

    If the variant already has a non-default value for a setting, that value is kept. Some variants contain a deliberate
    bug that depends on such a value.
    """
    changes = {
        name: getattr(limits, name)
        for name in Limits.__struct_fields__
        if getattr(build.limits, name) == getattr(DEFAULT_LIMITS, name)
    }
    return replace(build, limits=msgspec.structs.replace(build.limits, **changes))


def _list_node_builds(build: Build, conditions: Conditions, node_index: int) -> list[Build]:
    """Returns a copy of `build` (a variant of the Raft node) for each set of Raft settings that one node will use.

    A simulated node can switch to its next set of settings, such as other timeouts, each time that it restarts.
    """
    return [apply_raft_settings_to_build(build, limits) for limits in conditions.limits_for_node(node_index)]


def _resolve_fault_targets(ctx: SimulatedFaultContext, fault: Fault) -> SimulatedFault:
    """Resolves symbolic targets such as "leader" to the nodes and links that they mean at this moment."""
    node_ids, leaders = ctx.network.node_ids, ctx.leaders
    nodes: tuple[str, ...] = ()
    if FAULT_TYPES[fault.family].targets_nodes:
        nodes = resolve_targets(fault, leaders.current, node_ids) if fault.targets else node_ids
    edges = list_links_affected_by_fault(fault, leaders.current, node_ids, leaders.previous)
    links = ctx.links_for_edges(edges, clients_only=fault.kind == "clients-cut")
    return SimulatedFault(fault, nodes, links, edges=edges)


class EventStormDetector:
    """Detects a flood of messages: far more events in one simulated second than any legitimate load causes."""

    __slots__ = ("_events_before_second", "_operation_count", "_scheduler", "_second")

    def __init__(self, scheduler: SimulationScheduler) -> None:
        self._scheduler = scheduler
        self._second = 0
        self._events_before_second = 0
        self._operation_count = 0

    def count_operation(self) -> None:
        self._operation_count += 1

    def is_limit_exceeded(self) -> bool:
        """Returns whether too many events have run in the current simulated second.

        Counting starts at the first call of this method in that second.
        """
        scheduler = self._scheduler
        second = scheduler.now_ns // SECOND
        if second != self._second:
            self._second = second
            self._events_before_second = scheduler.event_count
            self._operation_count = 0
        limit = MAX_EVENTS_PER_SECOND + EXTRA_EVENTS_PER_OPERATION * self._operation_count
        return scheduler.event_count - self._events_before_second > limit


class SimulatedCluster:
    """Implements `Cluster` and `Introspection` for built-in nodes in virtual time."""

    timing = VIRTUAL_TIME

    def __init__(
        self,
        *,
        node_ids: tuple[str, ...],
        workers: int,
        seed: int,
        conditions: Conditions,
        build: Build,
        observer: StepObserver,
        salt: int = 0,
        save_events: Callable[[str, bytes], None] | None = None,
        coverage: Coverage | None = None,
        other_build: Build | None = None,
    ) -> None:
        """Creates the cluster and starts all nodes.

        `close` calls `save_events` with each node's id and event log. `other_build` is the version of the node that
        upgrade and downgrade faults switch to.
        """
        self.node_ids = node_ids
        # The harness learns of simulated events without delay. So a fault that is triggered by an event, such as an
        # election, can start at the same instant.
        self.event_latency_ns = 0
        self.scheduler = SimulationScheduler(seed, salt)
        self.network = SimulatedNetwork(self.scheduler, node_ids, conditions.network)
        self._observer = observer
        self._save_events = save_events
        self._lost_disk_count = conditions.lost_disks
        self._storm_detector = EventStormDetector(self.scheduler)
        self._listener = SimulatedClusterListener(node_ids, keeps_event_logs=save_events is not None)
        self.hosts = self._create_hosts(build, conditions)
        if coverage is not None:
            self._listener.coverage = ClusterProbes(coverage, self.hosts, self.network, conditions)
        client_context = ClientContext(self.scheduler, self.network, self.hosts, self._listener.on_operation_completed)
        self._clients = [SimulatedClient(client_context, node_ids[worker % len(node_ids)]) for worker in range(workers)]
        self._ctx = self._listener.ctx = self._create_fault_context(other_build or build, conditions)
        self._connect_peer_links()
        for host in self.hosts.values():
            self._run_guarded(host.start_process)
        if conditions.founders:
            schedule_membership_restore(self._ctx)

    def _create_hosts(self, build: Build, conditions: Conditions) -> dict[str, SimulatedHost]:
        """Creates all hosts. The first `conditions.founders` nodes form the initial cluster; others join later."""
        founders = self.node_ids[: conditions.founders or len(self.node_ids)]
        hosts = {}
        for node_index, node in enumerate(self.node_ids):
            builds = _list_node_builds(build, conditions, node_index)
            links = self.network.peers[node]
            host = SimulatedHost(node, self.scheduler, links, conditions, builds, self._listener, self._observer)
            host.initial_configuration = Configuration(tuple(founders) if node in founders else ())
            hosts[node] = host
        return hosts

    def _create_fault_context(self, other_build: Build, conditions: Conditions) -> SimulatedFaultContext:
        return SimulatedFaultContext(
            self.scheduler,
            self.network,
            self.hosts,
            startup_ns=conditions.host.start,
            on_death_during_recovery=partial(self._listener.coverage.record_hit, "dies-in-recovery"),
            clients=self._clients,
            power_cut_rngs={node: self.scheduler.create_rng(f"power/{node}") for node in self.node_ids},
            builds={
                node: (self.hosts[node].builds, _list_node_builds(other_build, conditions, node_index))
                for node_index, node in enumerate(self.node_ids)
            },
        )

    def _connect_peer_links(self) -> None:
        for source, links in self.network.peers.items():
            for to, link in links.items():
                link.deliver_to_peer = self.hosts[to].receive_message
                link.on_connection_timeout = partial(break_peer_connection, self._ctx, source, to)

    def _run_guarded(self, action: Callable[[], object]) -> None:
        """Calls `action`. If it violates an invariant or a node's code raises an exception, reports that failure."""
        try:
            action()
        except InvariantViolation as violation:
            self._listener.report_violation(violation)
        except NodeCodeError as failure:
            self._listener.on_node_code_error(failure)

    @property
    def simulated_ns(self) -> int:
        """Returns how much time was simulated. If an invariant was violated, the simulation ended at that time."""
        violation_ns = self._listener.violation_ns
        return self.scheduler.now_ns if violation_ns is None else violation_ns

    @property
    def trace_hash(self) -> str:
        return self.scheduler.trace_hash

    def run_final_checks(self) -> InvariantViolation | None:
        """Checks all invariants at the end of a run, and returns the violation, if any.

        If the scenario sets `lost_disks`, there is one more test: the disks of some nodes are wiped, and the other
        nodes must keep their committed data.
        """
        if self._listener.violation_ns is not None:
            return None
        try:
            self._observer.run_full_check()
        except InvariantViolation as violation:
            return violation
        if not self._lost_disk_count:
            return None
        self._listener.ignores_events = True
        return simulate_quorum_loss(self._ctx, self._lost_disk_count, self._run_guarded)

    # --- Methods of `Cluster` ---

    def now(self) -> int:
        return self.scheduler.now_ns

    def check_fault_support(self, family: str) -> UnsupportedFault | None:
        return None  # The simulator supports every fault type.

    def subscribe(self, kinds: frozenset[str]) -> None:
        self._listener.subscribed_kinds = kinds

    def submit(self, request: OperationRequest) -> None:
        self._storm_detector.count_operation()
        self._clients[request.worker].start_operation(request)

    def inject(self, fault: Fault) -> None:
        if get_fault_kind(fault.family, fault.kind).needs_real_nodes:
            raise UsageError(f"{fault.family}:{fault.kind} {NEEDS_REAL_NODES}")
        listener, now_ns = self._listener, self.scheduler.now_ns
        injected = listener.active_faults[fault.id] = _resolve_fault_targets(self._ctx, fault)
        resolved = {"nodes": list(injected.nodes), "edges": [list(edge) for edge in injected.edges]}
        listener.reports.append(FaultProgress(fault.id, FaultPhase.REQUESTED, now_ns, resolved))
        self._run_guarded(lambda: FAULT_TYPES[fault.family].simulated.inject(self._ctx, injected))
        listener.coverage.on_fault_injected(injected)
        listener.reports.append(FaultProgress(fault.id, FaultPhase.INSTALLED, now_ns, resolved))
        self._report_steps()

    def heal(self, fault: str) -> None:
        listener, now_ns = self._listener, self.scheduler.now_ns
        active = listener.active_faults.pop(fault)
        implementation = FAULT_TYPES[active.fault.family].simulated
        evidence: dict[str, Any] = {}
        # Catch invariant violations here too, because healing can run a node's code. For example, a paused node handles
        # its waiting messages as soon as it is resumed.
        self._run_guarded(lambda: evidence.update(implementation.heal(self._ctx, active)))
        listener.coverage.on_fault_healed(active, evidence)
        self._report_steps()
        effect_phase = FaultPhase.TOOK_EFFECT if any(evidence.values()) else FaultPhase.NO_EFFECT
        for phase in (effect_phase, FaultPhase.HEALED, FaultPhase.HEAL_CONFIRMED):
            listener.reports.append(FaultProgress(fault, phase, now_ns, {}, evidence))

    def poll(self, until: int) -> list[ClusterReport]:
        """Advances virtual time to `until`, but stops early at the first event that the test's main loop must handle.

        Stopping early lets a fault that is triggered by an event, such as an election, start at that exact instant.
        """
        scheduler, listener = self.scheduler, self._listener
        if listener.violation_ns is not None:
            scheduler.now_ns = max(scheduler.now_ns, until)
        while not listener.reports and scheduler.now_ns < until:
            self._run_guarded(lambda: scheduler.run_until(until, listener.reports, MAX_EVENTS_PER_BATCH))
            if self._storm_detector.is_limit_exceeded() and listener.violation_ns is None:
                message = (
                    f"more than {MAX_EVENTS_PER_SECOND} events in one simulated second"
                    f" and {EXTRA_EVENTS_PER_OPERATION} for each of its operations"
                )
                listener.report_violation(InvariantViolation("bounded-messages", message, ""))
        self._report_steps()
        reports, listener.reports = listener.reports, []
        return reports

    def _report_steps(self) -> None:
        self._listener.reports.extend(self._ctx.step_reports)
        self._ctx.step_reports.clear()

    def close(self) -> None:
        """Saves the nodes' event logs. A simulated cluster has no other resources to release."""
        if self._save_events is not None:
            for node, event_log in self._listener.event_logs.items():
                self._save_events(node, event_log.take())

    # --- Methods of `Introspection` ---

    def current_leader(self) -> str:
        leader = find_newest_leader(self.hosts.values())
        return "" if leader is None else leader.id

    def last_log_indexes(self) -> dict[str, int]:
        return {host.id: host.core.log.last_index for host in self.hosts.values() if host.up}

    def unconverged_nodes(self) -> list[str]:
        leader = find_newest_leader(self.hosts.values())
        if leader is None:
            return []
        return [
            f"{host.id} (applied {host.core.applied} of {leader.core.commit})"
            for host in self.hosts.values()
            if host.up and (host.core.applied, host.core.state) != (leader.core.commit, leader.core.state)
        ]

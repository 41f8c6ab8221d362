"""Injects faults into real nodes and heals them.

Each fault runs in its own thread and reports its phases: requested, installed, took effect, healed, heal confirmed.
`harness/faults/` defines what each type of fault does.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection
from functools import partial
from typing import Any

import msgspec

from splitbrain.harness.cluster import ClusterError, Fault, LeaderHistory
from splitbrain.harness.containers.docker_engine import format_engine_error
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES, list_links_affected_by_fault
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.fault_lifecycle import FaultLifecycle, FaultProgressCallback
from splitbrain.harness.faults.scheduling.rounds import LeaderExchange
from splitbrain.harness.faults.targets import ROLE_PARAMETER, resolve_targets
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.util.errors import HostError

INFRASTRUCTURE_ERRORS = (HostError, ClusterError, OSError)
"""The exceptions that indicate a problem with the kernel, the host or Docker, rather than a bug in Splitbrain.

`OSError` also covers the errors of Docker's API, which derive from it.
"""

ABANDON_TIMEOUT_SECONDS = 1.0
FAILURE_PHASES = frozenset(
    {FaultPhase.FAILED, FaultPhase.NO_EFFECT, FaultPhase.HEAL_FAILED, FaultPhase.HEAL_UNCONFIRMED}
)


class Nemesis:
    """Runs faults in background threads. `inject` and `heal` return at once, and a callback receives the progress."""

    def __init__(
        self,
        context: FaultContext,
        on_progress: FaultProgressCallback,
        on_error: Callable[[BaseException], None],
        time_scale: float = 1.0,
        recovery_timeout_seconds: float | None = None,
    ) -> None:
        """Creates the nemesis. `on_error` is called if a fault's thread dies from an unexpected exception."""
        self._context = context
        self._on_progress = on_progress
        self._on_error = on_error
        self._time_scale = max(1.0, time_scale)
        self._recovery_timeout_seconds = recovery_timeout_seconds
        self._lifecycles: dict[str, FaultLifecycle] = {}
        self._threads: list[threading.Thread] = []
        self._leader_exchange = LeaderExchange()

    def unsupported_reason(self, fault_type: str) -> str | None:
        """Probes whether this cluster supports a fault type. Returns the reason if it does not, or else None."""
        implementation = FAULT_TYPES[fault_type].real
        if implementation is None:
            return "clusters of real nodes have no such faults"
        if implementation.needs_sync_tracking and not self._context.optional_disks:
            return self._context.no_disks_reason
        try:
            if implementation.needs_sync_tracking:
                for node in self._context.nodes:
                    # Check that the node's fsyncs can be intercepted. If not, this call raises an error.
                    self._context.disks.sync_counts(node)
            return implementation.unsupported_reason(self._context)
        except INFRASTRUCTURE_ERRORS as error:
            return format_engine_error(error)

    def preparation_steps(self, fault_types: Collection[str]) -> list[Callable[[FaultContext], None]]:
        """Returns the set-up functions of these fault types, which must run before the first client operation.

        A function that several types share is listed only once.
        """
        implementations = [FAULT_TYPES[name].real for name in fault_types]
        return list(dict.fromkeys(real.before_load for real in implementations if real and real.before_load))

    def inject(self, fault: Fault, leaders: LeaderHistory) -> None:
        """Starts a fault in the background. Errors from the kernel or Docker go to the progress callback."""
        fault = self._leader_exchange.reorder_nodes(fault, leaders.current)
        fault_type = FAULT_TYPES[fault.family]
        lifecycle = FaultLifecycle(
            fault,
            self._report_progress,
            leader=leaders.current,
            time_scale=self._time_scale,
            recovery_timeout_seconds=self._recovery_timeout_seconds,
        )
        self._lifecycles[fault.id] = lifecycle
        if fault_type.real is None or (fault_type.select_edges and not self._context.optional_partitions):
            lifecycle.report_phase(FaultPhase.REQUESTED)
            lifecycle.report_phase(FaultPhase.UNSUPPORTED, reason=str(self.unsupported_reason(fault.family) or ""))
            return
        targets = self._resolve_fault_targets(lifecycle, leaders, fault_type.real.can_target)
        lifecycle.report_phase(FaultPhase.REQUESTED)
        if targets is None:
            lifecycle.report_phase(FaultPhase.NOT_REACHED, reason="none of its targets was up")
            return
        context = self._context
        if role := fault.parameters.get(ROLE_PARAMETER):
            context = context.restrict_to_role(role, fault.parameters["order"])
        run_fault = partial(fault_type.real.run, lifecycle, context, targets)
        thread = threading.Thread(
            target=lifecycle.run_and_report_errors,
            args=(run_fault, self._context.nodes.values(), INFRASTRUCTURE_ERRORS, format_engine_error, self._on_error),
            name=f"fault-{fault.id}",
            daemon=True,
        )
        self._threads.append(thread)
        thread.start()

    def _resolve_fault_targets(
        self, lifecycle: FaultLifecycle, leaders: LeaderHistory, can_target: Callable[[ClusterNode], bool] | None
    ) -> FaultTargets | None:
        """Turns targets such as "leader" into actual nodes and links. Also stores them in `lifecycle.resolved`.

        Returns None if they match no node, as "followers" does while only the leader is up.
        """
        fault, nodes = lifecycle.fault, self._context.nodes
        is_available = can_target or (lambda node: node.is_serving)
        role = fault.parameters.get(ROLE_PARAMETER)
        members = self._context.topology.role_named(role).nodes if role else tuple(nodes)
        ordered_nodes = [name for name in fault.parameters["order"] if name in members]
        available_nodes = [name for name in ordered_nodes if is_available(nodes[name])]
        leader = leaders.current
        if available_nodes and leader not in available_nodes:
            # The last known leader is unavailable and no new leader is known, so an available node is targeted instead.
            leader = available_nodes[0]
            lifecycle.resolved["stands_in_for_leader"] = leader
        # Choose the targets among `members`, the nodes that this fault may hit, such as only the database nodes. But
        # use all nodes to list the affected network links, because a target also has links to nodes outside `members`.
        resolved_fault = msgspec.structs.replace(fault, targets=resolve_targets(fault, leader, members))
        edges = list_links_affected_by_fault(resolved_fault, leader, tuple(nodes), leaders.previous)
        target_nodes: tuple[str, ...] = ()
        if FAULT_TYPES[fault.family].targets_nodes:
            candidates = list(members)
            if can_target:
                # Choose among the nodes that the fault can affect right now, such as running nodes for a kill. If there
                # are none, choose among all nodes, since a node that is down now will be restarted later.
                candidates = available_nodes or ordered_nodes
            target_nodes = resolve_targets(fault, leader, candidates)
            lifecycle.resolved["nodes"] = list(target_nodes)
            if fault.targets and not target_nodes:
                return None
        if edges:
            lifecycle.resolved["edges"] = edges
        return FaultTargets(target_nodes, tuple(edges))

    def _report_progress(
        self, fault_id: str, phase: FaultPhase, resolved: dict[str, Any], evidence: dict[str, Any]
    ) -> None:
        """Reports the progress of a fault. If the fault has failed, the report includes the adapter's recent errors."""
        implementation = FAULT_TYPES[self._lifecycles[fault_id].fault.family].real
        if phase in FAILURE_PHASES and implementation:
            reasons = list(self._context.admin.recent_errors(implementation.adapter_methods))
            if reasons:
                if "reason" in evidence:
                    reasons.append(evidence["reason"])
                evidence = {**evidence, "reason": "; ".join(reasons)}
        self._on_progress(fault_id, phase, dict(resolved), evidence)

    def heal(self, fault_id: str) -> None:
        """Asks a running fault to undo its effects. Does not wait for that to finish."""
        self._lifecycles[fault_id].request_heal()

    def reply_to_demand(self, fault_id: str, *, is_met: bool) -> None:
        self._lifecycles[fault_id].is_demand_met = is_met

    def abandon_faults(self) -> None:
        """Stops the threads of all faults at shutdown, without undoing the faults.

        Undoing them is unnecessary, because the nodes and the network are about to be removed.
        """
        for lifecycle in self._lifecycles.values():
            lifecycle.request_heal(abandon=True)
        deadline = time.monotonic() + ABANDON_TIMEOUT_SECONDS
        for thread in self._threads:
            thread.join(timeout=max(0.0, deadline - time.monotonic()))

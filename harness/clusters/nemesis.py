"""Does faults to real nodes: each is requested, installed, shown to take effect, healed and shown to have recovered.

Each fault has a thread of its own, and reports step by step. Not here: what a fault is and whom it hits (`harness/faults/`).
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection
from functools import partial
from typing import Any

from splitbrain.harness.cluster import ClusterError, Fault, LeaderHistory
from splitbrain.harness.containers.docker_engine import format_engine_error
from splitbrain.harness.faults.catalog import FAULT_TYPES, resolve_edges
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.lifecycle import FaultLifecycle, FaultProgressCallback
from splitbrain.harness.faults.targets import resolve_targets
from splitbrain.harness.util.errors import HostError

INFRASTRUCTURE_ERRORS = (HostError, ClusterError, OSError)
"""What the kernel and the machine may refuse with, and the engine, whose errors are `OSError`s."""

ABANDON_SECONDS = 1.0
FAILURE_PHASES = frozenset({"failed", "not-bitten", "heal-failed", "heal-not-shown"})


class Nemesis:
    """Does faults: `inject` and `heal` return at once, the rest happens in threads and is told."""

    def __init__(
        self,
        context: FaultContext,
        tell: FaultProgressCallback,
        broken: Callable[[BaseException], None],
        tempo: float = 1.0,
    ) -> None:
        """`broken` hears of a mistake of our own that ended a fault; `tempo` is the store's."""
        self._context, self._tell, self._broken, self._tempo = context, tell, broken, max(1.0, tempo)
        self._lives: dict[str, FaultLifecycle] = {}
        self._threads: list[threading.Thread] = []

    def unsupported_reason(self, family: str) -> str:
        """Why faults of a family cannot be done here, found by trying; "" if they can."""
        on_nodes = FAULT_TYPES[family].real
        if on_nodes is None:
            return "clusters of real nodes have no such faults"
        if on_nodes.needs_sync_tracking and not self._context.optional_disks:
            return self._context.no_disks_reason
        try:
            if on_nodes.needs_sync_tracking:
                for node in self._context.nodes:
                    self._context.disks.sync_counts(node)  # refused where the kernel does not report them
            return on_nodes.unsupported_reason(self._context)
        except INFRASTRUCTURE_ERRORS as error:
            return format_engine_error(error)

    def preparation_steps(self, families: Collection[str]) -> list[Callable[[FaultContext], None]]:
        """Returns the steps that these families need just before the load starts; shared steps appear once."""
        implementations = [FAULT_TYPES[family].real for family in families]
        return list(dict.fromkeys(real.before_load for real in implementations if real and real.before_load))

    def _report(self, fault_id: str, phase: str, resolved: dict[str, Any], evidence: dict[str, Any]) -> None:
        """Reports a step of a fault. If the step is a failure, its reason includes the adapter's recent errors."""
        on_nodes = FAULT_TYPES[self._lives[fault_id].fault.family].real
        if (
            phase in FAILURE_PHASES
            and on_nodes
            and (errors := self._context.admin.recent_errors(on_nodes.adapter_methods))
        ):
            reasons = [*errors, evidence["reason"]] if "reason" in evidence else errors
            evidence = {**evidence, "reason": "; ".join(reasons)}
        self._tell(fault_id, phase, dict(resolved), evidence)

    def inject(self, fault: Fault, leaders: LeaderHistory) -> None:
        """Starts a fault. Never raises for what the engine or the kernel refuse: that is told."""
        family, nodes = FAULT_TYPES[fault.family], self._context.nodes
        life = self._lives[fault.id] = FaultLifecycle(
            fault, self._report, leader=leaders.current, time_scale=self._tempo
        )
        if family.real is None or (family.select_edges and not self._context.optional_partitions):
            life.report_phase("requested")
            life.report_phase("refused", reason=self.unsupported_reason(fault.family))
            return
        there = family.real.can_target or (lambda node: node.is_serving)
        order = [node for node in fault.parameters["order"] if node in nodes]
        running = [node for node in order if there(nodes[node])]
        leader = leaders.current
        if running and leader not in running:
            leader = running[0]  # the known leader is held down: another node stands in for the one to come
            life.resolved["stands_in_for_leader"] = leader
        edges = resolve_edges(fault, leader, tuple(nodes), leaders.previous)
        chosen: tuple[str, ...] = ()
        if family.targets_nodes:
            # Of the nodes that are there to be hit; if none is, they will be, since kills end.
            among = running or order if family.real.can_target else tuple(nodes)
            chosen = resolve_targets(fault, leader, among)
            life.resolved["nodes"] = list(chosen)
        if edges:
            life.resolved["edges"] = edges
        life.report_phase("requested")
        act = partial(family.real.run, life, self._context, FaultTargets(chosen, tuple(edges)))
        thread = threading.Thread(
            target=life.run_and_report_errors,
            args=(act, INFRASTRUCTURE_ERRORS, format_engine_error, self._broken),
            name=f"fault-{fault.id}",
            daemon=True,
        )
        self._threads.append(thread)
        thread.start()

    def heal(self, fault_id: str) -> None:
        """Ends a fault that was injected."""
        self._lives[fault_id].request_heal()

    def abandon_faults(self) -> None:
        """Stops every fault where it is: what they act on is about to be removed."""
        for life in self._lives.values():
            life.request_heal(abandon=True)
        end = time.monotonic() + ABANDON_SECONDS
        for thread in self._threads:
            thread.join(timeout=max(0.0, end - time.monotonic()))

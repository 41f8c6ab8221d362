"""Does faults to real nodes: each is requested, installed, shown to take effect, healed and shown to have recovered.

Each fault has a thread of its own, and reports step by step. Not here: what a fault is and whom it hits (`harness/faults/`).
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection
from functools import partial
from typing import Any

from splitbrain.harness.cluster import ClusterError, Fault, Leaders
from splitbrain.harness.containers.client import words_of
from splitbrain.harness.faults.catalog import FAMILIES, edges_of
from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.lifecycle import FaultLife, Tell
from splitbrain.harness.faults.targets import targets_of
from splitbrain.harness.util.errors import HostError

TROUBLE = (HostError, ClusterError, OSError)
"""What the kernel and the machine may refuse with, and the engine, whose errors are `OSError`s."""

ABANDON_SECONDS = 1.0
FAILURE_PHASES = frozenset({"failed", "not-bitten", "heal-failed", "heal-not-shown"})


class Agent:
    """Does faults: `inject` and `heal` return at once, the rest happens in threads and is told."""

    def __init__(
        self, context: FaultContext, tell: Tell, broken: Callable[[BaseException], None], tempo: float = 1.0
    ) -> None:
        """`broken` hears of a mistake of our own that ended a fault; `tempo` is the store's."""
        self._context, self._tell, self._broken, self._tempo = context, tell, broken, max(1.0, tempo)
        self._lives: dict[str, FaultLife] = {}
        self._threads: list[threading.Thread] = []

    def refusal(self, family: str) -> str:
        """Why faults of a family cannot be done here, found by trying; "" if they can."""
        on_nodes = FAMILIES[family].on_nodes
        if on_nodes is None:
            return "clusters of real nodes have no such faults"
        if on_nodes.disks and not self._context.disk_keeper:
            return self._context.no_disks
        try:
            if on_nodes.disks:
                for node in self._context.nodes:
                    self._context.disks.syncs(node)  # refused where the kernel does not report them
            return on_nodes.refusal(self._context)
        except TROUBLE as error:
            return words_of(error)

    def preparations(self, families: Collection[str]) -> list[Callable[[FaultContext], None]]:
        """Returns the steps that these families need just before the load starts; shared steps appear once."""
        implementations = [FAMILIES[family].on_nodes for family in families]
        return list(dict.fromkeys(real.before_load for real in implementations if real and real.before_load))

    def _report(self, fault_id: str, phase: str, resolved: dict[str, Any], evidence: dict[str, Any]) -> None:
        """Reports a step of a fault. If the step is a failure, its reason includes the adapter's recent errors."""
        on_nodes = FAMILIES[self._lives[fault_id].fault.family].on_nodes
        if phase in FAILURE_PHASES and on_nodes and (errors := self._context.operator.recent_errors(on_nodes.methods)):
            reasons = [*errors, evidence["reason"]] if "reason" in evidence else errors
            evidence = {**evidence, "reason": "; ".join(reasons)}
        self._tell(fault_id, phase, dict(resolved), evidence)

    def inject(self, fault: Fault, leaders: Leaders) -> None:
        """Starts a fault. Never raises for what the engine or the kernel refuse: that is told."""
        family, nodes = FAMILIES[fault.family], self._context.nodes
        life = self._lives[fault.id] = FaultLife(fault, self._report, leader=leaders.now, tempo=self._tempo)
        if family.on_nodes is None or (family.links and not self._context.cuts):
            life.tell("requested")
            life.tell("refused", reason=self.refusal(fault.family))
            return
        there = family.on_nodes.there or (lambda node: node.serving)
        order = [node for node in fault.parameters["order"] if node in nodes]
        running = [node for node in order if there(nodes[node])]
        leader = leaders.now
        if running and leader not in running:
            leader = running[0]  # the known leader is held down: another node stands in for the one to come
            life.resolved["stands_in_for_leader"] = leader
        edges = edges_of(fault, leader, tuple(nodes), leaders.before)
        chosen: tuple[str, ...] = ()
        if family.nodes:
            # Of the nodes that are there to be hit; if none is, they will be, since kills end.
            among = running or order if family.on_nodes.there else tuple(nodes)
            chosen = targets_of(fault, leader, among)
            life.resolved["nodes"] = list(chosen)
        if edges:
            life.resolved["edges"] = edges
        life.tell("requested")
        act = partial(family.on_nodes.live, life, self._context, Hit(chosen, tuple(edges)))
        thread = threading.Thread(
            target=life.live, args=(act, TROUBLE, words_of, self._broken), name=f"fault-{fault.id}", daemon=True
        )
        self._threads.append(thread)
        thread.start()

    def heal(self, fault_id: str) -> None:
        """Ends a fault that was injected."""
        self._lives[fault_id].end()

    def abandon(self) -> None:
        """Stops every fault where it is: what they act on is about to be removed."""
        for life in self._lives.values():
            life.end(abandon=True)
        end = time.monotonic() + ABANDON_SECONDS
        for thread in self._threads:
            thread.join(timeout=max(0.0, end - time.monotonic()))

"""Adapts the simulator's invariant checker to clusters that report steps and restarts, but not first starts."""

from __future__ import annotations

from splitbrain.harness.sim.invariants.invariant_checker import InvariantChecker, ObservedHost
from splitbrain.raftnode.messages import Event
from splitbrain.raftnode.storage import Recovered


class LazyInvariantWatch(InvariantChecker):
    """Registers a node just before its first step."""

    def before_step(self, host: ObservedHost, event: Event) -> None:
        if host.id not in self.shadow.nodes:
            self._register_node(host)

    def on_restart(self, host: ObservedHost, recovered: Recovered) -> None:
        if host.id in self.shadow.nodes:
            super().on_restart(host, recovered)

    def wiped(self, host: ObservedHost) -> None:
        """Forgets the node, because a node that returns with an empty disk has made no promises."""
        self.shadow.nodes.pop(host.id, None)

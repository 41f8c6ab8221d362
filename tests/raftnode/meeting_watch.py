"""Adapts the simulator's invariant checker to clusters that report steps and restarts, but not first starts."""

from __future__ import annotations

from splitbrain.harness.sim.invariants.step import InvariantWatch, Watched
from splitbrain.raftnode.messages import Event
from splitbrain.raftnode.storage import Recovered


class LazyInvariantWatch(InvariantWatch):
    """Registers a node just before its first step."""

    def before(self, host: Watched, event: Event) -> None:
        if host.id not in self.record.nodes:
            self._meet(host)

    def restarted(self, host: Watched, recovered: Recovered) -> None:
        if host.id in self.record.nodes:
            super().restarted(host, recovered)

    def wiped(self, host: Watched) -> None:
        """Forgets the node, because a node that returns with an empty disk has made no promises."""
        self.record.nodes.pop(host.id, None)

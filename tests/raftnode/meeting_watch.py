"""The simulator's invariants for clusters that tell of steps and of restarts, but not of first starts."""

from __future__ import annotations

from splitbrain.harness.simulation.invariants import InvariantWatch, Watched
from splitbrain.raftnode.messages import Event
from splitbrain.raftnode.storage import Recovered


class LazyInvariantWatch(InvariantWatch):
    """Gets to know a node when its first step is about to begin."""

    def before(self, host: Watched, event: Event) -> None:
        if host.id not in self.record.nodes:
            self._meet(host)

    def restarted(self, host: Watched, recovered: Recovered) -> None:
        if host.id in self.record.nodes:
            super().restarted(host, recovered)

    def wiped(self, host: Watched) -> None:
        """Whoever comes back under the name has promised nothing."""
        self.record.nodes.pop(host.id, None)

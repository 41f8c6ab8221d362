"""Starts nodes again that have ended by themselves, as init systems and container engines do: soon, and later if they do not stay."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.nodes.cluster_node import ClusterNode

FIRST_PAUSE, LONGEST_PAUSE = 0.3, 5.0  # seconds
LOOK_SECONDS = 0.05


class NodeSupervisor:
    """Each start has a thread of its own: a busy engine takes seconds for it."""

    def __init__(self, closed: threading.Event, back: Callable[[ClusterNode], None]) -> None:
        """Nothing is started any more once `closed` is set; `back` hears of nodes that serve again."""
        self._closed, self._back = closed, back
        self._in_vain: Counter[str] = Counter()  # node -> how often it has ended since it last served

    def schedule_restart(self, node: ClusterNode, *, served: bool) -> None:
        """A node has ended; `served`: it had accepted connections before."""
        self._in_vain[node.name] = 0 if served else self._in_vain[node.name] + 1
        pause = min(FIRST_PAUSE * 2 ** self._in_vain[node.name], LONGEST_PAUSE)
        threading.Thread(target=self._start, args=(node, node.pid, pause), name="supervisor", daemon=True).start()

    def _start(self, node: ClusterNode, ended: int, pause: float) -> None:
        while not self._closed.wait(pause):
            try:
                node.restart_unless_replaced(ended)
            except ClusterError:
                pause = LONGEST_PAUSE  # this machine or its engine could not do it just now
            else:
                break
        while not self._closed.wait(LOOK_SECONDS) and node.runtime.exit_status() is None:
            if node.is_serving:
                self._back(node)
                return

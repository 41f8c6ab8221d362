"""Restarts nodes that have exited unexpectedly, with exponential backoff, as init systems and container engines do."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.nodes.cluster_node import ClusterNode

MIN_BACKOFF_SECONDS = 0.3
MAX_BACKOFF_SECONDS = 5.0
POLL_INTERVAL_SECONDS = 0.05


class NodeSupervisor:
    """Restarts each node in a separate thread, because a busy container engine can take seconds for one start."""

    def __init__(self, closed: threading.Event, on_serving_again: Callable[[ClusterNode], None]) -> None:
        """Creates a supervisor that restarts nodes until `closed` is set."""
        self._closed = closed
        self._on_serving_again = on_serving_again
        self._failed_starts_in_a_row: Counter[str] = Counter()
        self.abandoned_nodes: set[str] = set()  # These are not restarted any more.

    def schedule_restart(self, node: ClusterNode, *, has_served: bool) -> None:
        """Restarts an exited node after a delay. The delay doubles with each consecutive failed start."""
        if has_served:
            self._failed_starts_in_a_row[node.name] = 0
        else:
            self._failed_starts_in_a_row[node.name] += 1
        doublings = max(0, self._failed_starts_in_a_row[node.name] - 1)
        delay_seconds = min(MIN_BACKOFF_SECONDS * 2**doublings, MAX_BACKOFF_SECONDS)
        arguments = (node, node.pid, delay_seconds)
        threading.Thread(target=self._restart_after_delay, args=arguments, name="supervisor", daemon=True).start()

    def _restart_after_delay(self, node: ClusterNode, exited_pid: int, delay_seconds: float) -> None:
        while not self._closed.wait(delay_seconds) and node.name not in self.abandoned_nodes:
            try:
                node.restart_unless_replaced(exited_pid)
            except ClusterError:
                # The host or the container engine could not start the node just now, so the supervisor retries later.
                delay_seconds = MAX_BACKOFF_SECONDS
            else:
                break
        while not self._closed.wait(POLL_INTERVAL_SECONDS) and node.runtime.exit_status() is None:
            if node.is_serving:
                self._on_serving_again(node)
                return

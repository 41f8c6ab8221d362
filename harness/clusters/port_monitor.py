"""Probes the nodes' ports, to detect when a node starts serving.

If a node's main program exits, the probes also show whether the store has died or has moved to the background.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable

from splitbrain.harness.faults.context import FaultContext
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.process import tree

POLL_INTERVAL_SECONDS = 0.02
# How often to probe the nodes' ports while no node is starting.
IDLE_POLL_INTERVAL_SECONDS = 0.25
# The number of failed port probes after which a node whose main program has exited counts as dead. The probes are
# needed because the store may still be running as a daemon.
MAX_FAILED_PROBES = 50


class PortMonitor:
    """Marks nodes as serving once they accept connections, and kills the leftover processes of nodes that have died."""

    def __init__(
        self,
        context: FaultContext,
        closed: threading.Event,
        node_starting: threading.Event,
        on_error: Callable[[BaseException], None],
    ) -> None:
        """Starts a thread that probes the nodes' ports until `closed` is set.

        The cluster sets `node_starting` whenever it is about to start a node, which makes the thread probe more often.
        """
        self._context = context
        self._closed = closed
        self._node_starting = node_starting
        self._on_error = on_error
        # Failed probes are counted by pid instead of by node name, so that the count starts at 0 after a restart.
        self._failed_probes: Counter[int] = Counter()
        self._daemonized_pids: set[int] = set()
        threading.Thread(target=self._poll_until_closed, name="port-monitor", daemon=True).start()

    def _poll_until_closed(self) -> None:
        try:
            poll_fast_until = 0.0
            while not self._closed.wait(POLL_INTERVAL_SECONDS):
                if self._probe_nodes() or time.monotonic() < poll_fast_until:
                    continue
                if self._node_starting.wait(IDLE_POLL_INTERVAL_SECONDS):
                    # A node is about to start, so the monitor polls quickly for a while.
                    self._node_starting.clear()
                    poll_fast_until = time.monotonic() + IDLE_POLL_INTERVAL_SECONDS
        except BaseException as error:  # noqa: BLE001 - The main loop raises the error.
            if not self._closed.is_set():
                self._on_error(error)

    def _probe_nodes(self) -> bool:
        """Probes each node's port once. Returns True if another probe is needed soon, such as for a starting node."""
        self._context.update_serving_nodes()
        nodes = self._context.nodes.values()
        is_undecided = any(not node.is_down and not node.is_serving for node in nodes)
        for node in nodes:
            if node.is_serving and node.runtime.is_pid_visible and tree.has_main_program_exited(node.pid):
                self._check_daemonized(node, node.pid)
                is_undecided |= node.pid not in self._daemonized_pids
        return is_undecided

    def _check_daemonized(self, node: ClusterNode, pid: int) -> None:
        """Finds out whether a node whose main program has exited is dead, or has only moved to the background.

        If its port is open, the store lives on as a daemon. If the port stays closed for several probes, the store has
        died, and its remaining processes are killed.
        """
        if pid in self._daemonized_pids:
            return
        if self._failed_probes[pid] >= MAX_FAILED_PROBES:
            node.kill_leftover_processes(pid)
        elif self._context.accepts_connections(node.name):
            self._daemonized_pids.add(pid)
        else:
            self._failed_probes[pid] += 1

"""Reports the crashes of workers: the processes of a node other than its first, whose parent may hide their death."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection

from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.stacks.stack_file import WorkerCrash

POLL_SECONDS = 0.1


class WorkerCrashMonitor:
    """Reads what the nodes' init processes have seen. Without crash stacks, they see nothing."""

    def __init__(self, nodes: Collection[ClusterNode], on_crash: Callable[[ClusterNode, WorkerCrash], None]) -> None:
        self._offsets = {node: 0 for node in nodes if node.stack_file}
        self._on_crash = on_crash
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._poll_until_closed, name="worker-crashes", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Reports the remaining crashes."""
        self._closed.set()
        self._thread.join()

    def _poll_until_closed(self) -> None:
        is_closed = False
        while self._offsets and not is_closed:
            is_closed = self._closed.wait(POLL_SECONDS)
            for node, offset in self._offsets.items():
                assert node.stack_file
                crashes, self._offsets[node] = node.stack_file.read_worker_crashes(offset)
                for crash in crashes:
                    self._on_crash(node, crash)

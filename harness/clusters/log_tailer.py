"""Follows the output of running nodes: delivers their events, timestamps their logs, and detects unexpected exits.

Nodes write to files instead of pipes, so a node never has to wait for the harness.
"""

from __future__ import annotations

import os
import queue
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.cluster import NodeEvent
from splitbrain.harness.clusters.cluster_event_queue import ReportQueue
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.nodes.log_times import LogSizeRecorder

# Event files are polled very often, so that a fault can start right after an event such as an election.
EVENT_POLL_SECONDS = 0.001
# How often to check for new log output and for newly started nodes.
LOG_POLL_SECONDS = 0.05
# A thread that waits for a node to exit wakes up this often, to check whether it should shut down.
EXIT_WAIT_SECONDS = 10.0
READ_BYTES = 1 << 18
# The text that identifies a Raft log append in a node's event file. These events are very frequent and few runs need
# them, so by default, lines with this text are skipped without being parsed.
APPEND_EVENT_MARKER = b'"kind":"appended"'


class LogTailer:
    """Reads the logs and event files of all nodes in a background thread, and notices when a node exits.

    Each node has an additional thread, which waits for the node's exit and then wakes up the reading thread.
    """

    def __init__(
        self,
        nodes: Iterable[ClusterNode],
        event_files: Mapping[str, Path],
        on_events: Callable[[list[tuple[str, dict[str, Any]]]], None],
        on_unexpected_exit: Callable[[ClusterNode], None],
        reports: ReportQueue,
    ) -> None:
        """Starts the threads that read the nodes' output.

        `event_files` is empty if the nodes write no Raft events. `on_unexpected_exit` is called when a node exits
        although no fault has killed it. That node's remaining events are delivered first.
        """
        self._nodes = list(nodes)
        self._on_events = on_events
        self._on_unexpected_exit = on_unexpected_exit
        self._on_error = reports.report_error
        # Look for text logs in the nodes' data folders too, except for the built-in store. Its data folder holds its
        # Raft log, but no text logs.
        self._log_sizes = LogSizeRecorder([node.folder for node in self._nodes], reports.now, with_data=not event_files)
        # Let the HTML report place log lines on the run's timeline. Log lines are timed from the cluster's start, but
        # the report counts from the run's start. This event reveals the offset: the main loop converts `at` to the time
        # since the run's start, and leaves "clock" unchanged.
        now_ns = reports.now()
        reports.add(NodeEvent(node="", kind=EventKind.LOG_TIMES_START, at=now_ns, fields={"clock": now_ns}))
        self._decoder = msgspec.json.Decoder(dict[str, Any])
        self._partial_lines = dict.fromkeys(event_files, b"")
        self._event_fds = {node: os.open(path, os.O_RDONLY | os.O_CREAT, 0o644) for node, path in event_files.items()}
        self._skips_append_events = True
        self._closing = threading.Event()
        # The nodes that have exited. Putting None in the queue wakes up the reader thread without reporting an exit.
        self._exited_nodes: queue.Queue[ClusterNode | None] = queue.Queue()
        self._thread = threading.Thread(target=self._tail_until_closed, name="node-events", daemon=True)
        self._thread.start()
        for node in self._nodes:
            threading.Thread(target=self._watch_for_exits, args=(node,), name=f"exits-{node.name}", daemon=True).start()

    def include_append_events(self) -> None:
        """Starts delivering the events for Raft log appends. They are skipped by default because there are so many."""
        self._skips_append_events = False

    def _tail_until_closed(self) -> None:
        poll_seconds = EVENT_POLL_SECONDS if self._event_fds else LOG_POLL_SECONDS
        next_log_check = 0.0
        try:
            while not self._closing.is_set():
                try:
                    exited_node = self._exited_nodes.get(timeout=poll_seconds)
                except queue.Empty:
                    exited_node = None
                if exited_node is not None or time.monotonic() >= next_log_check:
                    next_log_check = time.monotonic() + LOG_POLL_SECONDS
                    self._log_sizes.record_sizes()
                self._deliver_new_events()
                if exited_node is not None and exited_node.claim_unexpected_exit():
                    self._on_unexpected_exit(exited_node)
        except BaseException as error:  # noqa: BLE001 - The main loop raises the error.
            self._on_error(error)

    def _watch_for_exits(self, node: ClusterNode) -> None:
        try:
            while not self._closing.is_set():
                has_exited = not node.is_down and node.runtime.await_exit(EXIT_WAIT_SECONDS) is not None
                # Check `is_down` again, because a fault may have killed the node on purpose during the wait above.
                # Faults set that flag before they kill, and such an exit must not be reported as unexpected.
                if has_exited and not node.is_down:
                    self._exited_nodes.put(node)
                self._closing.wait(LOG_POLL_SECONDS)
        except BaseException as error:  # noqa: BLE001 - The main loop raises the error.
            self._on_error(error)

    def _deliver_new_events(self) -> None:
        events: list[tuple[str, dict[str, Any]]] = []
        for node, fd in self._event_fds.items():
            while chunk := os.read(fd, READ_BYTES):
                *lines, self._partial_lines[node] = (self._partial_lines[node] + chunk).split(b"\n")
                for line in lines:
                    if self._skips_append_events and APPEND_EVENT_MARKER in line:
                        continue
                    if event := self._decode_event(line):
                        events.append((node, event))
        if events:
            self._on_events(events)

    def _decode_event(self, line: bytes) -> dict[str, Any] | None:
        """Parses a line of a node's event file. Returns None if the line is not a complete event.

        The line may be empty, be other output of the node, or be cut off because the node was killed while writing it.
        """
        try:
            event = self._decoder.decode(line)
        except msgspec.DecodeError:
            return None
        return event if "t" in event and "kind" in event else None

    def close(self) -> None:
        """Stops reading the nodes' output. It is safe to call this method twice."""
        self._closing.set()
        self._exited_nodes.put(None)
        self._thread.join()
        self._log_sizes.record_sizes()
        for fd in self._event_fds.values():
            os.close(fd)
        self._event_fds.clear()

"""Reads what nodes write while they run, notes when the lines of their logs come, and sees when a node ends by itself.

Nodes write to files, not to pipes: no node ever waits for the harness.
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
from splitbrain.harness.clusters.report_queue import ReportQueue
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.nodes.log_timestamps import LOG_TIMES_START_EVENT, LogSizeRecorder

TAIL_SECONDS = 0.001  # between two looks at what nodes have written: triggers of faults act on it
CHECK_SECONDS = 0.05  # between two checks for logs that have grown, and for nodes that were started
EXIT_WAIT_SECONDS = 10.0  # between two checks whether a running node is still watched
READ_BYTES = 1 << 18
UNTOLD = b'"kind":"appended"'  # there are as many of these as of all others together, and hardly anybody listens


class LogTailer:
    """A thread that looks up to a thousand times a second. For each node, another thread wakes it at an exit."""

    def __init__(
        self,
        nodes: Iterable[ClusterNode],
        written: Mapping[str, Path],
        deliver: Callable[[list[tuple[str, dict[str, Any]]]], None],
        died: Callable[[ClusterNode], None],
        reports: ReportQueue,
    ) -> None:
        """`written`: the files of those that write events.

        `died` is called once for each end that nobody asked for, after the events before it.
        """
        self._nodes = list(nodes)
        self._deliver, self._died, self._broken = deliver, died, reports.report_error
        # What nodes that write events keep with their data are no logs for people.
        self._logs = LogSizeRecorder([each.folder for each in self._nodes], reports.now, with_data=not written)
        # By which pages know the clock of these notes from that of the run, which begins later.
        reports.add(NodeEvent(node="", kind=LOG_TIMES_START_EVENT, at=(at := reports.now()), fields={"clock": at}))
        self._decoder = msgspec.json.Decoder(dict[str, Any])
        self._rest = dict.fromkeys(written, b"")
        self._files = {node: os.open(path, os.O_RDONLY | os.O_CREAT, 0o644) for node, path in written.items()}
        self._untold = UNTOLD
        self._closing = threading.Event()
        self._exits: queue.SimpleQueue[ClusterNode | None] = queue.SimpleQueue()  # None only wakes the thread
        self._thread = threading.Thread(target=self._run, name="node-events", daemon=True)
        self._thread.start()
        for node in self._nodes:
            threading.Thread(target=self._await_exits, args=(node,), name=f"exits-{node.name}", daemon=True).start()

    def include_append_events(self) -> None:
        """From now on the events that nobody listens to otherwise are told as well."""
        self._untold = b""

    def _run(self) -> None:
        pause = TAIL_SECONDS if self._files else CHECK_SECONDS
        next_check = 0.0
        try:
            while not self._closing.is_set():
                try:
                    exited = self._exits.get(timeout=pause)
                except queue.Empty:
                    exited = None
                if exited is not None or time.monotonic() >= next_check:
                    next_check = time.monotonic() + CHECK_SECONDS
                    self._logs.record_sizes()
                self._look()
                if exited is not None and exited.claim_unexpected_exit():
                    self._died(exited)
        except BaseException as error:  # noqa: BLE001 - handed on to the run loop, which raises it
            self._broken(error)

    def _await_exits(self, node: ClusterNode) -> None:
        try:
            while not self._closing.is_set():
                if not node.is_down and node.runtime.await_exit(EXIT_WAIT_SECONDS) is not None and not node.is_down:
                    self._exits.put(node)
                self._closing.wait(CHECK_SECONDS)
        except BaseException as error:  # noqa: BLE001 - as above
            self._broken(error)

    def _look(self) -> None:
        found: list[tuple[str, dict[str, Any]]] = []
        for node, file in self._files.items():
            while read := os.read(file, READ_BYTES):
                *lines, self._rest[node] = (self._rest[node] + read).split(b"\n")
                found += [
                    (node, event)
                    for line in lines
                    if not (self._untold and self._untold in line) and (event := self._event(line))
                ]
        if found:
            self._deliver(found)

    def _event(self, line: bytes) -> dict[str, Any] | None:
        try:
            event = self._decoder.decode(line)
        except msgspec.DecodeError:
            return None  # empty, or torn by a kill
        return event if "t" in event and "kind" in event else None  # else somebody printed

    def close(self) -> None:
        """Stops reading. May be called twice."""
        self._closing.set()
        self._exits.put(None)
        self._thread.join()
        self._logs.record_sizes()
        for file in self._files.values():
            os.close(file)
        self._files.clear()

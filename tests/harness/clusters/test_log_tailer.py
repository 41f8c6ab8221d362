"""Tests that the log tailer timestamps the nodes' log lines, and reports each exit once."""

from __future__ import annotations

import queue
import threading
import time
from pathlib import Path

from splitbrain.harness.cluster import NodeEvent
from splitbrain.harness.clusters.cluster_event_queue import ReportQueue
from splitbrain.harness.clusters.log_tailer import LogTailer
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.nodes.log_times import LOG_TIMES_FILE, read_timestamped_lines


class AlwaysRunningRuntime:
    """Stands in for a node whose program never exits."""

    pid = 1

    def exit_status(self) -> None:
        return None


def test_log_lines_get_timestamps_from_the_clusters_clock(tmp_path: Path) -> None:
    reports = ReportQueue()
    node = ClusterNode("n1", "", tmp_path, AlwaysRunningRuntime())
    (tmp_path / "data").mkdir()
    log = tmp_path / "stdout.log"
    log.write_text("early\n")
    tailer = LogTailer([node], {}, lambda _: None, lambda _: None, reports)
    while not (tmp_path / LOG_TIMES_FILE).exists():
        time.sleep(0.001)
    between_lines_ns = reports.now()
    with log.open("a") as file:
        file.write("late\n")
    tailer.close()
    lines = list(read_timestamped_lines(tmp_path, 0, reports.now()))
    assert [text for _, _, text in lines] == ["early", "late"]
    assert lines[0][0] <= between_lines_ns <= lines[1][0]
    (start_event,) = reports.poll(0)
    assert isinstance(start_event, NodeEvent)
    assert (start_event.kind, start_event.fields) == (EventKind.LOG_TIMES_START, {"clock": start_event.at})


class ControlledExitRuntime:
    """Stands in for a node whose program runs until the test ends it."""

    pid = 1

    def __init__(self) -> None:
        self.has_exited = threading.Event()

    def start(self) -> None:
        self.has_exited.clear()

    def exit_status(self) -> int | None:
        return 1 if self.has_exited.is_set() else None

    def await_exit(self, seconds: float) -> int | None:
        self.has_exited.wait(seconds)
        return self.exit_status()


def test_each_exit_of_a_restarted_node_is_reported_once(tmp_path: Path) -> None:
    runtime = ControlledExitRuntime()
    node = ClusterNode("n1", "", tmp_path, runtime)
    exited_nodes: queue.SimpleQueue[ClusterNode] = queue.SimpleQueue()
    tailer = LogTailer([node], {}, lambda _: None, exited_nodes.put, ReportQueue())
    for _ in range(3):
        node.start()
        runtime.has_exited.set()
        assert exited_nodes.get(timeout=60) is node
    tailer.close()
    assert exited_nodes.empty()

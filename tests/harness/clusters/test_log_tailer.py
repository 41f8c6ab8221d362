"""The thread that watches nodes notes when the lines of their logs come, without a pipe between."""

from __future__ import annotations

import queue
import threading
import time
from pathlib import Path

from splitbrain.harness.cluster import NodeEvent
from splitbrain.harness.clusters.log_tailer import LogTailer
from splitbrain.harness.clusters.report_queue import ReportQueue
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.nodes.log_timestamps import LOG_TIMES_FILE, LOG_TIMES_START_EVENT, read_timestamped_lines


class Running:
    """A machine whose program runs."""

    pid = 1

    def ended(self) -> None:
        """It has not."""


def test_lines_are_stamped_by_the_clock_of_the_cluster(tmp_path: Path) -> None:
    reports = ReportQueue()
    node = ClusterNode("n1", "", tmp_path, Running())  # type: ignore[arg-type]
    (tmp_path / "data").mkdir()
    log = tmp_path / "stdout.log"
    log.write_text("early\n")
    tail = LogTailer([node], {}, lambda _: None, lambda _: None, reports)
    while not (tmp_path / LOG_TIMES_FILE).exists():
        time.sleep(0.001)
    before = reports.now()
    with log.open("a") as file:
        file.write("late\n")
    tail.close()
    lines = list(read_timestamped_lines(tmp_path, 0, reports.now()))
    assert [text for _, _, text in lines] == ["early", "late"]
    assert lines[0][0] <= before <= lines[1][0]
    (begin,) = reports.poll(0)
    assert isinstance(begin, NodeEvent)
    assert (begin.kind, begin.fields) == (LOG_TIMES_START_EVENT, {"clock": begin.at})


class Exiting:
    """A machine whose program runs until the test ends it."""

    pid = 1

    def __init__(self) -> None:
        self.has_exited = threading.Event()

    def start(self) -> None:
        self.has_exited.clear()

    def ended(self) -> int | None:
        return 1 if self.has_exited.is_set() else None

    def await_exit(self, seconds: float) -> int | None:
        self.has_exited.wait(seconds)
        return self.ended()


def test_each_exit_of_a_restarted_node_is_reported_once(tmp_path: Path) -> None:
    machine = Exiting()
    node = ClusterNode("n1", "", tmp_path, machine)  # type: ignore[arg-type]
    died: queue.SimpleQueue[ClusterNode] = queue.SimpleQueue()
    tail = LogTailer([node], {}, lambda _: None, died.put, ReportQueue())
    for _ in range(3):
        node.start()
        machine.has_exited.set()
        assert died.get(timeout=60) is node
    tail.close()
    assert died.empty()

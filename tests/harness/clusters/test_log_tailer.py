"""The thread that watches nodes notes when the lines of their logs come, without a pipe between."""

from __future__ import annotations

import queue
import threading
import time
from pathlib import Path

from splitbrain.harness.cluster import NodeEvent
from splitbrain.harness.clusters.event_queue import Reports
from splitbrain.harness.clusters.log_tailer import EventTail
from splitbrain.harness.nodes.log_timestamps import LOG_TIMES, NOTES_BEGIN, timed_lines
from splitbrain.harness.nodes.node import ClusterNode


class Running:
    """A machine whose program runs."""

    pid = 1

    def ended(self) -> None:
        """It has not."""


def test_lines_are_stamped_by_the_clock_of_the_cluster(tmp_path: Path) -> None:
    reports = Reports()
    node = ClusterNode("n1", "", tmp_path, Running())  # type: ignore[arg-type]
    (tmp_path / "data").mkdir()
    log = tmp_path / "stdout.log"
    log.write_text("early\n")
    tail = EventTail([node], {}, lambda _: None, lambda _: None, reports)
    while not (tmp_path / LOG_TIMES).exists():
        time.sleep(0.001)
    before = reports.now()
    with log.open("a") as file:
        file.write("late\n")
    tail.close()
    lines = list(timed_lines(tmp_path, 0, reports.now()))
    assert [text for _, _, text in lines] == ["early", "late"]
    assert lines[0][0] <= before <= lines[1][0]
    (begin,) = reports.poll(0)
    assert isinstance(begin, NodeEvent)
    assert (begin.kind, begin.fields) == (NOTES_BEGIN, {"clock": begin.at})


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
    tail = EventTail([node], {}, lambda _: None, died.put, Reports())
    for _ in range(3):
        node.start()
        machine.has_exited.set()
        assert died.get(timeout=60) is node
    tail.close()
    assert died.empty()

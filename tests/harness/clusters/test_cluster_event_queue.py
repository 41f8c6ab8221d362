"""Tests that the thread which polls a cluster wakes up for reports from other threads and from pipes."""

from __future__ import annotations

import os
import threading

import pytest

from splitbrain.harness.cluster import ClusterError, Completion
from splitbrain.harness.clusters import cluster_event_queue
from splitbrain.harness.clusters.cluster_event_queue import ReportQueue
from splitbrain.harness.util.units import SECOND

FAR_FUTURE_NS = 3600 * SECOND


@pytest.fixture(params=[cluster_event_queue.FD_SETSIZE, 0], ids=["select", "poll"])
def reports(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> ReportQueue:
    monkeypatch.setattr(cluster_event_queue, "FD_SETSIZE", request.param)
    return ReportQueue()


def test_poll_without_reports_waits_until_its_deadline(reports: ReportQueue) -> None:
    deadline_ns = reports.now() + SECOND // 100
    assert reports.poll(deadline_ns) == []
    assert reports.now() >= deadline_ns


def test_poll_never_misses_a_report_from_another_thread(reports: ReportQueue) -> None:
    for number in range(200):
        completion = Completion(number, "", ())
        threading.Thread(target=reports.add, args=(completion,)).start()
        assert reports.poll(FAR_FUTURE_NS) == [completion]


def test_poll_raises_the_error_of_another_thread(reports: ReportQueue) -> None:
    threading.Timer(0.01, reports.report_error, [ClusterError("gone")]).start()
    with pytest.raises(ClusterError, match="gone"):
        reports.poll(FAR_FUTURE_NS)


def test_watched_pipe_is_read_until_end_of_file(reports: ReportQueue) -> None:
    read_fd, write_fd = os.pipe()
    reads = []

    def read_pipe() -> bool:
        reads.append(os.read(read_fd, 10))
        return bool(reads[-1])

    reports.watch_fd(read_fd, read_pipe)
    os.write(write_fd, b"x")
    os.close(write_fd)
    for _ in range(4):
        reports.poll(0)
    os.close(read_fd)
    assert reads == [b"x", b""]

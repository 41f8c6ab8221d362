"""The thread that polls a cluster wakes up for reports from other threads and from pipes."""

from __future__ import annotations

import os
import threading

import pytest

from splitbrain.harness.cluster import NANOSECONDS, ClusterError, Completion
from splitbrain.harness.clusters import report_queue as reports_module
from splitbrain.harness.clusters.report_queue import ReportQueue

NEVER_NS = 3600 * NANOSECONDS


@pytest.fixture(params=[reports_module.FD_SETSIZE, 0], ids=["select", "poll"])
def reports(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> ReportQueue:
    monkeypatch.setattr(reports_module, "FD_SETSIZE", request.param)
    return ReportQueue()


def test_without_reports_a_poll_lasts_until_its_time(reports: ReportQueue) -> None:
    until = reports.now() + NANOSECONDS // 100
    assert reports.poll(until) == []
    assert reports.now() >= until


def test_no_report_of_another_thread_is_missed(reports: ReportQueue) -> None:
    for number in range(200):
        completion = Completion(number, "", ())
        threading.Thread(target=reports.add, args=(completion,)).start()
        assert reports.poll(NEVER_NS) == [completion]


def test_an_error_of_another_thread_ends_the_poll(reports: ReportQueue) -> None:
    threading.Timer(0.01, reports.report_error, [ClusterError("gone")]).start()
    with pytest.raises(ClusterError, match="gone"):
        reports.poll(NEVER_NS)


def test_a_pipe_is_read_until_its_end(reports: ReportQueue) -> None:
    read_fd, write_fd = os.pipe()
    reads = []

    def read() -> bool:
        reads.append(os.read(read_fd, 10))
        return bool(reads[-1])

    reports.watch_fd(read_fd, read)
    os.write(write_fd, b"x")
    os.close(write_fd)
    for _ in range(4):
        reports.poll(0)
    os.close(read_fd)
    assert reads == [b"x", b""]

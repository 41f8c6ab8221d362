"""Passes reports from many threads and pipes to the main loop.

There are three kinds of report: an operation's result, a fault's progress, and news about a node, such as its election
or exit. Timestamps count from the creation of the cluster.
"""

from __future__ import annotations

import os
import select
import time
import weakref
from collections import deque
from collections.abc import Callable, Collection
from functools import partial

from splitbrain.harness.cluster import ClusterReport
from splitbrain.harness.util.units import SECOND

# select(2) accepts only file descriptors below this limit.
FD_SETSIZE = 1024


class ReportQueue:
    """A queue of results and events for the main loop. The methods `now`, `add` and `report_error` are thread-safe."""

    def __init__(self) -> None:
        # Use CLOCK_MONOTONIC, as the nodes do for their events, so that the timestamps can be compared.
        self.start_ns = time.monotonic_ns()
        self._reports: deque[ClusterReport] = deque()
        self._errors: deque[BaseException] = deque()
        self._poll_needs_wakeup = False
        self._wakeup_fd = os.eventfd(0, os.EFD_CLOEXEC)
        # Other threads may still write to this eventfd after the cluster has shut down. So it stays open until this
        # queue is garbage collected.
        weakref.finalize(self, os.close, self._wakeup_fd)
        self._readers: dict[int, Callable[[], object]] = {self._wakeup_fd: partial(os.eventfd_read, self._wakeup_fd)}

    def now(self) -> int:
        """Returns the nanoseconds since the cluster was created."""
        return time.monotonic_ns() - self.start_ns

    def add(self, *reports: ClusterReport) -> None:
        """Queues the reports, and wakes up the polling thread."""
        self._reports.extend(reports)
        if self._poll_needs_wakeup:
            os.eventfd_write(self._wakeup_fd, 1)

    def report_error(self, error: BaseException) -> None:
        """Passes an error from a background thread to `poll`, which raises the error."""
        self._errors.append(error)
        os.eventfd_write(self._wakeup_fd, 1)

    def raise_reported_error(self) -> None:
        if self._errors:
            raise self._errors.popleft()

    def watch_fd(self, fd: int, read: Callable[[], object]) -> Callable[[], object]:
        """Registers a callback: `poll` calls `read` whenever `fd` is readable, until `read` returns False.

        The main loop can thus read `fd` itself. A separate reader thread would have to wake up the main loop for each
        message.

        Returns a function that unregisters the callback. Call that function before closing `fd`, and never during a
        `poll`.
        """
        self._readers[fd] = read
        return partial(self._readers.pop, fd, None)

    def poll(self, until_ns: int) -> list[ClusterReport]:
        """Waits until there is a report or the clock reaches `until_ns`, and returns all queued reports."""
        while True:
            # Ask other threads to wake this thread when they add a report. Do that before checking the queue. Otherwise
            # a report could arrive between the check and this request, and this thread would sleep without noticing the
            # report.
            self._poll_needs_wakeup = True
            timeout_ns = 0 if self._reports or self._errors else max(0, until_ns - self.now())
            readable_fds = _wait_until_readable(self._readers, timeout_ns / SECOND)
            self._poll_needs_wakeup = False
            for fd in readable_fds:
                if not self._readers[fd]():
                    del self._readers[fd]
            self.raise_reported_error()
            if self._reports or self.now() >= until_ns:
                return [self._reports.popleft() for _ in range(len(self._reports))]


def _wait_until_readable(fds: Collection[int], timeout_seconds: float) -> list[int]:
    """Returns the readable file descriptors. Prefers select(2), because poll(2) rounds timeouts up to milliseconds."""
    if max(fds) < FD_SETSIZE:
        return select.select(fds, (), (), timeout_seconds)[0]
    poller = select.poll()
    for fd in fds:
        poller.register(fd, select.POLLIN)
    return [fd for fd, _ in poller.poll(timeout_seconds * 1000)]

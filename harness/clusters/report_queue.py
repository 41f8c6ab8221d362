"""What happens in a cluster, gathered from many threads and pipes for the one thread that polls.

Also the cluster's clock, by which reports are stamped. Not here: what is reported.
"""

from __future__ import annotations

import os
import select
import time
import weakref
from collections import deque
from collections.abc import Callable, Collection
from functools import partial

from splitbrain.harness.cluster import NANOSECONDS, ClusterReport

FD_SETSIZE = 1024  # select(2) accepts only file descriptors below this


class ReportQueue:
    """A queue of reports; `now`, `add` and `broken` may be called from any thread."""

    def __init__(self) -> None:
        self.start_ns = time.monotonic_ns()  # by the host's monotonic clock, which nodes stamp their events by
        self._reports: deque[ClusterReport] = deque()
        self._mistakes: deque[BaseException] = deque()
        self._is_waiting = False  # whether `poll` needs a wake-up to notice a new report
        self._wakeup_fd = os.eventfd(0, os.EFD_CLOEXEC)
        # Threads may still add reports after the cluster is closed.
        weakref.finalize(self, os.close, self._wakeup_fd)
        self._readers: dict[int, Callable[[], object]] = {self._wakeup_fd: partial(os.eventfd_read, self._wakeup_fd)}

    def now(self) -> int:
        """Nanoseconds since the start."""
        return time.monotonic_ns() - self.start_ns

    def add(self, *reports: ClusterReport) -> None:
        """Something happened."""
        self._reports.extend(reports)
        if self._is_waiting:
            os.eventfd_write(self._wakeup_fd, 1)

    def report_error(self, error: BaseException) -> None:
        """A mistake of our own ended a thread: whoever polls raises it."""
        self._mistakes.append(error)
        os.eventfd_write(self._wakeup_fd, 1)

    def watch_fd(self, fd: int, read: Callable[[], object]) -> Callable[[], object]:
        """Lets `poll` call `read` whenever a file is readable, until `read` returns False.

        This saves a thread, and a wake-up for each report. Returns the function that ends the watch, which
        has to be called before the file is closed, and not during a `poll`.
        """
        self._readers[fd] = read
        return partial(self._readers.pop, fd, None)

    def poll(self, until: int) -> list[ClusterReport]:
        """Waits for a report, or until the clock shows `until`; all reports so far."""
        while True:
            self._is_waiting = True  # before the look at the queue, so that no report goes unnoticed
            timeout_ns = 0 if self._reports or self._mistakes else max(0, until - self.now())
            readable = _wait_for_input(self._readers, timeout_ns / NANOSECONDS)
            self._is_waiting = False
            for fd in readable:
                if not self._readers[fd]():
                    del self._readers[fd]
            if self._mistakes:
                raise self._mistakes.popleft()
            if self._reports or self.now() >= until:
                return [self._reports.popleft() for _ in range(len(self._reports))]


def _wait_for_input(fds: Collection[int], timeout_seconds: float) -> list[int]:
    """Returns the readable files. Prefers select(2), because poll(2) rounds the timeout up to milliseconds."""
    if max(fds) < FD_SETSIZE:
        return select.select(fds, (), (), timeout_seconds)[0]
    poller = select.poll()
    for fd in fds:
        poller.register(fd, select.POLLIN)
    return [fd for fd, _ in poller.poll(timeout_seconds * 1000)]

"""What happens in a cluster, gathered from many threads for the one that polls.

Also the cluster's clock, by which reports are stamped. Not here: what is reported.
"""

from __future__ import annotations

import queue
import time
from collections import deque

from splitbrain.harness.cluster import NANOSECONDS, Report


class Reports:
    """A queue of reports; everything but `poll` may be called from any thread."""

    def __init__(self) -> None:
        self.start = time.monotonic_ns()  # by the host's monotonic clock, which nodes stamp their events by
        self._batches: queue.SimpleQueue[tuple[Report, ...]] = queue.SimpleQueue()
        self._taken: list[Report] = []  # from the queue, but not yet returned by `poll`
        self._mistakes: deque[BaseException] = deque()

    def now(self) -> int:
        """Nanoseconds since the start."""
        return time.monotonic_ns() - self.start

    def add(self, *reports: Report) -> None:
        """Something happened."""
        self._batches.put(reports)

    def broken(self, error: BaseException) -> None:
        """A mistake of our own ended a thread: whoever polls raises it."""
        self._mistakes.append(error)
        self._batches.put(())  # wakes `poll`

    def poll(self, until: int) -> list[Report]:
        """Waits for a report, or until the clock shows `until`; all reports so far."""
        self._take_arrived()
        while not self._taken and not self._mistakes and (left_ns := until - self.now()) > 0:
            try:
                self._taken += self._batches.get(timeout=left_ns / NANOSECONDS)
            except queue.Empty:
                continue
            self._take_arrived()
        if self._mistakes:
            raise self._mistakes.popleft()
        reports, self._taken = self._taken, []
        return reports

    def _take_arrived(self) -> None:
        while not self._batches.empty():
            self._taken += self._batches.get()

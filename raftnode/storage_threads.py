"""The storage threads. The log's thread makes Persist effects durable: all that are waiting go into one write and one sync.

While one sync runs the next batch gathers (group commit, thesis 10.2.1). The write and the sync both release the
interpreter lock, so the loop keeps working. Snapshots have a thread of their own: writing one may take seconds, and the
log must not wait for it. The format of a record is in `storage.py`, that of a snapshot in `snapshot_file.py`.
"""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable
from typing import Generic, TypeVar

from .messages import KeepSnapshot, Persist, SaveSnapshot, SnapshotReady, SnapshotSpoilt
from .metrics import Histogram
from .snapshot_file import SnapshotFiles
from .storage import WriteAheadLog

Order = TypeVar("Order")


class _Worker(Generic[Order]):
    """A thread that does what the loop's thread orders. `failed` hears why it ended, in this thread: an OSError if the disk refused,
    anything else is a mistake of ours. `passes` hears at which point of its work it is (`points.py`).
    """

    def __init__(self, name: str, failed: Callable[[Exception], None], passes: Callable[[str], None]) -> None:
        self._failed, self._passes = failed, passes
        self._queue: queue.SimpleQueue[Order] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def put(self, order: Order) -> None:
        self._queue.put(order)

    def _run(self) -> None:
        try:
            self._work()
        except Exception as error:  # noqa: BLE001 - a thread that dies in silence would leave its node waiting for ever
            self._failed(error)

    def _work(self) -> None:
        raise NotImplementedError


class LogWriterThread(_Worker[Persist | None]):
    """Makes Persist effects durable. `done(number)`: all up to this number are. After an error nothing more is written: it is final."""

    def __init__(
        self,
        log: WriteAheadLog,
        done: Callable[[int], None],
        failed: Callable[[Exception], None],
        passes: Callable[[str], None] = lambda _point: None,
    ) -> None:
        super().__init__("disk", failed, passes)
        self._log, self._done = log, done
        self.times = Histogram()  # of a write and sync
        self.busy_since = 0  # nanoseconds, monotonic; 0 = idle

    def stop(self, seconds: float) -> None:
        """Writes what is queued, then ends; waits for that at most so long."""
        self._queue.put(None)
        if self._thread.is_alive():
            self._thread.join(seconds)

    def _take(self) -> tuple[list[Persist], bool]:
        """All that is queued (waits for the first), and whether the end was among it."""
        batch: list[Persist] = []
        item = self._queue.get()
        while item is not None:
            batch.append(item)
            try:
                item = self._queue.get_nowait()
            except queue.Empty:
                return batch, False
        return batch, True

    def _work(self) -> None:
        ending = False
        while not ending:
            batch, ending = self._take()
            if not batch:
                break
            self.busy_since = time.monotonic_ns()
            if any(one.hard_state.vote and one.hard_state != self._log.hard_state for one in batch):
                self._passes("before-vote")
            self._passes("before-write")
            self._log.write(batch)
            self._passes("after-sync")
            self.times.add((time.monotonic_ns() - self.busy_since) / 1e9)
            self.busy_since = 0
            self._done(batch[-1].number)
        self._log.close()


class SnapshotWriterThread(_Worker[SaveSnapshot | KeepSnapshot]):
    """Writes snapshots, one after the other; tells `done` what came of each.

    It is not waited for when the node stops: a snapshot that is not in place yet is none.
    """

    def __init__(
        self,
        snapshots: SnapshotFiles,
        part_bytes: int,
        done: Callable[[SnapshotReady | SnapshotSpoilt], None],
        failed: Callable[[Exception], None],
        passes: Callable[[str], None],
    ) -> None:
        super().__init__("snapshots", failed, passes)
        self._snapshots, self._part_bytes, self._done = snapshots, part_bytes, done
        self.seconds = 0.0

    def _work(self) -> None:
        files = self._snapshots
        while True:
            order = self._queue.get()
            began = time.monotonic_ns()
            steps = files.save(order, self._part_bytes) if isinstance(order, SaveSnapshot) else files.keep(order)
            for event in steps:
                self._passes("in-snapshot" if event is None else "after-snapshot")
                if event is not None:
                    self.seconds += (time.monotonic_ns() - began) / 1e9
                    self._done(event)
            del order, steps  # they hold the whole state

"""The two threads that write to disk: one appends to the log, and the other writes snapshots.

The log thread writes all queued Persist effects with one write and one fsync. The next batch accumulates while that
fsync runs (group commit, Raft thesis, section 10.2.1). Both calls release the GIL, so the event loop keeps running.

Snapshots have a separate thread because writing one can take seconds, and the log must not wait for that. The file
formats are in `storage.py` and `snapshot_file.py`.
"""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable, Iterator
from typing import Generic, TypeVar

from .messages import KeepSnapshot, Persist, SaveSnapshot, SnapshotReady, SnapshotSpoilt
from .metrics import Histogram
from .snapshot_file import SnapshotFiles
from .storage import WriteAheadLog

Task = TypeVar("Task")


class _StorageThread(Generic[Task]):
    """A background thread that performs disk writes for the event loop. Its callbacks run in the background thread.

    If an exception ends the thread, it is passed to `on_error`. An OSError is a disk failure, and anything else is a
    bug. `hit_failpoint` is called with the name of each failpoint that the thread reaches (see `failpoints.py`).
    """

    def __init__(self, name: str, on_error: Callable[[Exception], None], hit_failpoint: Callable[[str], None]) -> None:
        self._on_error = on_error
        self._hit_failpoint = hit_failpoint
        self._queue: queue.SimpleQueue[Task] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def put(self, task: Task) -> None:
        self._queue.put(task)

    def _run(self) -> None:
        try:
            self._process_queue()
        except Exception as error:  # noqa: BLE001 - if the thread died silently, the node would wait forever
            self._on_error(error)

    def _process_queue(self) -> None:
        raise NotImplementedError


class LogWriterThread(_StorageThread[Persist | None]):
    """Writes and syncs the log changes that the Raft logic requests. After an error, it writes nothing more.

    Each write (`Persist`) has a number. `on_durable(number)` reports that all writes up to that number are durable.
    """

    def __init__(
        self,
        log: WriteAheadLog,
        on_durable: Callable[[int], None],
        on_error: Callable[[Exception], None],
        hit_failpoint: Callable[[str], None] = lambda _point: None,
    ) -> None:
        super().__init__("disk", on_error, hit_failpoint)
        self._log = log
        self._on_durable = on_durable
        self.write_seconds = Histogram()  # the duration of each write together with its fsync
        self.busy_since_ns = 0  # the monotonic time at which the current write started, or 0 when idle

    def stop(self, timeout_seconds: float) -> None:
        """Asks the thread to finish the queued disk writes and exit. Waits for at most `timeout_seconds`."""
        self._queue.put(None)
        if self._thread.is_alive():
            self._thread.join(timeout_seconds)

    def _take_batch(self) -> tuple[list[Persist], bool]:
        """Blocks until the queue is not empty. Returns all queued log writes, and whether `stop` was called."""
        batch: list[Persist] = []
        item = self._queue.get()
        while item is not None:
            batch.append(item)
            try:
                item = self._queue.get_nowait()
            except queue.Empty:
                return batch, False
        return batch, True

    def _process_queue(self) -> None:
        is_stopping = False
        while not is_stopping:
            batch, is_stopping = self._take_batch()
            if not batch:
                break
            self.busy_since_ns = time.monotonic_ns()
            if any(persist.hard_state.vote and persist.hard_state != self._log.hard_state for persist in batch):
                self._hit_failpoint("before-vote")
            self._hit_failpoint("before-write")
            self._log.write(batch)
            self._hit_failpoint("after-sync")
            self.write_seconds.add((time.monotonic_ns() - self.busy_since_ns) / 1e9)
            self.busy_since_ns = 0
            self._on_durable(batch[-1].number)
        self._log.close()


class SnapshotWriterThread(_StorageThread[SaveSnapshot | KeepSnapshot]):
    """Writes snapshots one at a time, and passes each result to `on_done`.

    A stopping node need not wait for this thread, because recovery ignores a half-written snapshot.
    """

    def __init__(
        self,
        snapshots: SnapshotFiles,
        part_bytes: int,
        on_done: Callable[[SnapshotReady | SnapshotSpoilt], None],
        on_error: Callable[[Exception], None],
        hit_failpoint: Callable[[str], None],
    ) -> None:
        super().__init__("snapshots", on_error, hit_failpoint)
        self._snapshots = snapshots
        self._part_bytes = part_bytes
        self._on_done = on_done
        self.total_seconds = 0.0

    def _process_queue(self) -> None:
        while True:
            # Do not store the task in a local variable. A task holds a copy of the whole store, and the variable would
            # keep that copy in memory while this thread waits for the next task.
            self._write_snapshot(self._queue.get())

    def _write_snapshot(self, effect: SaveSnapshot | KeepSnapshot) -> None:
        started_ns = time.monotonic_ns()
        steps: Iterator[SnapshotReady | SnapshotSpoilt | None]
        if isinstance(effect, SaveSnapshot):
            steps = self._snapshots.save(effect, self._part_bytes)
        else:
            steps = self._snapshots.keep(effect)
        for event in steps:
            if event is None:
                self._hit_failpoint("in-snapshot")
            else:
                self._hit_failpoint("after-snapshot")
                self.total_seconds += (time.monotonic_ns() - started_ns) / 1e9
                self._on_done(event)

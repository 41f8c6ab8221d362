"""Writes a node's events, such as elections and commits, to a file or pipe. Never blocks on a slow reader.

Each event is one line. If the pipe is full, lines are buffered. If the buffer is full too, new lines are dropped.

The reader must know if lines are missing. The node might be killed before it can report a loss, so it warns in advance.
When the pipe starts to fill up, the node writes `events-late`, which means "later lines may be missing". When the
reader has caught up, the node writes `events-whole`, with the number of dropped lines in the field `lost`.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import select
import stat
import sys
import termios
import time
from collections.abc import Mapping
from typing import Any

from .events import EventLog

MAX_PENDING_BYTES = 1024 * 1024
"""The size limit of the event log's write buffer. While the buffer is over the limit, new events are dropped."""
_OPEN_FLAGS = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK
_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
_CLOCK_SAMPLES = 20


def _measure_clock_offset_ns() -> int:
    """Measures how far `_CLOCK` (the time since boot) is ahead of this process's monotonic clock.

    Event timestamps depend on this offset, so an error could put the events of different nodes in the wrong order. A
    measurement is wrong if the process is preempted between reading the two clocks. So the function measures several
    times, and keeps the fastest measurement.
    """
    samples = []
    for _ in range(_CLOCK_SAMPLES):
        before_ns = time.monotonic_ns()
        clock_ns = time.clock_gettime_ns(_CLOCK)
        after_ns = time.monotonic_ns()
        samples.append((after_ns - before_ns, clock_ns - (before_ns + after_ns) // 2))
    _duration_ns, offset_ns = min(samples)
    return offset_ns


_CLOCK_OFFSET_NS = _measure_clock_offset_ns()


def _host_monotonic_ns() -> int:
    """Returns the machine's true monotonic time, even if a test has skewed the clock of this process."""
    return time.clock_gettime_ns(_CLOCK) - _CLOCK_OFFSET_NS


class EventFile:
    """Writes the node's event log (elections, votes, commits and so on) to a file or pipe.

    Events are buffered, and written once per iteration of the event loop. If the path is empty, they are discarded.
    """

    def __init__(self, node: str, path: str) -> None:
        """Opens the file. Raises OSError if that fails, for example for a named pipe without a reader."""
        self.lost = 0  # the number of dropped lines
        self._log = EventLog(node)
        self._file: int | None = None
        self._pipe: int | None = None  # the output's file descriptor if it is a pipe, otherwise None
        self._max_unread_bytes = sys.maxsize
        self._first_event_ns = 0  # the time of the oldest buffered event, or 0 if none is buffered
        self._pending = bytearray()  # encoded lines that could not be written yet
        # True after the node has warned, in the event log itself, that later lines may be dropped.
        self._is_late = False
        if not path:
            return
        # Open the path afresh, even if it is /dev/stdout. The inherited stdout is shared with other processes, so
        # setting O_NONBLOCK on it would affect them too.
        self._file = os.open(path, _OPEN_FLAGS, 0o644)
        if stat.S_ISFIFO(os.fstat(self._file).st_mode):
            self._pipe = self._file
            self._max_unread_bytes = _get_max_unread_bytes(self._pipe)

    def add(self, kind: str, fields: Mapping[str, Any]) -> None:
        """Buffers an event with the current time."""
        if self._file is not None:
            now_ns = _host_monotonic_ns()
            self._first_event_ns = self._first_event_ns or now_ns
            self._log.add(kind, fields, now_ns)

    def write(self) -> None:
        """Writes as many of the buffered lines as possible without blocking."""
        if self._file is None:
            return
        lines = self._log.take()
        first_event_ns = self._first_event_ns or _host_monotonic_ns()
        self._first_event_ns = 0
        if len(self._pending) > MAX_PENDING_BYTES:
            self.lost += lines.count(b"\n")
        elif lines or self._is_late:
            if not self._pending:
                self._pending += self._update_late_state(len(lines), first_event_ns)
            self._pending += lines
        if self._pending:
            # The pipe may be full or closed, or the disk may be full. The next call tries again.
            with contextlib.suppress(OSError):
                del self._pending[: os.write(self._file, self._pending)]
            self._is_late = self._is_late or bool(self._pending)

    def _update_late_state(self, new_bytes: int, now_ns: int) -> bytes:
        """Returns a marker line for the event log if its reader has just fallen behind or caught up, or else b"".

        `events-late` warns that the pipe is filling up, so later events may be dropped. `events-whole` withdraws that
        warning once the reader has emptied the pipe.
        """
        unread_bytes = 0
        if self._pipe is not None:
            unread_bytes = _count_unread_bytes(self._pipe)
        if self._is_late and unread_bytes == 0:
            self._is_late = False
            self._log.add("events-whole", {"lost": self.lost}, now_ns)
        elif not self._is_late and unread_bytes + new_bytes > self._max_unread_bytes:
            self._is_late = True
            self._log.add("events-late", {}, now_ns)
        else:
            return b""
        return self._log.take()


def _get_max_unread_bytes(pipe: int) -> int:
    """Returns how many unread bytes may pile up in the event log's pipe before the node warns of dropped events.

    The warning goes through the same pipe, so it must be written while there is still room. Small writes can fill a
    pipe long before it reaches its nominal capacity. So on Linux, the limit is a quarter of that capacity.
    """
    if sys.platform == "linux":
        return fcntl.fcntl(pipe, fcntl.F_GETPIPE_SZ) // 4
    else:
        return select.PIPE_BUF


def _count_unread_bytes(pipe: int) -> int:
    return int.from_bytes(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)), sys.byteorder)

"""Writes the event lines of a node to a file or pipe, and never waits for their reader.

What is not taken at once is tried again with the next lines. If too much waits, further lines are dropped and counted. A reader must
be able to see every gap, even if the node is killed before it can report one. So `events-late` is written while the pipe still has
room: from this line on, lines may be missing. `events-whole` ends that: all lines have come except `lost` of them in this life.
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
"""If more than this waits for the reader, further lines are dropped."""
_FLAGS = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK
_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
_READINGS = 20


def _measure_clock_offset_ns() -> int:
    """By how many nanoseconds `_CLOCK` is ahead of the monotonic clock.

    The process may be put aside between two readings, by a millisecond on a busy machine. All its events would be dated wrong by that,
    and votes and copies would seem to come after what they caused. So the quickest of several pairs of readings counts.
    """
    found = []
    for _ in range(_READINGS):
        before, other, after = time.monotonic_ns(), time.clock_gettime_ns(_CLOCK), time.monotonic_ns()
        found.append((after - before, other - (before + after) // 2))
    return min(found)[1]


_AHEAD = _measure_clock_offset_ns()


def _now() -> int:
    """The host's monotonic clock, asked in a way that stays true where somebody bends this node's clocks to test it."""
    return time.clock_gettime_ns(_CLOCK) - _AHEAD


class EventFile:
    """Gathers events, and writes those of one turn of the loop together. Without a path it does nothing."""

    def __init__(self, node: str, path: str) -> None:
        """Raises OSError if the path cannot be opened, as that of a named pipe that nobody reads."""
        self.lost = 0  # lines that were dropped
        self._log = EventLog(node)
        # Opened anew even if it is this process's standard output: others that share it must not find it non-blocking.
        self._file = os.open(path, _FLAGS, 0o644) if path else None
        self._pipe = self._file if self._file is not None and stat.S_ISFIFO(os.fstat(self._file).st_mode) else None
        self._room = _room(self._pipe) if self._pipe is not None else sys.maxsize
        self._since = 0  # when the first of the gathered events happened; 0: there is none
        self._rest = bytearray()  # not taken yet
        self._late = False  # the reader has been told that lines may be missing

    def add(self, kind: str, fields: Mapping[str, Any]) -> None:
        """Gathers one event, which happens now."""
        if self._file is not None:
            now = _now()
            self._since = self._since or now
            self._log.add(kind, fields, now)

    def write(self) -> None:
        """Writes what was gathered, as far as it is taken at once."""
        if self._file is None:
            return
        text, since = self._log.take(), self._since or _now()
        self._since = 0
        if len(self._rest) > MAX_PENDING_BYTES:
            self.lost += text.count(b"\n")
        elif text or self._late:
            self._rest += text if self._rest else self._standing(len(text), since) + text
        if self._rest:
            with contextlib.suppress(OSError):  # a full pipe, one without a reader, a full disk: perhaps the next time
                del self._rest[: os.write(self._file, self._rest)]
            self._late = self._late or bool(self._rest)

    def _standing(self, size: int, now: int) -> bytes:
        """The line that a reader needs before the next ones of this size, if it falls behind or has caught up."""
        unread = _unread(self._pipe) if self._pipe is not None else 0
        late = unread > 0 if self._late else unread + size > self._room
        if late == self._late:
            return b""
        self._late = late
        self._log.add("events-late" if late else "events-whole", {} if late else {"lost": self.lost}, now)
        return self._log.take()


def _room(pipe: int) -> int:
    """How many bytes may be unread before the reader counts as late.

    A quarter of what the pipe holds: lines fill its pages badly, and there must be room for one more.
    """
    return fcntl.fcntl(pipe, fcntl.F_GETPIPE_SZ) // 4 if sys.platform == "linux" else select.PIPE_BUF


def _unread(pipe: int) -> int:
    return int.from_bytes(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)), sys.byteorder)

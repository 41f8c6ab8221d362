"""Follows one file of local output while the processes of a node write it.

Today's SDKs append. Earlier ones truncate the file when a process starts, and then write at their own offsets, so the
processes of one node overwrite each other's lines. A small file is therefore compared with what it held before.

A store may also write without end. So the part of a large file that has been read is given back to the file system.
Punching a hole does that without moving any offset, whereas a truncation would race with the writers.
"""

from __future__ import annotations

import mmap
import os
import stat
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

CHUNK_BYTES = 256 << 10  # Other threads get their turn between two chunks.
MAX_COMPARED_BYTES = 1 << 20
MAX_LINE_BYTES = 16 << 20
HOLE_BYTES = 4 << 20


class LocalOutput:
    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._version = (0, 0)  # the size and the time of modification at the last read
        self._head = b""  # what the file held up to `MAX_COMPARED_BYTES`
        self._offset = 0
        self._last_line = b""  # It lacks its line break so far.
        self._hole_end = MAX_COMPARED_BYTES

    @classmethod
    def open(cls, path: Path) -> LocalOutput | None:
        """Returns None if the node has put no regular file there. Raises `PermissionError` if it is unreadable."""
        flags = os.O_NOFOLLOW | os.O_NONBLOCK  # A container must not lead the harness to a file of the host.
        try:
            if not stat.S_ISREG(path.lstat().st_mode):
                return None
            try:
                return cls(os.open(path, os.O_RDWR | flags))
            except PermissionError:  # Only holes need the right to write.
                return cls(os.open(path, os.O_RDONLY | flags))
        except FileNotFoundError:
            return None

    @property
    def age_ns(self) -> int:
        """Returns how long ago the node wrote the last of the lines that are being read."""
        return max(0, time.time_ns() - self._version[1])

    def read_lines(self, *, is_final: bool = False) -> Iterator[bytes]:
        """Yields the new lines in chunks. Old ones may come again, and so may a last line without a line break."""
        status = os.fstat(self._fd)
        version = status.st_size, status.st_mtime_ns
        if version == self._version and not is_final:  # Two writes within one tick of the clock have the same time.
            return
        self._version = version
        if status.st_size < self._offset or os.pread(self._fd, len(self._head), 0) != self._head:
            self._head, self._offset, self._last_line, self._hole_end = b"", 0, b"", MAX_COMPARED_BYTES
        while chunk := os.pread(self._fd, max(0, min(CHUNK_BYTES, status.st_size - self._offset)), self._offset):
            if self._offset < MAX_COMPARED_BYTES:
                self._head += chunk[: MAX_COMPARED_BYTES - self._offset]
            self._offset += len(chunk)
            lines, _, rest = (self._last_line + chunk).rpartition(b"\n")
            self._last_line = rest if len(rest) <= MAX_LINE_BYTES else b""
            yield lines
            self._punch_hole()
        yield self._last_line

    def _punch_hole(self) -> None:
        if self._offset < self._hole_end + HOLE_BYTES:
            return
        # This is fallocate(FALLOC_FL_PUNCH_HOLE), which Python offers in no other way.
        with suppress(OSError, ValueError), mmap.mmap(self._fd, HOLE_BYTES, offset=self._hole_end) as region:
            region.madvise(mmap.MADV_REMOVE)
        self._hole_end += HOLE_BYTES

    def close(self) -> None:
        os.close(self._fd)

"""Finds out whether a truncation has happened. seccomp shows a call before it runs, but never its result.

The file's size and content do not tell, since the store may have written to it again. But a truncation also discards
the private copies of the pages that it removes, in every process, and a write does not. So the probe puts a marker into
a private mapping of the file's last page. The file itself stays unchanged.
"""

from __future__ import annotations

import errno
import mmap
import os
from contextlib import suppress

MARKER = bytes.fromhex("f5c19e07b2d84a63")


class TruncationProbe:
    """Watches one call that is about to shrink a file.

    If no whole page is removed, only a shorter file is proof. If the file cannot be mapped, a changed end is, too.
    """

    def __init__(self, fd: int, old_size: int, new_size: int) -> None:
        last_page_offset = (old_size - 1) // mmap.PAGESIZE * mmap.PAGESIZE
        self._fd = fd
        self._tail_offset = max(new_size, last_page_offset)
        self._tail = os.pread(fd, old_size - self._tail_offset, self._tail_offset)
        self._marker = MARKER[: old_size - last_page_offset]
        self._page: mmap.mmap | None = None
        self._removes_page = new_size <= last_page_offset
        if self._removes_page:
            with suppress(OSError, ValueError):
                page = mmap.mmap(fd, len(self._marker), access=mmap.ACCESS_COPY, offset=last_page_offset)
                _copy_through_kernel(self._marker, page)
                self._page = page

    def has_truncated(self) -> bool:
        if self._page is None:
            tail = os.pread(self._fd, len(self._tail), self._tail_offset)
            return tail != self._tail if self._removes_page else len(tail) < len(self._tail)
        content = bytearray(len(self._marker))
        try:
            _copy_through_kernel(self._page, content)
        except OSError as error:
            if error.errno != errno.EFAULT:
                raise
        return content != self._marker


def _copy_through_kernel(source: bytes | mmap.mmap, target: bytearray | mmap.mmap) -> None:
    """Fails with EFAULT for a page beyond the end of its file, where a direct access would get SIGBUS."""
    read_fd, write_fd = os.pipe()
    try:
        os.write(write_fd, source)
        os.readv(read_fd, [target])
    finally:
        os.close(read_fd)
        os.close(write_fd)

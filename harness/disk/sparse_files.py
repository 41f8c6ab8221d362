"""Copies files without filling their holes. Stores often preallocate logs that are much larger than their data."""

from __future__ import annotations

import errno
import itertools
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

BLOCK_BYTES = 4096
END_OF_FILE = 1 << 62  # an offset beyond the end of any file


@contextmanager
def open_or_create_file(path: Path) -> Iterator[int]:
    """Yields a file descriptor that is open for reading and writing."""
    fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        yield fd
    finally:
        os.close(fd)


def copy_sparse_file(source_fd: int, target_path: Path) -> None:
    """Makes the target file equal to the source file. An existing target is overwritten in place if possible."""
    size = os.fstat(source_fd).st_size
    data_ranges = list(iter_data_ranges(source_fd, 0, size))
    holes = _iter_holes(data_ranges, 0, size)
    with open_or_create_file(target_path) as target_fd:
        # Holes are not copied, so the target is emptied first if it has old data where the source has a hole.
        if any(any(iter_data_ranges(target_fd, start, end)) for start, end in holes):
            os.ftruncate(target_fd, 0)
        if os.fstat(target_fd).st_size != size:
            os.ftruncate(target_fd, size)
        for start, end in data_ranges:
            copy_byte_range(source_fd, target_fd, start, end)


def copy_byte_range(source_fd: int, target_fd: int, start: int, end: int) -> None:
    """Copies the data between two offsets to the same offsets in the target file, and skips holes."""
    for data_start, data_end in iter_data_ranges(source_fd, start, end):
        os.lseek(target_fd, data_start, os.SEEK_SET)
        offset = data_start
        while offset < data_end and (copied_bytes := os.sendfile(target_fd, source_fd, offset, data_end - offset)):
            offset += copied_bytes


def replace_byte_range(source_fd: int, target_fd: int, start: int, end: int) -> None:
    """Like `copy_byte_range`, but also zeroes the target's data where the source has holes."""
    for hole_start, hole_end in _iter_holes(list(iter_data_ranges(source_fd, start, end)), start, end):
        for offset in list(iter_data_block_offsets(target_fd, hole_start, hole_end)):
            os.pwrite(target_fd, bytes(min(BLOCK_BYTES, hole_end - offset)), offset)
    copy_byte_range(source_fd, target_fd, start, end)


def _iter_holes(data_ranges: list[tuple[int, int]], start: int, end: int) -> Iterator[tuple[int, int]]:
    boundaries = [start, *itertools.chain(*data_ranges), end]
    return zip(boundaries[::2], boundaries[1::2], strict=True)


def iter_data_block_offsets(fd: int, start: int, end: int) -> Iterator[int]:
    """Yields the offset of each block between `start` and `end` that is not a hole."""
    for data_start, data_end in iter_data_ranges(fd, start, end):
        yield from range(data_start, data_end, BLOCK_BYTES)


def iter_data_ranges(fd: int, start: int, end: int) -> Iterator[tuple[int, int]]:
    """Yields the start and end offsets of each range between `start` and `end` that is not a hole."""
    offset = start
    while offset < end:
        try:
            data_start = os.lseek(fd, offset, os.SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:  # The rest of the file is a hole.
                return
            raise
        if data_start >= end:
            return
        offset = min(os.lseek(fd, data_start, os.SEEK_HOLE), end)
        yield data_start, offset

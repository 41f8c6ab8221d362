"""Runs sequences of file system calls. As a program, it reads one sequence per line, and answers each with a line.

A call is a method of `FileCalls` with its arguments. Offsets and lengths are counted in cells, each a quarter block.
"""

from __future__ import annotations

import ctypes
import json
import mmap
import os
import sys
from pathlib import Path

CELL_BYTES = 1024
XATTR = "user.version"
RWF_FLAGS = {"RWF_DSYNC": 2, "RWF_DSYNC RWF_NOAPPEND": 2 | 32}
FALLOCATE_MODES = {"KEEP_SIZE": 1, "PUNCH_HOLE": 2, "COLLAPSE_RANGE": 8, "ZERO_RANGE": 16, "INSERT_RANGE": 32}


class FileCalls:
    """Makes calls in the working directory. A handle is a number that stands for a descriptor."""

    def __init__(self) -> None:
        self._fds: dict[int, int] = {}

    def enter(self, folder: str) -> None:
        while self._fds:
            os.close(self._fds.popitem()[1])
        os.chdir(folder)

    def open(self, handle: int, path: str, flags: str) -> None:
        self._fds[handle] = os.open(path, os.O_RDWR | sum(getattr(os, flag) for flag in flags.split()), 0o644)

    def close(self, handle: int) -> None:
        os.close(self._fds.pop(handle))

    def write(self, handle: int, method: str, start: int, count: int, value: int) -> None:
        fd, offset, data = self._fds[handle], start * CELL_BYTES, bytes([value]) * count * CELL_BYTES
        os.lseek(fd, 0 if method in {"pwrite", *RWF_FLAGS} else offset, os.SEEK_SET)
        match method:
            case "pwrite":
                os.pwrite(fd, data, offset)
            case "RWF_DSYNC" | "RWF_DSYNC RWF_NOAPPEND":
                vector = (ctypes.c_char_p * 2)(data, len(data))  # conda's Python lacks pwritev2.
                assert ctypes.CDLL(None).pwritev2(fd, vector, 1, ctypes.c_long(offset), RWF_FLAGS[method]) == len(data)
            case "writev":
                os.writev(fd, [data[:1], data[1:]])
            case "dup":
                with open(os.dup(fd), "wb") as file:
                    file.write(data)
            case "mmap":
                with mmap.mmap(fd, 0) as memory:
                    memory[offset : offset + len(data)] = data

    def msync(self, handle: int, start: int, count: int) -> None:
        with mmap.mmap(self._fds[handle], 0) as memory:
            memory.flush(start * CELL_BYTES, count * CELL_BYTES)

    def fsync(self, handle: int) -> None:
        os.fsync(self._fds[handle])

    def fdatasync(self, handle: int) -> None:
        os.fdatasync(self._fds[handle])

    def sync_directory(self, path: str) -> None:
        fd = os.open(path, os.O_RDONLY)
        os.fsync(fd)
        os.close(fd)

    def truncate(self, handle: int, size: int) -> None:
        os.ftruncate(self._fds[handle], size * CELL_BYTES)

    def allocate(self, handle: int, size: int) -> None:
        os.posix_fallocate(self._fds[handle], 0, size * CELL_BYTES)

    def fallocate(self, handle: int, modes: str, start: int, count: int, error: int = 0) -> None:
        mode = sum(FALLOCATE_MODES[name] for name in modes.split())
        offset, length = ctypes.c_long(start * CELL_BYTES), ctypes.c_long(count * CELL_BYTES)
        has_failed = ctypes.CDLL(None, use_errno=True).fallocate(self._fds[handle], mode, offset, length)
        assert (ctypes.get_errno() if has_failed else 0) == error

    def set_xattr(self, handle: int, value: int) -> None:
        os.setxattr(self._fds[handle], XATTR, bytes([value]))

    def set_mtime(self, handle: int, value: int) -> None:
        os.utime(self._fds[handle], (value, value))

    def link(self, handle: int, path: str) -> None:
        directory_fd = os.open(".", os.O_RDONLY)
        os.link(f"/proc/self/fd/{self._fds[handle]}", path, dst_dir_fd=directory_fd)
        os.close(directory_fd)

    def rename(self, source: str, target: str) -> None:
        Path(source).rename(target)

    def unlink(self, path: str) -> None:
        Path(path).unlink()


if __name__ == "__main__":
    file_calls = FileCalls()
    for line in os.fdopen(int(sys.argv[1])):
        for name, *arguments in json.loads(line):
            getattr(file_calls, name)(*arguments)
        print(flush=True)

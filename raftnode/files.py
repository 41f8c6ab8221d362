"""The file operations that the storage layer needs, and their implementation on a real disk.

The simulator implements the same `Files` protocol with a disk that loses unsynced data. This module knows nothing about
file formats.
"""

from __future__ import annotations

import errno
import fcntl
import os
from pathlib import Path
from typing import Protocol


class Files(Protocol):
    """File operations on paths and handles. An operation that fails raises OSError and is never retried."""

    def make_directory(self, path: str) -> None:
        """Creates a directory and any missing parents, and syncs them so that they survive a power failure."""

    def lock(self, path: str) -> None:
        """Takes an exclusive lock until this process exits. Raises BlockingIOError if another process holds it."""

    def exists(self, path: str) -> bool:
        """Checks whether a regular file exists."""

    def read(self, path: str) -> bytes:
        """Returns the entire content of a file."""

    def read_part(self, path: str, offset: int, size: int) -> bytes:
        """Returns `size` bytes starting at `offset`, or fewer if the file ends first."""

    def names(self, path: str) -> list[str]:
        """Returns the sorted names in a directory."""

    def open(self, path: str) -> int:
        """Opens a file for appending, creating it if necessary, and returns a handle."""

    def append(self, handle: int, data: bytes) -> None:
        """Appends all of `data`. After an error, the file may contain any part of the data."""

    def sync(self, handle: int) -> None:
        """Makes all appended data and the file's length durable."""

    def truncate(self, handle: int, size: int) -> None:
        """Truncates a file to `size` bytes. The change is durable only after `sync`."""

    def close(self, handle: int) -> None:
        """Closes a file that `open` returned."""

    def rename(self, old: str, new: str) -> None:
        """Renames a file, replacing any file at `new`. The change is durable only after `sync_directory`."""

    def remove(self, path: str) -> None:
        """Deletes a file. The change is durable only after `sync_directory`."""

    def sync_directory(self, path: str) -> None:
        """Syncs a directory, so that files created, renamed or deleted in it stay that way after a power failure."""


class LocalFiles:
    """Implements `Files` with the operating system's file system."""

    def make_directory(self, path: str) -> None:
        target = Path(path).absolute()
        for directory in (*reversed(target.parents), target):
            if not directory.is_dir():
                directory.mkdir(exist_ok=True)
                self.sync_directory(str(directory.parent))

    def lock(self, path: str) -> None:
        # The handle stays open on purpose: the kernel releases the lock when the process exits or is killed.
        handle = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def exists(self, path: str) -> bool:
        return Path(path).is_file()

    def read(self, path: str) -> bytes:
        return Path(path).read_bytes()

    def read_part(self, path: str, offset: int, size: int) -> bytes:
        with Path(path).open("rb") as file:
            file.seek(offset)
            return file.read(size)

    def names(self, path: str) -> list[str]:
        return sorted(os.listdir(path))  # noqa: PTH208 - names, not paths

    def open(self, path: str) -> int:
        return os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o644)

    def append(self, handle: int, data: bytes) -> None:
        remaining = memoryview(data)
        while remaining:
            written = os.write(handle, remaining)
            if written == 0:
                raise OSError(errno.EIO, "a write to the log wrote no bytes")
            remaining = remaining[written:]

    def sync(self, handle: int) -> None:
        os.fdatasync(handle)

    def truncate(self, handle: int, size: int) -> None:
        os.ftruncate(handle, size)

    def close(self, handle: int) -> None:
        os.close(handle)

    def rename(self, old: str, new: str) -> None:
        Path(old).replace(new)

    def remove(self, path: str) -> None:
        Path(path).unlink()

    def sync_directory(self, path: str) -> None:
        handle = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(handle)
        finally:
            os.close(handle)

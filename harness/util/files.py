"""Provides atomic writes and locks for files that several processes use at the same time."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

import msgspec

JSON_DECODE_ERRORS = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
"""msgspec raises these exceptions when it decodes corrupt or too deeply nested JSON."""
JSON_READ_ERRORS = (OSError, *JSON_DECODE_ERRORS)

LOCK_FILE_NAME = ".lock"


def temporary_path_for(path: Path) -> Path:
    """Returns a unique path next to `path`, so that concurrent writers never share a temporary file."""
    return path.with_name(f"{path.name}.{uuid4().hex}.new")


def write_atomically(path: Path, content: str | bytes) -> Path:
    """Replaces a file so that a reader sees either the old or the new content, and returns the path.

    The file keeps its mode. A link at `path` is replaced, and its target stays as it is.
    """
    from boltons.fileutils import atomic_save

    data = content.encode() if isinstance(content, str) else content
    with atomic_save(str(path), part_file=temporary_path_for(path).name) as file:
        file.write(data)
    return path


def set_aside(path: Path) -> Path:
    """Renames a damaged file, so that no reader finds it and nothing replaces it. Returns its new path."""
    return path.rename(path.with_name(f"{path.name}.{uuid4().hex[:8]}.damaged"))


def is_traversable_by_all_users(folder: Path) -> bool:
    """Returns whether all users have execute permission on a folder and on each of its parents."""
    return all(path.stat().st_mode & stat.S_IXOTH for path in (folder, *folder.parents))


def rename_folder_unless_exists(source: Path, target: Path) -> None:
    """Renames `source` to `target`. Does nothing if another process has already created the target folder."""
    try:
        source.rename(target)
    except OSError:
        if not target.is_dir():
            raise


def format_path_as_valid_unicode(path: Path | str) -> str:
    """Returns a path as valid Unicode, with a question mark in place of each byte that is not UTF-8."""
    return str(path).encode(errors="replace").decode()


@contextlib.contextmanager
def lock_folder(folder: Path, *, wait: bool) -> Iterator[bool]:
    """Locks a folder for the duration of a `with` block, by taking an exclusive flock(2) on a lock file.

    Yields False if another process holds the lock and `wait` is False. Otherwise yields True, even if the file system
    does not support locks. The kernel releases the lock if the process that holds it dies.

    Raises:
        OSError: The folder does not exist, or the lock file cannot be created.
    """
    fd = _open_lock_file(folder / LOCK_FILE_NAME)
    try:
        yield _acquire_flock(fd, wait=wait)
    finally:
        os.close(fd)


def _open_lock_file(path: Path) -> int:
    try:
        return os.open(path, os.O_RDWR | os.O_CREAT, 0o666)
    except PermissionError:
        # The lock file belongs to another user. Read access is enough for flock, except on network file systems.
        return os.open(path, os.O_RDONLY)


def _acquire_flock(fd: int, *, wait: bool) -> bool:
    # `FileLock` would create a folder that was just deleted again, and refuses the lock file of another user.
    from filelock import lock_descriptor

    try:
        return lock_descriptor(fd, blocking=wait)
    except OSError:
        # The file system does not support locks, so the caller proceeds without one.
        return True

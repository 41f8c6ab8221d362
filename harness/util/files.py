"""Files that several processes read and write at the same time: replaced as a whole, and by one process after the other."""

from __future__ import annotations

import contextlib
import fcntl
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

import msgspec

JSON_DECODE_ERRORS = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
"""What it raises to decode JSON that is damaged."""
JSON_READ_ERRORS = (OSError, *JSON_DECODE_ERRORS)

LOCK_FILE_NAME = ".lock"


def temporary_path_for(path: Path) -> Path:
    """Where to write what will replace a file; two runs that end at the same moment do not meet there."""
    return path.with_name(f"{path.name}.{uuid4().hex}.new")


def write_atomically(path: Path, text: str) -> Path:
    """Writes a file so that a reader sees the old one or the new one."""
    draft = temporary_path_for(path)
    draft.write_text(text, encoding="utf-8")
    return draft.replace(path)


def is_traversable_by_all_users(folder: Path) -> bool:
    """Whether every user may pass through a folder, and through those above it."""
    return all(each.stat().st_mode & stat.S_IXOTH for each in (folder, *folder.parents))


def rename_folder_unless_exists(draft: Path, folder: Path) -> None:
    """Gives a finished folder its name, unless another process was faster."""
    try:
        draft.rename(folder)
    except OSError:
        if not folder.is_dir():
            raise


def path_to_text(path: Path | str) -> str:
    """A path with a question mark for each byte that is no text."""
    return str(path).encode(errors="replace").decode()


@contextlib.contextmanager
def lock_folder(folder: Path, *, wait: bool) -> Iterator[bool]:
    """Holds the lock of a folder; gives False if another process holds it and `wait` is off.

    The system releases the lock when its process dies. If the file system has no locks, everybody gets True.

    Raises:
        OSError: there is no such folder, or nothing can be written there.
    """
    file = _opened(folder / LOCK_FILE_NAME)
    try:
        yield _taken(file, wait=wait)
    finally:
        os.close(file)


def _opened(path: Path) -> int:
    try:
        return os.open(path, os.O_RDWR | os.O_CREAT, 0o666)
    except PermissionError:
        return os.open(path, os.O_RDONLY)  # another user's: enough except on network file systems


def _taken(file: int, *, wait: bool) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError:
        return True
    return True

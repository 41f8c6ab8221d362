"""Derives a crash point from an intercepted system call: the kind of call, and a pattern of the file that it changes.

A crash point reads like `create snap/*.snap`. Counters and random parts of names are replaced by `*`, so that a store
has only a few dozen points, and the same ones in every run and on every node.
"""

from __future__ import annotations

import os
import re
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from splitbrain.harness.disk.syscall_arguments import AT_FDCWD, descriptor_link, open_flags, read_path
from splitbrain.harness.process.seccomp import WRITES, SeccompListener, SystemCall

MIN_RANDOM_LENGTH = 8
MAX_CACHED_POINTS = 1024


class Signature(NamedTuple):
    """Says which arguments of a system call identify its file."""

    kind: str
    fd: int | None  # the file itself, or the directory that the path is relative to; None: the working directory
    path: int | None


SYSCALL_SIGNATURES = {
    "fsync": Signature("sync", 0, None),
    "fdatasync": Signature("sync", 0, None),
    "open": Signature("open", None, 0),
    "creat": Signature("open", None, 0),
    "openat": Signature("open", 0, 1),
    "openat2": Signature("open", 0, 1),
    "mkdir": Signature("create", None, 0),
    "mkdirat": Signature("create", 0, 1),
    # Renames and links go by the new name, because the old one is often a random temporary name.
    "link": Signature("create", None, 1),
    "linkat": Signature("create", 2, 3),
    "rename": Signature("rename", None, 1),
    "renameat": Signature("rename", 2, 3),
    "renameat2": Signature("rename", 2, 3),
    "unlink": Signature("unlink", None, 0),
    "unlinkat": Signature("unlink", 0, 1),
    "rmdir": Signature("unlink", None, 0),
    "truncate": Signature("truncate", None, 0),
    "ftruncate": Signature("truncate", 0, None),
    "fallocate": Signature("allocate", 0, None),
    **dict.fromkeys(WRITES, Signature("write", 0, None)),
}


class CrashPointNamer:
    """Names the calls that change the data directory of one node."""

    def __init__(self, data: Path) -> None:
        self._data = data
        self._data_as_seen: PurePosixPath | None = None  # a container sees the directory at another path
        self._points: dict[tuple[str, str], str] = {}  # by the kind of call and the target of its file descriptor

    def name(self, listener: SeccompListener, call: SystemCall) -> str | None:
        """Returns the crash point of a call, or None if the call changes nothing in the data directory."""
        signature = SYSCALL_SIGNATURES.get(call.name)
        if signature is None:
            return None
        try:
            if signature.path is None:
                return self._name_by_descriptor(call, signature.kind)
            relative = self._relative_to_data(call, _path_of(listener, call, signature.fd, signature.path))
            if relative is None:
                return None
            exists = os.path.lexists(self._data / relative)
            kind = _effect_of_open(listener, call, exists=exists) if signature.kind == "open" else signature.kind
        except (OSError, OverflowError):
            return None  # the process was killed, or the kernel is going to reject the arguments
        if kind is None or (kind == "create" and exists) or (kind == "unlink" and not exists):
            return None
        return f"{kind} {generalize_path(str(relative))}"

    def _name_by_descriptor(self, call: SystemCall, kind: str) -> str | None:
        """Names a call whose first argument is its file. These are by far the most frequent, so points are cached."""
        target = os.readlink(descriptor_link(call, call.arguments[0]))  # noqa: PTH115 - pathlib is slow
        if not target.startswith("/"):  # a socket or a pipe
            return None
        if (kind, target) not in self._points:
            relative = self._relative_to_data(call, PurePosixPath(target.removesuffix(" (deleted)")))
            if relative is None:
                return None
            if len(self._points) >= MAX_CACHED_POINTS:
                self._points.clear()
            self._points[kind, target] = f"{kind} {generalize_path(str(relative))}"
        return self._points[kind, target]

    def _relative_to_data(self, call: SystemCall, path: PurePosixPath) -> PurePosixPath | None:
        if not path.is_absolute():  # a socket or a pipe
            return None
        if self._data_as_seen is not None and path.is_relative_to(self._data_as_seen):
            return path.relative_to(self._data_as_seen)
        for ancestor in (path, *path.parents):
            outside = Path(f"/proc/{call.thread}/root{ancestor}")
            if outside.is_dir() and outside.samefile(self._data):
                self._data_as_seen = ancestor
                return path.relative_to(ancestor)
        return None


def generalize_path(path: str) -> str:
    """Replaces the words of a path that look like counters or random text by `*`."""

    def generalize(match: re.Match[str]) -> str:
        word = match[0]
        has_digit = any(character.isdigit() for character in word)
        is_mixed_case = not word.isupper() and sum(character.isupper() for character in word) > 1
        is_random = len(word) >= MIN_RANDOM_LENGTH and (is_mixed_case or word.startswith("tmp"))
        return "*" if has_digit or is_random else word

    return re.sub(r"[A-Za-z0-9]+", generalize, path.encode(errors="replace").decode())


def _path_of(listener: SeccompListener, call: SystemCall, fd_index: int | None, path_index: int) -> PurePosixPath:
    """Returns the absolute path of the call's file, as the calling process sees it."""
    base = Path(descriptor_link(call, AT_FDCWD if fd_index is None else call.arguments[fd_index]))
    name = read_path(listener, call, path_index)
    return PurePosixPath(os.path.normpath(name if name.startswith("/") else base.readlink() / name))


def _effect_of_open(listener: SeccompListener, call: SystemCall, *, exists: bool) -> str | None:
    flags = open_flags(listener, call)
    if exists:
        return "truncate" if flags & os.O_TRUNC else None
    return "create" if flags & os.O_CREAT else None

"""Gives each intercepted file system call a stable name, called a crash point, at which a node can be crashed.

A crash point reads like `create snap/*.snap`. Counters and random parts of names are replaced by `*`, so that a store
has only a few dozen points, and the same ones in every run and on every node.
"""

from __future__ import annotations

import os
import struct
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from splitbrain.harness.disk.container_volumes import ContainerVolumes
from splitbrain.harness.disk.path_patterns import replace_path_counters_with_wildcards
from splitbrain.harness.disk.sync_syscalls import SyncKind, find_data_synced_by_syscall
from splitbrain.harness.disk.syscall_arguments import AT_FDCWD, build_proc_fd_path, read_open_flags, read_path_argument
from splitbrain.harness.process.seccomp import WRITE_SYSCALLS, SeccompListener, SystemCall

MAX_CACHED_POINTS = 1024


class SyscallSignature(NamedTuple):
    """Says what a system call does, such as "rename", and which of its arguments identify the file."""

    kind: str
    # `fd_index` says which argument of the system call is a file descriptor, as in fsync(fd) or openat(dirfd, path). It
    # is None if the call takes only a path, which is then relative to the working directory.
    fd_index: int | None
    path_index: int | None


SYSCALL_SIGNATURES = {
    "fsync": SyscallSignature("sync", 0, None),
    "fdatasync": SyscallSignature("sync", 0, None),
    "open": SyscallSignature("open", None, 0),
    "creat": SyscallSignature("open", None, 0),
    "openat": SyscallSignature("open", 0, 1),
    "openat2": SyscallSignature("open", 0, 1),
    "mkdir": SyscallSignature("create", None, 0),
    "mkdirat": SyscallSignature("create", 0, 1),
    # A rename or link is identified by its new path, because the old path is often a random temporary name.
    "link": SyscallSignature("create", None, 1),
    "linkat": SyscallSignature("create", 2, 3),
    "rename": SyscallSignature("rename", None, 1),
    "renameat": SyscallSignature("rename", 2, 3),
    "renameat2": SyscallSignature("rename", 2, 3),
    "unlink": SyscallSignature("unlink", None, 0),
    "unlinkat": SyscallSignature("unlink", 0, 1),
    "rmdir": SyscallSignature("unlink", None, 0),
    "truncate": SyscallSignature("truncate", None, 0),
    "ftruncate": SyscallSignature("truncate", 0, None),
    "fallocate": SyscallSignature("allocate", 0, None),
    **dict.fromkeys(WRITE_SYSCALLS, SyscallSignature("write", 0, None)),
}


class CrashPointNamer:
    """Gives a name such as `create snap/*.snap` to each system call that changes the data folder of one node."""

    def __init__(self, data_folder: Path) -> None:
        self._data_folder = data_folder
        self._volumes: ContainerVolumes | None = None
        # The path under which the node sees its data folder. It may differ from the harness's path, for example because
        # of a symbolic link.
        self._data_folder_of_caller: PurePosixPath | None = None
        # Caches labels such as `sync wal/*.wal`, keyed by the kind of system call and the path of its file.
        self._cached_points: dict[tuple[str, str], str] = {}

    def set_volumes(self, volumes: ContainerVolumes | None) -> None:
        """Sets the volumes of the node's container, or None if the node has no container or its mounts are unknown."""
        self._volumes = volumes
        self._cached_points.clear()

    def crash_point_of_call(self, listener: SeccompListener, call: SystemCall) -> str | None:
        """Returns a label for a system call, such as `create snap/*.snap`: the kind of call and a file pattern.

        Returns None if the call changes nothing in the data folder.
        """
        signature = SYSCALL_SIGNATURES.get(call.name)
        if signature is None:
            return self._crash_point_of_indirect_sync(listener, call) if call.name in {"msync", "io_submit"} else None
        try:
            if signature.path_index is None:
                target = os.readlink(build_proc_fd_path(call, call.arguments[0]))  # noqa: PTH115 - pathlib is slow.
                return self._crash_point_of_open_file(call, signature.kind, target)
            absolute_path = _read_absolute_path(listener, call, signature.fd_index, signature.path_index)
            relative_path = self._path_in_data_folder(call, absolute_path)
            if relative_path is None:
                return None
            exists = os.path.lexists(self._data_folder / relative_path)
            kind: str | None = signature.kind
            if kind == "open":
                flags = read_open_flags(listener, call)
                if flags & os.O_TMPFILE == os.O_TMPFILE:
                    kind, exists, relative_path = "create", False, relative_path / "(unnamed)"
                else:
                    kind = _call_kind_of_open(flags, exists=exists)
        except (OSError, OverflowError):
            # A dead process or an invalid call changes no file. `MemoryAccess` has recorded a refusal.
            return None
        if kind is None or (kind == "create" and exists) or (kind == "unlink" and not exists):
            return None
        return f"{kind} {replace_path_counters_with_wildcards(str(relative_path))}"

    def name_write(self, call: SystemCall, fd: int) -> str | None:
        """Names a write of any kind to this descriptor, if it is in the data folder. May raise `OSError`."""
        target = os.readlink(build_proc_fd_path(call, fd))  # noqa: PTH115 - pathlib is slow.
        return self._crash_point_of_open_file(call, "write", target)

    def _crash_point_of_indirect_sync(self, listener: SeccompListener, call: SystemCall) -> str | None:
        """Names an msync or a batch of AIO requests after the first file in the data folder that it syncs."""
        with suppress(OSError, OverflowError, struct.error):
            for effect in find_data_synced_by_syscall(listener, call):
                if effect.kind is SyncKind.MSYNC:
                    target = effect.path.removeprefix(f"/proc/{call.thread_id}/root")
                else:
                    target = str(Path(effect.path).readlink())
                if point := self._crash_point_of_open_file(call, "sync", target):
                    return point
        return None

    def _crash_point_of_open_file(self, call: SystemCall, kind: str, target: str) -> str | None:
        """Returns a label such as `sync wal/*.wal` for a call on an open file, which /proc shows as `target`.

        Such calls are very frequent, so the result is cached.
        """
        if not target.startswith("/"):  # The descriptor is a socket or a pipe.
            return None
        if (kind, target) not in self._cached_points:
            relative_path = self._path_in_data_folder(call, PurePosixPath(target.removesuffix(" (deleted)")))
            if relative_path is None:
                return None
            if len(self._cached_points) >= MAX_CACHED_POINTS:
                self._cached_points.clear()
            self._cached_points[kind, target] = f"{kind} {replace_path_counters_with_wildcards(str(relative_path))}"
        return self._cached_points[kind, target]

    def _path_in_data_folder(self, call: SystemCall, path: PurePosixPath) -> PurePosixPath | None:
        """Converts a path as the node sees it to one relative to its data folder. Returns None if it lies outside."""
        if not path.is_absolute():  # The descriptor is a socket or a pipe.
            return None
        if self._volumes:
            return self._volumes.path_in_data_folder(call, path)
        if self._data_folder_of_caller is not None and path.is_relative_to(self._data_folder_of_caller):
            return path.relative_to(self._data_folder_of_caller)
        for ancestor in (path, *path.parents):
            host_path = Path(f"/proc/{call.thread_id}/root{ancestor}")
            if host_path.is_dir() and host_path.samefile(self._data_folder):
                self._data_folder_of_caller = ancestor
                return path.relative_to(ancestor)
        return None


def _read_absolute_path(
    listener: SeccompListener, call: SystemCall, fd_index: int | None, path_index: int
) -> PurePosixPath:
    """Returns the absolute path of the call's file, as the calling process sees it."""
    path = PurePosixPath(read_path_argument(listener, call, path_index))
    if not path.is_absolute():
        directory_fd = AT_FDCWD if fd_index is None else call.arguments[fd_index]
        path = PurePosixPath(Path(build_proc_fd_path(call, directory_fd)).readlink(), path)
    return PurePosixPath(os.path.normpath(path))


def _call_kind_of_open(flags: int, *, exists: bool) -> str | None:
    """Returns "create" if the open() call creates its file, "truncate" if it empties the file, and otherwise None."""
    if exists and flags & os.O_TRUNC:
        return "truncate"
    if not exists and flags & os.O_CREAT:
        return "create"
    return None

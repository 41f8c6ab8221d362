"""Records the calls that sync nothing, but decide what a power cut can do: opens, resizes, links and renames.

Writes are normally not intercepted, so all writes to a file that was opened with O_DSYNC count as durable. That hides
losses in a *mixed file*, which the node also writes to without O_DSYNC, as LMDB does. Once a node has such a file, its
writes are intercepted from its next start on.
"""

from __future__ import annotations

import os
import stat
from pathlib import Path
from typing import NamedTuple

from splitbrain.harness.disk.crash_points import SYSCALL_SIGNATURES
from splitbrain.harness.disk.durable_directory_entries import inode_from_stat_result
from splitbrain.harness.disk.extent_edits import EDIT_MODES, FALLOC_FL_KEEP_SIZE, NON_ALLOCATING_MODES, ExtentEdit
from splitbrain.harness.disk.sparse_files import END_OF_FILE
from splitbrain.harness.disk.synced_data import DurableState
from splitbrain.harness.disk.synced_file_copy import DurableFile
from splitbrain.harness.disk.syscall_arguments import (
    AT_FDCWD,
    INT_MASK,
    build_proc_fd_path,
    iter_flags_of_writers,
    read_descriptor,
    read_open_flags,
    read_path_argument,
    resolve_path_through_proc,
)
from splitbrain.harness.process.seccomp import O_DSYNC, XATTR_SYSCALLS, SeccompListener, SystemCall


class Creation(NamedTuple):
    """A file that a thread is creating with O_DSYNC or O_DIRECT."""

    directory_fd: int  # Unlike a path through /proc, this outlives the node.
    name: str
    flags: int


class FileChanges:
    """Tells a node's `DurableState` about each call before the call runs."""

    def __init__(self, data_folder: Path) -> None:
        self.are_writes_intercepted = False
        self.has_mixed_files = False
        self._device = data_folder.stat().st_dev
        self._creations_by_thread: dict[int, Creation] = {}

    def record_call(self, state: DurableState, listener: SeccompListener, call: SystemCall) -> None:
        """Raises `OSError` or `OverflowError` if the caller has exited, or if the call's arguments are invalid."""
        try:
            self._record_call(state, listener, call)
        except PermissionError:
            # A node may try paths that are closed to it, or hide from inspection. Only a missed O_DSYNC loses data.
            if call.name in {"open", "openat", "openat2"} and read_open_flags(listener, call) & O_DSYNC:
                raise

    def _record_call(self, state: DurableState, listener: SeccompListener, call: SystemCall) -> None:
        def locate_file(fd_index: int | None, path_index: int | None) -> str:
            fd = AT_FDCWD if fd_index is None else call.arguments[fd_index]
            if path_index is None:
                return build_proc_fd_path(call, fd)
            return resolve_path_through_proc(call, fd, read_path_argument(listener, call, path_index))

        if call.name in XATTR_SYSCALLS:
            state.record_xattr_change(locate_file(0, None) if call.name.startswith("f") else locate_file(None, 0))
        elif call.name == "linkat":
            self._record_link(state, locate_file(0, 1), call.thread_id)
        elif signature := SYSCALL_SIGNATURES.get(call.name):
            kind, *indexes = signature
            if kind == "open":
                self._record_open(state, locate_file(*indexes), read_open_flags(listener, call), call.thread_id)
            elif kind in {"truncate", "allocate"}:
                self._record_resize(state, locate_file(*indexes), call)
            elif kind == "rename" and Path(locate_file(*indexes)).exists():
                source = locate_file(None, 0) if call.name == "rename" else locate_file(0, 1)
                if (file := self._track_nearby_file(state, source)) and file.has_unsynced_writes:
                    file.replaces_old_content = True

    def record_created_files(self, state: DurableState, returned_thread_id: int | None = None) -> None:
        """Looks for the files that are being created. Call this before any call that could rename them."""
        for thread_id, creation in list(self._creations_by_thread.items()):
            try:
                if file := state.track_file(f"/proc/self/fd/{creation.directory_fd}/{creation.name}"):
                    self._record_open_flags(file, creation.flags)
            except FileNotFoundError:
                if thread_id != returned_thread_id:
                    continue
            os.close(self._creations_by_thread.pop(thread_id).directory_fd)

    def _track_nearby_file(self, state: DurableState, path: str) -> DurableFile | None:
        """Tracks a file if it could be in the data folder, or be moved there."""
        return state.track_file(path) if Path(path).stat().st_dev == self._device else None

    def _record_open(self, state: DurableState, path: str, flags: int, thread_id: int) -> None:
        if not flags & os.O_ACCMODE or flags & (os.O_PATH | os.O_DIRECTORY):
            return
        try:
            status = os.stat(path)  # noqa: PTH116 - pathlib is slow.
        except FileNotFoundError:
            if flags & os.O_CREAT and flags & (O_DSYNC | os.O_DIRECT):
                directory, _, name = path.rpartition("/")
                self._creations_by_thread[thread_id] = Creation(os.open(directory, os.O_PATH), name, flags)
            return
        if flags & os.O_CREAT and flags & os.O_EXCL:
            return
        if flags & (O_DSYNC | os.O_DIRECT):
            file = state.track_file(path)
        else:
            file = state.find_file(inode_from_stat_result(status))
        if file is None:
            return
        if flags & os.O_TRUNC and status.st_mode & stat.S_IWUSR:
            file.record_resize(0, thread_id)
        if file.are_all_writes_synchronous:
            if not flags & O_DSYNC and not file.has_plain_writer:
                file.has_plain_writer = True
                if state.is_tracking:
                    file.update_copy()  # Only what changes from now on can be a plain write.
        elif flags & O_DSYNC and not self.are_writes_intercepted:
            has_plain_writes = state.is_tracking and file.has_unsynced_writes and not flags & os.O_TRUNC
            other_flags = iter_flags_of_writers(thread_id, file.inode)
            file.has_plain_writer = has_plain_writes or any(not other & O_DSYNC for other in other_flags)
        self.has_mixed_files |= file.has_plain_writer
        self._record_open_flags(file, flags)

    def _record_open_flags(self, file: DurableFile, flags: int) -> None:
        if flags & O_DSYNC and not self.are_writes_intercepted:
            file.are_all_writes_synchronous = True
        if flags & os.O_DIRECT:
            file.uses_direct_io = True

    def _record_link(self, state: DurableState, source: str, thread_id: int) -> None:
        """Records the flags of a file from O_TMPFILE, which could not be found when it was opened."""
        if Path(source).stat().st_nlink == 0 and (file := state.track_file(source)):
            file.is_being_linked = True
            for flags in iter_flags_of_writers(thread_id, file.inode):
                self._record_open_flags(file, flags)

    def _record_resize(self, state: DurableState, path: str, call: SystemCall) -> None:
        file = self._track_nearby_file(state, path)
        if file is None:
            return
        status = os.fstat(file.fd)
        if call.name == "truncate":
            is_writable = status.st_mode & stat.S_IWUSR
        else:
            is_writable = read_descriptor(call.thread_id, call.arguments[0]).flags & os.O_ACCMODE
        if not is_writable:
            return
        if call.name == "fallocate":
            _record_allocation(file, status.st_size, call)
        elif call.arguments[1] < END_OF_FILE:
            file.record_resize(call.arguments[1], call.thread_id)


def _record_allocation(file: DurableFile, file_size: int, call: SystemCall) -> None:
    mode, offset, length = call.arguments[1] & INT_MASK, call.arguments[2], call.arguments[3]
    if offset + length >= END_OF_FILE:
        return
    if mode & EDIT_MODES:
        edit = ExtentEdit(mode, offset, length)
        if not edit.is_accepted(file_size, file.copy_path.parent):
            return
        file.record_edit(edit, call.thread_id)
    if not mode & NON_ALLOCATING_MODES:
        file.is_preallocated = True
        if offset + length > file_size and not mode & FALLOC_FL_KEEP_SIZE:
            file.record_resize(offset + length, call.thread_id)

"""Makes the writes to a node's data folder fail. This code runs in the disk daemon.

With EIO, every write fails. With ENOSPC, the disk first *fills up*: a write to each file is cut short, and the
next one fails. Once the disk is *full*, new files and preallocations fail too. So do overwrites, as on Btrfs and ZFS;
a store that preallocates its log would otherwise hardly ever notice. Syncs succeed, and no written data is lost.
"""

from __future__ import annotations

import errno
import fcntl
import os
import platform
import re
import stat
import time
from collections.abc import Callable
from functools import partial

from splitbrain.harness.disk.aio_completions import AioCompletions, read_aio_writes
from splitbrain.harness.disk.crash_points import CrashPointNamer
from splitbrain.harness.disk.disk_fault_interface import WriteCounts
from splitbrain.harness.disk.durable_directory_entries import Inode, inode_from_stat_result
from splitbrain.harness.disk.extent_edits import FALLOC_FL_COLLAPSE_RANGE, FALLOC_FL_PUNCH_HOLE
from splitbrain.harness.disk.sync_syscalls import IOVEC, UIO_MAXIOV
from splitbrain.harness.disk.syscall_arguments import (
    borrow_descriptor,
    build_proc_fd_path,
    get_written_fd,
)
from splitbrain.harness.process.event_loop import Callback
from splitbrain.harness.process.seccomp import ALL_WRITE_SYSCALLS, WRITE_SYSCALLS, SeccompListener, SystemCall

BLOCK_BYTES = 4096
FILLING_SECONDS = 0.3  # how long the disk waits for a write that can be cut short
# Before Linux 5.19, a signal can restart a call after the daemon has written its first part.
CAN_CUT_WRITES = tuple(map(int, re.findall(r"\d+", platform.release())[:2])) >= (5, 19)


def choose_short_length(offset: int, length: int, file_size: int) -> int:
    """Returns how much of a write a disk might take as it fills up, or 0 if that would be all or nothing."""
    if (to_boundary := BLOCK_BYTES - offset % BLOCK_BYTES) < length:
        return to_boundary
    # Sooner or later such an append would cross the end of a block, unless the store aligns its records.
    is_aligned = offset % BLOCK_BYTES == 0 or not length or (BLOCK_BYTES % length == 0 and offset % length == 0)
    return length // 2 if offset == file_size and not is_aligned else 0


class WriteErrors:
    """One period of errors. Once `error` is set to 0, it only counts the writes."""

    def __init__(
        self,
        error: int,
        delay: Callable[[Callback], object],
        namer: CrashPointNamer,
        aio: AioCompletions,
        before_short_write: Callable[[SeccompListener, SystemCall], None],
    ) -> None:
        self.error = error
        self.counts = WriteCounts()
        self._delay = delay  # calls a function once a write has taken its time to fail
        self._namer = namer
        self._aio = aio
        self._before_short_write = before_short_write
        self._full_at = time.monotonic() + (FILLING_SECONDS if error == errno.ENOSPC else 0)
        self._filled_files: set[Inode] = set()

    def try_fail_call(self, listener: SeccompListener, call: SystemCall) -> bool:
        """Returns whether the call has got its response. Raises like `find_data_synced_by_syscall`."""
        if call.name in ALL_WRITE_SYSCALLS:
            return self._try_fail_write(listener, call)
        if call.name == "io_submit":
            return self._try_fail_aio(listener, call)
        frees_space = call.name == "fallocate" and call.arguments[1] & (FALLOC_FL_PUNCH_HOLE | FALLOC_FL_COLLAPSE_RANGE)
        if self.error != errno.ENOSPC or self._has_room() or frees_space:
            return False
        point = self._namer.crash_point_of_call(listener, call)
        if point is None or not point.startswith(("create ", "allocate ")):
            return False
        self._count_failure(point)
        listener.fail_call(call, self.error)
        return True

    def _has_room(self) -> bool:
        return time.monotonic() < self._full_at

    def _count_failure(self, point: str) -> None:
        self.counts.failed += 1
        self.counts.first_call = self.counts.first_call or point

    def _try_fail_write(self, listener: SeccompListener, call: SystemCall) -> bool:
        fd = get_written_fd(call)
        if (point := self._namer.name_write(call, fd)) is None:
            return False
        status = os.stat(build_proc_fd_path(call, fd))  # noqa: PTH116 - pathlib is slow.
        is_empty = call.name in {"write", "pwrite64"} and not call.arguments[2]
        if is_empty or not stat.S_ISREG(status.st_mode):
            return False
        if not self.error:
            self.counts.later += 1
            return False
        inode = inode_from_stat_result(status)
        if self.error == errno.ENOSPC and inode not in self._filled_files and self._try_cut_write(listener, call):
            self.counts.short += 1
            self.counts.first_call = self.counts.first_call or point
            self._full_at = 0
        elif self._has_room():
            return False
        else:
            self._count_failure(point)
            self._delay(partial(listener.fail_call, call, self.error))
        self._filled_files.add(inode)
        return True

    def _try_cut_write(self, listener: SeccompListener, call: SystemCall) -> bool:
        """Writes the first part in the caller's place, since seccomp cannot change the arguments of a call."""
        if call.name not in WRITE_SYSCALLS or not CAN_CUT_WRITES:
            return False
        with borrow_descriptor(call, call.arguments[0]) as fd:
            if fd is None or (flags := fcntl.fcntl(fd, fcntl.F_GETFL)) & os.O_DIRECT:
                return False
            has_offset, file_size = call.name in {"pwrite64", "pwritev"}, os.fstat(fd).st_size
            offset = call.arguments[3] if has_offset else os.lseek(fd, 0, os.SEEK_CUR)
            data = _read_start_of_data(listener, call, BLOCK_BYTES + 1)
            part = data[: choose_short_length(file_size if flags & os.O_APPEND else offset, len(data), file_size)]
            if not part:
                return False
            self._before_short_write(listener, call)
            listener.complete_call(call, os.pwrite(fd, part, offset) if has_offset else os.write(fd, part))
        return True

    def _try_fail_aio(self, listener: SeccompListener, call: SystemCall) -> bool:
        writes = read_aio_writes(listener, call)
        points = [point for write in writes if (point := self._namer.name_write(call, write.fd))]
        if not self.error:
            self.counts.later += len(points)
        if not points or not self.error or self._has_room():
            return False
        # The kernel cannot be made to run only a part of a batch.
        if len(points) == call.arguments[1] and self._aio.is_suitable(call):
            if not self._aio.prepare_failure(call, lambda: bool(self.error)):
                return False
            on_delivery = partial(self._count_aio_delivery, points[0])
            if self._aio.try_fail_writes(listener, call, writes, self.error, self._delay, on_delivery):
                self.counts.undelivered_aio += len(points)
                return True
        self.counts.missed_aio += len(points)
        return False

    def _count_aio_delivery(self, point: str) -> None:
        self._count_failure(point)
        self.counts.failed_aio += 1
        self.counts.undelivered_aio -= 1


def _read_start_of_data(listener: SeccompListener, call: SystemCall, max_bytes: int) -> bytes:
    _, pointer, count, *_ = call.arguments
    data = b""
    with listener.open_caller_memory(call) as memory_fd:
        buffers = [(pointer, count)]
        if call.name in {"writev", "pwritev"}:
            buffers = list(IOVEC.iter_unpack(os.pread(memory_fd, IOVEC.size * min(count, UIO_MAXIOV), pointer)))
        for address, length in buffers:
            data += os.pread(memory_fd, min(length, max_bytes - len(data)), address)
    return data

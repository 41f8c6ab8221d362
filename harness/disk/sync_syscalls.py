"""Determines which data an intercepted system call will make durable, before the call runs.

A sync such as fsync(2) makes a file's current content durable. A synchronous write, such as one with RWF_DSYNC, makes
only the written data durable. Opening a file with O_DSYNC makes all later writes synchronous. sync_file_range(2) is
ignored, because it does not guarantee durability.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from pathlib import Path

import msgspec

from splitbrain.harness.disk.syscall_arguments import (
    AT_FDCWD,
    INT_MASK,
    read_open_flags,
    read_path_argument,
    resolve_path_through_proc,
)
from splitbrain.harness.process.seccomp import O_DSYNC, RWF_DSYNC, RWF_SYNC, SeccompListener, SystemCall

OPEN_SYSCALLS = frozenset({"open", "openat", "openat2"})

# The following definitions are from linux/aio_abi.h and linux/uio.h.
IOCB = struct.Struct("=QIIHhIQQQQII")
IOCB_CMD_PWRITE = 1
IOCB_CMD_FSYNC = 2
IOCB_CMD_FDSYNC = 3
IOCB_CMD_PWRITEV = 8
IOVEC = struct.Struct("=QQ")
UIO_MAXIOV = 1024

POINTER = struct.Struct("=Q")
MAX_AIO_REQUESTS = 1 << 16
# System call arguments are read as unsigned 64-bit numbers, so a negative file offset appears as this value or higher.
FIRST_NEGATIVE_OFFSET = 1 << 63


class SyncEffect(msgspec.Struct, frozen=True):
    """Describes which data a system call makes durable.

    For a sync, this is a file's current content. For a synchronous write, it is the data being written.
    """

    # A path to the synced file under /proc, or None if the call syncs all files.
    path: str | None = None
    is_sync_write: bool = False
    # The byte range that a synchronous write makes durable. An `end_offset` of 0 means that no range is known, for
    # example for an open() with O_DSYNC. To be safe, all writes to the file then count as durable.
    start_offset: int = 0
    end_offset: int = 0
    may_create: bool = False  # The call is an open() with O_CREAT, so the file may not exist yet.


def find_data_synced_by_syscall(listener: SeccompListener, call: SystemCall) -> Iterator[SyncEffect]:
    """Yields the data that a call will make durable.

    Raises `OSError` if the process has exited or its memory cannot be read, and `struct.error` or `OverflowError` if
    the arguments are invalid.
    """
    match call.name:
        case "fsync" | "fdatasync":
            yield SyncEffect(_proc_path_of_fd(call, call.arguments[0]))
        case "sync" | "syncfs":
            yield SyncEffect()
        case "msync":
            address, length, *_ = call.arguments
            yield from map(SyncEffect, _find_mapped_files(call, address, address + length))
        case "pwritev2":
            fd, iov_pointer, iov_count, offset, *_ = call.arguments
            with listener.open_caller_memory(call) as memory_fd:
                yield _effect_of_sync_write(call, fd, offset, _total_iovec_bytes(memory_fd, iov_pointer, iov_count))
        case "io_submit":
            _, request_count, array_pointer, *_ = call.arguments
            with listener.open_caller_memory(call) as memory_fd:
                pointers = os.pread(memory_fd, POINTER.size * min(request_count, MAX_AIO_REQUESTS), array_pointer)
                for (iocb_pointer,) in POINTER.iter_unpack(pointers):
                    yield from _effects_of_aio_request(call, memory_fd, iocb_pointer)
        case name if name in OPEN_SYSCALLS:
            flags = read_open_flags(listener, call)
            if flags & O_DSYNC:
                path = _proc_path_of_opened_file(listener, call)
                yield SyncEffect(path, is_sync_write=True, may_create=bool(flags & os.O_CREAT))


def _proc_path_of_fd(call: SystemCall, fd: int) -> str:
    return f"/proc/{call.thread_id}/fd/{fd & INT_MASK}"


def _proc_path_of_opened_file(listener: SeccompListener, call: SystemCall) -> str:
    """Returns a path through /proc to the file that an open() call names. This also works for nodes in containers."""
    if call.name == "open":
        directory_fd, path = AT_FDCWD, read_path_argument(listener, call, 0)
    else:
        directory_fd, path = call.arguments[0], read_path_argument(listener, call, 1)
    return resolve_path_through_proc(call, directory_fd, path)


def _find_mapped_files(call: SystemCall, start_address: int, end_address: int) -> Iterator[str]:
    """Yields the paths through /proc of the files that the caller has mapped into a range of its memory."""
    for line in Path(f"/proc/{call.thread_id}/maps").read_text(encoding="utf-8", errors="surrogateescape").splitlines():
        address_range, _, _, _, _, *path = line.split(maxsplit=5)
        mapping_start, mapping_end = (int(address, 16) for address in address_range.split("-"))
        if path and path[0].startswith("/") and mapping_start < end_address and start_address < mapping_end:
            yield f"/proc/{call.thread_id}/root{path[0]}"


def _effects_of_aio_request(call: SystemCall, memory_fd: int, iocb_pointer: int) -> Iterator[SyncEffect]:
    """Yields the effect of one request to Linux AIO, if the request is a sync or a synchronous write."""
    iocb = IOCB.unpack(os.pread(memory_fd, IOCB.size, iocb_pointer))
    _, _, aio_rw_flags, aio_lio_opcode, _, aio_fildes, aio_buf, aio_nbytes, aio_offset, *_ = iocb
    is_synchronous = aio_rw_flags & (RWF_DSYNC | RWF_SYNC)
    if aio_lio_opcode in {IOCB_CMD_FSYNC, IOCB_CMD_FDSYNC}:
        yield SyncEffect(_proc_path_of_fd(call, aio_fildes))
    elif aio_lio_opcode == IOCB_CMD_PWRITE and is_synchronous:
        yield _effect_of_sync_write(call, aio_fildes, aio_offset, aio_nbytes)
    elif aio_lio_opcode == IOCB_CMD_PWRITEV and is_synchronous:
        yield _effect_of_sync_write(call, aio_fildes, aio_offset, _total_iovec_bytes(memory_fd, aio_buf, aio_nbytes))


def _total_iovec_bytes(memory_fd: int, iov_pointer: int, iov_count: int) -> int:
    iovecs = os.pread(memory_fd, IOVEC.size * min(iov_count, UIO_MAXIOV), iov_pointer)
    return sum(iov_len for _, iov_len in IOVEC.iter_unpack(iovecs))


def _effect_of_sync_write(call: SystemCall, fd: int, offset: int, length: int) -> SyncEffect:
    """Describes the file and the byte range that one synchronous write makes durable.

    The range is left out if it is unknown, because the write appends or uses the current file position.
    """
    fdinfo = Path(f"/proc/{call.thread_id}/fdinfo/{fd & INT_MASK}").read_text(encoding="ascii")
    open_flags = int(fdinfo.split()[3], 8)
    path = _proc_path_of_fd(call, fd)
    if offset >= FIRST_NEGATIVE_OFFSET or open_flags & os.O_APPEND:
        return SyncEffect(path, is_sync_write=True)
    return SyncEffect(path, is_sync_write=True, start_offset=offset, end_offset=offset + length)

"""Determines which data an intercepted system call will make durable, before the call runs.

A sync such as fsync(2) makes a file's current content durable, and msync(2) a range of it. A synchronous write, which
has RWF_DSYNC or a descriptor with O_DSYNC, makes only the written data durable. sync_file_range(2) is ignored, because
it does not guarantee durability.
"""

from __future__ import annotations

import enum
import mmap
import os
import struct
from collections.abc import Iterator
from pathlib import Path

import msgspec

from splitbrain.harness.disk.sparse_files import END_OF_FILE
from splitbrain.harness.disk.syscall_arguments import build_proc_fd_path, get_written_fd, read_descriptor
from splitbrain.harness.process.seccomp import (
    ALL_WRITE_SYSCALLS,
    O_DSYNC,
    RWF_APPEND,
    RWF_DSYNC,
    RWF_NOAPPEND,
    RWF_SYNC,
    SeccompListener,
    SystemCall,
)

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


class SyncKind(enum.Enum):
    """The ways to make data durable."""

    ALL_FILES = enum.auto()
    FSYNC = enum.auto()
    FDATASYNC = enum.auto()
    MSYNC = enum.auto()
    WRITE = enum.auto()


class SyncEffect(msgspec.Struct, frozen=True):
    """Describes which data a system call makes durable."""

    kind: SyncKind
    path: str = ""  # leads to the file through /proc
    start_offset: int = 0
    end_offset: int = END_OF_FILE
    inode_number: int = 0  # identifies a mapped file, whose `path` may have been removed
    includes_metadata: bool = False  # The write has O_SYNC or RWF_SYNC.
    uses_position: bool = False  # Concurrent writes may move the write's range.


def find_data_synced_by_syscall(listener: SeccompListener, call: SystemCall) -> Iterator[SyncEffect]:
    """Yields the data that a call will make durable.

    Raises `OSError` if the process has exited or its memory cannot be read, and `struct.error` or `OverflowError` if
    the arguments are invalid.
    """
    match call.name:
        case "fsync":
            yield SyncEffect(SyncKind.FSYNC, build_proc_fd_path(call, call.arguments[0]))
        case "fdatasync":
            yield SyncEffect(SyncKind.FDATASYNC, build_proc_fd_path(call, call.arguments[0]))
        case "sync" | "syncfs":
            yield SyncEffect(SyncKind.ALL_FILES)
        case "msync":
            address, length, *_ = call.arguments
            yield from _effects_of_msync(call, address, address + length)
        case "io_submit":
            with listener.open_caller_memory(call) as memory_fd:
                for iocb_pointer in list_iocb_pointers(call, memory_fd):
                    yield from _effects_of_aio_request(call, memory_fd, iocb_pointer)
        case "fallocate" if _is_write_synchronous(call, call.arguments[0], 0):
            fd, _, offset, length, *_ = call.arguments
            yield _effect_of_sync_write(call, fd, offset, length, RWF_SYNC | RWF_NOAPPEND)
        case name if name in ALL_WRITE_SYSCALLS:
            yield from _effects_of_write_call(listener, call)


def list_iocb_pointers(call: SystemCall, memory_fd: int) -> list[int]:
    """Returns the addresses of the requests of an io_submit call."""
    _, request_count, array_pointer, *_ = call.arguments
    pointers = os.pread(memory_fd, POINTER.size * min(request_count, MAX_AIO_REQUESTS), array_pointer)
    return [pointer for (pointer,) in POINTER.iter_unpack(pointers)]


def _effects_of_msync(call: SystemCall, start_address: int, end_address: int) -> Iterator[SyncEffect]:
    """Yields the parts of files that the caller has mapped into a range of its memory with MAP_SHARED."""
    end_address += -end_address % mmap.PAGESIZE
    for line in Path(f"/proc/{call.thread_id}/maps").read_bytes().splitlines():
        address_range, permissions, offset, _, inode_number, *path = line.split(maxsplit=5)
        if not path or not path[0].startswith(b"/") or not permissions.endswith(b"s"):
            continue
        mapping_start, mapping_end = (int(address, 16) for address in address_range.split(b"-"))
        start, end = max(start_address, mapping_start), min(end_address, mapping_end)
        if start < end:
            file_address = mapping_start - int(offset, 16)
            proc_path = f"/proc/{call.thread_id}/root{os.fsdecode(path[0])}"
            yield SyncEffect(SyncKind.MSYNC, proc_path, start - file_address, end - file_address, int(inode_number))


def _effects_of_write_call(listener: SeccompListener, call: SystemCall) -> Iterator[SyncEffect]:
    fd = get_written_fd(call)
    rw_flags = call.arguments[5] if call.name == "pwritev2" else 0
    if not _is_write_synchronous(call, fd, rw_flags):
        return
    if call.name in {"sendfile", "splice", "copy_file_range"}:
        yield _effect_of_sync_write(call, fd, 0, END_OF_FILE, rw_flags)
        return
    _, pointer, length, offset, *_ = call.arguments
    if call.name in {"writev", "pwritev", "pwritev2"}:
        with listener.open_caller_memory(call) as memory_fd:
            length = _total_iovec_bytes(memory_fd, pointer, length)
    has_offset = call.name not in {"write", "writev"} and offset < FIRST_NEGATIVE_OFFSET
    yield _effect_of_sync_write(call, fd, offset if has_offset else None, length, rw_flags)


def _effects_of_aio_request(call: SystemCall, memory_fd: int, iocb_pointer: int) -> Iterator[SyncEffect]:
    """Yields the effect of one request to Linux AIO, if the request is a sync or a synchronous write."""
    iocb = IOCB.unpack(os.pread(memory_fd, IOCB.size, iocb_pointer))
    _, _, aio_rw_flags, aio_lio_opcode, _, aio_fildes, aio_buf, aio_nbytes, aio_offset, *_ = iocb
    if aio_lio_opcode == IOCB_CMD_FSYNC:
        yield SyncEffect(SyncKind.FSYNC, build_proc_fd_path(call, aio_fildes))
    elif aio_lio_opcode == IOCB_CMD_FDSYNC:
        yield SyncEffect(SyncKind.FDATASYNC, build_proc_fd_path(call, aio_fildes))
    elif aio_lio_opcode in {IOCB_CMD_PWRITE, IOCB_CMD_PWRITEV} and _is_write_synchronous(
        call, aio_fildes, aio_rw_flags
    ):
        if aio_lio_opcode == IOCB_CMD_PWRITEV:
            aio_nbytes = _total_iovec_bytes(memory_fd, aio_buf, aio_nbytes)
        yield _effect_of_sync_write(call, aio_fildes, aio_offset, aio_nbytes, aio_rw_flags)


def _total_iovec_bytes(memory_fd: int, iov_pointer: int, iov_count: int) -> int:
    iovecs = os.pread(memory_fd, IOVEC.size * min(iov_count, UIO_MAXIOV), iov_pointer)
    return sum(iov_len for _, iov_len in IOVEC.iter_unpack(iovecs))


def _is_write_synchronous(call: SystemCall, fd: int, rw_flags: int) -> bool:
    return bool(rw_flags & (RWF_DSYNC | RWF_SYNC) or read_descriptor(call.thread_id, fd).flags & O_DSYNC)


def _effect_of_sync_write(call: SystemCall, fd: int, offset: int | None, length: int, rw_flags: int) -> SyncEffect:
    """Describes one synchronous write. Without an `offset`, it starts at the file position."""
    position, open_flags = read_descriptor(call.thread_id, fd)
    path = build_proc_fd_path(call, fd)
    if rw_flags & RWF_APPEND or (open_flags & os.O_APPEND and not rw_flags & RWF_NOAPPEND):
        start, end = Path(path).stat().st_size, END_OF_FILE
    else:
        start = position if offset is None else min(offset, END_OF_FILE)
        end = min(start + length, END_OF_FILE)
    includes_metadata = bool(rw_flags & RWF_SYNC) or open_flags & os.O_SYNC == os.O_SYNC
    return SyncEffect(
        SyncKind.WRITE, path, start, end, includes_metadata=includes_metadata, uses_position=offset is None
    )

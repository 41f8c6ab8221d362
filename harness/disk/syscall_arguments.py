"""Reads paths and flags from the arguments of an intercepted system call.

Functions that read the process's memory raise `OSError` if the process has exited or the address is invalid.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from splitbrain.harness.disk.durable_directory_entries import Inode, inode_from_stat_result
from splitbrain.harness.process.pidfd import copy_descriptor, open_pidfd
from splitbrain.harness.process.seccomp import SeccompListener, SystemCall
from splitbrain.harness.stacks.ptrace import read_status

INT_MASK = 0xFFFFFFFF  # The upper half of a 64-bit register that holds an int is undefined.
AT_FDCWD = -100 & INT_MASK
PATH_MAX = 4096
MAXSYMLINKS = 40


def build_proc_fd_path(call: SystemCall, fd: int) -> str:
    """Returns `/proc/TID/fd/FD` for the thread that made the call, or `/proc/TID/cwd` if `fd` is AT_FDCWD."""
    fd &= INT_MASK
    if fd == AT_FDCWD:
        return f"/proc/{call.thread_id}/cwd"
    return f"/proc/{call.thread_id}/fd/{fd}"


def get_written_fd(call: SystemCall) -> int:
    """Takes one of `ALL_WRITE_SYSCALLS`."""
    return call.arguments[2 if call.name in {"splice", "copy_file_range"} else 0]


def read_process_id(call: SystemCall) -> int:
    return int(read_status(call.thread_id)["Tgid"])


@contextmanager
def borrow_descriptor(call: SystemCall, fd: int) -> Iterator[int | None]:
    """Yields a duplicate of the caller's descriptor, or None if the kernel or a sandbox refuses that."""
    with ExitStack() as stack:
        duplicate = None
        with suppress(OSError):
            pidfd = open_pidfd(read_process_id(call))
            stack.callback(os.close, pidfd)
            duplicate = copy_descriptor(pidfd, fd & INT_MASK)
            stack.callback(os.close, duplicate)
        yield duplicate


def resolve_path_through_proc(call: SystemCall, directory_fd: int, path: str) -> str:
    """Converts a path in a node's system call into a path through /proc that the harness can open.

    The file does not have to exist. This function follows symbolic links itself, because the kernel would look up an
    absolute link target on the host, and not in the node's container.
    """
    root = f"/proc/{call.thread_id}/root"
    if match := re.fullmatch(r"/(?:proc/self|proc/thread-self|dev)/fd/(\d+)", path):
        # If the harness followed this link, "self" would be the harness.
        return build_proc_fd_path(call, int(match[1]))
    resolved = root if path.startswith("/") else build_proc_fd_path(call, directory_fd)
    remaining_names = path.split("/")
    link_count = 0
    while remaining_names and link_count <= MAXSYMLINKS:
        name = remaining_names.pop(0)
        if not name:
            continue
        try:
            target = os.readlink(f"{resolved}/{name}")  # noqa: PTH115 - pathlib is slow.
        except OSError:  # The file is missing, or is not a link.
            resolved += f"/{name}"
            continue
        link_count += 1
        remaining_names[:0] = target.split("/")
        if target.startswith("/"):
            resolved = root
    return resolved


def read_path_argument(listener: SeccompListener, call: SystemCall, argument_index: int) -> str:
    """Reads a path argument of an intercepted system call from the calling process's memory."""
    with listener.open_caller_memory(call) as memory_fd:
        return os.fsdecode(os.pread(memory_fd, PATH_MAX, call.arguments[argument_index]).partition(b"\0")[0])


def read_open_flags(listener: SeccompListener, call: SystemCall) -> int:
    """Returns the O_* flags of a call that opens a file."""
    match call.name:
        case "creat":
            return os.O_WRONLY | os.O_CREAT | os.O_TRUNC
        case "open":
            return call.arguments[1]
        case "openat":
            return call.arguments[2]
        case _:
            # openat2(2) takes its flags in the first field of a struct open_how.
            with listener.open_caller_memory(call) as memory_fd:
                return int.from_bytes(os.pread(memory_fd, 8, call.arguments[2]), "little")


class Descriptor(NamedTuple):
    """The file position and the O_* flags of an open file."""

    position: int
    flags: int


def read_descriptor(thread_id: int, fd: int) -> Descriptor:
    with open(f"/proc/{thread_id}/fdinfo/{fd & INT_MASK}", "rb", buffering=0) as fdinfo:
        fields = fdinfo.read(PATH_MAX).split()
    return Descriptor(int(fields[1]), int(fields[3], 8))


def iter_flags_of_writers(thread_id: int, inode: Inode) -> Iterator[int]:
    """Yields the O_* flags of each descriptor through which a thread can write to a file."""
    with suppress(OSError):  # The thread may have exited.
        for path in Path(f"/proc/{thread_id}/fd").iterdir():
            with suppress(OSError):  # The descriptor may have been closed.
                if inode_from_stat_result(path.stat()) == inode:
                    flags = read_descriptor(thread_id, int(path.name)).flags
                    if flags & os.O_ACCMODE:
                        yield flags

"""Intercepts a process's system calls with seccomp user notification; see seccomp_unotify(2).

A seccomp filter needs no privileges, is inherited by all descendants, and works for any language, because it sits below
all libraries. Requests through io_uring would bypass the filter, so io_uring_setup(2) fails with ENOSYS. A program for
another architecture, such as a 32-bit one, is killed with SIGSYS rather than left unsupervised.

`seccomp_launcher.py` starts a program under such a filter. `harness/net/proxy/connect_intercept.py` and
`harness/disk/syscall_interceptor_daemon.py` handle the intercepted calls.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import platform
import select
import signal
import struct
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from splitbrain.harness.process.seccomp_launcher import SYSCALL_NUMBER_HEADER, install_filter
from splitbrain.harness.process.syscall_numbers import ARCHITECTURES, X32_SYSCALL_BIT, Architecture
from splitbrain.harness.process.tree import has_lost_memory

# The following flags are from asm-generic/fcntl.h, asm-generic/mman-common.h and linux/fs.h. O_SYNC includes O_DSYNC.
O_DSYNC = 0o10000
MS_SYNC = 4
RWF_DSYNC = 2
RWF_SYNC = 4
RWF_APPEND = 16
RWF_NOAPPEND = 32
OPEN_FOR_WRITING_FLAGS = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC

# These opcodes of classic BPF are from linux/bpf_common.h.
BPF_LD = 0x00
BPF_JMP = 0x05
BPF_RET = 0x06
BPF_W = 0x00
BPF_ABS = 0x20
BPF_JEQ = 0x10
BPF_JSET = 0x40
BPF_K = 0x00
SOCK_FILTER = struct.Struct("=HBBI")  # struct sock_filter has the fields code, jt, jf and k.

# The following definitions are from linux/seccomp.h.
SECCOMP_RET_KILL_PROCESS = 0x80000000
SECCOMP_RET_ERRNO = 0x00050000
SECCOMP_RET_USER_NOTIF = 0x7FC00000
SECCOMP_RET_ALLOW = 0x7FFF0000
SECCOMP_IOCTL_NOTIF_RECV = 0xC0502100
SECCOMP_IOCTL_NOTIF_SEND = 0xC0182101
SECCOMP_IOCTL_NOTIF_ID_VALID = 0x40082102
SECCOMP_USER_NOTIF_FLAG_CONTINUE = 1
SECCOMP_NOTIF = struct.Struct("=QIIiIQ6Q")
SECCOMP_NOTIF_RESP = struct.Struct("=QqiI")
SECCOMP_DATA_NR_OFFSET = 0
SECCOMP_DATA_ARCH_OFFSET = 4
SECCOMP_DATA_ARGS_OFFSET = 16

_libc = ctypes.CDLL(None, use_errno=True)


class FlagCondition(NamedTuple):
    """A condition for intercepting a system call: the argument at `argument_index` must have any of `flags` set."""

    argument_index: int
    flags: int


InterceptedSyscalls = Mapping[str, FlagCondition | None]
"""Maps the name of each system call to intercept to its condition. None intercepts every call."""

# The system calls that can make data durable, by syncing it or by requesting synchronous writes.
# `harness/disk/sync_syscalls.py` works out which data each call makes durable.
SYNC_SYSCALLS: dict[str, FlagCondition | None] = {
    **dict.fromkeys(("fsync", "fdatasync", "sync", "syncfs", "io_submit")),
    "msync": FlagCondition(2, MS_SYNC),
    "pwritev2": FlagCondition(5, RWF_DSYNC | RWF_SYNC),
}
# The system calls that create, rename, delete or resize files, or open them for writing. write(2) is left out for
# speed: seccomp cannot tell files from sockets, so it would also intercept every write to the network.
FILE_CHANGE_SYSCALLS: dict[str, FlagCondition | None] = {
    **dict.fromkeys(("creat", "mkdir", "mkdirat", "link", "linkat", "rename", "renameat", "renameat2")),
    **dict.fromkeys(("unlink", "unlinkat", "rmdir", "truncate", "ftruncate", "fallocate")),
    "open": FlagCondition(1, OPEN_FOR_WRITING_FLAGS),
    "openat": FlagCondition(2, OPEN_FOR_WRITING_FLAGS),
    "openat2": None,
}
XATTR_SYSCALLS: dict[str, FlagCondition | None] = dict.fromkeys(
    ("setxattr", "lsetxattr", "fsetxattr", "removexattr", "lremovexattr", "fremovexattr")
)
WRITE_SYSCALLS: dict[str, FlagCondition | None] = dict.fromkeys(("write", "writev", "pwrite64", "pwritev"))
ALL_WRITE_SYSCALLS = WRITE_SYSCALLS | dict.fromkeys(("pwritev2", "sendfile", "splice", "copy_file_range"))
AIO_COMPLETION_SYSCALLS: dict[str, FlagCondition | None] = dict.fromkeys(
    ("io_getevents", "io_pgetevents", "io_destroy")
)


def _bpf_load_word(offset: int) -> bytes:
    return SOCK_FILTER.pack(BPF_LD | BPF_W | BPF_ABS, 0, 0, offset)


def _bpf_jump(comparison: int, operand: int, *, skip_if_true: int = 0, skip_if_false: int = 0) -> bytes:
    return SOCK_FILTER.pack(BPF_JMP | comparison | BPF_K, skip_if_true, skip_if_false, operand)


def _bpf_return(action: int) -> bytes:
    return SOCK_FILTER.pack(BPF_RET | BPF_K, 0, 0, action)


def build_bpf_filter(architecture: Architecture, syscalls: InterceptedSyscalls) -> bytes:
    """Returns a seccomp BPF program that intercepts `syscalls`.

    The program also makes io_uring_setup(2) fail, and kills any process that was built for another CPU architecture.
    """
    program = [
        _bpf_load_word(SECCOMP_DATA_ARCH_OFFSET),
        _bpf_jump(BPF_JEQ, architecture.audit_arch, skip_if_true=1),
        _bpf_return(SECCOMP_RET_KILL_PROCESS),
        _bpf_load_word(SECCOMP_DATA_NR_OFFSET),
    ]
    for name, condition in syscalls.items():
        if name not in architecture.syscall_numbers:
            continue
        body = []
        if condition is not None:
            body += [
                _bpf_load_word(SECCOMP_DATA_ARGS_OFFSET + 8 * condition.argument_index),
                _bpf_jump(BPF_JSET, condition.flags, skip_if_true=1),
                _bpf_return(SECCOMP_RET_ALLOW),
            ]
        body.append(_bpf_return(SECCOMP_RET_USER_NOTIF))
        program += [_bpf_jump(BPF_JEQ, architecture.syscall_numbers[name], skip_if_false=len(body)), *body]
    program += [
        _bpf_jump(BPF_JSET, X32_SYSCALL_BIT, skip_if_true=1),
        _bpf_jump(BPF_JEQ, architecture.syscall_numbers["io_uring_setup"], skip_if_false=1),
        _bpf_return(SECCOMP_RET_ERRNO | errno.ENOSYS),
        _bpf_return(SECCOMP_RET_ALLOW),
    ]
    return b"".join(program)


def serialize_seccomp_filter(syscalls: InterceptedSyscalls) -> bytes:
    """Returns the message that makes `seccomp_launcher.py` intercept the given system calls."""
    architecture = ARCHITECTURES.get(platform.machine())
    if architecture is None:
        return SYSCALL_NUMBER_HEADER.pack(0)
    header = SYSCALL_NUMBER_HEADER.pack(architecture.syscall_numbers["seccomp"])
    return header + build_bpf_filter(architecture, syscalls)


def intercept_syscalls(syscalls: InterceptedSyscalls) -> int:
    """Installs a seccomp filter that blocks each of the given system calls until a supervising process responds.

    The filter applies to this process and its future descendants. This process must have a single thread.

    Returns the file descriptor on which the supervisor receives the calls. Raises `OSError` if the kernel rejects the
    filter.
    """
    return install_filter(serialize_seccomp_filter(syscalls))


class SystemCall(NamedTuple):
    """Describes an intercepted system call. The calling thread is blocked until the listener responds."""

    notification_id: int
    thread_id: int
    name: str  # The name is empty if the call's number is not in `syscall_numbers.py`.
    arguments: tuple[int, ...]


def sigstop_after_syscall(call: SystemCall) -> None:
    """Pauses a process with SIGSTOP, right after the intercepted system call has returned.

    On Linux before 5.19, the process pauses before the call instead, because the signal interrupts the call.
    """
    # Send the signal to the thread that made the system call. If another thread got the signal, the first thread could
    # keep running for a moment, and the pause would come too late.
    tkill_number = ARCHITECTURES[platform.machine()].syscall_numbers["tkill"]
    _libc.syscall(*map(ctypes.c_long, (tkill_number, call.thread_id, signal.SIGSTOP)))


class MemoryAccess:
    """Opens the memory of a node's threads, and remembers whether the kernel has allowed that."""

    def __init__(self) -> None:
        self.was_granted = self.was_refused = False

    def open_memory(self, thread_id: int, flags: int = os.O_RDONLY) -> int:
        try:
            fd = os.open(f"/proc/{thread_id}/mem", flags)
        except PermissionError as error:
            if has_lost_memory(thread_id):
                raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH)) from error
            self.was_refused = True
            raise
        self.was_granted = True
        return fd


class SeccompListener:
    """Receives the intercepted system calls of one program and its descendants, and responds to them."""

    def __init__(self, fd: int, access: MemoryAccess | None = None) -> None:
        self.fd = fd
        self._is_closed = False
        self._access = access or MemoryAccess()
        self._poller = select.poll()
        self._poller.register(fd, select.POLLIN)
        syscall_numbers = ARCHITECTURES[platform.machine()].syscall_numbers
        self._syscall_names = {number: name for name, number in syscall_numbers.items()}

    def receive_call(self) -> SystemCall | None:
        """Returns the next intercepted call, or None if none is pending. Raises `EOFError` if all processes exited."""
        ready = self._poller.poll(0)
        if not ready:
            return None
        _, events = ready[0]
        if not events & select.POLLIN:
            raise EOFError
        try:
            notification = fcntl.ioctl(self.fd, SECCOMP_IOCTL_NOTIF_RECV, bytes(SECCOMP_NOTIF.size))
        except FileNotFoundError:  # A signal has interrupted the call or killed the process.
            return None
        fields = SECCOMP_NOTIF.unpack(notification)
        notification_id, thread_id, _flags, number, _arch, _instruction_pointer = fields[:6]
        return SystemCall(notification_id, thread_id, self._syscall_names.get(number, ""), fields[6:])

    def is_call_pending(self, call: SystemCall) -> bool:
        """Returns whether an intercepted system call is still waiting for a response.

        If it is not, the calling thread may have exited, and its id may now belong to another thread.
        """
        try:
            fcntl.ioctl(self.fd, SECCOMP_IOCTL_NOTIF_ID_VALID, struct.pack("=Q", call.notification_id))
        except FileNotFoundError:
            return False
        return True

    @contextlib.contextmanager
    def open_caller_memory(self, call: SystemCall, flags: int = os.O_RDONLY) -> Iterator[int]:
        """Yields a file descriptor for the memory of the process whose system call was intercepted.

        Raises `ProcessLookupError` if that system call is no longer waiting for a response, and another `OSError` if
        access is denied.
        """
        memory_fd = self._access.open_memory(call.thread_id, flags)
        try:
            if not self.is_call_pending(call):
                raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))
            yield memory_fd
        finally:
            os.close(memory_fd)

    def continue_call(self, call: SystemCall) -> None:
        """Lets the kernel execute an intercepted call."""
        self._send_response(call, 0, SECCOMP_USER_NOTIF_FLAG_CONTINUE)

    def fail_call(self, call: SystemCall, error_number: int) -> None:
        """Makes an intercepted call return an errno(3) value without executing it."""
        self._send_response(call, -error_number, 0)

    def complete_call(self, call: SystemCall, result: int) -> bool:
        """Makes an intercepted call return `result` without executing it. Returns False if it no longer waits."""
        return self._send_response(call, 0, 0, result)

    def _send_response(self, call: SystemCall, error: int, flags: int, result: int = 0) -> bool:
        if self._is_closed:  # A delayed response may outlive the program.
            return False
        response = SECCOMP_NOTIF_RESP.pack(call.notification_id, result, error, flags)
        try:
            fcntl.ioctl(self.fd, SECCOMP_IOCTL_NOTIF_SEND, response)
        except FileNotFoundError:  # A signal has interrupted the call or killed the process.
            return False
        return True

    def close(self) -> None:
        self._is_closed = True
        os.close(self.fd)

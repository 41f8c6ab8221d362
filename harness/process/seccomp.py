"""System calls of programs, reported by the kernel before they happen, so that somebody else can decide what becomes of them.

A seccomp filter with user notification needs no rights, is inherited by everything that the program starts, and works for any
language, because it sits below all libraries. Calls could also be made through io_uring, unreported; so programs are told that this
kernel has none. Programs for another processor type, such as 32-bit ones, are killed (SIGSYS) rather than left unwatched.

`seccomp_launcher.py` starts a program under such a filter. `harness/net/proxy/connect_intercept.py` and `harness/disk/daemon.py` decide how the
reported calls are answered.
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
from typing import Any, NamedTuple

from splitbrain.harness.process.seccomp_launcher import SYSCALL_NUMBER, install_filter, restore_signals


class Numbers(NamedTuple):
    """What a kind of processor calls things."""

    audit: int  # AUDIT_ARCH_...
    calls: Mapping[str, int]


CALLS = ("seccomp", "connect", "openat", "fsync", "fdatasync", "msync", "sync", "syncfs", "pwritev2", "io_submit")
NEW_CALLS = {"io_uring_setup": 425, "openat2": 437}  # the same everywhere
X86_64_CALLS = {
    "write": 1,
    "open": 2,
    "pwrite64": 18,
    "writev": 20,
    "truncate": 76,
    "ftruncate": 77,
    "rename": 82,
    "mkdir": 83,
    "rmdir": 84,
    "creat": 85,
    "link": 86,
    "unlink": 87,
    "tkill": 200,
    "mkdirat": 258,
    "unlinkat": 263,
    "renameat": 264,
    "linkat": 265,
    "fallocate": 285,
    "pwritev": 296,
    "renameat2": 316,
}
AARCH64_CALLS = {
    "mkdirat": 34,
    "unlinkat": 35,
    "linkat": 37,
    "renameat": 38,
    "truncate": 45,
    "ftruncate": 46,
    "fallocate": 47,
    "write": 64,
    "writev": 66,
    "pwrite64": 68,
    "pwritev": 70,
    "tkill": 130,
    "renameat2": 276,
}
ARCHITECTURES = {
    "x86_64": Numbers(
        0xC000003E,
        dict(zip(CALLS, (317, 42, 257, 74, 75, 26, 162, 306, 328, 209), strict=True)) | NEW_CALLS | X86_64_CALLS,
    ),
    "aarch64": Numbers(
        0xC00000B7,
        dict(zip(CALLS, (277, 203, 56, 82, 83, 227, 81, 267, 287, 2), strict=True)) | NEW_CALLS | AARCH64_CALLS,
    ),
}
X32 = 0x40000000  # a bit in the numbers of the calls that 32-bit pointers go with, on x86-64

Condition = tuple[int, int]
"""Of a call: the place of an argument, and the bits of which it must have one. (0, 0): none."""

ALWAYS: Condition = (0, 0)
O_DSYNC, MS_SYNC, RWF_SYNCS = 0x1000, 4, 6  # the last: RWF_DSYNC and RWF_SYNC
SYNCS: dict[str, Condition] = {  # what they mean: `harness/disk/sync_syscalls.py`
    **dict.fromkeys(("fsync", "fdatasync", "sync", "syncfs", "io_submit", "openat2"), ALWAYS),
    "msync": (2, MS_SYNC),
    "pwritev2": (5, RWF_SYNCS),
    "open": (1, O_DSYNC),
    "openat": (2, O_DSYNC),
}
# Calls that change names and sizes of files. They are rare, unlike writes, which the filter cannot tell from those
# to sockets. `harness/disk/file_syscalls.py` derives crash points from them. The conditions for opens include those above.
FILE_CHANGES: dict[str, Condition] = {
    **dict.fromkeys(("creat", "mkdir", "mkdirat", "link", "linkat", "rename", "renameat", "renameat2"), ALWAYS),
    **dict.fromkeys(("unlink", "unlinkat", "rmdir", "truncate", "ftruncate", "fallocate"), ALWAYS),
    "open": (1, os.O_CREAT | os.O_TRUNC | O_DSYNC),
    "openat": (2, os.O_CREAT | os.O_TRUNC | O_DSYNC),
}
WRITES: dict[str, Condition] = dict.fromkeys(("write", "writev", "pwrite64", "pwritev"), ALWAYS)

LOAD, EQUALS, HAS_BIT, RETURN = 0x20, 0x15, 0x45, 0x06  # instructions of the filter
ALLOW, REPORT, REFUSE, KILL = 0x7FFF0000, 0x7FC00000, 0x00050000, 0x80000000
NUMBER, PROCESSOR, ARGUMENTS = 0, 4, 16  # places in what a filter looks at

RECEIVE, ANSWER, IS_VALID = 0xC0502100, 0xC0182101, 0x40082102  # ioctl(2) on the listener
NOTICE = struct.Struct("=QIIiIQ6Q")
REPLY = struct.Struct("=QqiI")
CONTINUE = 1

_libc = ctypes.CDLL(None, use_errno=True)


def build_bpf_filter(numbers: Numbers, reported: Mapping[str, Condition]) -> bytes:
    """The filter's program: which system calls are reported, refused or end their process."""
    steps = [(LOAD, 0, 0, PROCESSOR), (EQUALS, 1, 0, numbers.audit), (RETURN, 0, 0, KILL), (LOAD, 0, 0, NUMBER)]
    for name, (place, bits) in reported.items():
        if name not in numbers.calls:
            continue
        asked = [(LOAD, 0, 0, ARGUMENTS + 8 * place), (HAS_BIT, 1, 0, bits), (RETURN, 0, 0, ALLOW)] if bits else []
        steps += [(EQUALS, 0, len(asked) + 1, numbers.calls[name]), *asked, (RETURN, 0, 0, REPORT)]
    refuse = (RETURN, 0, 0, REFUSE | errno.ENOSYS)
    steps += [(HAS_BIT, 1, 0, X32), (EQUALS, 0, 1, numbers.calls["io_uring_setup"]), refuse, (RETURN, 0, 0, ALLOW)]
    return b"".join(struct.pack("=HBBI", *step) for step in steps)


def filter_message(reported: Mapping[str, Condition]) -> bytes:
    """Returns what `seccomp_launcher.py` needs in order to have these calls reported."""
    numbers = ARCHITECTURES.get(platform.machine())
    if numbers is None:
        return SYSCALL_NUMBER.pack(0)
    return SYSCALL_NUMBER.pack(numbers.calls["seccomp"]) + build_bpf_filter(numbers, reported)


def report(reported: Mapping[str, Condition]) -> int:
    """From now on these calls of this process are reported, and those of all that it starts; returns where.

    For a process with one thread that is about to become another program. Raises `OSError` where the kernel refuses.
    """
    return install_filter(filter_message(reported))


class SystemCall(NamedTuple):
    """A call that waits for an answer."""

    number: int
    thread: int  # the id of the thread that waits
    name: str  # "" for one that nobody asked to hear of
    arguments: tuple[int, ...]


def stop_after_call(call: SystemCall) -> None:
    """Makes the calling process stop as soon as the call returns, before its thread executes another instruction.

    The signal must go to that very thread. Before Linux 5.19 it interrupts the call, so the process stops before it.
    """
    tkill = ARCHITECTURES[platform.machine()].calls["tkill"]
    _libc.syscall(*map(ctypes.c_long, (tkill, call.thread, signal.SIGSTOP)))


class SeccompListener:
    """The reported calls of one program and of all that it has started."""

    def __init__(self, file: int) -> None:
        self.file = file
        self._poll = select.poll()
        self._poll.register(file, select.POLLIN)
        self._names = {number: name for name, number in ARCHITECTURES[platform.machine()].calls.items()}

    def next(self) -> SystemCall | None:
        """The next call that waits; None if there is none now. Raises `EOFError` if there will never be one again."""
        ready = self._poll.poll(0)
        if not ready:
            return None
        if not ready[0][1] & select.POLLIN:
            raise EOFError
        try:
            notice = fcntl.ioctl(self.file, RECEIVE, bytes(NOTICE.size))
        except FileNotFoundError:  # a signal has ended the call, or the program
            return None
        fields = NOTICE.unpack(notice)  # id, pid, flags, nr, arch, instruction_pointer, args
        return SystemCall(fields[0], fields[1], self._names.get(fields[3], ""), fields[6:])

    def waits(self, call: SystemCall) -> bool:
        """Whether a call still waits; if not, its thread's id may mean another process by now."""
        try:
            fcntl.ioctl(self.file, IS_VALID, struct.pack("=Q", call.number))
        except FileNotFoundError:
            return False
        return True

    @contextlib.contextmanager
    def memory(self, call: SystemCall, flags: int = os.O_RDONLY) -> Iterator[int]:
        """The memory of the program, as a file. Raises `OSError`; `ProcessLookupError` if the call does not wait any more."""
        memory = os.open(f"/proc/{call.thread}/mem", flags)
        try:
            if not self.waits(call):
                raise ProcessLookupError
            yield memory
        finally:
            os.close(memory)

    def go_on(self, call: SystemCall) -> None:
        """Lets the kernel do it."""
        self._answer(call, 0, CONTINUE)

    def refuse(self, call: SystemCall, error: int) -> None:
        """Answers with an error of errno(3), without doing it; 0: as if it had been done."""
        self._answer(call, -error, 0)

    def _answer(self, call: SystemCall, error: int, flags: int) -> None:
        try:
            fcntl.ioctl(self.file, ANSWER, REPLY.pack(call.number, 0, error, flags))
        except FileNotFoundError:  # as in `next`
            return

    def close(self) -> None:
        os.close(self.file)


def execute(command: list[bytes] | tuple[str, ...], environment: Mapping[Any, Any]) -> None:
    """Becomes another program. Raises `OSError`."""
    restore_signals()
    os.execvpe(command[0], command, environment)  # noqa: S606 - no shell is wanted

"""The system calls for pidfds. Portable builds of Python, such as conda's, lack them. All raise `OSError`."""

from __future__ import annotations

import ctypes
import os

# These numbers are the same on all architectures.
SYS_PIDFD_SEND_SIGNAL = 424
SYS_PIDFD_OPEN = 434
SYS_PIDFD_GETFD = 438

_libc = ctypes.CDLL(None, use_errno=True)


def open_pidfd(pid: int) -> int:
    return _call(SYS_PIDFD_OPEN, pid, 0)


def signal_pidfd(pidfd: int, signal_number: int) -> None:
    _call(SYS_PIDFD_SEND_SIGNAL, pidfd, signal_number, 0, 0)


def copy_descriptor(pidfd: int, fd: int) -> int:
    return _call(SYS_PIDFD_GETFD, pidfd, fd, 0)


def _call(*arguments: int) -> int:
    result: int = _libc.syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result

"""Lets a tracer patch its tracees for the harness. `harness/process/code_patches.py` is the other side.

The *mailbox* is a memfd, which the harness opens through /proc, so it needs no mount in a container. A signal announces
each request, and reaches a tracer whatever that waits for.
"""

import _signal as signal  # type: ignore[import-not-found]
import ctypes
import errno
import os
import struct

from splitbrain.harness.stacks import ptrace

MAILBOX_NAME = "splitbrain-patches"
MFD_CLOEXEC = 1
DOORBELL = signal.SIGURG  # A process without a handler ignores it.
PENDING = b"\xff"  # The first byte of a request. The tracer replaces it by an errno, or by 0.
# The process's id in the tracer's namespace, the address, and the size of what follows
REQUEST = struct.Struct("=xiQI")


def open_mailbox() -> None:
    """Call it in the main thread, which must be the tracing one."""
    fd = ctypes.CDLL(None).memfd_create(MAILBOX_NAME.encode(), MFD_CLOEXEC)  # conda's Python lacks `os.memfd_create`.
    signal.signal(DOORBELL, lambda *_: _serve_request(fd))


def _serve_request(fd: int) -> None:
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, [DOORBELL])  # Handlers could otherwise nest.
    if os.pread(fd, 1, 0) == PENDING:
        pid, address, size = REQUEST.unpack(os.pread(fd, REQUEST.size, 0))
        os.pwrite(fd, bytes([write_to_tracee(pid, address, os.pread(fd, size, REQUEST.size))]), 0)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def write_to_tracee(pid: int, address: int, content: bytes) -> int:
    """Returns an errno, or 0."""
    try:
        with ptrace.ProcAccess(pid), open(f"/proc/{pid}/mem", "r+b", buffering=0) as memory:
            return 0 if os.pwrite(memory.fileno(), content, address) else errno.ESRCH
    except OSError as error:
        return error.errno or errno.ESRCH

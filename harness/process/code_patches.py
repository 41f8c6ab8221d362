"""Writes to the code of a stopped process as its tracer, which alone may do so with CONFIG_PROC_MEM_FORCE_PTRACE.

A process has only one tracer. If it has one for crash stacks or holds, that one writes. Otherwise a thread of the
harness attaches for a moment.
"""

from __future__ import annotations

import errno
import fcntl
import os
import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from splitbrain.harness.process.tree import has_lost_memory, have_all_stopped
from splitbrain.harness.stacks import ptrace
from splitbrain.harness.stacks.patch_mailbox import DOORBELL, MAILBOX_NAME, PENDING, REQUEST, write_to_tracee

MAX_ATTEMPTS = 5  # The tracer of holds comes and goes.
RETRY_SECONDS = 0.01
TIMEOUT_SECONDS = 10.0
POLL_SECONDS = 0.0005
NO_PATCHES = "this kernel lets no process patch another's code: boot it with proc_mem.force_override=ptrace"


def write_as_tracer(pid: int, address: int, content: bytes) -> None:
    """Raises `ProcessLookupError` or `FileNotFoundError` if the process has ended, and otherwise `OSError`."""
    error_number = 0
    for attempt in range(MAX_ATTEMPTS):
        time.sleep(attempt * RETRY_SECONDS)
        tracer = _find_tracer(pid)
        error_number = (
            _ask_tracer(tracer, pid, address, content) if tracer else _attach_and_write(pid, address, content)
        )
        if not error_number:
            return
        if has_lost_memory(pid):
            raise ProcessLookupError
    raise OSError(error_number, NO_PATCHES if error_number == errno.EIO else os.strerror(error_number))


def _find_tracer(pid: int) -> int:
    return int(ptrace.read_status(pid)["TracerPid"])


def _attach_and_write(pid: int, address: int, content: bytes) -> int:
    """The thread detaches by ending. PTRACE_DETACH would have to wait for a tracee that is in a stalled fsync."""
    with ThreadPoolExecutor(1) as thread:
        tracer = thread.submit(threading.get_native_id).result()
        try:
            thread.submit(ptrace.send_request, ptrace.SEIZE, pid).result()
        except PermissionError:
            return errno.EPERM
        error_number = thread.submit(write_to_tracee, pid, address, content).result()
    _wait_until(lambda: _find_tracer(pid) != tracer)
    return error_number


def _ask_tracer(tracer: int, pid: int, address: int, content: bytes) -> int:
    status = ptrace.read_status(tracer)
    inner_pid = int(ptrace.read_status(pid)["NSpid"].split()[len(status["NSpid"].split()) - 1])
    was_stopped = False
    with _find_mailbox(tracer, status["Name"]).open("r+b", buffering=0) as mailbox:
        fd = mailbox.fileno()
        fcntl.flock(fd, fcntl.LOCK_EX)
        os.pwrite(fd, REQUEST.pack(inner_pid, address, len(content)) + content, 0)
        os.pwrite(fd, PENDING, 0)

        def ring_unless_served() -> bool:
            nonlocal was_stopped
            if os.pread(fd, 1, 0) != PENDING:
                return True
            os.kill(tracer, DOORBELL)  # Python misses a signal that comes just before a blocking call.
            if ptrace.read_status(tracer)["State"].startswith("T"):  # A node's init is stopped with the node.
                was_stopped = True
                os.kill(tracer, signal.SIGCONT)
            return False

        try:
            _wait_until(ring_unless_served)
            return os.pread(fd, 1, 0)[0]
        finally:
            os.pwrite(fd, b"\0", 0)
            if was_stopped:
                os.kill(tracer, signal.SIGSTOP)
                _wait_until(lambda: ptrace.read_status(tracer)["State"][0] in "TZX" and have_all_stopped([pid]))


def _find_mailbox(tracer: int, name: str) -> Path:
    for path in Path(f"/proc/{tracer}/fd").iterdir():
        with suppress(FileNotFoundError):
            if path.readlink().name.startswith(f"memfd:{MAILBOX_NAME}"):
                return path
    if has_lost_memory(tracer):
        raise ProcessLookupError
    raise OSError(f"this kernel allows that only to its tracer, which is {name}: start the node without it")


def _wait_until(is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not is_done():
        if time.monotonic() > deadline:
            raise TimeoutError("its tracer does not respond")
        time.sleep(POLL_SECONDS)

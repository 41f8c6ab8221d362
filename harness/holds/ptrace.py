"""The requests of ptrace(2) that holds need, on x86-64.

All functions raise `ProcessLookupError` if the thread has been killed, which can happen at any time.
"""

from __future__ import annotations

import ctypes
import os
import signal
from enum import IntEnum
from pathlib import Path

PTRACE_EVENT_EXEC = 4
PTRACE_EVENT_STOP = 128

PTRACE_O_TRACEFORK = 0x2
PTRACE_O_TRACECLONE = 0x8
PTRACE_O_TRACEEXEC = 0x10
PTRACE_O_EXITKILL = 0x100000
# A child of vfork is not traced. Until its exec it runs only Go's package `syscall`, which has no places.
OPTIONS = PTRACE_O_TRACEFORK | PTRACE_O_TRACECLONE | PTRACE_O_TRACEEXEC | PTRACE_O_EXITKILL

SI_KERNEL = 0x80
SI_CODE_INDEX = 2
RIP_INDEX = 16
Siginfo = ctypes.c_int * 32
Registers = ctypes.c_ulong * 27
CLONE_SYSCALLS = frozenset({"56", "57", "435"})  # clone, fork and clone3, as /proc/PID/syscall shows them

_libc = ctypes.CDLL(None, use_errno=True)


class Request(IntEnum):
    POKEUSER = 6
    CONT = 7
    GETREGS = 12
    DETACH = 17
    GETSIGINFO = 0x4202
    SEIZE = 0x4206
    INTERRUPT = 0x4207
    LISTEN = 0x4208


def send_request(request: Request, tid: int, data: int = 0, address: int = 0) -> None:
    if _libc.ptrace(*map(ctypes.c_long, (request, tid, address, data))) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def seize_thread(tid: int) -> None:
    """Starts to trace a thread, without stopping it. Raises `PermissionError` if that is forbidden."""
    try:
        send_request(Request.SEIZE, tid, OPTIONS)
    except PermissionError as error:
        status = read_status(tid)
        if status["State"].startswith(("Z", "X")):
            raise ProcessLookupError from error
        if int(status["TracerPid"]) != os.getpid():  # The kernel attaches the threads that a traced thread creates.
            raise


def find_executed_breakpoint(tid: int) -> int | None:
    """Returns the address of the `int3` that has stopped a thread, or None if its SIGTRAP has another origin."""
    siginfo, registers = Siginfo(), Registers()
    send_request(Request.GETSIGINFO, tid, ctypes.addressof(siginfo))
    send_request(Request.GETREGS, tid, ctypes.addressof(registers))
    return int(registers[RIP_INDEX]) - 1 if siginfo[SI_CODE_INDEX] == SI_KERNEL else None


def set_program_counter(tid: int, address: int) -> None:
    send_request(Request.POKEUSER, tid, address, RIP_INDEX * ctypes.sizeof(ctypes.c_ulong))


def has_pending_trap(tid: int) -> bool:
    status = read_status(tid)
    deliverable = int(status["SigPnd"], 16) & ~int(status["SigBlk"], 16)
    return bool(deliverable & 1 << signal.SIGTRAP - 1)


def may_be_cloning(tid: int) -> bool:
    """Returns whether a thread may be in the middle of creating a thread or a process."""
    syscall = _read_thread_file(tid, "syscall").split()[0]
    return syscall == "running" or syscall in CLONE_SYSCALLS


def read_status(tid: int) -> dict[str, str]:
    lines = (line.partition(":\t") for line in _read_thread_file(tid, "status").split("\n"))
    return {name: value for name, _, value in lines}


def _read_thread_file(tid: int, name: str) -> str:
    try:
        return Path(f"/proc/{tid}/{name}").read_text(encoding="ascii", errors="replace")
    except FileNotFoundError as error:
        raise ProcessLookupError from error

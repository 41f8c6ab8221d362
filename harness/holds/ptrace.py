"""What holds need of ptrace(2) on x86-64, beyond `harness/stacks/ptrace.py`.

All functions raise `ProcessLookupError` if the thread has been killed, which can happen at any time.
"""

from __future__ import annotations

import ctypes
import os
import signal

from splitbrain.harness.stacks import ptrace
from splitbrain.harness.stacks.ptrace import read_status, send_request

# A child of vfork is not traced. Until its exec it runs only Go's package `syscall`, which has no places.
OPTIONS = ptrace.O_TRACEFORK | ptrace.O_TRACECLONE | ptrace.O_TRACEEXEC | ptrace.O_EXITKILL

SI_KERNEL = 0x80
RIP_INDEX = 16
Registers = ctypes.c_ulong * 27
CLONE_SYSCALLS = frozenset({"56", "57", "435"})  # clone, fork and clone3, as /proc/PID/syscall shows them


def seize_thread(tid: int) -> None:
    """Starts to trace a thread, without stopping it. Raises `PermissionError` if that is forbidden."""
    try:
        send_request(ptrace.SEIZE, tid, OPTIONS)
    except PermissionError as error:
        status = read_status(tid)
        if status["State"].startswith(("Z", "X")):
            raise ProcessLookupError from error
        if int(status["TracerPid"]) != os.getpid():  # The kernel attaches the threads that a traced thread creates.
            raise


def find_executed_breakpoint(tid: int) -> int | None:
    """Returns the address of the `int3` that has stopped a thread, or None if its SIGTRAP has another origin."""
    registers = Registers()
    send_request(ptrace.GETREGS, tid, ctypes.addressof(registers))
    return int(registers[RIP_INDEX]) - 1 if ptrace.read_signal(tid)[0] == SI_KERNEL else None


def set_program_counter(tid: int, address: int) -> None:
    send_request(ptrace.POKEUSER, tid, address, RIP_INDEX * ctypes.sizeof(ctypes.c_ulong))


def has_pending_trap(tid: int) -> bool:
    status = read_status(tid)
    deliverable = int(status["SigPnd"], 16) & ~int(status["SigBlk"], 16)
    return bool(deliverable & 1 << signal.SIGTRAP - 1)


def may_be_cloning(tid: int) -> bool:
    """Returns whether a thread may be in the middle of creating a thread or a process."""
    syscall = ptrace.read_thread_file(tid, "syscall").decode().split()[0]
    return syscall == "running" or syscall in CLONE_SYSCALLS

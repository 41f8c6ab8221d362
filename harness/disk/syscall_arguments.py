"""Reads paths and flags from the arguments of an intercepted system call.

Functions that read the process's memory raise `OSError` if it has exited or the address is invalid.
"""

from __future__ import annotations

import os

from splitbrain.harness.process.seccomp import SeccompListener, SystemCall

INT_MASK = 0xFFFFFFFF  # the upper half of a register that holds an int is undefined
AT_FDCWD = -100 & INT_MASK
PATH_MAX = 4096


def descriptor_link(call: SystemCall, fd: int) -> str:
    """Returns the link in /proc to a file descriptor of the caller, or to its working directory for AT_FDCWD."""
    fd &= INT_MASK
    return f"/proc/{call.thread}/cwd" if fd == AT_FDCWD else f"/proc/{call.thread}/fd/{fd}"


def read_path(listener: SeccompListener, call: SystemCall, index: int) -> str:
    """Returns the path to which an argument points."""
    with listener.memory(call) as memory:
        return os.fsdecode(os.pread(memory, PATH_MAX, call.arguments[index]).partition(b"\0")[0])


def open_flags(listener: SeccompListener, call: SystemCall) -> int:
    """Returns the flags of a call that opens a file."""
    match call.name:
        case "creat":
            return os.O_CREAT | os.O_TRUNC
        case "open":
            return call.arguments[1]
        case "openat":
            return call.arguments[2]
        case _:  # openat2 has them in the first field of struct open_how
            with listener.memory(call) as memory:
                return int.from_bytes(os.pread(memory, 8, call.arguments[2]), "little")

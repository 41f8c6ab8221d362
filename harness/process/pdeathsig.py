"""Executes a program that the kernel kills when its parent dies; see PR_SET_PDEATHSIG in prctl(2).

    python -I -S pdeathsig.py PARENT_PID PROGRAM ARGUMENTS...

The setting survives execve(2). It is made in this wrapper, because running Python code between fork and exec is unsafe
in a harness with many threads. This file must import only the standard library: every start of a node waits for it.
"""

import ctypes
import os
import signal
import sys

PR_SET_PDEATHSIG = 1


def die_with_parent(parent_pid: int) -> None:
    """Makes the kernel kill this process when its parent dies."""
    # The simulator and its workers also run on macOS, which has no prctl(2).
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    # If the parent died before the call of prctl(2), the kernel will never send the parent-death signal.
    if os.getppid() != parent_pid:
        os._exit(1)


if __name__ == "__main__":
    die_with_parent(int(sys.argv[1]))
    os.execvp(sys.argv[2], sys.argv[2:])  # noqa: S606 - The command must not go through a shell.

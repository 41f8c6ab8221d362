"""Starts a program so that the kernel kills it when its parent dies.

    python -I -S pdeathsig.py PARENT_PID PROGRAM ARGUMENTS...

This wrapper sets PR_SET_PDEATHSIG with prctl(2) and then executes the program, which inherits the setting. The harness
cannot do this itself between fork and exec, because running Python code there is unsafe in a process with many threads.

Import only the standard library here, because slow imports would delay every start of a node.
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

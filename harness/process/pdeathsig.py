"""Turns this process into another program that the kernel kills when its parent dies.

`python -I -S pdeathsig.py <parent's pid> <program> <arguments>`. The setting belongs to the process and survives the change of
program (prctl(2), PR_SET_PDEATHSIG), so it is made here rather than between fork and exec in a harness with many threads.
Nothing of ours may be imported here: every node's start waits for it.
"""

import ctypes
import os
import signal
import sys

PR_SET_PDEATHSIG = 1


def die_with_parent(parent: int) -> None:
    """From now on the kernel kills this process when its parent dies."""
    if sys.platform == "linux":  # the simulator and its workers also run on macOS, which has no prctl
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:  # it died before the wish was made
        os._exit(1)


if __name__ == "__main__":
    die_with_parent(int(sys.argv[1]))
    os.execvp(sys.argv[2], sys.argv[2:])  # noqa: S606 - no shell is wanted

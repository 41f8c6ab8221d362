"""Measures and limits the memory of running processes, and imitates the kernel's OOM killer. This needs no root."""

from __future__ import annotations

import os
import resource
import signal
from collections.abc import Sequence
from contextlib import suppress

import psutil

from splitbrain.harness.util.errors import HostError

MemoryLimits = tuple[int, int]
"""The soft and hard limits on the address space, each in bytes or `resource.RLIM_INFINITY`."""


def address_space_bytes(pid: int) -> int:
    """Returns the size of the virtual address space of a process, or 0 if the process has exited."""
    with suppress(psutil.Error, OSError):
        return psutil.Process(pid).memory_info().vms
    return 0


def resident_bytes(pid: int) -> int:
    """Returns the resident set size of a process, or 0 if the process has exited."""
    with suppress(psutil.Error, OSError):
        return psutil.Process(pid).memory_info().rss
    return 0


def get_or_set_memory_limits(pid: int, new_limits: MemoryLimits | None = None) -> MemoryLimits:
    """Returns the address space limits of a process, and replaces them with `new_limits` if those are given.

    A lower limit does not take away memory that the process has already.

    Raises `HostError` if the kernel refuses.
    """
    try:
        if new_limits is None:
            return resource.prlimit(pid, resource.RLIMIT_AS)
        return resource.prlimit(pid, resource.RLIMIT_AS, new_limits)
    except OSError as error:
        raise HostError(f"the memory of process {pid} cannot be limited: {error.strerror or error}") from error


def kill_largest_process(pids: Sequence[int]) -> int:
    """Kills the process with the largest resident set, as the OOM killer does.

    Returns the id of that process, or 0 if `pids` is empty.
    """
    largest_pid = max(pids, key=resident_bytes, default=0)
    if largest_pid:
        with suppress(ProcessLookupError):
            os.kill(largest_pid, signal.SIGKILL)
    return largest_pid

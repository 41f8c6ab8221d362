"""The memory of running processes: what each has, what it may have, and its end for want of it. No rights are needed but over the process."""

from __future__ import annotations

import os
import resource
import signal
from collections.abc import Sequence
from contextlib import suppress

from splitbrain.harness.util.errors import HostError

KIND = resource.RLIMIT_AS
MemoryLimits = tuple[int, int]
"""What the kernel allows now, and how far that may be raised; bytes, or `resource.RLIM_INFINITY`."""


def address_space_bytes(pid: int) -> int:
    """The bytes of its address space; 0 if it is gone."""
    return _bytes(pid, 0)


def resident_bytes(pid: int) -> int:
    """The bytes of memory that it has now; 0 if it is gone."""
    return _bytes(pid, 1)


def _bytes(pid: int, place: int) -> int:
    try:
        with open(f"/proc/{pid}/statm", "rb", buffering=0) as file:
            return int(file.read().split()[place]) * resource.getpagesize()
    except (FileNotFoundError, ProcessLookupError):
        return 0


def swap_memory_limits(pid: int, *bounds: MemoryLimits) -> MemoryLimits:
    """What held until now; from now on other bounds hold, if some are given. What it has already stays. Raises `HostError`."""
    try:
        return resource.prlimit(pid, KIND, *bounds)
    except OSError as error:
        raise HostError(f"the memory of process {pid} cannot be limited: {error.strerror or error}") from error


def kill_largest_process(pids: Sequence[int]) -> int:
    """Ends the one with the most memory in use, as the kernel does where there is none left; which one, 0 if none runs."""
    largest = max(pids, key=resident_bytes, default=0)
    if largest:
        with suppress(ProcessLookupError):
            os.kill(largest, signal.SIGKILL)
    return largest

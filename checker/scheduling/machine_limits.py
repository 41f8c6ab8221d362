"""Finds the CPU, memory and processes that this process may use, which in a container are less than the machine has."""

from __future__ import annotations

import math
import os
import re
from collections.abc import Iterator
from pathlib import Path

PROC = Path("/proc")


def count_available_cores() -> int:
    return math.ceil(measure_cpu_quota())


def measure_cpu_quota() -> float:
    """Returns the cores that the CPU affinity and the cgroups allow."""
    limits: list[float] = [len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1]
    for folder in _list_cgroup_folders("cpu"):
        match _read_numbers(folder, "cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"):
            case [quota_us, period_us]:
                limits.append(quota_us / period_us)
    return min(limits)


def measure_memory_limit_bytes() -> int:
    """Returns the machine's available memory, or the limit of a cgroup if that is lower."""
    available = re.search(r"MemAvailable: +(\d+) kB", _read(PROC / "meminfo"))
    limits = [int(available[1]) * 1024 if available else os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for folder in _list_cgroup_folders("memory"):
        limits += _read_numbers(folder, "memory.max", "memory.high", "memory.limit_in_bytes")
    return min(limits)


def measure_free_memory_bytes() -> int:
    """Also subtracts what the cgroups' processes have taken. The kernel can reclaim their cached files."""
    amounts = [measure_memory_limit_bytes()]
    for folder in _list_cgroup_folders("memory"):
        used = re.findall(r"(?m)^(?:anon|shmem|total_rss|total_shmem) (\d+)", _read(folder / "memory.stat"))
        limits = _read_numbers(folder, "memory.max", "memory.high", "memory.limit_in_bytes")
        amounts += [limit - sum(map(int, used)) for limit in limits]
    return min(amounts)


def measure_process_limit() -> float:
    """Returns how many processes and threads the kernel, the user's limits and the cgroups allow."""
    limits = _read_numbers(PROC / "sys/kernel", "pid_max", "threads-max")
    limits += map(int, re.findall(r"Max processes +(\d+)", _read(PROC / "self/limits")))
    for folder in _list_cgroup_folders("pids"):
        match _read_numbers(folder, "pids.max", "pids.current"):
            case [limit, used]:
                limits.append(limit - used)
    return min(limits, default=math.inf)


def describe_machine_limits() -> str:
    cores = round(measure_cpu_quota(), 2)
    return f"{cores:g} {'core' if cores == 1 else 'cores'} and {measure_memory_limit_bytes() / 2**30:.1f} GiB"


def _list_cgroup_folders(controller: str) -> Iterator[Path]:
    """Yields this process's cgroups of both versions, with their visible ancestors."""
    paths = {}  # by the type of their file system
    for controllers, path in re.findall(r"(?m)^\d+:([^:]*):(.*)", _read(PROC / "self/cgroup")):
        if not controllers or controller in controllers.split(","):
            paths["cgroup" if controllers else "cgroup2"] = Path(path)
    mounts = re.findall(r"(?m)^(?:\S+ ){3}(\S+) (\S+) .* - (cgroup2?) ", _read(PROC / "self/mountinfo"))
    for root, mount_point, file_system in mounts:
        if file_system in paths and paths[file_system].is_relative_to(root):
            own = paths[file_system].relative_to(root)
            yield from (mount_point / each for each in (own, *own.parents))


def _read_numbers(folder: Path, *names: str) -> list[int]:
    """Leaves out `max` and -1, which stand for no limit."""
    return [int(word) for name in names for word in _read(folder / name).split() if word.isdecimal()]


def _read(path: Path) -> str:
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""

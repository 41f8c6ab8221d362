"""Measures, from outside, the memory, threads and files that a node has now."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil

SHARED_KILOBYTES = re.compile(rb"RssShmem:\s*(\d+)")  # psutil has only the sum of this and the mapped files.
# The JVM and .NET size their heaps by the machine, and collect garbage only when they are full.
LAZY_COLLECTOR_THREADS = frozenset({b"VM Thread", b".NET Finalizer"})


class ProcessUsage(NamedTuple):
    """A page that several processes share counts for each."""

    private_bytes: int
    shared_bytes: int
    threads: int


def measure_processes(pids: Collection[int]) -> ProcessUsage:
    private_bytes = shared_bytes = threads = 0
    for pid in pids:
        with suppress(psutil.Error, OSError):
            process = psutil.Process(pid)
            memory = process.memory_info()
            private_bytes += memory.rss - memory.shared
            shared_bytes += 1024 * sum(map(int, SHARED_KILOBYTES.findall(Path(f"/proc/{pid}/status").read_bytes())))
            threads += process.num_threads()
    return ProcessUsage(private_bytes, shared_bytes, threads)


def measure_memory_precisely(pids: Collection[int]) -> int:
    """Divides the pages that processes share among them. That is slow, and not allowed for another user's."""
    usages = {pid: measure_processes([pid]) for pid in pids}
    total_bytes, largest_shared_bytes = 0, 0
    for pid, usage in usages.items():
        try:
            total_bytes += min(usage.private_bytes + usage.shared_bytes, psutil.Process(pid).memory_full_info().pss)
        except psutil.Error:
            total_bytes += usage.private_bytes
            largest_shared_bytes = max(largest_shared_bytes, usage.shared_bytes)
    return total_bytes + largest_shared_bytes


def measure_memory_files(pids: Collection[int]) -> dict[str, int]:
    """Returns, by device, the bytes in each tmpfs that the node has and the machine has not, such as its /dev/shm."""
    if not pids:
        return {}
    process = Path("/proc", str(min(pids)))
    bytes_by_device = {}
    with suppress(OSError):
        mounts = _list_tmpfs_mounts(process)
        for device in mounts.keys() - _list_tmpfs_mounts(Path("/proc/self")).keys():
            with suppress(OSError):
                bytes_by_device[device] = shutil.disk_usage(f"{process}/root{mounts[device]}").used
    return bytes_by_device


def _list_tmpfs_mounts(process: Path) -> dict[str, str]:
    rows = (line.split() for line in os.fsdecode((process / "mountinfo").read_bytes()).splitlines())
    visible = {row[4]: row for row in rows}  # A later mount hides an earlier one.
    return {row[2]: path for path, row in visible.items() if row[-3] == "tmpfs"}


def has_lazy_heap(pids: Collection[int]) -> bool:
    for pid in pids:
        with suppress(OSError):
            if any(
                name.read_bytes().strip() in LAZY_COLLECTOR_THREADS for name in Path(f"/proc/{pid}").glob("task/*/comm")
            ):
                return True
    return False


def measure_folders(folders: Collection[Path]) -> int:
    """A file with several names counts once."""
    blocks_by_inode, pending = {}, list(dict.fromkeys(map(os.path.realpath, folders)))
    seen = set(pending)
    while pending:
        with suppress(OSError), os.scandir(pending.pop()) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):
                    status = entry.stat(follow_symlinks=False)
                    blocks_by_inode[status.st_dev, status.st_ino] = status.st_blocks
                    if entry.is_dir(follow_symlinks=False) and entry.path not in seen:
                        pending.append(entry.path)
    return 512 * sum(blocks_by_inode.values())

"""Measures, from outside, the memory, threads and files that a node has now."""

from __future__ import annotations

import mmap
import os
import re
import shutil
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

import psutil

from splitbrain.harness.process.proc_files import read_proc_file

SHARED_KILOBYTES = re.compile(rb"\nRssShmem:\s*(\d+)")
THREAD_COUNT = re.compile(rb"\nThreads:\s*(\d+)")
# The JVM and .NET size their heaps by the machine, and collect garbage only when they are full.
LAZY_COLLECTOR_THREADS = frozenset({b"VM Thread", b".NET Finalizer"})


class ProcessUsage(NamedTuple):
    """A page that several processes share counts for each."""

    private_bytes: int
    shared_bytes: int
    threads: int


def measure_processes(pids: Collection[int]) -> ProcessUsage:
    """Reads /proc itself: psutil would read twice as many files, and still lacks the shared memory."""
    private_bytes = shared_bytes = threads = 0
    for pid in pids:
        with suppress(OSError):
            _, resident_pages, shared_pages, *_ = read_proc_file(f"{pid}/statm").split()
            status = read_proc_file(f"{pid}/status")
            private_bytes += (int(resident_pages) - int(shared_pages)) * mmap.PAGESIZE
            shared_bytes += 1024 * sum(map(int, SHARED_KILOBYTES.findall(status)))
            threads += sum(map(int, THREAD_COUNT.findall(status)))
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
    pid, bytes_by_device = min(pids), {}
    with suppress(OSError):
        mounts = _parse_tmpfs_mounts(read_proc_file(f"{pid}/mountinfo"))
        for device in mounts.keys() - _parse_tmpfs_mounts(read_proc_file("self/mountinfo")).keys():
            with suppress(OSError):
                bytes_by_device[device] = shutil.disk_usage(f"/proc/{pid}/root{mounts[device]}").used
    return bytes_by_device


@lru_cache(maxsize=64)  # Mounts seldom change.
def _parse_tmpfs_mounts(mountinfo: bytes) -> Mapping[str, str]:
    rows = (line.split() for line in os.fsdecode(mountinfo).splitlines())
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

"""Stops a cluster whose nodes exceed the run's budget. `harness/analysis/overruns.py` decides whose fault that is.

It measures from outside, so it needs no root and no cgroup, and a node behaves as it does without a limit. Only what
a node really takes counts: neither reserved address space nor mapped files, and not the holes of a sparse file.
"""

from __future__ import annotations

import os
import shutil
import threading
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from pathlib import Path

import psutil

from splitbrain.harness.clusters.budget import Budget
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.record.overruns import Overrun, OverrunError, Resource, Usage
from splitbrain.harness.util.units import SECOND

INTERVAL_SECONDS = 0.25
# Files are slow to count, so that waits until their disk has lost this share of the budget, or for this time.
RECOUNT_SHARE = 0.02
RECOUNT_NS = 5 * SECOND
MAX_SAMPLES = 200

Amounts = dict[str, int]


class Watchdog:
    """Watches in a thread of its own, from its creation until `close`."""

    def __init__(
        self,
        nodes: Mapping[str, ClusterNode],
        temporary_folders: Mapping[str, Path],
        budget: Budget,
        on_error: Callable[[BaseException], None],
    ) -> None:
        self.error: OverrunError | None = None
        self._nodes, self._budget, self._on_error = nodes, budget, on_error
        # The data may lie elsewhere, behind a link.
        self._folders = {name: [node.folder, (node.folder / "data").resolve()] for name, node in nodes.items()}
        self._folders |= {name: [folder] for name, folder in temporary_folders.items()}
        self._samples: dict[Resource, list[tuple[int, Amounts]]] = {resource: [] for resource in Resource}
        self._first_amounts: dict[Resource, Amounts] = {resource: {} for resource in Resource}
        self._free_bytes: dict[Path, int] = {}  # at the last count
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._watch_until_closed, name="watchdog", daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._closing.set()
        self._thread.join()

    def _watch_until_closed(self) -> None:
        try:
            while not self._closing.wait(INTERVAL_SECONDS):
                self._check()
        except BaseException as error:  # noqa: BLE001 - The main loop raises the error.
            self._on_error(error)

    def _check(self) -> None:
        pids = {name: node.runtime.process_ids() for name, node in self._nodes.items()}
        memory, threads = {}, {}
        for name, own in pids.items():
            memory[name], threads[name] = _measure_processes(own)
        self._record(Resource.PROCESSES, threads)
        if sum(memory.values()) > self._budget[Resource.MEMORY]:
            memory = {name: sum(map(_measure_own_share, own)) for name, own in pids.items()}
        self._record(Resource.MEMORY, memory)
        if self._is_recount_due():
            self._record(Resource.DISK, {name: _measure_folders(own) for name, own in self._folders.items()})

    def _is_recount_due(self) -> bool:
        free_bytes = {}
        for folder in (own[-1] for own in self._folders.values()):
            with suppress(OSError):  # A fault may have removed it.
                free_bytes[folder] = shutil.disk_usage(folder).free
        lost_bytes = max((self._free_bytes.get(folder, 0) - free for folder, free in free_bytes.items()), default=0)
        samples, first_amounts = self._samples[Resource.DISK], self._first_amounts[Resource.DISK]
        is_due = (
            not samples
            or time.monotonic_ns() - samples[-1][0] >= RECOUNT_NS
            or lost_bytes >= RECOUNT_SHARE * self._budget[Resource.DISK]
            or any(node.is_serving and name not in first_amounts for name, node in self._nodes.items())
        )
        if is_due:
            self._free_bytes = free_bytes
        return is_due

    def _record(self, resource: Resource, amounts: Amounts) -> None:
        now_ns, samples, first_amounts = time.monotonic_ns(), self._samples[resource], self._first_amounts[resource]
        if len(samples) >= MAX_SAMPLES:
            del samples[1::2]
        samples.append((now_ns, amounts))
        for name, amount in amounts.items():
            if name not in self._nodes or self._nodes[name].is_serving:
                first_amounts.setdefault(name, amount)
        if sum(amounts.values()) > self._budget[resource]:
            history = [Usage(now_ns - at_ns, each) for at_ns, each in samples]
            self.error = OverrunError(Overrun(resource, self._budget[resource], history, first_amounts))
            raise self.error


def _measure_processes(pids: Collection[int]) -> tuple[int, int]:
    """Returns their anonymous memory, with shared pages counted for each, and the number of their threads."""
    memory_bytes = threads = 0
    for pid in pids:
        with suppress(psutil.Error):
            process = psutil.Process(pid)
            memory_bytes += _measure_anonymous_bytes(process)
            threads += process.num_threads()
    return memory_bytes, threads


def _measure_anonymous_bytes(process: psutil.Process) -> int:
    memory = process.memory_info()
    return int(memory.rss - memory.shared)


def _measure_own_share(pid: int) -> int:
    """Divides the pages that forked processes share among them. That is slow, and not allowed for another user's."""
    amount = 0
    with suppress(psutil.Error):
        process = psutil.Process(pid)
        amount = _measure_anonymous_bytes(process)
        amount = min(amount, process.memory_full_info().pss)
    return amount


def _measure_folders(folders: Collection[Path]) -> int:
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

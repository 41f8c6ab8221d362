"""Stops a cluster whose nodes exceed the run's budget. `harness/analysis/overruns.py` decides whose fault that is.

It measures from outside, so it needs no root and no cgroup, and a node behaves as it does without a limit. Only what
a node really takes counts: neither reserved address space nor mapped files, and not the holes of a sparse file.
"""

from __future__ import annotations

import shutil
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from pathlib import Path

from splitbrain.harness.clusters.budget import Budget
from splitbrain.harness.clusters.cluster_backend_base import ClusterBackend
from splitbrain.harness.clusters.node_usage import (
    ProcessUsage,
    has_lazy_heap,
    measure_folders,
    measure_memory_files,
    measure_memory_precisely,
    measure_processes,
)
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.record.overruns import Overrun, OverrunError, Resource, Usage
from splitbrain.harness.util.units import SECOND

INTERVAL_SECONDS = 0.25
# Files are slow to count, so that waits until their disk has lost this share of the budget, or for this time.
RECOUNT_SHARE = 0.02
RECOUNT_NS = 5 * SECOND
MAX_SAMPLES = 200
SHM = "/dev/shm"  # noqa: S108 - only a name

Amounts = dict[str, int]


class Watchdog:
    """Watches in a thread of its own, from its creation until `close`."""

    def __init__(
        self,
        nodes: Mapping[str, ClusterNode],
        backend: ClusterBackend,
        budget: Budget,
        on_error: Callable[[BaseException], None],
    ) -> None:
        self.error: OverrunError | None = None
        self._nodes, self._backend, self._budget, self._on_error = nodes, backend, budget, on_error
        # The data may lie elsewhere, behind a link.
        self._folders = {name: [node.folder, (node.folder / "data").resolve()] for name, node in nodes.items()}
        self._folders |= {name: [folder] for name, folder in backend.temporary_folders.items()}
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
        usages = {name: measure_processes(own) for name, own in pids.items()}
        self._record(Resource.PROCESSES, {name: usage.threads for name, usage in usages.items()})
        memory = Counter({name: usage.private_bytes + usage.shared_bytes for name, usage in usages.items()})
        unmapped = _measure_unmapped_files(pids, usages)
        if memory.total() + unmapped.total() > self._budget[Resource.MEMORY]:
            memory = Counter({name: measure_memory_precisely(own) for name, own in pids.items()})
        self._record(Resource.MEMORY, {name: memory[name] + unmapped[name] for name in (*pids, SHM)})
        if self._is_recount_due():
            layers = self._backend.measure_layers(RECOUNT_SHARE * self._budget[Resource.DISK])
            files = {name: measure_folders(own) + layers.get(name, 0) for name, own in self._folders.items()}
            self._record(Resource.DISK, files)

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
            lazy = [name for name, node in self._nodes.items() if has_lazy_heap(node.runtime.process_ids())]
            self.error = OverrunError(Overrun(resource, self._budget[resource], history, first_amounts, lazy))
            raise self.error


def _measure_unmapped_files(pids: Mapping[str, Collection[int]], usages: Mapping[str, ProcessUsage]) -> Counter[str]:
    """Returns the memory that files take beyond their processes' pages. Local nodes share theirs, as `SHM`."""
    files = {name: measure_memory_files(own) for name, own in pids.items()}
    unmapped: Counter[str] = Counter()
    for device, size in {device: size for own in files.values() for device, size in own.items()}.items():
        users = [name for name, own in files.items() if device in own]
        unmapped[users[0] if len(users) == 1 else SHM] += size
    mapped = Counter({name: usage.shared_bytes for name, usage in usages.items()})
    return unmapped - Counter({**mapped, SHM: mapped.total()})

"""Samples each node's memory, disk usage, CPU time and wait for a processor once a second, from outside the node.

`harness/analysis/` decides whether the usage is excessive.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Callable, Collection, Mapping
from pathlib import Path

import msgspec
import psutil

from splitbrain.harness.clusters.cpu_waits import CLIENTS, CpuWaitMeter
from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.process.memory_limits import resident_bytes
from splitbrain.harness.process.tree import descendant_pids
from splitbrain.harness.record.subjects import CpuWait

SAMPLE_INTERVAL_SECONDS = 1.0


class ResourceSample(msgspec.Struct, frozen=True):
    """Holds the resource usage of all processes of one node. The field names are the keys of a `resources` event."""

    rss_bytes: int
    data_bytes: int
    cpu_seconds: float
    written_bytes: int


class ResourceMonitor:
    """Runs a thread that samples the clients, and every running node whose processes are visible from this host."""

    def __init__(
        self,
        nodes: Mapping[str, ClusterNode],
        client_pids: Collection[int],
        now_ns: Callable[[], int],
        on_sample: Callable[[str, ResourceSample], None],
        on_wait: Callable[[CpuWait], None],
    ) -> None:
        self._nodes = dict(nodes)
        self._client_pids = client_pids
        self._now_ns = now_ns
        self._on_sample = on_sample
        self._on_wait = on_wait
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._sample_until_closed, name="resource-monitor", daemon=True)
        self._thread.start()

    def _sample_until_closed(self) -> None:
        meter, cpu_seconds = CpuWaitMeter(), dict[int, float]()
        while not self._closing.wait(SAMPLE_INTERVAL_SECONDS):
            pids = {name: node.runtime.process_ids() for name, node in self._nodes.items()}
            earlier, cpu_seconds = cpu_seconds, read_run_cpu_seconds(set().union(*pids.values(), self._client_pids))
            used_seconds = sum(max(0, seconds - earlier.get(pid, 0)) for pid, seconds in cpu_seconds.items())
            if wait := meter.sample(self._now_ns(), {**pids, CLIENTS: self._client_pids}, used_seconds):
                self._on_wait(wait)
            for name, own in pids.items():
                if rss_bytes := sum(map(resident_bytes, own)):
                    sample = ResourceSample(
                        rss_bytes=rss_bytes,
                        cpu_seconds=sum(map(read_cpu_seconds, own)),
                        written_bytes=sum(map(read_written_bytes, own)),
                        data_bytes=folder_size_bytes(self._nodes[name].folder / "data"),
                    )
                    self._on_sample(name, sample)

    def close(self) -> None:
        """Stops sampling. It is safe to call this method twice."""
        self._closing.set()
        self._thread.join()


def read_run_cpu_seconds(pids: set[int]) -> dict[int, float]:
    """Adds this process and all that it has started, such as the daemons that intercept calls and packets."""
    all_pids = {*pids, os.getpid(), *descendant_pids(os.getpid())}
    return {pid: read_cpu_seconds(pid, with_reaped_children=True) for pid in all_pids}


def read_cpu_seconds(pid: int, *, with_reaped_children: bool = False) -> float:
    """Returns the CPU time that a process has used so far, or 0 if the process has exited."""
    with contextlib.suppress(psutil.Error, OSError):
        times = psutil.Process(pid).cpu_times()
        children_seconds = times.children_user + times.children_system if with_reaped_children else 0.0
        return times.user + times.system + children_seconds
    return 0.0


def read_written_bytes(pid: int) -> int:
    """Returns the bytes that a process has written to disk, or 0 if it has exited or belongs to another user."""
    # psutil has no `io_counters` if the kernel does not account for I/O.
    with contextlib.suppress(psutil.Error, OSError, AttributeError):
        return psutil.Process(pid).io_counters().write_bytes
    return 0


def folder_size_bytes(folder: Path | str) -> int:
    """Returns the total size of all files below a folder. Ignores files that disappear during the scan."""
    total_bytes = 0
    with contextlib.suppress(OSError), os.scandir(folder) as entries:
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                total_bytes += folder_size_bytes(entry.path)
                continue
            with contextlib.suppress(FileNotFoundError):
                total_bytes += entry.stat(follow_symlinks=False).st_size
    return total_bytes

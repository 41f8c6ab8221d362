"""Measures the CPU and memory that one run needs, from its own processes."""

from __future__ import annotations

import time
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import psutil

from splitbrain.harness.clusters.resource_monitor import read_cpu_seconds
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.process.memory_limits import resident_bytes
from splitbrain.harness.process.tree import descendant_pids


class Usage(NamedTuple):
    cores: float  # on average
    memory_bytes: int  # at the peak


class UsageMeter:
    def __init__(self, root_pid: int) -> None:
        self._root_pid = root_pid
        self._started_at = time.monotonic()
        self.cpu_seconds = 0.0
        self.memory_bytes = 0

    def sample_processes(self) -> None:
        cpu_seconds, memory_bytes = 0.0, 0
        for pid in sorted({self._root_pid, *descendant_pids(self._root_pid)}):
            with suppress(OSError):
                cpu_seconds += read_cpu_seconds(pid, with_reaped_children=True)
                memory_bytes += _read_proportional_bytes(pid)
        self.cpu_seconds = max(self.cpu_seconds, cpu_seconds)
        self.memory_bytes = max(self.memory_bytes, memory_bytes)

    def add_containers(self, run_folder: Path) -> None:
        """They are no descendants, but the run has sampled them. A restart resets a node's CPU time."""
        events = [each for each in read_json_lines(run_folder / "cluster.jsonl") if each["kind"] == EventKind.RESOURCES]
        for node in dict.fromkeys(each["node"] for each in events):
            samples = [each for each in events if each["node"] == node]
            steps = pairwise([0.0, *(each["cpu_seconds"] for each in samples)])
            self.cpu_seconds += sum(after - before if after >= before else after for before, after in steps)
            self.memory_bytes += max(each["rss_bytes"] for each in samples)

    def compute_usage(self) -> Usage:
        return Usage(self.cpu_seconds / (time.monotonic() - self._started_at), self.memory_bytes)


def _read_proportional_bytes(pid: int) -> int:
    """Forked helpers share most of their resident memory."""
    with suppress(psutil.Error):
        return psutil.Process(pid).memory_full_info().pss
    return resident_bytes(pid)

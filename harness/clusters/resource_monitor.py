"""Measures from outside, once a second, what each node takes: memory, disk and processor time.

Not here: how much is too much (`harness/analysis/resource_growth.py`).
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from splitbrain.harness.nodes.cluster_node import ClusterNode
from splitbrain.harness.process.memory_limits import resident_bytes

EVERY_SECONDS = 1.0


class ResourceMonitor:
    """A thread that tells (node, {rss_bytes, data_bytes, cpu_seconds, written_bytes}) of every node that runs, and that this machine can see."""

    def __init__(self, nodes: Mapping[str, ClusterNode], tell: Callable[[str, dict[str, Any]], None]) -> None:
        self._nodes, self._tell = dict(nodes), tell
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, name="meter", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while not self._closing.wait(EVERY_SECONDS):
            for name, node in self._nodes.items():
                processes = node.runtime.process_ids()
                if memory := sum(map(resident_bytes, processes)):
                    taken = {
                        "cpu_seconds": sum(map(read_cpu_seconds, processes)),
                        "written_bytes": sum(map(read_written_bytes, processes)),
                    }
                    self._tell(
                        name, {"rss_bytes": memory, "data_bytes": folder_size_bytes(node.folder / "data"), **taken}
                    )

    def close(self) -> None:
        """Stops measuring. May be called twice."""
        self._closing.set()
        self._thread.join()


def read_cpu_seconds(pid: int) -> float:
    """The seconds of processor time that a process has taken so far; 0 if it is gone."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        fields = _read(f"/proc/{pid}/stat").rpartition(b")")[2].split()
        return sum(map(int, fields[11:13])) / os.sysconf("SC_CLK_TCK")
    return 0.0


def read_written_bytes(pid: int) -> int:
    """The bytes that it has sent to the disk so far; 0 if it is gone, or belongs to somebody else."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
        return int(_read(f"/proc/{pid}/io").partition(b"\nwrite_bytes:")[2].split()[0])
    return 0


def _read(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:
        return file.read()


def folder_size_bytes(folder: Path | str) -> int:
    """The bytes of all files below a folder; they may come and go meanwhile."""
    total = 0
    with contextlib.suppress(OSError), os.scandir(folder) as entries:
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                total += folder_size_bytes(entry.path)
                continue
            with contextlib.suppress(FileNotFoundError):
                total += entry.stat(follow_symlinks=False).st_size
    return total

"""Measures whether the machine is busy, runs short of memory, or stalls, so that no store is blamed for that."""

from __future__ import annotations

import os
import threading
import time
from pathlib import Path

from splitbrain.harness.record.subjects import Shortage
from splitbrain.harness.util.units import SECOND

LOAD_FILE = Path("/proc/loadavg")
INTERVAL_SECONDS = 0.25
MIN_STALL_NS = 2 * SECOND
MIN_AVAILABLE_KIB = 64 << 10


def measure_load() -> float:
    """Returns the threads for each core that could run right now, apart from the caller; 0 if that is unknown.

    The load average itself lags by a minute. Like it, the count covers the whole host, also from inside a container.
    """
    try:
        runnable = int(LOAD_FILE.read_text().split()[3].partition("/")[0])
    except (OSError, IndexError, ValueError):
        return 0.0
    return round(max(0, runnable - 1) / (os.cpu_count() or 1), 2)


class HostMonitor:
    """Samples in a thread of its own, from its creation until `close`."""

    def __init__(self, proc: Path = Path("/proc")) -> None:
        self._proc = proc
        self._shortages: list[tuple[int, Shortage]] = []
        self._oom_kills = self._read_number("vmstat", "oom_kill ")
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._sample_until_closed, name="host-monitor", daemon=True)
        self._thread.start()

    def close(self) -> list[tuple[int, Shortage]]:
        """Returns the shortages, each with its time on CLOCK_MONOTONIC."""
        self._closed.set()
        self._thread.join()
        return self._shortages

    def _sample_until_closed(self) -> None:
        is_closed = False
        while not is_closed:
            before_ns = time.monotonic_ns()
            is_closed = self._closed.wait(INTERVAL_SECONDS)
            now_ns = time.monotonic_ns()
            oom_kills, available = (
                self._read_number("vmstat", "oom_kill "),
                self._read_number("meminfo", "MemAvailable:"),
            )
            if oom_kills != self._oom_kills:
                self._shortages.append((now_ns, Shortage.OOM_KILL))
            if available is not None and available < MIN_AVAILABLE_KIB:
                self._shortages.append((now_ns, Shortage.LOW_MEMORY))
            if now_ns - before_ns > MIN_STALL_NS:
                self._shortages.append((now_ns, Shortage.STALL))
            self._oom_kills = oom_kills

    def _read_number(self, file: str, label: str) -> int | None:
        try:
            text = (self._proc / file).read_text(encoding="ascii")
        except OSError:
            return None
        _, found, rest = f"\n{text}".partition(f"\n{label}")
        return int(rest.split(maxsplit=1)[0]) if found else None

"""Measures whether the machine runs short of memory or stalls, so that no store is blamed for that.

A *stall* is a time in which Splitbrain could not run, as when its virtual machine is frozen. Its own work is no stall,
although that can delay its threads too.
"""

from __future__ import annotations

import threading
import time
from pathlib import Path

from splitbrain.harness.record.subjects import MIN_STALL_NS, Shortage
from splitbrain.harness.util.units import MILLISECOND, SECOND

INTERVAL_NS = 250 * MILLISECOND
MIN_RECORDED_STALL_NS = 10 * MILLISECOND
MIN_AVAILABLE_KIB = 64 << 10


class HostMonitor:
    """Samples in a thread of its own, from its creation until `close`."""

    def __init__(self, proc: Path = Path("/proc")) -> None:
        self.stalls: list[tuple[int, int]] = []  # (start, end) on CLOCK_MONOTONIC, also of short ones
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
        is_closed, now_ns, worked_ns = False, time.monotonic_ns(), time.process_time_ns()
        while not is_closed:
            is_closed = self._closed.wait(INTERVAL_NS / SECOND)
            before_ns, worked_before_ns = now_ns, worked_ns
            now_ns, worked_ns = time.monotonic_ns(), time.process_time_ns()
            stall_ns = now_ns - before_ns - INTERVAL_NS - (worked_ns - worked_before_ns)
            if stall_ns >= MIN_RECORDED_STALL_NS:
                self.stalls.append((now_ns - stall_ns, now_ns))
            oom_kills, available = (
                self._read_number("vmstat", "oom_kill "),
                self._read_number("meminfo", "MemAvailable:"),
            )
            if oom_kills != self._oom_kills:
                self._shortages.append((now_ns, Shortage.OOM_KILL))
            if available is not None and available < MIN_AVAILABLE_KIB:
                self._shortages.append((now_ns, Shortage.LOW_MEMORY))
            if stall_ns >= MIN_STALL_NS:
                self._shortages.append((now_ns, Shortage.STALL))
            self._oom_kills = oom_kills

    def _read_number(self, file: str, label: str) -> int | None:
        try:
            text = (self._proc / file).read_text(encoding="ascii")
        except OSError:
            return None
        _, found, rest = f"\n{text}".partition(f"\n{label}")
        return int(rest.split(maxsplit=1)[0]) if found else None

"""Measures how busy the host is."""

from __future__ import annotations

import os
from pathlib import Path

LOAD_FILE = Path("/proc/loadavg")


def measure_load() -> float:
    """Returns the threads for each core that could run right now, apart from the caller; 0 if that is unknown.

    The load average itself lags by a minute. Like it, the count covers the whole host, also from inside a container.
    """
    try:
        runnable = int(LOAD_FILE.read_text().split()[3].partition("/")[0])
    except (OSError, IndexError, ValueError):
        return 0.0
    return round(max(0, runnable - 1) / (os.cpu_count() or 1), 2)

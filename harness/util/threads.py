"""Several things at once: in threads, or in two processes that begin at the same moment."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

SECOND = 1_000_000_000
LOOK_SECONDS = 0.01
SOON = SECOND // 10  # after both are there: until then each has seen the other


def map_in_threads(function: Callable[[Any], Any], items: Sequence[Any]) -> list[Any]:
    """`function` of every item; the first exception is raised after all have ended."""
    if not items:
        return []
    with ThreadPoolExecutor(max_workers=len(items)) as threads:
        return [future.result() for future in [threads.submit(function, item) for item in items]]


def wait_at_file_barrier(mine: Path, other: Path, timeout_seconds: float) -> bool:
    """Waits for the other one, which calls this with the same files, and returns with it; False: it has not come in time."""
    mine.touch()
    end = time.monotonic() + timeout_seconds
    while not other.exists():
        if time.monotonic() > end:
            return False
        time.sleep(LOOK_SECONDS)
    begin = max(mine.stat().st_mtime_ns, other.stat().st_mtime_ns) + SOON
    time.sleep(max(0, begin - time.time_ns()) / SECOND)
    return True

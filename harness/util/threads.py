"""Runs work concurrently: in a pool of threads, or in two processes that start together at a barrier."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from splitbrain.harness.util.units import MILLISECOND, SECOND

BARRIER_POLL_SECONDS = 0.01
# `wait_at_file_barrier` must release two processes at the same moment. The first process to arrive polls for the
# second, so it notices the arrival a little late. To allow for that, both continue this long after the second arrived.
BARRIER_RELEASE_DELAY_NS = 100 * MILLISECOND


def map_in_threads(function: Callable[[Any], Any], items: Sequence[Any]) -> list[Any]:
    """Calls `function` on each item in a separate thread. Raises the first exception only after all calls return."""
    if not items:
        return []
    with ThreadPoolExecutor(max_workers=len(items)) as executor:
        futures = [executor.submit(function, item) for item in items]
        return [future.result() for future in futures]


def wait_at_file_barrier(local_marker: Path, peer_marker: Path, timeout_seconds: float) -> bool:
    """Synchronizes two processes: each creates its own marker file, and then waits for the other's to appear.

    Both processes return True at the same moment. Returns False if the other process does not arrive in time.
    """
    local_marker.touch()
    deadline = time.monotonic() + timeout_seconds
    while not peer_marker.exists():
        if time.monotonic() > deadline:
            return False
        time.sleep(BARRIER_POLL_SECONDS)
    last_arrival_ns = max(local_marker.stat().st_mtime_ns, peer_marker.stat().st_mtime_ns)
    time.sleep(max(0, last_arrival_ns + BARRIER_RELEASE_DELAY_NS - time.time_ns()) / SECOND)
    return True

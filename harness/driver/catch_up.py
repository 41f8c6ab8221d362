"""Compares the replicas of some nodes during a run. Reading them can take seconds, so it does that beside the loop."""

from __future__ import annotations

import threading  # noqa: TID251 - Only real nodes have `local_state`.
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor  # noqa: TID251 - likewise

from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.driver.replica_comparison import ReplicaComparison

FIRST_PAUSE_SECONDS = 0.02
MAX_PAUSE_SECONDS = 0.5


class CatchUp:
    def __init__(self, comparisons: Sequence[ReplicaComparison], now_ns: Callable[[], int]) -> None:
        self._comparisons, self._now_ns = comparisons, now_ns
        self._is_stopped = threading.Event()
        executor = ThreadPoolExecutor(1, "catch-up")
        self._result = executor.submit(self._compare)
        executor.shutdown(wait=False)

    @property
    def is_done(self) -> bool:
        return self._result.done()

    @property
    def finding(self) -> Finding | None:
        """Needs `is_done`."""
        return self._result.result()

    @property
    def is_complete(self) -> bool:
        return all(comparison.is_complete for comparison in self._comparisons)

    @property
    def has_difference(self) -> bool:
        return any(comparison.differences for comparison in self._comparisons)

    def stop(self) -> None:
        self._is_stopped.set()

    def _compare(self) -> Finding | None:
        for comparison in self._comparisons:
            pause_seconds = FIRST_PAUSE_SECONDS
            comparison.run_round(self._now_ns())
            while comparison.summary is None and not self._is_stopped.wait(pause_seconds):
                pause_seconds = min(1.5 * pause_seconds, MAX_PAUSE_SECONDS)
                comparison.run_round(self._now_ns())
            if comparison.finding or self._is_stopped.is_set():
                return comparison.finding
        return None

"""Performs real runs one after another, with one fork server, one time budget and one rule for Ctrl-C.

A run absorbs Ctrl-C: it stops its cluster, checks its history so far, and returns an interrupted result. So it is the
series that must not start another run.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TypeVar

from splitbrain.harness.clusters.capacity_monitor import STORE_FULL_RULE
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.process.fork_server_client import FORK_SERVER
from splitbrain.harness.runner.run_result import RunResult

Item = TypeVar("Item")


class RunSeries:
    """The runs of a series so far, and its budget."""

    def __init__(self, budget_seconds: float, *, keep_interrupted: bool, start_seconds: float | None = None) -> None:
        self.budget_seconds = budget_seconds
        self.results: list[RunResult] = []
        self._keep_interrupted = keep_interrupted
        self._start_seconds = time.monotonic() if start_seconds is None else start_seconds

    @property
    def elapsed_seconds(self) -> float:
        return time.monotonic() - self._start_seconds

    @property
    def is_store_full(self) -> bool:
        """Whether a run has found its external store full, which ends the budget."""
        return any(finding.rule == STORE_FULL_RULE for result in self.results for finding in result.findings)

    @property
    def has_violation(self) -> bool:
        return any(result.outcome == Outcome.VIOLATION for result in self.results)

    def has_time_for(self, seconds: float, budget_share: float = 1.0) -> bool:
        return not self.is_store_full and self.elapsed_seconds + seconds < budget_share * self.budget_seconds

    def run_each(self, items: Iterable[Item], run: Callable[[Item], RunResult]) -> Iterator[RunResult]:
        """Yields the result of a run for each item, such as a seed, until Ctrl-C or the end of the budget.

        The first run always starts, and the last one may end after the budget.
        """
        for item in items:
            result = self.run_once(partial(run, item))
            yield result
            if result.is_interrupted or not self.has_time_for(0):
                return

    def run_once(self, run: Callable[[], RunResult]) -> RunResult:
        """Performs one run, for a caller that chooses each run from earlier results and asks `has_time_for` itself."""
        result = run()
        if result.is_interrupted and not self._keep_interrupted:
            raise KeyboardInterrupt
        self.results.append(result)
        return result


@contextmanager
def open_series(
    budget_seconds: float | None = None, *, keep_interrupted: bool = False, start_seconds: float | None = None
) -> Iterator[RunSeries]:
    """Starts a series, and keeps the fork server alive between its runs.

    An interrupted run raises `KeyboardInterrupt`. With `keep_interrupted` it becomes the last result instead, for a
    caller that reports the results after the block. The budget counts from `start_seconds` on the monotonic clock.
    """
    series = RunSeries(
        math.inf if budget_seconds is None else budget_seconds,
        keep_interrupted=keep_interrupted,
        start_seconds=start_seconds,
    )
    try:
        with FORK_SERVER.keep_alive():
            yield series
    except KeyboardInterrupt:
        # Ctrl-C between two runs leaves no interrupted result. It must neither hide a violation nor look like a pass.
        if not (keep_interrupted and series.has_violation):
            raise

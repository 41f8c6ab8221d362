"""Decides in which order the objects of a history are checked, divides the budget among them, and reports progress.

The budget is divided in the same way for this process and for workers. `check_single_key.py` checks a single object.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import NamedTuple

from ..budget import BudgetMeter
from ..models.base import Model
from ..verdict import INVALID, UNKNOWN
from . import check_single_key, worker_pool
from .batching import check_in_batches
from .check_single_key import KeyCheck


class Progress(NamedTuple):
    """The progress of a check: `keys_done` of all `keys`, and `operations_done` of all `operations`.

    `operations_done` includes an estimate for the key that is being searched, and never decreases.
    """

    keys_done: int
    keys: int
    operations_done: int
    operations: int


class KeyScheduler:
    """Checks all keys in two passes: the fast algorithms first, then full search on those that are still undecided."""

    def __init__(
        self,
        model: Model,
        checks: Sequence[KeyCheck],
        meter: BudgetMeter,
        workers: int | None,
        on_progress: Callable[[Progress], None] | None,
    ) -> None:
        self._model = model
        self._checks = checks
        self._meter = meter
        self._on_progress = on_progress
        self._were_workers_requested = workers is not None
        if workers is None:
            workers = worker_pool.count_available_cores()
        self._worker_count = workers
        self._finished_ids: set[int] = set()  # the id() of each `KeyCheck` that needs no further attempt
        self._finished_op_count = 0
        self._last_progress = Progress(0, len(checks), 0, sum(len(check.operations) for check in checks))
        self._current: tuple[BudgetMeter, KeyCheck] | None = None  # the check that is running in this process
        if on_progress is not None:
            meter.on_progress = self._report_progress

    def run(self) -> None:
        """Checks the objects, and records the result of each in its `KeyCheck`."""
        for valid_checks in check_in_batches(self._model, self._checks, self._meter):
            self._mark_finished(valid_checks)
        self._check_each_object_once(
            sorted(self._undecided_checks(), key=lambda check: len(check.operations)), hard=False
        )
        if not any(check.verdict == INVALID for check in self._checks):
            self._run_full_search_pass()
        self._mark_finished(self._checks)

    def _undecided_checks(self) -> list[KeyCheck]:
        return [check for check in self._checks if check.verdict == UNKNOWN]

    def _run_full_search_pass(self) -> None:
        if self._meter.seconds_left() == 0:
            # No time is left. Trying again would only replace each key's reason for "unknown" with a less useful one.
            return
        self._check_each_object_once(self._undecided_checks(), hard=True)
        if len(self._checks) > 1 and self._worker_count > 1:
            # Each worker gets only a share of the memory budget, so a key may have run out just for that reason.
            # Retry such keys in this process with the whole memory budget, so that using workers costs no verdicts.
            retries = [check for check in self._undecided_checks() if check.result.out_of_memory]
            self._check_in_process(retries, self._divide_budget(len(retries)), hard=True, until_seconds=math.inf)

    def _check_each_object_once(self, checks: Sequence[KeyCheck], *, hard: bool) -> None:
        """Makes one attempt at each object: in this process at first, and in workers if that takes long."""
        make_share = self._divide_budget(len(checks))
        until_seconds = math.inf
        if self._worker_count != 1:
            until_seconds = self._meter.elapsed_seconds() + worker_pool.IN_PROCESS_SECONDS
        remaining = self._check_in_process(checks, make_share, hard=hard, until_seconds=until_seconds)
        if remaining:
            workers = worker_pool.KeyWorkerPool(
                self._model, remaining, workers=self._worker_count, hard=hard, meter=self._meter
            )
            workers.run(make_share, lambda check: self._record_key_result(check, hard=hard))

    def _check_in_process(
        self, checks: Sequence[KeyCheck], make_share: Callable[[int], BudgetMeter], *, hard: bool, until_seconds: float
    ) -> Sequence[KeyCheck]:
        """Checks the objects one by one in this process. Returns the ones that should go to worker processes instead.

        It hands over once `until_seconds` have elapsed, provided that several objects remain and workers can be
        started.
        """
        can_use_workers: bool | None = None
        for index, check in enumerate(checks):
            remaining_count = len(checks) - index
            if remaining_count > 1 and self._meter.elapsed_seconds() > until_seconds:
                if can_use_workers is None:
                    can_use_workers = worker_pool.can_use_workers(self._model, requested=self._were_workers_requested)
                if can_use_workers:
                    return checks[index:]
            share = make_share(remaining_count)
            self._current = (share, check)
            check.record_result(check_single_key.check_key(self._model, check.operations, share, hard=hard))
            self._current = None
            self._record_key_result(check, hard=hard)
        return ()

    def _divide_budget(self, check_count: int) -> Callable[[int], BudgetMeter]:
        """Returns a function that hands out the budget for the next object, given the number of unfinished objects.

        Steps are divided equally up front, so that a share does not depend on when or where its object is checked.
        Seconds are divided when each object starts, among the unfinished objects and according to the parallelism.
        """
        meter = self._meter
        if check_count == 1:
            return lambda _: meter
        steps = meter.steps_left()
        if steps is not None:
            steps //= max(1, check_count)

        def make_share(remaining_count: int) -> BudgetMeter:
            seconds = meter.seconds_left()
            if seconds is not None:
                parallelism = min(self._worker_count, remaining_count)
                seconds = seconds * parallelism / remaining_count
            return meter.make_sub_meter(steps=steps, seconds=seconds)

        return make_share

    def _record_key_result(self, check: KeyCheck, *, hard: bool) -> None:
        """Marks a key as finished if it has a verdict, or if the expensive searches (`hard`) were already tried."""
        if hard or check.verdict != UNKNOWN:
            self._mark_finished([check])

    def _mark_finished(self, checks: Sequence[KeyCheck]) -> None:
        newly_finished = [check for check in checks if id(check) not in self._finished_ids]
        self._finished_ids.update(map(id, newly_finished))
        self._finished_op_count += sum(len(check.operations) for check in newly_finished)
        if newly_finished and self._on_progress is not None:
            self._report_progress()

    def _report_progress(self) -> None:
        """Reports the finished objects, plus the fraction of the object that this process is checking."""
        assert self._on_progress is not None
        operations_done = self._finished_op_count
        if self._current is not None:
            meter, check = self._current
            if id(check) not in self._finished_ids:
                position, last_position = meter.furthest_progress
                operations_done += len(check.operations) * position // max(1, last_position)
        last = self._last_progress
        operations_done = max(operations_done, last.operations_done)
        self._last_progress = Progress(len(self._finished_ids), last.keys, operations_done, last.operations)
        self._on_progress(self._last_progress)

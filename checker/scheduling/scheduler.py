"""Decides in which order the keys of a history are checked, and reports progress.

It also divides the budget of time and search steps among the keys. The same rules apply whether a key is checked in
this process or in a worker. `key_check.py` checks a single key.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Sequence
from typing import NamedTuple

from ..budget import BudgetMeter
from ..models.base import Model
from ..verdict import INVALID, UNKNOWN
from . import key_check, worker_pool
from .batches import check_small_keys_in_batches
from .key_check import KeyCheck
from .machine_limits import count_available_cores

# Reading the cgroups takes longer than a small check, and one explanation makes hundreds of those.
_count_cores_once = functools.cache(count_available_cores)


class Progress(NamedTuple):
    """The progress of a check: how many keys and operations are done, and how many there are in total.

    `operations_done` includes an estimate for the key that is being searched, and never decreases.
    """

    keys_done: int
    keys: int
    operations_done: int
    operations: int


class KeyScheduler:
    """Checks all keys in two passes: the fast algorithms first, then a full search for keys without a verdict."""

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
        self._worker_count = _count_cores_once() if workers is None else workers
        self._finished_ids: set[int] = set()  # the id() of each `KeyCheck` that needs no further attempt
        self._finished_op_count = 0
        self._last_progress = Progress(0, len(checks), 0, sum(len(check.operations) for check in checks))
        self._current: tuple[BudgetMeter, KeyCheck] | None = None  # the check that is running in this process
        if on_progress is not None:
            meter.on_progress = self._report_progress

    def run(self) -> None:
        """Checks all keys, and stores each key's result in its `KeyCheck`."""
        for valid_checks in check_small_keys_in_batches(self._model, self._checks, self._meter):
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
            # No time is left, so skip the full search. It would give up at once. It would also overwrite the more
            # useful message in which the fast algorithms explained why they reached no verdict.
            return
        self._check_each_object_once(self._undecided_checks(), hard=True)

    def _check_each_object_once(self, checks: Sequence[KeyCheck], *, hard: bool) -> None:
        """Checks each key once.

        The first keys are checked in this process. After `IN_PROCESS_SECONDS`, the remaining keys go to worker
        processes, if workers can be used.
        """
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
            # Each worker gets only a share of the memory budget, and this process all of it.
            retries = [check for check in remaining if check.verdict == UNKNOWN and check.result.out_of_memory]
            self._check_in_process(retries, self._divide_budget(len(retries)), hard=hard, until_seconds=math.inf)

    def _check_in_process(
        self, checks: Sequence[KeyCheck], make_share: Callable[[int], BudgetMeter], *, hard: bool, until_seconds: float
    ) -> Sequence[KeyCheck]:
        """Checks keys one by one in this process, and returns the keys that it leaves to worker processes.

        It stops early if `until_seconds` have elapsed, several keys remain, and workers can be started.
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
            check.record_result(key_check.check_key(self._model, check.operations, share, hard=hard))
            self._current = None
            self._record_key_result(check, hard=hard)
        return ()

    def _divide_budget(self, check_count: int) -> Callable[[int], BudgetMeter]:
        """Returns a function that computes one key's share of the budget from the number of unfinished keys.

        Search steps are divided equally among the keys, in advance. Time is divided anew whenever a key's check starts.
        For example, with 60 s left, 6 unfinished keys and 2 workers, each worker has 3 keys to check, so the key gets
        20 s.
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
        """Marks a key as finished if it has a verdict, or if this was the last attempt (`hard` is true)."""
        if hard or check.verdict != UNKNOWN:
            self._mark_finished([check])

    def _mark_finished(self, checks: Sequence[KeyCheck]) -> None:
        newly_finished = [check for check in checks if id(check) not in self._finished_ids]
        self._finished_ids.update(map(id, newly_finished))
        self._finished_op_count += sum(len(check.operations) for check in newly_finished)
        if newly_finished and self._on_progress is not None:
            self._report_progress()

    def _report_progress(self) -> None:
        """Reports how many keys and operations are done. Partial progress on the current key counts too."""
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

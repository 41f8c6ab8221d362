"""Makes the runs that a search for a failure asks for, as many at a time as the machine allows.

A free core gets its commit at once, and does not wait for the other runs. Commits are built in this process, so that
a long build counts neither towards a run's time limit nor as its use of the cores.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from statistics import median

from splitbrain.harness.campaigns.bisection.failure_search import FailureSearch
from splitbrain.harness.campaigns.bisection.recipes import Recipe
from splitbrain.harness.campaigns.executors.local_process_pool import LocalProcessPool, WorkerPool
from splitbrain.harness.campaigns.jobs import Job, JobResult, make_result_for_unstarted_run
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.signals import defer_interrupts

RECENT_JOBS = 5


class _BatchResult(JobResult, frozen=True):
    runs: tuple[RunResult, ...] = ()


def run_batch_job(recipe: Recipe, job: Job) -> JobResult:
    """A job's cell is the index of its commit, and its number that of its first run."""
    try:
        runs = recipe.run_batch(job.plan, job.number)
    except (ClusterError, UsageError) as error:
        runs = [make_result_for_unstarted_run(job.plan, str(error))]
    return _BatchResult(job.cell, job.number, runs[0], [], runs=tuple(runs))


def make_local_pool(recipe: Recipe, max_jobs: int) -> WorkerPool:
    """With `max_jobs` 0, the first run's use of the machine decides."""
    return LocalProcessPool(job_runner=partial(run_batch_job, recipe), max_jobs=max_jobs)


class FailureRunner:
    def __init__(self, search: FailureSearch, recipe: Recipe, pool: WorkerPool, progress: ProgressReporter) -> None:
        self._search = search
        self._recipe = recipe
        self._pool = pool
        self._progress = progress
        self._built: set[int] = set()
        self._pending: dict[int, tuple[int, float]] = {}  # by the job's number: its commit, and when it began
        self._job_seconds: list[float] = []

    def run_search(self, has_time_for: Callable[[float], bool] = lambda _seconds: True) -> None:
        """Returns when the search or its time has ended. At Ctrl-C, raises `KeyboardInterrupt` once no run is left."""
        try:
            while not self._search.is_finished:
                has_time = has_time_for(median(self._job_seconds[-RECENT_JOBS:] or [0.0]))
                if has_time and self._pool.has_capacity_for(Job(0, 0, self._recipe.plan, ())):
                    self._start_batch()
                elif self._pending:
                    self._collect_batches()
                else:
                    return
        finally:
            with defer_interrupts():
                self._pool.interrupt_jobs()
                while self._pool.count_active_jobs():
                    self._pool.poll_results()

    def _start_batch(self) -> None:
        search, recipe = self._search, self._recipe
        index = search.choose_commit([index for index, _ in self._pending.values()])
        commit = search.commits[index].commit
        if index not in self._built:
            try:
                recipe.build_commit(commit, self._progress)
            except (ClusterError, UsageError) as error:
                search.skip_commit(index, str(error))
                self._progress.print_message(search.describe_step(index, ""))
                return
            self._built.add(index)
        plan = recipe.make_plan(commit)
        number = search.run_count + 1
        seeds = tuple(range(number, number + recipe.batch_size))
        with defer_interrupts():
            search.run_count += len(seeds)
            self._pending[number] = index, time.monotonic()
            self._pool.submit_job(Job(index, number, plan, seeds))

    def _collect_batches(self) -> None:
        with defer_interrupts():
            for result in self._pool.poll_results():
                index, started = self._pending.pop(result.number)
                self._job_seconds.append(time.monotonic() - started)
                # The pool makes the result of a job that has died.
                runs = result.runs if isinstance(result, _BatchResult) else (result.record,)
                if any(run.is_interrupted for run in runs):
                    raise KeyboardInterrupt  # A run that was cut short proves nothing.
                shown = self._search.record_runs(index, runs)
                self._recipe.learn(runs, self._search.target)
                self._progress.print_message(self._search.describe_step(index, shown))

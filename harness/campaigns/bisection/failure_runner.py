"""Makes the runs that a search for a failure asks for, as many at a time as the machine allows.

A free core gets its commit at once, and does not wait for the other runs. Commits are built in this process, so that
a long build counts neither towards a run's time limit nor as its use of the cores.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from statistics import median
from typing import NamedTuple

from splitbrain.harness.adapters.catalog import CodeUnderTest
from splitbrain.harness.adapters.preparation.git.build_cache import MIN_KEPT_REVISIONS
from splitbrain.harness.adapters.preparation.git_builds import FullDiskError
from splitbrain.harness.campaigns.bisection.failure_search import FailureSearch, Step
from splitbrain.harness.campaigns.bisection.reproducers import ObservedRun, Reproducer
from splitbrain.harness.campaigns.executors.local_process_pool import LocalProcessPool, WorkerPool
from splitbrain.harness.campaigns.jobs import Job, JobResult, make_result_for_unstarted_run
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.signals import defer_interrupts

RECENT_JOBS = 5


class _BatchResult(JobResult, frozen=True):
    runs: tuple[ObservedRun, ...] = ()


class _Batch(NamedTuple):
    step: Step
    commit: str
    is_reused: bool
    started: float


def run_batch_job(reproducers: Sequence[Reproducer], job: Job) -> JobResult:
    """A job's cell is the index of its reproducer, and its number that of its first run."""
    reproducer = reproducers[job.cell]
    try:
        runs = reproducer.run_batch(job.plan, job.number)
    except (ClusterError, UsageError) as error:
        runs = [reproducer.observe(make_result_for_unstarted_run(job.plan, str(error)))]
    return _BatchResult(job.cell, job.number, runs[0].result, [], runs=tuple(runs))


def make_local_pool(reproducers: Sequence[Reproducer], max_jobs: int) -> WorkerPool:
    """With `max_jobs` 0, the first run's use of the machine decides."""
    return LocalProcessPool(job_runner=partial(run_batch_job, reproducers), max_jobs=max_jobs)


class FailureRunner:
    def __init__(self, search: FailureSearch, pool: WorkerPool, progress: ProgressReporter) -> None:
        self._search = search
        self._pool = pool
        self._progress = progress
        self._builds: dict[tuple[str, str], CodeUnderTest] = {}  # by commit and reproducer
        self._build_seconds: dict[str, float] = {}  # by commit
        self._pending: dict[int, _Batch] = {}  # by the job's number
        self._job_seconds: list[float] = []

    def run_search(self, has_time_for: Callable[[float], bool] = lambda _seconds: True) -> None:
        """Returns when the search or its time has ended. At Ctrl-C, raises `KeyboardInterrupt` once no run is left."""
        try:
            while not self._search.is_finished:
                if has_time_for(median(self._job_seconds[-RECENT_JOBS:] or [0.0])) and self._start_batch():
                    continue
                if not self._pending:
                    return
                self._collect_batches()
        finally:
            with defer_interrupts():
                self._pool.interrupt_jobs()
                while self._pool.count_active_jobs():
                    self._pool.poll_results()
                self._pending.clear()

    def _start_batch(self) -> bool:
        """Returns False if it must wait for a run to end."""
        search, pending = self._search, [self._locate_step(batch) for batch in self._pending.values()]
        if not any(self._pool.has_capacity_for(Job(0, 0, each.plan, ())) for each in search.reproducers):
            return False
        step = search.choose_step(pending)
        reproducer, commit = step.reproducer, search.choose_revision(step.commit_index)
        number = search.run_count + 1
        plan = reproducer.make_plan(commit, is_cut=step.is_cut)
        job = Job(
            search.reproducers.index(reproducer), number, plan, tuple(range(number, number + reproducer.batch_size))
        )
        clean = step.needs_clean_build
        if self._must_wait(step, commit, clean=clean) or not self._pool.has_capacity_for(job):
            return False
        try:
            code = self._build_commit(commit, reproducer, clean=clean)
        except FullDiskError:
            raise
        except (ClusterError, UsageError) as error:
            search.skip_commit(step.commit_index, str(error))
            self._progress.print_message(search.describe_step(step.commit_index, ""))
            return True
        with defer_interrupts():
            search.record_build(commit, code.outputs_digest)
            search.run_count += len(job.seeds)
            self._pending[number] = _Batch(step, commit, code.is_reused, time.monotonic())
            self._pool.submit_job(job)
        return True

    def _locate_step(self, batch: _Batch) -> Step:
        """Twins may have left or joined the range since the batch began."""
        return batch.step._replace(commit_index=self._search.find_index(batch.commit))

    def _must_wait(self, step: Step, commit: str, *, clean: bool) -> bool:
        """A clean build replaces the reused one. A long build waits for all runs, which may make it needless."""
        batches = self._pending.values()
        if clean and any(each.is_reused and each.commit == commit for each in batches):
            return True
        is_long = max(self._build_seconds.values(), default=0.0) > step.reproducer.run_seconds
        return bool(batches) and is_long and commit not in self._build_seconds

    def _build_commit(self, commit: str, reproducer: Reproducer, *, clean: bool) -> CodeUnderTest:
        """Only the latest builds are sure to be in the cache still."""
        key = commit, reproducer.name
        code = self._builds.pop(key, None)
        if code is None or (clean and code.is_reused):
            started = time.monotonic()
            code = reproducer.build_commit(commit, self._progress, clean=clean)
            self._build_seconds.setdefault(commit, time.monotonic() - started)
        self._builds = dict([*self._builds.items(), (key, code)][-MIN_KEPT_REVISIONS:])
        return code

    def _collect_batches(self) -> None:
        search = self._search
        with defer_interrupts():
            for result in self._pool.poll_results():
                batch = self._pending.pop(result.number)
                step = self._locate_step(batch)
                self._job_seconds.append(time.monotonic() - batch.started)
                # The pool makes the result of a job that has died.
                runs = result.runs if isinstance(result, _BatchResult) else (step.reproducer.observe(result.record),)
                if any(run.result.is_interrupted for run in runs):
                    raise KeyboardInterrupt  # A run that was cut short proves nothing.
                if batch.is_reused and search.state.needs_clean_builds:
                    continue
                shown = search.record_runs(step, runs, is_reused=batch.is_reused)
                self._progress.print_message(search.describe_step(search.find_index(batch.commit), shown))

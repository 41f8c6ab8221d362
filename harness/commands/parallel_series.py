"""Makes the runs and experiments of a `SeedSeries` at the same time, as jobs of a campaign's pool: `run --jobs`.

Runs start one at a time until one has reached its load. By then the store's build and the adapter check are cached.
Only Ctrl-C interrupts a run, because its violation may show only in its final reads or in its check.
"""

from __future__ import annotations

import math
import time
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe
from typing import NamedTuple

from splitbrain.checker.scheduling.machine_limits import describe_machine_limits, measure_cpu_quota
from splitbrain.harness.campaigns.executors.local_process_pool import LocalProcessPool, make_failed_job_result
from splitbrain.harness.campaigns.jobs import Job, JobResult
from splitbrain.harness.campaigns.recovery import recover_killed_run
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.budget import MIN_CORES_PER_JOB
from splitbrain.harness.commands.seed_series import SeedSeries
from splitbrain.harness.config.plan import make_plan
from splitbrain.harness.diagnosis.findings import format_outcome_counts
from splitbrain.harness.failures.experiment import EXPECTED_ERRORS, MAX_EXPERIMENT_SECONDS
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import ProgressReporter, make_progress_reporter
from splitbrain.harness.util.signals import defer_interrupts
from splitbrain.harness.util.text import format_count


class _LoadBegun:
    """A job sends this, its messages, and the error that ends it."""


class _PipedProgress(ProgressReporter):
    """Leaves the printing to the parent, so that no message lands inside a verdict or the progress bar."""

    def __init__(self, sender: Connection) -> None:
        self._sender = sender
        self._has_load_begun = False

    def print_message(self, message: str) -> None:
        self._sender.send(message)

    def update_progress(self, _elapsed_seconds: float, _total_seconds: float, _status: str) -> None:
        if not self._has_load_begun:
            self._has_load_begun = True
            self._sender.send(_LoadBegun())


class _ActiveJob(NamedTuple):
    job: Job
    receiver: Connection
    sender: Connection
    start_seconds: float
    experiment_seconds: float | None  # None for a run


class ParallelSeries:
    """A job's number is its seed. An experiment takes over the number and the place of its run."""

    def __init__(self, series: SeedSeries) -> None:
        self._series = series
        self._pool = LocalProcessPool(math.inf, job_runner=self._run_job, keep_interrupted=True)
        self._progress = make_progress_reporter(threaded=False)  # This process forks.
        self._waiting_seeds = series.seeds
        self._active: dict[int, _ActiveJob] = {}
        self._started_at = time.time()
        self._max_jobs = 1
        self._is_interrupted = False
        self._error: Exception | None = None

    def run_seeds(self) -> None:
        """Raises a job's error once the other jobs have ended."""
        if self._series.jobs * MIN_CORES_PER_JOB > measure_cpu_quota():
            self._progress.print_message(
                f"--jobs {self._series.jobs} may overload {describe_machine_limits()}, and make a store seem stuck"
            )
        while True:
            try:
                with defer_interrupts():
                    self._start_runs()
                    if not self._active:
                        break
                    self._collect_jobs()
            except KeyboardInterrupt:
                self._is_interrupted = True
                self._pool.interrupt_jobs()
        if self._error:
            raise self._error
        if self._is_interrupted and not any(result.is_interrupted for result in self._series.runs.results):
            raise KeyboardInterrupt

    def _can_start_run(self) -> bool:
        if self._is_interrupted or self._error or not self._waiting_seeds:
            return False
        return self._waiting_seeds == self._series.seeds or self._series.can_start_run()

    def _start_runs(self) -> None:
        while len(self._active) < self._max_jobs and self._can_start_run():
            seed, self._waiting_seeds = self._waiting_seeds[0], self._waiting_seeds[1:]
            self._submit(Job(0, seed, make_plan(self._series.make_spec(seed)), (seed,)))

    def _submit(self, job: Job, experiment_seconds: float | None = None) -> None:
        try:
            receiver, sender = Pipe(duplex=False)
            start_seconds = self._series.runs.elapsed_seconds
            self._active[job.number] = _ActiveJob(job, receiver, sender, start_seconds, experiment_seconds)
            with sender:
                self._pool.submit_job(job)
        except OSError as error:
            self._active.pop(job.number, None)
            self._error = ClusterError(f"another run cannot be started: {error.strerror}; lower --jobs")

    def _run_job(self, job: Job) -> JobResult:
        """Runs in the forked process."""
        active = self._active[job.number]
        progress = _PipedProgress(active.sender)
        if active.experiment_seconds is not None:
            result = self._series.runs.results[-1]
            self._series.find_cause(result, active.experiment_seconds, progress)
            return JobResult(job.cell, job.number, result, [])
        try:
            return JobResult(job.cell, job.number, self._series.perform_run(job.plan, progress), [])
        except EXPECTED_ERRORS as error:
            active.sender.send(error)
            return make_failed_job_result(job, str(error))

    def _collect_jobs(self) -> None:
        self._update_progress()
        finished = self._pool.poll_results()
        if finished:
            self._progress.stop()
        for seed, active in self._active.items():
            self._receive(seed, active.receiver)
        for each in finished:
            active = self._active.pop(each.number)
            active.receiver.close()
            seconds = self._series.runs.elapsed_seconds - active.start_seconds
            if active.experiment_seconds is None:
                try:
                    self._add_run(active.job, each.record, seconds)
                except Exception as error:  # noqa: BLE001 - raised later: the exit would wait for uncollected jobs
                    self._error = self._error or error
                continue
            self._series.experiment_seconds += seconds - active.experiment_seconds
            if each.record.outcome == Outcome.INFRASTRUCTURE:
                self._progress.print_message(f"the experiment could not go on: {each.record.headline}")

    def _receive(self, seed: int, receiver: Connection) -> None:
        with suppress(EOFError, OSError):
            while receiver.poll():
                match receiver.recv():
                    case _LoadBegun():
                        self._max_jobs = self._series.jobs
                    case Exception() as error:
                        self._error = self._error or error
                    case message:
                        self._progress.print_message(f"seed {seed}: {message.removeprefix(f'seed {seed}, ')}")

    def _add_run(self, job: Job, result: RunResult, seconds: float) -> None:
        series = self._series
        self._is_interrupted |= result.is_interrupted
        if not result.run:
            result = recover_killed_run(job.plan, self._started_at, self._progress) or result
        is_ending = self._is_interrupted or self._error is not None
        if is_ending and not result.run:
            return
        self._progress.print_message(f"seed {result.seed}: {result.outcome}, as run {len(series.runs.results) + 1}")
        series.add_result(result, seconds - job.plan.seconds)
        if not is_ending and (budget_seconds := series.plan_experiment()) is not None:
            budget_seconds = min(max(0, budget_seconds), MAX_EXPERIMENT_SECONDS)
            series.experiment_seconds += budget_seconds  # reserved, until the experiment ends
            self._submit(job, budget_seconds)

    def _update_progress(self) -> None:
        series, runs = self._series, self._series.runs
        status = f"{format_count(len(self._active), 'job')} under way"
        if not self._can_start_run():
            status += ", and no more to start"
        if runs.results:
            status = f"{format_outcome_counts(result.outcome for result in runs.results)}; {status}"
        total_seconds = min(runs.budget_seconds, series.estimate_seconds_of_all_seeds() / series.jobs)
        elapsed_seconds = runs.elapsed_seconds
        self._progress.update_progress(elapsed_seconds, max(elapsed_seconds, total_seconds), status)

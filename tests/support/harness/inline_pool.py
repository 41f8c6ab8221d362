"""A worker pool for tests of campaigns, which runs each job immediately in the test's own process."""

from __future__ import annotations

from splitbrain.harness.campaigns.executors.local_process_pool import JobRunner, WorkerPool
from splitbrain.harness.campaigns.jobs import Job, JobResult, run_job


class InlinePool(WorkerPool):
    def __init__(self, job_runner: JobRunner = run_job) -> None:
        self._job_runner = job_runner
        self._results: list[JobResult] = []

    def has_capacity_for(self, _job: Job) -> bool:
        return not self._results

    def submit_job(self, job: Job) -> None:
        self._results.append(self._job_runner(job))

    def poll_results(self) -> list[JobResult]:
        results, self._results = self._results, []
        return results

    def count_active_jobs(self) -> int:
        return len(self._results)

    def interrupt_jobs(self) -> None:
        """Does nothing, because every job has finished by the time that `submit_job` returns."""

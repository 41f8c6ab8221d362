"""A crew for tests whose runs take no time: it does each errand at once, in this process."""

from __future__ import annotations

from splitbrain.harness.campaigns.executors.local import JobRunner, WorkerPool
from splitbrain.harness.campaigns.jobs import Job, JobResult, run_job


class InlinePool(WorkerPool):
    def __init__(self, work: JobRunner = run_job) -> None:
        self._work = work
        self._done: list[JobResult] = []

    def has_capacity_for(self, _errand: Job) -> bool:
        return not self._done

    def submit_job(self, errand: Job) -> None:
        self._done.append(self._work(errand))

    def poll_results(self) -> list[JobResult]:
        done, self._done = self._done, []
        return done

    def count_active_jobs(self) -> int:
        return len(self._done)

    def interrupt_jobs(self) -> None:
        """Nothing is under way."""

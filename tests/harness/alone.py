"""A crew for tests whose runs take no time: it does each errand at once, in this process."""

from __future__ import annotations

from splitbrain.harness.campaigns.executors.local import Work, WorkerPool
from splitbrain.harness.campaigns.jobs import Job, JobResult, carry_out


class Alone(WorkerPool):
    def __init__(self, work: Work = carry_out) -> None:
        self._work = work
        self._done: list[JobResult] = []

    def has_room(self, _errand: Job) -> bool:
        return not self._done

    def begin(self, errand: Job) -> None:
        self._done.append(self._work(errand))

    def ended(self) -> list[JobResult]:
        done, self._done = self._done, []
        return done

    def busy(self) -> int:
        return len(self._done)

    def interrupt(self) -> None:
        """Nothing is under way."""

"""Searches 31 numbered commits for a failure, with scripted runs. Commit 0 is the good end."""

from __future__ import annotations

from collections.abc import Callable, Container
from random import Random

from benchmarks.bisected_nights import QueuePool
from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState
from splitbrain.harness.campaigns.bisection.failure_runner import FailureRunner
from splitbrain.harness.campaigns.bisection.failure_search import FailureSearch, FailureSearchSpec, Step
from splitbrain.harness.campaigns.bisection.record import CommitEvidence
from splitbrain.harness.campaigns.bisection.reproducers import Reproducer
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from tests.support.harness.scripted_bisection import LOST, ScriptedReproducer, make_run


def script(run_commit: Callable[[int], RunResult], **fields: object) -> ScriptedReproducer:
    return ScriptedReproducer(lambda commit: run_commit(int(commit)), **fields)


def make_search(*reproducers: Reproducer, target: BisectedFailure | None = None, **spec: object) -> FailureSearch:
    commits = [CommitEvidence(str(index), f"Change {index}") for index in range(31)]
    target = target or BisectedFailure(Failure(LOST))
    return FailureSearch(commits, target, reproducers or [script(fail_from(0))], FailureSearchSpec(**spec))


def finish(search: FailureSearch, parallel: int = 1, progress: ProgressReporter | None = None) -> FailureSearch:
    runner = FailureRunner(search, QueuePool(search.reproducers, parallel), progress or SilentProgress())
    runner.run_search(lambda _: search.run_count < 20_000)
    return search


def bisect(
    run_commit: Callable[[int], RunResult],
    broken: Container[str] = (),
    parallel: int = 1,
    progress: ProgressReporter | None = None,
    batch_size: int = 1,
    **spec: object,
) -> FailureSearch:
    return finish(make_search(script(run_commit, broken=broken, batch_size=batch_size), **spec), parallel, progress)


def record(search: FailureSearch, index: int, *runs: RunResult) -> str:
    reproducer = search.reproducers[0]
    return search.record_runs(Step(index, reproducer), [reproducer.observe(run) for run in runs])


def fail_at_random(rng: Random, rate_of: Callable[[int], float]) -> Callable[[int], RunResult]:
    return lambda index: make_run(LOST) if rng.random() < rate_of(index) else make_run()


def fail_from(first_bad: int) -> Callable[[int], RunResult]:
    return lambda index: make_run(LOST) if index >= first_bad else make_run()


def list_suspects(search: FailureSearch) -> list[int]:
    conclusion = search.conclude()
    assert conclusion.state == BisectionState.FOUND
    return [int(suspect.commit) for suspect in conclusion.suspects]

"""Simulates many seeds on all cores, until the first violation or the end of a time budget.

Results are processed in the order of their seeds, so the outcome does not depend on which core finishes first. If
several seeds fail, the smallest one is reported.
"""

from __future__ import annotations

import time
import traceback
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import Future, wait
from concurrent.futures.process import BrokenProcessPool
from itertools import islice
from multiprocessing import active_children
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.checker.scheduling.machine_limits import count_available_cores
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.rerun_command import format_run_command
from splitbrain.harness.diagnosis.findings import INTERRUPTED_MESSAGE, Finding, format_outcome_counts
from splitbrain.harness.diagnosis.signatures import select_failures
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.failures.simulation_process_pool import create_worker_pool
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.classification import Tolerance, classify_run, decide_unmarked_outcome
from splitbrain.harness.runner.run_result import RunResult, make_run_result, make_run_result_from_analysis
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.text import format_count

# The target duration of one batch of seeds in a worker process. A batch never exceeds `MAX_CHUNK_SEEDS` seeds.
TARGET_CHUNK_SECONDS = 1.0
MAX_CHUNK_SEEDS = 64
# The number of batches of seeds to keep queued per worker process. Results are collected in order, so with a shorter
# queue, one slow batch would leave the other workers idle.
QUEUED_CHUNKS_PER_PROCESS = 4
MAX_REASONS_PER_RUN = 6
PROGRESS_INTERVAL_SECONDS = 0.5

ChunkResult = tuple[list[RunResult], Coverage]


class SeedSearchResult(msgspec.Struct):
    """The result of simulating many seeds. `runs` is sorted by seed, and ends at the first violation.

    These runs have written no results folders.
    """

    runs: list[RunResult]
    coverage: Coverage
    wall_seconds: float = 0.0
    interrupted: bool = False
    infrastructure_error: str | None = None
    requested_seeds: int = 0

    @property
    def violation(self) -> RunResult | None:
        return next((record for record in self.runs if record.outcome == Outcome.VIOLATION), None)

    @property
    def outcome(self) -> Outcome:
        """Returns the outcome of the whole search. A violation takes priority over an error or an interrupt."""
        if self.violation is None:
            if self.infrastructure_error:
                return Outcome.INFRASTRUCTURE
            if self.interrupted:
                return Outcome.INCONCLUSIVE
        return decide_unmarked_outcome(self.runs, Tolerance.IDLE)

    @property
    def failed_run(self) -> RunResult | None:
        return find_failed_run(self.runs)

    def find_unexplained_seeds(self) -> dict[str, int]:
        """Returns the first seed with each signature of an unexplained failure."""
        seeds: dict[str, int] = {}
        for record in self.runs:
            for signature, finding in select_failures(record.findings).items():
                if finding.is_unexplained:
                    seeds.setdefault(signature, record.seed)
        return seeds

    @property
    def simulated_seconds(self) -> float:
        return sum(record.simulated_seconds or 0.0 for record in self.runs)

    def add_chunk_result(self, runs: list[RunResult], coverage: Coverage) -> None:
        self.runs += runs
        self.coverage.merge(coverage)

    @property
    def summary(self) -> str:
        """Returns one line with the number of seeds, their outcomes, and the speed of the simulation."""
        tally = format_outcome_counts(record.outcome for record in self.runs)
        speed = self.simulated_seconds / self.wall_seconds if self.wall_seconds else 0.0
        summary = (
            f"{format_count(len(self.runs), 'seed')} in {self.wall_seconds:.1f} s ({tally}):"
            f" {format_count(round(self.simulated_seconds), 'simulated second')}, {speed:.0f} per second"
        )
        if self.interrupted:
            summary += f"; {INTERRUPTED_MESSAGE}"
        if self.infrastructure_error:
            summary += f"; {self.infrastructure_error}"
        return summary


def find_failed_run(results: Iterable[RunResult]) -> RunResult | None:
    """Returns the first run with a violation, or else the first with an unexplained failure."""
    failed = (result for result in results if classify_run(result).has_failure)
    return min(failed, key=lambda result: result.outcome != Outcome.VIOLATION, default=None)


def keep_violation_if_rerun_passed(original: RunResult, rerun: RunResult) -> RunResult:
    """Returns the result to report after a failing seed has been run again to write its results folder.

    The simulator is deterministic, so the rerun should fail too, and its result is returned. If it did not fail, the
    original violation is reported anyway, together with a message about this internal error.
    """
    if rerun.outcome == Outcome.VIOLATION or original.outcome != Outcome.VIOLATION:
        return rerun
    message = (
        f"the search found: {original.reasons[0]}; repeated, the same seed was {rerun.outcome} ({rerun.reasons[0]}):"
        " the same seed must give the same run, so this is also an internal error"
    )
    return replace(
        rerun,
        outcome=Outcome.VIOLATION,
        reasons=[*original.reasons, message],
        failure=original.failure,
        findings=[*original.findings, Finding(Outcome.VIOLATION, Check.INFRASTRUCTURE_ERROR, evidence=message)],
    )


def simulate_seed(plan: Plan, coverage: Coverage | None = None) -> RunResult:
    """Simulates one seed without writing files. Records in `coverage` which rare Raft events occurred."""
    started = time.perf_counter()
    scenario = generate_scenario(plan)
    simulation = simulate(scenario, coverage=coverage)
    result = make_run_result_from_analysis(scenario, simulation.log, simulation.analysis, format_run_command(plan))
    unexplained = [finding for finding in result.findings[MAX_REASONS_PER_RUN:] if finding.is_unexplained]
    result.findings = [*result.findings[:MAX_REASONS_PER_RUN], *unexplained]
    result.reasons = result.reasons[:MAX_REASONS_PER_RUN]
    result.wall_seconds = round(time.perf_counter() - started, 4)
    return result


def _simulate_seed_catching_errors(plan: Plan, coverage: Coverage) -> RunResult:
    """Simulates one seed. An exception is reported as an infrastructure error, so that other seeds can continue."""
    try:
        return simulate_seed(plan, coverage)
    except Exception as error:  # noqa: BLE001 - every error is reported together with the seed that reproduces it
        frame = traceback.extract_tb(error.__traceback__)[-1]
        reason = f"{type(error).__name__}: {error} ({Path(frame.filename).name}, line {frame.lineno})"
        return make_run_result(plan, Outcome.INFRASTRUCTURE, [reason], format_run_command(plan))


def simulate_seeds(plan: Plan, seeds: Iterable[int], coverage: Coverage, *, stop_at_violation: bool) -> list[RunResult]:
    """Simulates the seeds one after the other, in this process."""
    results: list[RunResult] = []
    for seed in seeds:
        results.append(_simulate_seed_catching_errors(replace(plan, seed=seed), coverage))
        if stop_at_violation and results[-1].outcome == Outcome.VIOLATION:
            break
    return results


def _simulate_chunk(plan: Plan, seeds: list[int]) -> ChunkResult:
    coverage = Coverage()
    return simulate_seeds(plan, seeds, coverage, stop_at_violation=True), coverage


def search_for_failing_seed(
    plan: Plan, seeds: Sequence[int], budget_seconds: float | None, progress: ProgressReporter, processes: int = 0
) -> SeedSearchResult:
    """Simulates seeds until the first violation or the end of the budget. By default, it uses one process per core."""
    started = time.monotonic()
    search = SeedSearchResult([], Coverage(), requested_seeds=len(seeds))
    try:
        _simulate_chunks_in_parallel(
            search, plan, seeds, budget_seconds, processes or count_available_cores(), progress
        )
    except KeyboardInterrupt:
        search.interrupted = True
    except BrokenProcessPool:
        search.infrastructure_error = (
            "a worker process was killed, perhaps for lack of memory: the results of its last seeds are lost"
        )
    search.wall_seconds = time.monotonic() - started
    return search


def _simulate_chunks_in_parallel(
    search: SeedSearchResult,
    plan: Plan,
    seeds: Iterable[int],
    budget_seconds: float | None,
    processes: int,
    progress: ProgressReporter,
) -> None:
    """Simulates batches of seeds in worker processes, and adds the results to `search`.

    Results are added in seed order, so that the outcome does not depend on which worker finishes first.
    """
    started = time.monotonic()
    chunks = _split_seeds_into_chunks(seeds, search)
    pending: deque[Future[ChunkResult]] = deque()
    with create_worker_pool(processes) as pool:
        try:
            while search.violation is None:
                if budget_seconds is None or time.monotonic() - started < budget_seconds:
                    for chunk in islice(chunks, QUEUED_CHUNKS_PER_PROCESS * processes - len(pending)):
                        pending.append(pool.submit(_simulate_chunk, plan, chunk))
                else:
                    # The budget is spent, so the chunks that have not started yet are cancelled.
                    while pending and pending[-1].cancel():
                        pending.pop()
                if not pending:
                    break
                if wait([pending[0]], timeout=PROGRESS_INTERVAL_SECONDS).done:
                    search.add_chunk_result(*pending[0].result())
                    pending.popleft()
                _report_search_progress(progress, search, time.monotonic() - started, budget_seconds)
        except KeyboardInterrupt:
            # The workers are killed, because closing the pool would otherwise wait for their current chunks.
            for worker in active_children():
                worker.kill()
            raise
        finally:
            # The loop above collects batches of seeds strictly in order. If Ctrl-C or a worker's crash interrupts batch
            # 3, batches 4 and 5 may already have finished. Collect their results here, so that they are not lost.
            for future in pending:
                if search.violation is None and future.done() and not (future.cancelled() or future.exception()):
                    search.add_chunk_result(*future.result())
        # The search ends at the first violation, so the seeds that are still waiting need not be simulated.
        for future in pending:
            future.cancel()


def _split_seeds_into_chunks(seeds: Iterable[int], search: SeedSearchResult) -> Iterator[list[int]]:
    """Splits the seeds into batches that each take about `TARGET_CHUNK_SECONDS` to simulate.

    The batch size follows the speed measured so far. Until a seed has finished, each batch has one seed.
    """
    remaining_seeds = iter(seeds)
    while True:
        spent_seconds = sum(record.wall_seconds for record in search.runs)
        size = int(TARGET_CHUNK_SECONDS * len(search.runs) / spent_seconds) if spent_seconds else 1
        chunk = list(islice(remaining_seeds, max(1, min(size, MAX_CHUNK_SEEDS))))
        if not chunk:
            return
        yield chunk


def _report_search_progress(
    progress: ProgressReporter, search: SeedSearchResult, elapsed_seconds: float, budget_seconds: float | None
) -> None:
    counts = [
        format_count(len(search.runs), "seed"),
        format_count(round(search.simulated_seconds), "simulated second"),
        format_count(int(search.violation is not None), "violation"),
    ]
    total_seconds = elapsed_seconds * search.requested_seeds / max(1, len(search.runs))
    progress.update_progress(elapsed_seconds, min(total_seconds, budget_seconds or total_seconds), ", ".join(counts))

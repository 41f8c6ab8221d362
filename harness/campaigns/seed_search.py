"""Many seeds in the simulator, on all cores, until the first violation or the end of a budget.

The result depends on the seeds alone: they are handed out in order, and of several violations the one of the smallest
seed counts. A storm may wait for moments that never come, and a swarm may cut every node off. Such a run is inconclusive by itself; the
whole passes if most of its runs do.
"""

from __future__ import annotations

import os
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

from splitbrain.harness.analysis.findings import INTERRUPTED_MESSAGE, Finding, format_tally, worst_outcome
from splitbrain.harness.analysis.legacy import load_stored_findings
from splitbrain.harness.config.plan import Plan, format_run_command
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.failures.worker_pool import create_worker_pool
from splitbrain.harness.runner.run_result import RunResult, make_run_result, result_from_analysis
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.text import format_count

# What a worker process gets at once: so long, as far as is known, and so many seeds.
CHUNK_SECONDS, LARGEST_CHUNK = 1.0, 64
AHEAD = 4  # chunks for each worker process: it goes on while an earlier one takes longer
MOST_REASONS = 6

Tried = tuple[list[RunResult], Coverage]
"""What a chunk of seeds came to."""


class SeedSearchResult(msgspec.Struct):
    """What a hunt came to. `runs` are in the order of seeds, up to the first violation; none of them has a folder."""

    runs: list[RunResult]
    coverage: Coverage
    wall_seconds: float = 0.0
    interrupted: bool = False
    infrastructure_error: str = ""  # what of our own ended it early
    wanted: int = 0  # seeds

    @property
    def violation(self) -> RunResult | None:
        return next((record for record in self.runs if record.outcome == "violation"), None)

    @property
    def outcome(self) -> str:
        """That of all seeds. What ended the hunt early hides it, but never a violation."""
        if self.violation is None and (self.infrastructure_error or self.interrupted):
            return "infrastructure" if self.infrastructure_error else "inconclusive"
        return outcome_of([(record.outcome, is_idle(record)) for record in self.runs])

    @property
    def simulated_seconds(self) -> float:
        return sum(record.simulated_seconds or 0.0 for record in self.runs)

    def take(self, runs: list[RunResult], coverage: Coverage) -> None:
        """Adds what a chunk of seeds came to."""
        self.runs += runs
        self.coverage.merge(coverage)

    @property
    def summary(self) -> str:
        """The result in words."""
        tally = format_tally(record.outcome for record in self.runs)
        speed = self.simulated_seconds / self.wall_seconds if self.wall_seconds else 0.0
        return (
            f"{format_count(len(self.runs), 'seed')} in {self.wall_seconds:.1f} s ({tally}):"
            f" {format_count(round(self.simulated_seconds), 'simulated second')}, {speed:.0f} per second"
            + (f"; {INTERRUPTED_MESSAGE}" if self.interrupted else "")
            + (f"; {self.infrastructure_error}" if self.infrastructure_error else "")
        )


def outcome_of(seeds: Sequence[tuple[str, bool]]) -> str:
    """The worst outcome of many seeds, each with whether it is idle: those say nothing if most others proved something.

    A storm waits for moments that may not come, a swarm may cut everybody off: such a seed is inconclusive by itself.
    """
    proved = sum(outcome in {"pass", "violation"} for outcome, _ in seeds)
    return worst_outcome(outcome for outcome, idle in seeds if 2 * proved <= len(seeds) or not idle)


def is_idle(result: RunResult) -> bool:
    """Whether a seed was inconclusive for nothing but that too little came to pass in it."""
    return result.outcome == "inconclusive" and all(
        each.check == "requirement" for each in load_stored_findings(result)
    )


def reconcile_rerun(found: RunResult, again: RunResult) -> RunResult:
    """The run of a seed that failed in a hunt, made again with a folder: whatever that came to, what was found stands."""
    if again.outcome == "violation":
        return again
    sentence = (
        f"the search found: {found.reasons[0]}; repeated, the same seed was {again.outcome} ({again.reasons[0]}):"
        " the same seed must give the same run, so this is also an internal error"
    )
    return msgspec.structs.replace(
        again,
        outcome="violation",
        reasons=[*found.reasons, sentence],
        failure=found.failure,
        findings=[*found.findings, Finding("violation", "trouble", evidence=sentence)],
    )


def simulate_seed(plan: Plan, coverage: Coverage | None = None) -> RunResult:
    """Runs the plan of one seed in memory; `coverage` counts what it gets to see."""
    begun = time.perf_counter()
    scenario = generate_scenario(plan)
    done = simulate(scenario, coverage=coverage)
    result = result_from_analysis(scenario, done.log, done.judgement, format_run_command(plan))
    result.reasons, result.findings = result.reasons[:MOST_REASONS], result.findings[:MOST_REASONS]
    result.wall_seconds = round(time.perf_counter() - begun, 4)
    return result


def _tried(plan: Plan, coverage: Coverage) -> RunResult:
    """One seed; a mistake of our own costs that seed and no other."""
    try:
        return simulate_seed(plan, coverage)
    except Exception as error:  # noqa: BLE001 - whatever it is, it is told with the seed that shows it
        place = traceback.extract_tb(error.__traceback__)[-1]
        reason = f"{type(error).__name__}: {error} ({Path(place.filename).name}, line {place.lineno})"
        return make_run_result(plan, "infrastructure", [reason], format_run_command(plan))


def try_seeds(plan: Plan, seeds: Iterable[int], coverage: Coverage, *, stop_at_violation: bool) -> list[RunResult]:
    """Seeds in order, in this process."""
    tried: list[RunResult] = []
    for seed in seeds:
        tried.append(_tried(msgspec.structs.replace(plan, seed=seed), coverage))
        if stop_at_violation and tried[-1].outcome == "violation":
            break
    return tried


def _simulate_chunk(plan: Plan, seeds: list[int]) -> Tried:
    """What a worker process does."""
    coverage = Coverage()
    return try_seeds(plan, seeds, coverage, stop_at_violation=True), coverage


def search_seeds(
    plan: Plan, seeds: Sequence[int], budget: float | None, progress: ProgressReporter, processes: int = 0
) -> SeedSearchResult:
    """Tries seeds until the first violation, or until `budget` seconds of wall clock are over; `processes` 0: one a core."""
    begun = time.monotonic()
    found = SeedSearchResult([], Coverage(), wanted=len(seeds))
    try:
        _fill(found, plan, seeds, budget, processes or os.cpu_count() or 1, progress)
    except KeyboardInterrupt:
        found.interrupted = True
    except BrokenProcessPool:
        found.infrastructure_error = (
            "a worker process was killed, perhaps for lack of memory: the results of its last seeds are lost"
        )
    found.wall_seconds = time.monotonic() - begun
    return found


def _fill(
    found: SeedSearchResult,
    plan: Plan,
    seeds: Iterable[int],
    budget: float | None,
    processes: int,
    progress: ProgressReporter,
) -> None:
    """Hands out chunks of seeds and takes what they come to in the order of their seeds, whichever ends first.

    So what a hunt gets to see depends on its seeds alone, and not on what else was under way when one of them failed.
    """
    begun, chunks, under_way = time.monotonic(), _chunks(seeds, found), deque[Future[Tried]]()
    with create_worker_pool(processes) as pool:
        try:
            while found.violation is None:
                if budget is None or time.monotonic() - begun < budget:
                    for chunk in islice(chunks, AHEAD * processes - len(under_way)):
                        under_way.append(pool.submit(_simulate_chunk, plan, chunk))
                else:
                    while under_way and under_way[-1].cancel():  # what has not begun need not
                        under_way.pop()
                if not under_way:
                    break
                if wait([under_way[0]], timeout=0.5).done:
                    found.take(*under_way[0].result())
                    under_way.popleft()
                _report_search_progress(progress, found, time.monotonic() - begun, budget)
        except KeyboardInterrupt:
            for worker in active_children():  # the pool would wait for the seeds that they are at
                worker.kill()
            raise
        finally:
            for future in under_way:  # what has ended stands, also behind seeds that were lost
                if found.violation is None and future.done() and not (future.cancelled() or future.exception()):
                    found.take(*future.result())
        for future in under_way:  # that the first violation made needless
            future.cancel()


def _chunks(seeds: Iterable[int], found: SeedSearchResult) -> Iterator[list[int]]:
    """Few seeds at once while nothing is known of them or where each takes long: nobody waits for much more than a seed."""
    source = iter(seeds)
    while True:
        spent = sum(record.wall_seconds for record in found.runs)
        size = int(CHUNK_SECONDS * len(found.runs) / spent) if spent else 1
        chunk = list(islice(source, max(1, min(size, LARGEST_CHUNK))))
        if not chunk:
            return
        yield chunk


def _report_search_progress(
    progress: ProgressReporter, found: SeedSearchResult, seconds: float, budget: float | None
) -> None:
    seeds, simulated = (
        format_count(len(found.runs), "seed"),
        format_count(round(found.simulated_seconds), "simulated second"),
    )
    state = f"{seeds}, {simulated}, {format_count(int(found.violation is not None), 'violation')}"
    whole = seconds * found.wanted / max(1, len(found.runs))
    progress.update_progress(seconds, min(whole, budget or whole), state)

"""Minimizes a failing simulated scenario, so that it still fails in the same way and about as often.

A scenario's delays, disk timings, clocks and timeouts come from a random seed, which the code calls `salt`. With plain
delta debugging (Zeller and Hildebrandt, 2002), the result would fail with only one seed. So each smaller scenario is
simulated with many seeds, and is kept only if it fails at least as often as the original.

A smaller scenario need not fail with the original seed. Message delays are drawn afresh rather than replayed, so
removing a fault or an operation can shift the timing. Insisting on the original seed would therefore reject most
reductions.

Shrinking ends when nothing more can be removed on its own (the result is 1-minimal). If time runs out or the user
interrupts, the result is the smallest scenario so far.

Simulations run on all cores, but their results are used in a fixed order. So a complete shrink of the same scenario
always gives the same result.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from enum import StrEnum
from typing import NamedTuple, Self, TypeVar

import msgspec

from splitbrain.checker.scheduling.machine_limits import count_available_cores
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.driver.scenario import Scenario, build_replay_scenario, record_failure
from splitbrain.harness.failures.failure_summary import simulate_and_record_events, simulate_and_summarize_failure
from splitbrain.harness.failures.same_failure import find_expected_failure, has_headline, judge_findings
from splitbrain.harness.failures.scenario_validation import explain_unsurvivable_faults
from splitbrain.harness.failures.shrink import passes
from splitbrain.harness.failures.shrink.acceptance import AcceptanceRule
from splitbrain.harness.failures.shrink.metrics import (
    FailureRate,
    ScenarioSize,
    scenario_digest,
    scenario_size,
)
from splitbrain.harness.failures.shrink.passes import ScenarioEdit, prune_unused_scenario_data, replace_scenario_fields
from splitbrain.harness.failures.simulation_process_pool import create_worker_pool
from splitbrain.harness.faults.scheduling.triggers import drop_references_to_removed_faults
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.text import format_count

# The shrinker keeps a smaller scenario only if it fails at least as often as the original. The two are compared first
# on 12 random seeds, which rejects most scenarios cheaply. They are then compared on 36 seeds (including the first 12),
# so that a scenario is not accepted by luck.
#
# 12 seeds alone are too few. In one measurement, shrinking with 12 seeds lowered the failure rate from 25 % to 6 %.
# With 36 seeds, the rate stayed at 25 %.
SALT_COUNTS = (12, 36)
ACCEPTANCE_SALTS = range(1, max(SALT_COUNTS) + 1)
# These random seeds measure how often the final scenario fails. Shrinking never uses them, so the rate is unbiased.
HELD_OUT_SALTS = range(1001, 1051)
# A minimized scenario is simulated with many random seeds. It is reported as "fragile" if less than this fraction of
# those runs reproduce the failure.
FRAGILE_BELOW_SHARE = 0.25

# Each worker process gets this many scenarios queued in advance, so that it is never idle.
CANDIDATES_AHEAD_PER_WORKER = 4
# The number of simulations, each with a different random seed, that a worker process runs per task. One simulation
# takes only tens of milliseconds, which is too short to be worth a task of its own.
SALTS_PER_TASK = 3
PROGRESS_INTERVAL_SECONDS = 0.5

Item = TypeVar("Item")
Result = TypeVar("Result")


class ShrinkBudgetExceeded(Exception):
    """The time budget for shrinking has run out."""


class ShrinkEnd(StrEnum):
    """The reason why shrinking ended, as it appears in the output of `shrink --json`."""

    COMPLETED = ""
    BUDGET = "budget"
    INTERRUPT = "interrupt"


class ShrinkResult(msgspec.Struct):
    """Holds the smallest scenario that shrinking has found. The field names are the keys of `shrink --json`.

    Attributes:
        minimal: True if no further fault, operation, node or client can be removed without making the failure rarer.
        asked: How often the original scenario failed. Every smaller scenario had to fail at least as often.
        rate: How often the result fails, measured in separate runs after shrinking.
        candidates: The number of smaller scenarios that were tried.
        runs: The number of runs that were spent on trying them.
    """

    scenario: Scenario
    before: ScenarioSize
    after: ScenarioSize
    minimal: bool
    ended_by: ShrinkEnd
    asked: tuple[FailureRate, ...]
    rate: FailureRate = FailureRate(0, 0)
    candidates: int = 0
    runs: int = 0
    wall_seconds: float = 0.0

    @property
    def fragile(self) -> bool:
        return self.rate.share < FRAGILE_BELOW_SHARE


def reproduces_failure(scenario: Scenario, failure: Failure, timing_seed: int | None = None) -> bool:
    """Simulates the scenario once, and returns whether it is named after this failure.

    If `timing_seed` is given, it replaces the random seed that decides the scenario's timing.
    """
    if timing_seed is not None:
        scenario = replace_scenario_fields(scenario, salt=timing_seed)
    try:
        return has_headline(failure, simulate(scenario).analysis.findings)
    except Exception:  # noqa: BLE001 - A candidate may be impossible to run, for example if it never elects a leader.
        return False


def check_reproduction_per_timing_seed(scenario: Scenario, failure: Failure, timing_seeds: Sequence[int]) -> list[bool]:
    """Simulates the scenario once per timing seed, and returns whether each run reproduced `failure`."""
    return [reproduces_failure(scenario, failure, salt) for salt in timing_seeds]


def _simulate_with_all_salts(scenario: Scenario, failure: Failure) -> list[bool] | None:
    """Simulates the scenario with many random seeds, and returns for each seed whether the failure occurred.

    As a quick test, the seed that is stored in the scenario is tried first. If the failure does not occur with that
    seed, the function skips the other seeds and returns None.
    """
    if not reproduces_failure(scenario, failure):
        return None
    return check_reproduction_per_timing_seed(scenario, failure, ACCEPTANCE_SALTS)


def repair_or_reject_shrunk_scenario(scenario: Scenario) -> Scenario | None:
    """Prepares a reduced scenario for simulation by removing its references to deleted faults.

    Returns None if even a correct Raft implementation could fail in the reduced scenario. A failure would then no
    longer show a bug.
    """
    if explain_unsurvivable_faults(scenario):
        return None
    faults = drop_references_to_removed_faults(scenario.faults, scenario.plan.faults_end_ns)
    return replace_scenario_fields(scenario, faults=faults)


def shrink_simulated_run(
    scenario: Scenario, budget_seconds: float, progress: ProgressReporter, processes: int = 0
) -> ShrinkResult:
    """Shrinks a failing scenario as far as the time budget allows. Uses one process per core by default.

    Raises:
        UsageError: The scenario does not fail as recorded, or has faults that would break even a correct Raft.
        ClusterError: The scenario's build cannot be simulated.
    """
    if reason := explain_unsurvivable_faults(scenario):
        raise UsageError(f"Raft does not guarantee anything here: {reason}; so this failure shows no bug")
    start_time = time.monotonic()
    original = _repeat_recorded_failure(scenario)
    failure = Failure(original.signature)
    with _SimulationPool(start_time + budget_seconds, progress, processes or count_available_cores()) as pool:
        shrinker = _SimulatedShrinker(original, failure, pool)
        ended_by = ShrinkEnd.COMPLETED
        try:
            shrinker.run_all_passes()
        except ShrinkBudgetExceeded:
            ended_by = ShrinkEnd.BUDGET
        except KeyboardInterrupt:
            ended_by = ShrinkEnd.INTERRUPT
        last_run = simulate(shrinker.best)
        best = record_failure(shrinker.best, last_run.failure, last_run.analysis.findings)
        result = ShrinkResult(
            scenario=replace_scenario_fields(best, summary=simulate_and_summarize_failure(best)),
            before=scenario_size(original),
            after=scenario_size(shrinker.best),
            minimal=ended_by == ShrinkEnd.COMPLETED,
            ended_by=ended_by,
            asked=shrinker.required_rates,
            candidates=shrinker.candidate_count,
            runs=shrinker.run_count,
        )
        if ended_by != ShrinkEnd.INTERRUPT:
            try:
                result.rate = pool.measure_failure_rate(shrinker.best, failure, HELD_OUT_SALTS)
            except KeyboardInterrupt:
                result.ended_by = ShrinkEnd.INTERRUPT
                result.minimal = False
    result.wall_seconds = time.monotonic() - start_time
    return result


def _repeat_recorded_failure(scenario: Scenario) -> Scenario:
    """Returns the scenario with the operations and the failure that a simulation of it has now."""
    run = simulate(scenario)
    repeated = build_replay_scenario(scenario, run.log, run.failure, run.analysis.findings)
    if not judge_findings(find_expected_failure(scenario), run.analysis.findings).is_same_or_related:
        raise UsageError(
            f"when it was repeated, the run ended as {repeated.signature or run.outcome},"
            f" not as {scenario.signature or scenario.failure or 'a violation'}: was it recorded with another revision?"
        )
    return repeated


class _SimulationPool:
    """Runs simulations in worker processes, and enforces the time budget while the shrinker waits for results."""

    def __init__(self, deadline: float, progress: ProgressReporter, process_count: int) -> None:
        self.process_count = process_count
        self._start_time = time.monotonic()
        self._deadline = deadline
        self._progress = progress
        self._executor = create_worker_pool(process_count)
        self.submit = self._executor.submit

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._executor.shutdown(wait=True, cancel_futures=True)

    def await_result(self, future: Future[Result], status: str) -> Result:
        """Waits for a task, and shows `status` in the progress display meanwhile.

        Raises `ShrinkBudgetExceeded` if the time for shrinking runs out first.
        """
        while True:
            self._show_status(status)
            if time.monotonic() >= self._deadline:
                raise ShrinkBudgetExceeded
            if wait([future], timeout=PROGRESS_INTERVAL_SECONDS, return_when=FIRST_COMPLETED).done:
                return future.result()

    def measure_failure_rate(self, scenario: Scenario, failure: Failure, salts: Sequence[int]) -> FailureRate:
        """Counts how many simulations of the scenario reproduce the failure.

        `salts` holds one random seed for each simulation. The time limit for shrinking does not apply here.
        """
        futures = [self.submit(reproduces_failure, scenario, failure, salt) for salt in salts]
        failed = 0
        for finished, future in enumerate(futures):
            self._show_status(f"measuring how often the result fails: {finished} of {len(futures)} simulations done")
            failed += future.result()
        return FailureRate(failed, len(futures))

    def _show_status(self, status: str) -> None:
        self._progress.update_progress(time.monotonic() - self._start_time, self._deadline - self._start_time, status)


class _PendingCandidate(NamedTuple):
    position: int
    scenario: Scenario
    digest: bytes
    # This is the pending result of one simulation with the scenario's own random seed: True if the failure occurred. It
    # is None if the same scenario was tried before, and so needs no new simulation.
    own_salt_result: Future[bool] | None


class _SimulatedShrinker:
    """Shrinks a failing simulated scenario step by step, and remembers the smallest version that still fails."""

    def __init__(self, original: Scenario, failure: Failure, pool: _SimulationPool) -> None:
        self.best = original
        self.required_rates: tuple[FailureRate, ...] = ()
        self.candidate_count = 0
        self.run_count = 0
        self._failure = failure
        self._pool = pool
        self._must_keep_salt = True
        # Caches the result for each smaller scenario that was tried. The value is None if the scenario failed too
        # rarely, and otherwise a random seed that makes it fail.
        self._salt_by_candidate: dict[tuple[bool, bytes], int | None] = {}
        self._salt_order: Sequence[int] = ACCEPTANCE_SALTS

    # --- Passes ---

    def run_all_passes(self) -> None:
        """Shrinks the scenario repeatedly, until no further reduction works.

        A smaller scenario is kept only if it fails often enough across many random seeds. The first round takes a
        shortcut: it rejects a scenario at once if the original seed does not make it fail. That can reject useful
        scenarios, so later rounds do not take the shortcut.
        """
        status = "measuring how often it fails with other delays and disks"
        results = self._simulate_salts(self.best, ACCEPTANCE_SALTS, status)
        self.required_rates = tuple(FailureRate(sum(results[:count]), count) for count in SALT_COUNTS)
        # To accept a smaller scenario after as few simulations as possible, start with the random seeds that made the
        # original scenario fail. But keep the seeds 1 to 12 ahead of all others, because the two scenarios' failure
        # counts are first compared on exactly those seeds.
        self._salt_order = sorted(ACCEPTANCE_SALTS, key=lambda salt: (salt > SALT_COUNTS[0], not results[salt - 1]))
        self._accept_first_candidate([prune_unused_scenario_data(self.best)])
        self._run_removal_passes()
        self._must_keep_salt = False
        self._repeat_until_unchanged(self._run_removal_and_simplification_passes)

    def _run_removal_passes(self) -> None:
        """Shortens the run, and removes the faults, nodes, clients and operations that the failure does not need."""
        self._accept_candidates_repeatedly(passes.generate_shorter_scenarios)
        self._minimize_items(passes.sort_fault_types_by_frequency(self.best), passes.restrict_scenario_to_fault_types)
        self._minimize_items(self.best.faults, passes.restrict_scenario_to_faults)
        self._accept_candidates_repeatedly(passes.generate_scenarios_with_fewer_nodes)
        self._minimize_items(passes.list_workers_with_operations(self.best), passes.restrict_scenario_to_workers)
        self._accept_candidates_repeatedly(passes.generate_scenarios_with_merged_clients)
        self._minimize_items(passes.planned_operations(self.best), passes.restrict_scenario_to_operations)

    def _run_removal_and_simplification_passes(self) -> None:
        """Removes the parts of the scenario that are not needed to reproduce the failure, and simplifies the rest."""
        self._repeat_until_unchanged(self._run_removal_passes)
        self._apply_acceptable_edits(passes.propose_default_sim_parameters(self.best))
        self._apply_acceptable_edits(passes.propose_edits_to_simplify_faults(self.best))
        for edits in passes.propose_edits_to_shorten_faults(self.best):
            self._apply_acceptable_edits(edits)
        # Try to start each fault on an event, such as an election, instead of at a fixed time. That makes a failure
        # depend less on timing: in measurements, it reproduced in 27 % of the runs instead of 4 %.
        for fault in passes.select_faults_starting_at_fixed_time(self.best):
            events = simulate_and_record_events(self.best).trigger_events
            self._accept_most_reliable_candidate(passes.generate_scenarios_with_event_trigger(self.best, fault, events))
        self._apply_acceptable_edits(passes.propose_edits_to_reset_timeouts(self.best))
        for edits in passes.propose_rounding_of_times(self.best):
            self._apply_acceptable_edits(edits)

    # --- Search strategies ---

    def _repeat_until_unchanged(self, run_passes: Callable[[], None]) -> None:
        while True:
            digest_before = scenario_digest(self.best)
            run_passes()
            if scenario_digest(self.best) == digest_before:
                return

    def _minimize_items(self, items: Sequence[Item], keep_only: Callable[[Scenario, list[Item]], Scenario]) -> None:
        """Uses delta debugging to remove as many of `items` (faults, for example) from the scenario as possible.

        It tries to remove ever smaller chunks, starting at the end of the list. `keep_only(scenario, remaining)` must
        return the scenario with only the remaining items.
        """
        base = self.best
        remaining = list(items)
        chunk_size = max(1, len(items))
        while remaining:
            untried_end = len(remaining)
            has_removed = False
            while untried_end > 0:
                chunks = [(max(0, end - chunk_size), end) for end in range(untried_end, 0, -chunk_size)]
                candidates = (keep_only(base, remaining[:start] + remaining[end:]) for start, end in chunks)
                accepted_position = self._accept_first_candidate(candidates)
                if accepted_position is None:
                    break
                chunk_start, chunk_end = chunks[accepted_position]
                remaining = remaining[:chunk_start] + remaining[chunk_end:]
                untried_end = chunk_start
                has_removed = True
            if chunk_size == 1 and not has_removed:
                return
            chunk_size = max(1, chunk_size // 2)

    def _apply_acceptable_edits(self, edits: Sequence[ScenarioEdit]) -> None:
        """Applies as many of the simplifying edits as possible, as long as the scenario still fails often enough.

        It first tries all edits at once, and then smaller and smaller groups (delta debugging).
        """

        def apply_all_edits_except(scenario: Scenario, skipped_edits: list[ScenarioEdit]) -> Scenario:
            for edit in edits:
                if edit not in skipped_edits:
                    scenario = edit(scenario)
            return scenario

        self._minimize_items(edits, apply_all_edits_except)

    def _accept_candidates_repeatedly(self, generate_candidates: Callable[[Scenario], Iterable[Scenario]]) -> None:
        """Keeps replacing the best scenario with a smaller one, until no smaller one fails often enough."""
        while self._accept_first_candidate(generate_candidates(self.best)) is not None:
            pass

    def _accept_most_reliable_candidate(self, candidates: Iterable[Scenario]) -> None:
        """Among the given scenarios, picks the one that fails most often, and continues shrinking from there.

        Scenarios that fail too rarely are never picked. In a tie, the first scenario wins.
        """
        scenarios = [scenario for scenario in map(repair_or_reject_shrunk_scenario, candidates) if scenario is not None]
        self.candidate_count += len(scenarios)
        futures = [self._pool.submit(_simulate_with_all_salts, scenario, self._failure) for scenario in scenarios]
        winner, most_failures = self.best, -1
        for scenario, future in zip(scenarios, futures, strict=True):
            results = self._pool.await_result(future, self._format_status())
            if results is None or sum(results) <= most_failures:
                continue
            if all(sum(results[: rate.tried]) >= rate.failed for rate in self.required_rates):
                winner, most_failures = scenario, sum(results)
        self.best = winner

    def _accept_first_candidate(self, candidates: Iterable[Scenario]) -> int | None:
        """Finds the first scenario that fails often enough, and stores it as the best result so far.

        Returns the index of that scenario, or None if there is none.
        """
        upcoming = self._submit_candidates_lazily(candidates)
        window: deque[_PendingCandidate] = deque()
        window_size = CANDIDATES_AHEAD_PER_WORKER * self._pool.process_count
        try:
            while True:
                while len(window) < window_size and (submitted := next(upcoming, None)) is not None:
                    window.append(submitted)
                if not window:
                    return None
                salt = self._evaluate_candidate(window[0])
                candidate = window.popleft()
                if salt is not None:
                    self.best = replace_scenario_fields(candidate.scenario, salt=salt)
                    return candidate.position
        finally:
            for unused in window:
                if unused.own_salt_result is not None:
                    unused.own_salt_result.cancel()

    # --- Evaluating candidates ---

    def _submit_candidates_lazily(self, candidates: Iterable[Scenario]) -> Iterator[_PendingCandidate]:
        """Yields the smaller scenarios to try, and starts the first simulation of each one as it is yielded.

        Skips scenarios that are invalid or equal to the best scenario so far.
        """
        best_digest = scenario_digest(self.best)
        for position, scenario in enumerate(map(repair_or_reject_shrunk_scenario, candidates)):
            if scenario is None or (digest := scenario_digest(scenario)) == best_digest:
                continue
            scenario = replace_scenario_fields(scenario, salt=self.best.salt)
            future = None
            if (self._must_keep_salt, digest) not in self._salt_by_candidate:
                self.candidate_count += 1
                future = self._pool.submit(reproduces_failure, scenario, self._failure)
            yield _PendingCandidate(position, scenario, digest, future)

    def _evaluate_candidate(self, candidate: _PendingCandidate) -> int | None:
        """Returns a random seed that makes this smaller scenario fail, or None if the scenario fails too rarely."""
        cache_key = self._must_keep_salt, candidate.digest
        if candidate.own_salt_result is not None:
            self.run_count += 1
            fails_with_own_salt = self._pool.await_result(candidate.own_salt_result, self._format_status())
            salt = self._apply_acceptance_rule(candidate.scenario, fails_with_own_salt=fails_with_own_salt)
            self._salt_by_candidate[cache_key] = salt
        return self._salt_by_candidate[cache_key]

    def _apply_acceptance_rule(self, scenario: Scenario, *, fails_with_own_salt: bool) -> int | None:
        """Simulates the scenario with different random seeds, until it is clear whether it fails often enough.

        Returns a seed that makes the scenario fail, or None if the scenario fails too rarely.
        """
        if self._must_keep_salt and not fails_with_own_salt:
            return None
        rule = AcceptanceRule(self.required_rates, self._salt_order)
        while salts := rule.next_salts():
            rule.record_results(self._simulate_salts(scenario, salts, self._format_status()))
        self.run_count += rule.run_count
        if not rule.is_accepted:
            return None
        return scenario.salt if fails_with_own_salt else rule.first_failing_salt

    def _simulate_salts(self, scenario: Scenario, salts: Sequence[int], status: str) -> list[bool]:
        """Simulates the scenario once per given random seed, using all worker processes.

        Returns for each simulation whether it reproduced the failure.
        """
        batches = [salts[start : start + SALTS_PER_TASK] for start in range(0, len(salts), SALTS_PER_TASK)]
        futures = [
            self._pool.submit(check_reproduction_per_timing_seed, scenario, self._failure, batch) for batch in batches
        ]
        return [has_failed for future in futures for has_failed in self._pool.await_result(future, status)]

    def _format_status(self) -> str:
        return f"{scenario_size(self.best)} after {format_count(self.candidate_count, 'candidate')}"

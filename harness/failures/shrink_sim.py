"""Makes a failing scenario smaller while it keeps the same failure, and its chance of failing in other worlds.

Plain delta debugging (Zeller and Hildebrandt, 2002) overfits to one random network: the result fails under one
seed and no other. So a candidate counts only if it fails in at least as many of the first 12 and of the first 36 other worlds (`salt`) as the
original did. Twelve alone are not enough: a run that failed in a quarter of all worlds became one of 8 faults that fails in 6 %; with 36 it
became one of 4 faults that still fails in a quarter. A candidate may move to another world: insisting on the
original one would rule out most of them. The result is 1-minimal by this rule if no single removal passes any more.

The fate of each message need not be recorded: what a removal shifts in one world, the others make up for. Candidates are tried
on all cores and taken in order, so that the result depends on the scenario alone, unless the time is over or somebody interrupts:
then it is the best so far.
"""

from __future__ import annotations

import os
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from hashlib import blake2b
from typing import Self, TypeVar

import msgspec

from splitbrain.harness.analysis.findings import Failure
from splitbrain.harness.driver.scenario import Scenario, scenario_as_run
from splitbrain.harness.failures import shrink_passes
from splitbrain.harness.failures.failure_summary import simulate_with_events, summarize_scenario
from splitbrain.harness.failures.shrink_passes import Edit, remove_unused_parts, replace_scenario_fields
from splitbrain.harness.failures.validate_scenario import explain_unsurvivable_faults
from splitbrain.harness.failures.worker_pool import create_worker_pool
from splitbrain.harness.faults.triggers import remove_dangling_references
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.text import format_count

# Worlds that a candidate is tried in: most that are no good are found out by the first few, and more are needed so that
# not the luck of those few decides (measured: a scenario that failed in 5 of 12, and in truth in a quarter, was made one that
# still failed in 5 of those 12, and in 6 % of others).
WORLDS = (12, 36)
SELDOM = 0.25  # below this share of worlds a scenario is fragile
# Worlds that nothing was chosen by: how often the failure comes in them is an honest figure.
FRESH_SALTS = range(1001, 1051)

AHEAD = 4  # candidates for each core that are tried before it is known whether an earlier one passes
PART = 3  # worlds that a core takes at once: a run takes some ten milliseconds

Thing = TypeVar("Thing")
Result = TypeVar("Result")


class ShrinkBudgetExceeded(Exception):
    """The time is over."""


class ScenarioSize(msgspec.Struct, frozen=True):
    """What a scenario is made of."""

    faults: int
    operations: int
    nodes: int
    clients: int
    seconds: float

    def __str__(self) -> str:
        return (
            f"{format_count(self.faults, 'fault')}, {format_count(self.operations, 'operation')}, {format_count(self.clients, 'client')},"
            f" {format_count(self.nodes, 'node')}, {self.seconds:.1f} s"
        )


class FailureRate(msgspec.Struct, frozen=True):
    """In how many of how many worlds it fails in the same way."""

    failed: int
    tried: int

    def __str__(self) -> str:
        return f"{self.failed} of {self.tried}"

    @property
    def share(self) -> float:
        return self.failed / self.tried if self.tried else 0.0


class ShrinkResult(msgspec.Struct):
    """The smallest scenario that was found, and how it was found."""

    scenario: Scenario
    before: ScenarioSize
    after: ScenarioSize
    minimal: bool  # no single removal of a fault, an operation, a node or a client passes any more
    ended_by: str  # "": by itself; budget; interrupt
    asked: tuple[FailureRate, ...]  # what every candidate had to reach: the original's own, in few worlds and in more
    rate: FailureRate = FailureRate(0, 0)  # in worlds that played no part in the shrinking
    candidates: int = 0
    runs: int = 0  # that what was found rests on
    wall_seconds: float = 0.0

    @property
    def fragile(self) -> bool:
        return self.rate.share < SELDOM


def scenario_size(scenario: Scenario) -> ScenarioSize:
    plan, asked = scenario.plan, len(shrink_passes.planned_operations(scenario))
    clients = len(shrink_passes.active_workers(scenario))
    if scenario.operations is None:  # they are drawn
        asked, clients = round(plan.rate * plan.seconds), plan.concurrency
    return ScenarioSize(len(scenario.faults), asked, plan.nodes, clients, plan.seconds)


def reproduces_failure(scenario: Scenario, failure: Failure, salt: int | None = None) -> bool:
    """Whether a run of the scenario (in another world, if a salt is given) comes to this very failure."""
    if salt is not None:
        scenario = replace_scenario_fields(scenario, salt=salt)
    try:
        return simulate(scenario).failure == failure
    except Exception:  # noqa: BLE001 - what cannot be run, a cluster without a leader for one, does not fail as asked
        return False


def reproduces_per_salt(scenario: Scenario, failure: Failure, salts: Sequence[int]) -> list[bool]:
    """For each of these worlds whether it fails in it."""
    return [reproduces_failure(scenario, failure, salt) for salt in salts]


class AcceptanceRule:
    """The acceptance rule, fed with what comes of a candidate in one world after the other.

    It passes if it fails in at least as many of the first worlds as asked, for each number of worlds. `order` is that in
    which worlds are tried, among the first few and among those that follow: whatever it is, the rule is the same, but where
    those come first that will probably fail, fewer need to be tried.
    """

    def __init__(self, asked: Sequence[FailureRate], order: Sequence[int] = ()) -> None:
        self._asked = asked
        self._order = order or range(1, max((rate.tried for rate in asked), default=0) + 1)
        self._failed = self.tried = 0
        self.salt: int | None = None  # of the first world in which it fails

    def next_salts(self) -> Sequence[int]:
        """The worlds that the next decision takes at least; none: it is decided."""
        for rate in self._asked:
            missing = rate.failed - self._failed
            if missing <= 0:
                continue
            if missing > rate.tried - self.tried:
                return ()
            return self._order[self.tried : self.tried + missing]
        return ()

    def record_results(self, failed: Sequence[bool]) -> None:
        """What came of it in the next worlds."""
        for each in failed:
            if each and self.salt is None:
                self.salt = self._order[self.tried]
            self._failed += each
            self.tried += 1

    @property
    def passed(self) -> bool:
        """Of one that is decided. Nobody asks for more failures in fewer worlds than were tried."""
        return self._failed >= max((rate.failed for rate in self._asked), default=0)


def chances(scenario: Scenario, failure: Failure) -> list[bool]:
    """For each of the worlds whether it fails in it; none where it does not in its own."""
    return (
        reproduces_per_salt(scenario, failure, range(1, max(WORLDS) + 1))
        if reproduces_failure(scenario, failure)
        else []
    )


def shrink_simulated_run(
    scenario: Scenario, budget: float, progress: ProgressReporter, processes: int = 0
) -> ShrinkResult:
    """The smallest scenario that is found within `budget` seconds of wall clock; `processes` 0: one a core.

    Raises:
        UsageError: the scenario does not fail as it says, or no Raft needs to survive it.
        ClusterError: its build cannot be simulated.
    """
    if sentence := explain_unsurvivable_faults(scenario):
        raise UsageError(f"Raft does not guarantee anything here: {sentence}; so this failure shows no bug")
    begun = time.monotonic()
    done = simulate(scenario)
    if done.failure is None or scenario.failure not in {None, done.failure}:
        told = f"{scenario.failure}" if scenario.failure else "a violation"
        raise UsageError(
            f"when it was repeated, the run ended as {done.failure or done.outcome}, not as {told}: was it recorded with another revision?"
        )
    original = scenario_as_run(scenario, done.log, done.failure)
    with _Cores(begun + budget, progress, processes or os.cpu_count() or 1) as cores:
        search = _Search(original, done.failure, cores)
        ended_by = ""
        try:
            search.to_the_end()
        except ShrinkBudgetExceeded:
            ended_by = "budget"
        except KeyboardInterrupt:
            ended_by = "interrupt"
        found = ShrinkResult(
            scenario=replace_scenario_fields(search.best, story=summarize_scenario(search.best)),
            before=scenario_size(original),
            after=scenario_size(search.best),
            minimal=not ended_by,
            ended_by=ended_by,
            asked=search.asked,
            candidates=search.tried,
            runs=search.runs,
        )
        if ended_by != "interrupt":
            found.rate = cores.rate(search.best, done.failure, FRESH_SALTS)
    found.wall_seconds = time.monotonic() - begun
    return found


class _Cores:
    """Runs under way on all cores, of which the first that was handed out is waited for until the time is over."""

    def __init__(self, deadline: float, progress: ProgressReporter, processes: int) -> None:
        self.processes = processes
        self._begun, self._deadline, self._progress = time.monotonic(), deadline, progress
        self._pool = create_worker_pool(processes)
        self.submit = self._pool.submit

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._pool.shutdown(wait=True, cancel_futures=True)

    def result(self, future: Future[Result], state: str) -> Result:
        """What a run came to; `state` is told meanwhile. Raises BudgetOver."""
        while True:
            now = time.monotonic()
            self._progress.update_progress(now - self._begun, self._deadline - self._begun, state)
            if now >= self._deadline:
                raise ShrinkBudgetExceeded
            if wait([future], timeout=0.5, return_when=FIRST_COMPLETED).done:
                return future.result()

    def rate(self, scenario: Scenario, failure: Failure, salts: Sequence[int]) -> FailureRate:
        """In how many of these worlds it fails, however long that takes."""
        runs = [self.submit(reproduces_failure, scenario, failure, salt) for salt in salts]
        return FailureRate(sum(run.result() for run in runs), len(runs))


class _Search:
    """The candidates of one shrinking, the best so far, and what is known of those that were tried."""

    def __init__(self, original: Scenario, failure: Failure, cores: _Cores) -> None:
        self.best = original
        self.failure = failure
        self.asked: tuple[FailureRate, ...] = ()
        self.tried = self.runs = 0
        self._cores = cores
        self._known: dict[tuple[bool, bytes], int | None] = {}  # the salt of those that passed
        self._own = True
        self._order: Sequence[int] = range(1, max(WORLDS) + 1)

    # --- passes ---------------------------------------------------------------------------------------------------

    def to_the_end(self) -> None:
        """All passes, the largest cuts first, again and again until none finds anything: the last round is the proof.

        At first every candidate has to fail in the very world of the original, which most that are no good do not: that is
        found out by one run. In the end any world will do.
        """
        failed = self._in_worlds(self.best, self._order, "measuring how often it fails with other delays and disks")
        self.asked = tuple(FailureRate(sum(failed[:worlds]), worlds) for worlds in WORLDS)
        self._order = sorted(self._order, key=lambda salt: (salt > WORLDS[0], not failed[salt - 1]))
        self._first([remove_unused_parts(self.best)])
        self._remove()
        self._own = False
        self._repeat(self._simplify)

    def _remove(self) -> None:
        """Less of everything, the largest cuts first."""
        self._choose(shrink_passes.shorter_run_candidates)
        self._thin(shrink_passes.fault_types_by_count(self.best), shrink_passes.keep_fault_types)
        self._thin(self.best.faults, lambda start, left: replace_scenario_fields(start, faults=tuple(left)))
        self._choose(shrink_passes.smaller_cluster_candidates)
        self._thin(shrink_passes.active_workers(self.best), shrink_passes.keep_workers)
        self._choose(shrink_passes.client_merge_candidates)
        self._thin(
            shrink_passes.planned_operations(self.best),
            lambda start, left: remove_unused_parts(replace_scenario_fields(start, operations=tuple(left))),
        )

    def _simplify(self) -> None:
        """What is left when nothing more can be removed, made plainer."""
        self._repeat(self._remove)
        self._settle(shrink_passes.default_condition_edits(self.best))
        self._settle(shrink_passes.simpler_fault_edits(self.best))
        for edits in shrink_passes.shorter_fault_edits(self.best):
            self._settle(edits)
        # Faults that follow events recur in other worlds, those at times do not (27 % against 4 %).
        for fault in shrink_passes.faults_with_fixed_start(self.best):
            self._best_of(
                shrink_passes.event_trigger_candidates(self.best, fault, simulate_with_events(self.best).moments)
            )
        self._settle(shrink_passes.default_timeout_edits(self.best))
        for edits in shrink_passes.time_rounding_edits(self.best):
            self._settle(edits)

    def _repeat(self, step: Callable[[], None]) -> None:
        """Again and again, until nothing changes any more."""
        before = b""
        while before != (before := scenario_digest(self.best)):
            step()

    def _thin(self, things: Sequence[Thing], without: Callable[[Scenario, list[Thing]], Scenario]) -> None:
        """Takes away as many of `things` as it can, in chunks from the last one on, and at the end one by one.

        `without(start, left)` is the scenario that it starts with, with only those things left.
        """
        start, left, size = self.best, list(things), max(1, len(things))
        while left:
            place, removed = len(left), False
            while place > 0:
                chunks = [(max(0, end - size), end) for end in range(place, 0, -size)]
                found = self._first(without(start, left[:first] + left[end:]) for first, end in chunks)
                if found is None:
                    break
                place, end = chunks[found]
                left, removed = left[:place] + left[end:], True
            if size == 1 and not removed:
                return
            size = max(1, size // 2)

    def _settle(self, edits: Sequence[Edit]) -> None:
        """Applies as many of the edits as it can."""

        def applied(scenario: Scenario, left: list[Edit]) -> Scenario:
            for edit in edits:
                if edit not in left:
                    scenario = edit(scenario)
            return scenario

        self._thin(edits, applied)

    def _choose(self, candidates: Callable[[Scenario], Iterable[Scenario]]) -> None:
        """The first candidate that passes, and of that again, until none does."""
        while self._first(candidates(self.best)) is not None:
            pass

    def _best_of(self, candidates: Iterable[Scenario]) -> None:
        """The candidate that fails in the most worlds, if it passes; of equals the first."""
        tried = [each for candidate in candidates if (each := normalize_candidate(candidate)) is not None]
        self.tried += len(tried)
        runs = [self._cores.submit(chances, each, self.failure) for each in tried]
        best, most = self.best, -1
        for each, run in zip(tried, runs, strict=True):
            failed = self._cores.result(run, self._state())
            if sum(failed) > most and failed and all(sum(failed[: rate.tried]) >= rate.failed for rate in self.asked):
                best, most = each, sum(failed)
        self.best = best

    def _first(self, candidates: Iterable[Scenario]) -> int | None:
        """The place of the first candidate that passes; it is the best from now on. One that changes nothing is none."""
        same = scenario_digest(self.best)
        sound = ((place, normalize_candidate(each)) for place, each in enumerate(candidates))
        coming = (
            (place, each, key) for place, each in sound if each is not None and (key := scenario_digest(each)) != same
        )
        window: deque[tuple[int, Scenario, bytes, Future[bool] | None]] = deque()
        try:
            while True:
                while len(window) < AHEAD * self._cores.processes and (following := next(coming, None)) is not None:
                    place, scenario, key = following
                    scenario = replace_scenario_fields(scenario, salt=self.best.salt)
                    window.append((place, scenario, key, self._submitted(scenario, key)))
                if not window:
                    return None
                place, scenario, key, own = window[0]
                if own is not None:
                    self.runs += 1
                    self._known[self._own, key] = self._tried(scenario, self._cores.result(own, self._state()))
                window.popleft()
                salt = self._known[self._own, key]
                if salt is not None:
                    self.best = replace_scenario_fields(scenario, salt=salt)
                    return place
        finally:
            for *_, future in window:
                if future is not None:
                    future.cancel()

    def _submitted(self, scenario: Scenario, key: bytes) -> Future[bool] | None:
        """Whether it fails in its own world, to be known later; None where all is known already."""
        if (self._own, key) in self._known:
            return None
        self.tried += 1
        return self._cores.submit(reproduces_failure, scenario, self.failure)

    def _tried(self, scenario: Scenario, own: bool) -> int | None:  # noqa: FBT001 - whether it fails in its own world
        """The salt of the world that a candidate gets if it passes."""
        if self._own and not own:
            return None
        trial = AcceptanceRule(self.asked, self._order)
        while worlds := trial.next_salts():
            trial.record_results(self._in_worlds(scenario, worlds, self._state()))
        self.runs += trial.tried
        if not trial.passed:
            return None
        return scenario.salt if own else trial.salt

    def _in_worlds(self, scenario: Scenario, salts: Sequence[int], state: str) -> list[bool]:
        """For each world whether it fails in it, on all cores."""
        parts = [salts[start : start + PART] for start in range(0, len(salts), PART)]
        runs = [self._cores.submit(reproduces_per_salt, scenario, self.failure, part) for part in parts]
        return [failed for run in runs for failed in self._cores.result(run, state)]

    def _state(self) -> str:
        return f"{scenario_size(self.best)} after {format_count(self.tried, 'candidate')}"


def normalize_candidate(scenario: Scenario) -> Scenario | None:
    """The candidate without references to faults that are gone; None where no Raft needs to survive it."""
    if explain_unsurvivable_faults(scenario):
        return None
    return replace_scenario_fields(
        scenario, faults=remove_dangling_references(scenario.faults, scenario.plan.faults_end_ns)
    )


def scenario_digest(scenario: Scenario) -> bytes:
    """Of everything but the world."""
    return blake2b(msgspec.json.encode(replace_scenario_fields(scenario, salt=0)), digest_size=16).digest()

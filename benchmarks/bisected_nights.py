"""Measures how often a night's bisection names a wrong commit, and how soon it ends, in scripted histories.

The choice of the good end, the search and its parallel runs are the product's. Only the store is a script:

- Each night brings 1 to 30 commits, of which one in fifteen does not build.
- The bug shows in 5 to 80 % of the runs. In a third of the histories, a later commit changes that by up to twofold.
- In a fifth, the bug is older than all commits, and the earlier nights have missed it.
- Up to two other bugs come and go. They end runs early, which hides the bug, and their bisections take runs too.

From its first sighting on, the bug gets three nights of 200 runs, of which bisections have a third. A replay fails as
often as a fresh seed. The nights before had 5, 30 or 200 runs of the combination.
"""

from __future__ import annotations

import argparse
import math
from collections.abc import Sequence
from enum import StrEnum
from random import Random
from typing import NamedTuple

from msgspec.structs import replace

from benchmarks.figures import format_heading
from splitbrain.harness.adapters.catalog import CodeUnderTest
from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState
from splitbrain.harness.campaigns.bisection.failure_runner import FailureRunner, run_batch_job
from splitbrain.harness.campaigns.bisection.failure_search import FailureSearch, FailureSearchSpec
from splitbrain.harness.campaigns.bisection.good_end import BuildRuns, find_good_end
from splitbrain.harness.campaigns.bisection.record import CommitEvidence
from splitbrain.harness.campaigns.bisection.reproducers import REPLAY, Reproducer
from splitbrain.harness.campaigns.bisection.stored_search import OLDER_PRIOR
from splitbrain.harness.campaigns.executors.local_process_pool import WorkerPool
from splitbrain.harness.campaigns.jobs import Job, JobResult
from splitbrain.harness.campaigns.sightings import GroupStatus
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run_result import RunResult, make_run_result
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from splitbrain.harness.util.stats import wilson_interval

HISTORIES = 600
EARLIER_NIGHTS = 4
NIGHTS = 3
RUNS_PER_NIGHT = 200
BISECTION_RUNS = RUNS_PER_NIGHT // 3
PARALLEL_RUNS = 2
MIN_RATE, FREQUENT_RATE, MAX_RATE = 0.05, 0.2, 0.8
BUG = "lost-update"
OTHER_BUGS = ("election-safety", "log-matching")  # A broken invariant ends its run.


class Answer(StrEnum):
    RIGHT = "the right commit"
    OLDER = "older than these commits, rightly"
    WRONG = "a wrong commit"
    NONE = "no answer"


class ScriptedBug(NamedTuple):
    signature: str
    rates: list[float]  # by commit


class ScriptedStore(Reproducer):
    """A commit's hash is its number. The first bug that strikes ends the run."""

    def __init__(self, bugs: Sequence[ScriptedBug], broken: set[int], rng: Random) -> None:
        super().__init__(REPLAY, Plan())
        self.bugs = bugs
        self._broken = broken
        self._rng = rng

    def build_commit(self, commit: str, _progress: ProgressReporter, **_: bool) -> CodeUnderTest:
        if int(commit) in self._broken:
            raise UsageError("it does not build")
        return CodeUnderTest(commit)

    def draw_failure(self, commit: int) -> str | None:
        struck = [bug.signature for bug in self.bugs if self._rng.random() < bug.rates[commit]]
        return self._rng.choice(struck) if struck else None

    def _run(self, plan: Plan, _first_number: int) -> list[RunResult]:
        signature = self.draw_failure(int(plan.build.removeprefix("git:")))
        if signature is None:
            return [make_run_result(plan, Outcome.PASS, [])]
        finding = Finding(Outcome.VIOLATION, Check.HISTORY if signature == BUG else Check.INVARIANT, signature)
        return [replace(make_run_result(plan, Outcome.VIOLATION, [signature]), findings=[finding])]


class QueuePool(WorkerPool):
    """Its jobs end in the order in which they began."""

    def __init__(self, reproducers: Sequence[Reproducer], size: int = PARALLEL_RUNS) -> None:
        self._reproducers = reproducers
        self._size = size
        self._jobs: list[Job] = []

    def has_capacity_for(self, _job: Job) -> bool:
        return len(self._jobs) < self._size

    def submit_job(self, job: Job) -> None:
        self._jobs.append(job)

    def poll_results(self) -> list[JobResult]:
        return [run_batch_job(self._reproducers, self._jobs.pop(0))]

    def count_active_jobs(self) -> int:
        return len(self._jobs)

    def interrupt_jobs(self) -> None:
        self._jobs.clear()


class Trial(NamedTuple):
    rate: float
    is_older: bool  # than all commits
    answer: Answer
    runs: int

    @property
    def is_solved(self) -> bool:
        return self.answer == (Answer.OLDER if self.is_older else Answer.RIGHT)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--histories", type=int, default=HISTORIES)
    trials = [simulate_history(Random(seed)) for seed in range(parser.parse_args().histories)]
    frequent = [trial for trial in trials if trial.rate >= FREQUENT_RATE]
    rare = [trial for trial in trials if trial.rate < FREQUENT_RATE]
    print(format_heading("Bisections of scripted nights"))
    print("| histories | count | name a wrong commit | solved in three nights | median runs |\n|---|---|---|---|---|")
    for name, selected in (
        ("all", trials),
        ("bug in 20 to 80 % of the runs", frequent),
        ("bug in 5 to 20 % of the runs", rare),
        ("bug older than all commits", [trial for trial in trials if trial.is_older]),
    ):
        wrong = _format_share([trial.answer == Answer.WRONG for trial in selected])
        solved = _format_share([trial.is_solved for trial in selected])
        runs = sorted(trial.runs for trial in selected)[len(selected) // 2] if selected else "-"
        print(f"| {name} | {len(selected)} | {wrong} | {solved} | {runs} |")


def _format_share(hits: Sequence[bool]) -> str:
    share = wilson_interval(sum(hits), len(hits))
    if share.value is None or share.low is None or share.high is None:
        return "-"
    return f"{100 * share.value:.1f} % [{100 * share.low:.1f}, {100 * share.high:.1f}]"


def simulate_history(rng: Random) -> Trial:
    heads = [0]  # the commit of each night
    for _ in range(EARLIER_NIGHTS + 2 * NIGHTS):
        heads.append(heads[-1] + rng.randint(1, 30))
    rate, is_older = math.exp(rng.uniform(math.log(MIN_RATE), math.log(MAX_RATE))), rng.random() < 1 / 5
    first_bad = 0 if is_older else rng.randint(1, heads[EARLIER_NIGHTS])
    store = _script_store(rng, heads, first_bad, rate)
    earlier_runs = rng.choice((5, 30, RUNS_PER_NIGHT))
    history: dict[str, list[BuildRuns]] = {bug.signature: [] for bug in store.bugs}
    searches: dict[str, FailureSearch] = {}
    nights_left = NIGHTS
    for night, head in enumerate(heads):
        is_watching = night >= EARLIER_NIGHTS or BUG in searches
        count = RUNS_PER_NIGHT - BISECTION_RUNS if is_watching else earlier_runs
        seen = [store.draw_failure(head) for _ in range(count)]
        for signature, builds in history.items():
            is_missed = signature == BUG and is_older and night < EARLIER_NIGHTS
            tonight = BuildRuns(str(head), 0 if is_missed else seen.count(signature), count)
            if (
                tonight.failed
                and signature not in searches
                and (search := _begin_search(store, signature, tonight, builds))
            ):
                searches[signature] = search
            builds.insert(0, tonight)
        # The most frequent comes first.
        _spend_night(store, [searches[name] for name in sorted(searches, key=lambda name: -seen.count(name))])
        nights_left -= BUG in searches
        if not nights_left or (BUG in searches and searches[BUG].is_finished):
            break
    if BUG not in searches:
        return Trial(rate, is_older, Answer.NONE, 0)
    return Trial(rate, is_older, _judge_search(searches[BUG], first_bad), searches[BUG].run_count)


def _script_store(rng: Random, heads: Sequence[int], first_bad: int, rate: float) -> ScriptedStore:
    commits = range(heads[-1] + 1)
    change = rng.randint(first_bad + 1, first_bad + 30)
    later_rate = min(MAX_RATE, max(MIN_RATE, rate * 2 ** rng.uniform(-1, 1))) if rng.random() < 1 / 3 else rate
    bugs = [ScriptedBug(BUG, [0 if each < first_bad else rate if each < change else later_rate for each in commits])]
    for signature in OTHER_BUGS[: rng.randint(0, len(OTHER_BUGS))]:
        start, other_rate = rng.randint(0, heads[EARLIER_NIGHTS]), rng.uniform(0.05, 0.5)
        present = range(start, start + rng.randint(1, 30))
        bugs.append(ScriptedBug(signature, [other_rate * (each in present) for each in commits]))
    return ScriptedStore(bugs, {each for each in commits if each not in heads and rng.random() < 1 / 15}, rng)


def _begin_search(
    store: ScriptedStore, signature: str, tonight: BuildRuns, earlier: Sequence[BuildRuns]
) -> FailureSearch | None:
    good_end = find_good_end(tonight, earlier, GroupStatus.NEW)
    if good_end is None:
        return None
    commits = [CommitEvidence(str(each), "") for each in range(int(good_end), int(tonight.commit) + 1)]
    spec = FailureSearchSpec(older_prior=OLDER_PRIOR, usual_rate=tonight.least_rate)
    return FailureSearch(commits, BisectedFailure(Failure(signature)), [store], spec)


def _spend_night(store: ScriptedStore, searches: Sequence[FailureSearch]) -> None:
    limit = sum(search.run_count for search in searches) + BISECTION_RUNS
    for search in searches:
        runner = FailureRunner(search, QueuePool([store]), SilentProgress())
        runner.run_search(lambda _seconds: sum(each.run_count for each in searches) < limit)


def _judge_search(search: FailureSearch, first_bad: int) -> Answer:
    conclusion = search.conclude()
    if conclusion.state == BisectionState.OLDER:
        return Answer.OLDER
    if conclusion.state != BisectionState.FOUND:
        return Answer.NONE
    return Answer.RIGHT if str(first_bad) in {suspect.commit for suspect in conclusion.suspects} else Answer.WRONG


if __name__ == "__main__":
    main()

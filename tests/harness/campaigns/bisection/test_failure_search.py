"""Tests that bisection finds the commit of an intermittent failure as reliably as it claims."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Container
from random import Random

import pytest
from msgspec.structs import replace

from benchmarks.bisected_nights import FREQUENT_RATE, Answer, QueuePool, simulate_history
from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.bisection.failure_runner import FailureRunner
from splitbrain.harness.campaigns.bisection.failure_search import FailureSearch, FailureSearchSpec
from splitbrain.harness.campaigns.bisection.record import BisectionState, CommitEvidence
from splitbrain.harness.campaigns.bisection.result import summarize_search
from splitbrain.harness.campaigns.jobs import make_result_for_unstarted_run
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.failure import Failure, identify
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run_result import RunResult, make_interrupted_result
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from tests.support.harness.fake_campaign import make_result_with_findings
from tests.support.harness.scripted_bisection import LOST, MessageLog, ScriptedRecipe, make_run
from tests.support.sampling import scaled_count, seeds

ENDED_EARLY = make_result_with_findings(Plan(), Finding(Outcome.VIOLATION, Check.INVARIANT, "election-safety"))


def make_search(target: BisectedFailure | None = None, **spec: object) -> FailureSearch:
    commits = [CommitEvidence(str(index), f"Change {index}") for index in range(31)]
    return FailureSearch(commits, target or BisectedFailure(Failure(LOST)), FailureSearchSpec(**spec))


def bisect(
    run_commit: Callable[[int], RunResult],
    broken: Container[str] = (),
    target: BisectedFailure | None = None,
    parallel: int = 1,
    progress: ProgressReporter | None = None,
    **spec: object,
) -> FailureSearch:
    search = make_search(target, **spec)
    recipe = ScriptedRecipe(lambda commit: run_commit(int(commit)), broken, search.batch_size)
    FailureRunner(search, recipe, QueuePool(recipe, parallel), progress or SilentProgress()).run_search()
    return search


def fail_at_random(rng: Random, rate_of: Callable[[int], float]) -> Callable[[int], RunResult]:
    return lambda index: make_run(LOST) if rng.random() < rate_of(index) else make_run()


def fail_from(first_bad: int) -> Callable[[int], RunResult]:
    return lambda index: make_run(LOST) if index >= first_bad else make_run()


def list_suspects(search: FailureSearch) -> list[int]:
    state, suspects, _ = search.conclude()
    assert state == BisectionState.FOUND
    return [int(suspect.commit) for suspect in suspects]


@pytest.mark.thorough
@pytest.mark.parametrize("parallel", [1, 8])
def test_bisection_finds_the_right_commit_in_at_least_39_of_40_searches(parallel: int) -> None:
    correct = 0
    for seed in seeds(40):
        first_bad = Random(seed).randint(1, 30)
        run_commit = fail_at_random(Random(seed + 1000), lambda index, start=first_bad: 0.3 * (index >= start))
        correct += list_suspects(bisect(run_commit, parallel=parallel)) == [first_bad]
    assert correct >= scaled_count(39)


def test_bisection_tolerates_a_later_commit_that_changes_the_failure_rate() -> None:
    correct = 0
    for seed in seeds(10):
        first_bad = Random(seed).randint(1, 25)
        rates = [0.0] * first_bad + [0.05] * (26 - first_bad) + [0.5] * 5
        correct += list_suspects(bisect(fail_at_random(Random(seed + 1000), rates.__getitem__), batch_size=10)) == [
            first_bad
        ]
    assert correct >= scaled_count(9)


@pytest.mark.slow
def test_scripted_nights_name_no_wrong_commit_and_solve_frequent_bugs() -> None:
    trials = [simulate_history(Random(seed)) for seed in seeds(80)]
    frequent = [trial for trial in trials if trial.rate >= FREQUENT_RATE]
    assert sum(trial.answer == Answer.WRONG for trial in trials) <= 0.02 * len(trials)
    assert sum(trial.is_solved for trial in frequent) >= 0.8 * len(frequent) > 0


def test_commits_that_do_not_build_remain_suspects_only_if_they_precede_the_first_failure() -> None:
    search = bisect(fail_from(12), broken={"10", "11", "20"})
    assert list_suspects(search) == [12, 11, 10]
    assert "which no run can rule out" in summarize_search(search).message
    search = bisect(fail_from(12), broken={"5", "13"})
    assert list_suspects(search) == [12]


@pytest.mark.parametrize("end, role", [("0", "good"), ("30", "bad")])
def test_end_that_does_not_build_makes_the_search_impossible(end: str, role: str) -> None:
    state, _, reason = bisect(fail_from(3), broken={end}).conclude()
    assert state == BisectionState.IMPOSSIBLE
    assert reason.startswith(f"the {role} revision {end} cannot be tested: it does not build")


def test_bad_end_that_never_fails_makes_the_search_impossible() -> None:
    state, _, reason = bisect(fail_from(99), batch_size=10).conclude()
    assert (state, reason) == (BisectionState.IMPOSSIBLE, "the failure did not occur in 600 runs of 30")


@pytest.mark.parametrize("rate", [0.1, 1.0])
def test_good_end_that_fails_too_makes_the_bug_older(rate: float) -> None:
    assert bisect(fail_at_random(Random(1), lambda _: rate), batch_size=10).conclude().state == BisectionState.OLDER


def test_good_end_is_run_even_if_later_commits_pass() -> None:
    assert bisect(fail_from(30)).commits[0].passes


def test_culprit_of_another_failure_saves_runs_but_does_not_mislead() -> None:
    assert bisect(fail_from(12), culprits=frozenset({"12"})).run_count < bisect(fail_from(12)).run_count
    assert list_suspects(bisect(fail_from(12), culprits=frozenset({"13"}))) == [12]


@pytest.mark.parametrize("is_unexplained, counts", [(True, (1, 0)), (False, (0, 0))])
def test_unexplained_failure_counts_only_if_such_a_one_is_followed(counts, *, is_unexplained: bool) -> None:
    finding = Finding(Outcome.INCONCLUSIVE, Check.LIVENESS, "time-limit")
    target = BisectedFailure(replace(identify(finding), is_unexplained=is_unexplained))
    assert target.count_runs([make_result_with_findings(Plan(), finding)]) == counts


def test_rise_is_traced_although_good_commits_fail_too() -> None:
    run_commit = fail_at_random(Random(1), lambda index: 0.7 if index >= 12 else 0.1)
    assert list_suspects(bisect(run_commit, may_fail_anywhere=True, batch_size=5)) == [12]


def test_steady_rate_is_no_rise() -> None:
    search = bisect(fail_at_random(Random(1), lambda _: 0.5), may_fail_anywhere=True, batch_size=5)
    assert search.conclude().state == BisectionState.OLDER


def test_single_run_without_a_result_does_not_make_a_commit_untestable() -> None:
    """A run on real nodes can end without a result just because the machine is busy."""
    numbers = itertools.count(1)

    def lose_every_third_run(index: int) -> RunResult:
        return fail_from(12)(index) if next(numbers) % 3 else make_result_for_unstarted_run(Plan(), "too busy")

    search = bisect(lose_every_third_run)
    assert list_suspects(search) == [12]
    assert not any(commit.skip_reason for commit in search.commits)


def test_commit_that_never_starts_is_skipped() -> None:
    def run_commit(index: int) -> RunResult:
        if index == 11:
            raise ClusterError("it does not start")
        return fail_from(12)(index)

    search = bisect(run_commit)
    assert list_suspects(search) == [12, 11]
    assert (search.commits[11].skip_reason, search.commits[11].unjudged) == ("it does not start", 2)


@pytest.mark.parametrize("hidden_runs, suspects", [(3, [12]), (99, [12, 11])])
def test_commit_is_skipped_only_if_another_failure_ends_nearly_all_its_runs(hidden_runs, suspects) -> None:
    runs_of_11 = itertools.cycle([ENDED_EARLY] * hidden_runs + [make_run()])
    search = bisect(lambda index: next(runs_of_11) if index == 11 else fail_from(12)(index))
    assert list_suspects(search) == suspects
    assert search.other_failures == {"election-safety"}


def bisect_beside_old_bug(target: BisectedFailure, old_bug: str, **spec: object) -> FailureSearch:
    return bisect(lambda index: make_run(old_bug, LOST) if index >= 12 else make_run(old_bug), target=target, **spec)


@pytest.mark.parametrize("old_bug", ["stale-read/follower", "stale-or-lost", "lost-update/after-crash"])
def test_another_bug_in_every_revision_does_not_mislead(old_bug: str) -> None:
    assert list_suspects(bisect_beside_old_bug(BisectedFailure(Failure(LOST)), old_bug)) == [12]


@pytest.mark.parametrize(
    "original, is_exact", [("history", False), ("stale-or-lost", False), ("updates-diverged", True)]
)
def test_related_form_is_followed_if_the_original_does_not_come_back(original: str, *, is_exact: bool) -> None:
    target = BisectedFailure(Failure(original), is_exact=is_exact)
    assert bisect_beside_old_bug(target, "stale-read/follower").is_failure_missing
    search = bisect_beside_old_bug(target, "stale-read/follower", may_adopt_related_form=True)
    assert (target.failure.signature, list_suspects(search)) == (LOST, [12])


def test_run_that_another_failure_has_ended_is_no_pass() -> None:
    assert BisectedFailure(Failure(LOST)).count_runs([ENDED_EARLY]) == (0, 0)


@pytest.mark.parametrize("served, passes", [(0, 0), (1, 1)])
def test_run_that_has_served_nothing_is_no_pass(served: int, passes: int) -> None:
    assert BisectedFailure(Failure(LOST)).count_runs([replace(make_run(), operations={"ok": served})]) == (0, passes)


def test_undecided_form_of_the_failure_is_no_other_violation() -> None:
    run = make_run("stale-read", "stale-or-lost", LOST)
    assert BisectedFailure(Failure("stale-read")).list_other_violations(run) == [LOST]
    assert "stale-or-lost" in BisectedFailure(Failure("election-safety")).list_other_violations(run)


@pytest.mark.parametrize(
    "followed, seen, passes",
    [
        ("stale-or-lost", LOST, 0),
        (LOST, "stale-or-lost", 0),
        (LOST, "stale-read", 1),
        ("dirty-read", "stale-or-lost", 1),
    ],
)
def test_run_that_may_have_the_failure_is_no_pass(followed, seen, passes) -> None:
    search = make_search(BisectedFailure(Failure(followed)))
    search.record_runs(search.bad_end, [make_run(followed)])
    search.record_runs(5, [make_run(seen)])
    assert (search.commits[5].failures, search.commits[5].passes) == (0, passes)


def test_every_step_names_the_suspect() -> None:
    log = MessageLog()
    search = bisect(fail_from(12), broken={"11"}, progress=log)
    assert len(log.lines) == search.run_count + 1
    assert all("; suspect: " in line and "\n" not in line for line in log.lines)
    assert "suspect: 12 (Change 12), " in log.lines[-1]
    assert not search.commits[11].unjudged, "a commit that does not build gets no run"


def test_step_says_if_no_commit_is_likely_to_blame() -> None:
    search = make_search(older_prior=0.3)
    assert search.describe_step(0, "passes") == "0 Change 0: passes; suspect: 30 (Change 30), 2 %"
    assert search.describe_step(0, search.record_runs(0, [make_run(LOST)])).endswith("none of these commits: 99 %")


def test_parallel_runs_try_different_commits() -> None:
    search = make_search()
    search.record_runs(0, [make_run()])
    search.record_runs(30, [make_run(LOST)] * 10)
    first = search.choose_commit()
    assert search.choose_commit([first]) != first


def test_interrupted_run_proves_nothing_and_ends_the_others() -> None:
    search = make_search()
    recipe = ScriptedRecipe(lambda _: make_interrupted_result(Plan()))
    pool = QueuePool(recipe, 4)
    with pytest.raises(KeyboardInterrupt):
        FailureRunner(search, recipe, pool, SilentProgress()).run_search()
    assert not pool.count_active_jobs()
    assert not any(commit.passes or commit.unjudged for commit in search.commits)
    assert summarize_search(search).message.startswith("interrupted: the likeliest commit so far is ")


def test_step_tells_another_failure_from_a_run_without_a_verdict() -> None:
    unstarted = make_result_for_unstarted_run(Plan(), "no free port")
    other = f"a run had another failure and does not count: {ENDED_EARLY.headline}"
    assert make_search().record_runs(5, [ENDED_EARLY]) == other
    assert make_search().record_runs(5, [unstarted, ENDED_EARLY]) == other
    assert make_search().record_runs(5, [unstarted]) == f"no verdict: {unstarted.headline}"

"""Tests that bisection finds the commit of an intermittent failure as reliably as it claims."""

from __future__ import annotations

import itertools
import re
from random import Random
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from benchmarks.bisected_nights import FREQUENT_RATE, Answer, QueuePool, simulate_history
from splitbrain.harness.adapters.catalog import CodeUnderTest
from splitbrain.harness.adapters.preparation.git_builds import FullDiskError
from splitbrain.harness.campaigns.bisection import failure_runner
from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState
from splitbrain.harness.campaigns.bisection.failure_runner import FailureRunner
from splitbrain.harness.campaigns.bisection.failure_search import FailureSearch
from splitbrain.harness.campaigns.bisection.result import summarize_search
from splitbrain.harness.campaigns.jobs import make_result_for_unstarted_run
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.failure import Failure, identify
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run_result import RunResult, make_interrupted_result
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.fake_campaign import make_result_with_findings
from tests.support.harness.scripted_bisection import LOST, MessageLog, ScriptedReproducer, judge_run, make_run
from tests.support.harness.scripted_search import (
    bisect,
    fail_at_random,
    fail_from,
    finish,
    list_suspects,
    make_search,
    record,
    script,
)
from tests.support.sampling import scaled_count, seeds

ENDED_EARLY = make_result_with_findings(Plan(), Finding(Outcome.VIOLATION, Check.INVARIANT, "election-safety"))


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
    assert summarize_search(search).message.startswith("one of 3 commits introduced the failure")
    search = bisect(fail_from(12), broken={"5", "13"})
    assert list_suspects(search) == [12]


@pytest.mark.parametrize("end, role", [("0", "good"), ("30", "bad")])
def test_end_that_does_not_build_makes_the_search_impossible(end: str, role: str) -> None:
    conclusion = bisect(fail_from(3), broken={end}).conclude()
    assert conclusion.state == BisectionState.IMPOSSIBLE
    assert conclusion.reason.startswith(f"the {role} revision {end} cannot be tested: it does not build")


def test_bad_end_that_never_fails_makes_the_search_impossible() -> None:
    end = bisect(fail_from(99), batch_size=10).conclude()
    assert (end.state, end.reason) == (BisectionState.IMPOSSIBLE, "the failure did not occur in 600 runs of 30")


@pytest.mark.parametrize("rate", [0.1, 1.0])
def test_good_end_that_fails_too_makes_the_bug_older(rate: float) -> None:
    assert bisect(fail_at_random(Random(1), lambda _: rate), batch_size=10).conclude().state == BisectionState.OLDER


def test_good_end_is_run_even_if_later_commits_pass() -> None:
    assert bisect(fail_from(30)).commits[0].passes


def test_culprit_of_another_failure_saves_runs_but_does_not_mislead() -> None:
    assert bisect(fail_from(12), culprits=frozenset({"12"})).run_count < bisect(fail_from(12)).run_count
    assert list_suspects(bisect(fail_from(12), culprits=frozenset({"13"}))) == [12]


@pytest.mark.parametrize("is_unexplained, verdict", [(True, "failure"), (False, "unjudged")])
def test_unexplained_failure_counts_only_if_such_a_one_is_followed(verdict, *, is_unexplained: bool) -> None:
    finding = Finding(Outcome.INCONCLUSIVE, Check.LIVENESS, "time-limit")
    target = BisectedFailure(replace(identify(finding), is_unexplained=is_unexplained))
    assert judge_run(target, make_result_with_findings(Plan(), finding)) == verdict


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


@pytest.mark.parametrize("original, is_exact", [("history", False), ("updates-diverged", True)])
def test_related_form_is_followed_if_the_original_does_not_come_back(original: str, *, is_exact: bool) -> None:
    target = BisectedFailure(Failure(original), is_exact=is_exact)
    assert bisect_beside_old_bug(target, "stale-read/follower").conclude().state == BisectionState.IMPOSSIBLE
    search = bisect_beside_old_bug(target, "stale-read/follower", may_adopt_related_form=True)
    assert (target.failure.signature, list_suspects(search)) == (LOST, [12])


def test_run_that_another_failure_has_ended_is_no_pass() -> None:
    assert judge_run(BisectedFailure(Failure(LOST)), ENDED_EARLY) == "unjudged"


@pytest.mark.parametrize("served, verdict", [(0, "unjudged"), (1, "pass")])
def test_run_that_has_served_nothing_is_no_pass(served: int, verdict: str) -> None:
    assert judge_run(BisectedFailure(Failure(LOST)), replace(make_run(), operations={"ok": served})) == verdict


@pytest.mark.parametrize(
    "followed, check, subject, verdict",
    [
        (LOST, Check.UNDECIDED, "register", "unjudged"),
        ("exit/signal 11", Check.UNDECIDED, "register", "pass"),
        (LOST, Check.ENDED, "", "unjudged"),
        ("log-matching", Check.EVENTS, "", "unjudged"),
        (LOST, Check.PASS_CRITERION, "final reads after healing", "unjudged"),
        ("liveness/reads", Check.PASS_CRITERION, "recovery in time", "unjudged"),
        ("liveness/reads", Check.PASS_CRITERION, "a full load", "unjudged"),
        ("liveness/reads", Check.PASS_CRITERION, "a full wait", "unjudged"),
        (LOST, Check.PASS_CRITERION, "a requirement of tomorrow", "unjudged"),
    ],
)
def test_run_is_a_pass_only_if_the_check_for_the_failure_has_finished(followed, check, subject, verdict) -> None:
    run = make_result_with_findings(Plan(), Finding(Outcome.INCONCLUSIVE, check, subject=subject))
    assert judge_run(BisectedFailure(Failure(followed)), run) == verdict


def test_run_that_only_lacks_depth_is_a_pass() -> None:
    run = make_result_with_findings(Plan(), Finding(Outcome.INCONCLUSIVE, Check.PASS_CRITERION, is_about_depth=True))
    assert judge_run(BisectedFailure(Failure(LOST)), run) == "pass"


@pytest.mark.parametrize(
    "followed, others", [("stale-read", {LOST}), ("dirty-read", {LOST, "stale-or-lost", "stale-read"})]
)
def test_undecided_form_of_the_failure_is_no_other_violation(followed, others) -> None:
    search = make_search(target=BisectedFailure(Failure(followed)))
    record(search, 5, make_run("stale-read", "stale-or-lost", LOST))
    assert search.other_failures == others


@pytest.mark.parametrize(
    "followed, seen, elsewhere, counts",
    [
        ("stale-or-lost", LOST, {}, (1, 0)),
        (LOST, "stale-or-lost", {}, (1, 0)),
        (LOST, "stale-or-lost", {9: "lost-update/after-crash"}, (1, 0)),
        (LOST, "stale-or-lost", {9: "stale-read"}, (0, 0)),
        (LOST, "stale-or-lost", {0: "stale-or-lost"}, (0, 1)),
        (LOST, "stale-read", {}, (0, 1)),
        ("dirty-read", "stale-or-lost", {}, (0, 1)),
    ],
)
def test_undecided_form_counts_as_the_failure_unless_another_bug_may_explain_it(followed, seen, elsewhere, counts):
    search = make_search(target=BisectedFailure(Failure(followed)))
    for index, signature in {30: followed, 5: seen, **elsewhere}.items():
        record(search, index, make_run(signature))
    assert (search.commits[5].failures, search.commits[5].passes) == counts


def test_step_names_the_suspect_only_once_it_is_likelier_than_the_rest() -> None:
    log = MessageLog()
    search = bisect(fail_from(12), broken={"11"}, progress=log)
    assert len(log.lines) == search.run_count + 1
    assert log.lines[0] == "30 Change 30: fails in 1 of 1 (replay); 30 commits left"
    assert all(int(percent) > 50 for line in log.lines for percent in re.findall(r"suspect: .*, (\d+) %", line))
    assert log.lines[-1].endswith("commits left"), "the two that no run can tell apart are equally likely"
    bisect(fail_from(12), progress=log)
    assert log.lines[-1].endswith("suspect: 12 (Change 12), 99 %")
    assert not search.commits[11].unjudged, "a commit that does not build gets no run"


def test_step_says_if_no_commit_is_likely_to_blame() -> None:
    search = make_search(may_fail_anywhere=True)
    record(search, 30, *[make_run(LOST)] * 9)
    assert "none of these commits: 99 %" in search.describe_step(0, record(search, 0, *[make_run(LOST)] * 9))


def test_parallel_runs_try_different_commits() -> None:
    search = make_search()
    record(search, 0, make_run())
    record(search, 30, *[make_run(LOST)] * 10)
    first = search.choose_step()
    assert search.choose_step([first]).commit_index != first.commit_index


def test_interrupted_run_proves_nothing_and_ends_the_others() -> None:
    search = make_search(script(lambda _: make_interrupted_result(Plan())))
    pool = QueuePool(search.reproducers, 4)
    with pytest.raises(KeyboardInterrupt):
        FailureRunner(search, pool, SilentProgress()).run_search()
    assert not pool.count_active_jobs()
    assert not any(commit.passes or commit.unjudged for commit in search.commits)
    assert summarize_search(search).message.startswith("interrupted: 30 commits are left: 30 (Change 30), 29 (")


def test_long_build_waits_for_the_runs_under_way(monkeypatch) -> None:
    def build_for_an_hour(*_, **__):
        runs_during_builds.append(pool.count_active_jobs())
        clock.now += 3600

    search, runs_during_builds = make_search(script(fail_from(12))), []
    clock, pool = SimpleNamespace(now=0, monotonic=lambda: clock.now), QueuePool(search.reproducers, 4)
    monkeypatch.setattr(failure_runner, "time", clock)
    monkeypatch.setattr(failure_runner, "MIN_KEPT_REVISIONS", 99)
    monkeypatch.setattr(ScriptedReproducer, "build_commit", lambda *_, **__: build_for_an_hour() or CodeUnderTest(""))
    FailureRunner(search, pool, SilentProgress()).run_search()
    assert (list_suspects(search), set(runs_during_builds)) == ([12], {0})


def test_full_disk_ends_the_search_and_skips_no_commit(monkeypatch) -> None:
    def fail(*_, **__):
        raise FullDiskError("the disk is full")

    search = make_search()
    monkeypatch.setattr(ScriptedReproducer, "build_commit", fail)
    with pytest.raises(FullDiskError):
        finish(search)
    assert not any(commit.skip_reason for commit in search.commits)


def test_step_tells_another_failure_from_a_run_without_a_verdict() -> None:
    unstarted = make_result_for_unstarted_run(Plan(), "no free port")
    other = f"a run had another failure and does not count: {ENDED_EARLY.headline} (replay)"
    assert record(make_search(), 5, ENDED_EARLY) == other
    assert record(make_search(), 5, unstarted, ENDED_EARLY) == other
    assert record(make_search(), 5, unstarted) == f"not tested: {unstarted.headline} (replay)"

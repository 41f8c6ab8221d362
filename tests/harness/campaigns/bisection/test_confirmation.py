"""Tests that a commit is named only once new runs of it and of its parent bear that out."""

from collections import Counter
from random import Random
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from benchmarks.bisected_nights import QueuePool
from splitbrain.harness.adapters.catalog import CodeUnderTest
from splitbrain.harness.campaigns.bisection import confirmation
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState, Conclusion, Confirmation, Suspect
from splitbrain.harness.campaigns.bisection.failure_evidence import Tally
from splitbrain.harness.campaigns.bisection.failure_runner import FailureRunner
from splitbrain.harness.campaigns.bisection.record import Bisection, CommitEvidence, SearchState
from splitbrain.harness.campaigns.bisection.reproducers import RealReplays
from splitbrain.harness.campaigns.bisection.result import summarize_search
from splitbrain.harness.campaigns.jobs import make_result_for_unstarted_run
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.stats import fisher_exact_p_value
from splitbrain.harness.util.units import SECOND
from tests.support.harness.scripted_bisection import LOST, ScriptedReproducer, make_run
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

UNSTARTED = make_result_for_unstarted_run(Plan(), "it does not start")


@pytest.mark.parametrize("error", [0.1, 0.01, 0.001])
@pytest.mark.parametrize("parallel", [1, 4])
def test_answer_states_new_runs_that_chance_does_not_explain(error, parallel):
    search = bisect(fail_at_random(Random(1), lambda index: 0.6 * (index >= 12)), parallel=parallel, error=error)
    seen = search.conclude().answer.confirmation
    assert (seen.commit, seen.parent, seen.parent_failures) == ("12", "11", 0)
    assert fisher_exact_p_value((0, seen.failures), (seen.parent_runs, seen.runs)) <= error
    assert seen.failures < search.commits[12].failures, "the run that led to the suspect is not among them"
    counts = f"it fails in {seen.failures} of {seen.runs} extra runs, its parent in 0 of {seen.parent_runs}"
    assert summarize_search(search).message == f"12 (Change 12) introduced the failure: {counts}"


def does_ever_hold(rng, rate, parent_rate, error):
    """Looks after each of 300 runs, as the search does."""
    counts = Confirmation("suspect", "parent", "replay")
    for _ in range(300):
        is_suspect = confirmation.is_turn_of_suspect(counts, error, 0, 0)
        has_failed = rng.random() < (rate if is_suspect else parent_rate)
        tally = Tally(failures=int(has_failed), passes=int(not has_failed))
        confirmation.add_runs(counts, "suspect" if is_suspect else "parent", tally, is_cut=False)
        if confirmation.does_hold(counts, error):
            return True
    return False


@pytest.mark.parametrize("rate", [0.05, 0.3])
def test_stated_error_holds_although_the_search_looks_after_every_run(rate):
    assert sum(does_ever_hold(Random(seed), rate, rate, 0.05) for seed in range(200)) <= 0.05 * 200


@pytest.mark.parametrize("failures, holds", [(2, False), (3, True)])
def test_three_failures_confirm_a_suspect_whose_parent_has_had_four_times_the_runs(failures, holds):
    counts = Confirmation("suspect", "parent", "replay", failures, runs=12, parent_runs=48)
    assert confirmation.does_hold(counts, 0.01) == holds


def test_suspect_that_fails_far_more_often_is_confirmed():
    assert all(does_ever_hold(Random(seed), 0.6, 0.05, 0.01) for seed in range(20))


def store(search):
    """Returns what a night would record now."""
    conclusion = search.conclude()
    fields = {"suspects": conclusion.suspects, "answer": conclusion.answer, "commits": tuple(search.commits)}
    return Bisection(conclusion.state, "sim", LOST, search=search.state, **fields)


def play_jump(parent_failures):
    search = make_search(script(fail_from(19)))
    record(search, 0, make_run())
    for index in (30, 20):
        record(search, index, *[make_run(LOST)] * 4)
    record(search, 18, *[make_run()] * 30)
    record(search, 19, *[make_run()] * (16 - parent_failures), *[make_run(LOST)] * parent_failures)
    return search


def test_headline_keeps_the_commit_that_made_it_frequent_when_its_parent_fails_once():
    assert store(play_jump(0)).summarize().startswith("probably since 20 (Change 20): it fails in 4 of 4 runs")
    headline = store(play_jump(1)).summarize()
    assert "more frequent since 20 (Change 20): it fails in 4 of 4 runs, its parent in 1 of 16" in headline
    assert "Change 19" not in headline
    assert "Change 20" not in store(play_jump(10)).summarize()


def test_answer_also_names_the_later_commit_that_made_it_frequent():
    search, run_commit = play_jump(1), fail_at_random(Random(1), lambda index: (index > 19) + 0.1 * (index == 19))
    search.reproducers[0]._run_commit = lambda commit: run_commit(int(commit))
    assert list_suspects(finish(search)) == [19]
    for text in (store(search).describe(), summarize_search(search).message):
        assert "more frequent since 20 (Change 20)" in text


@pytest.mark.parametrize(
    "failures, passes, probability, is_named",
    [(1, 0, 0.95, False), (2, 3, 0.95, True), (5, 3, 0.77, False), (2, 30, 0.95, False)],
    ids=["one failure", "clear", "unlikely", "no clearer than its parent"],
)
def test_headline_names_no_commit_for_one_failed_run_or_a_weak_suspicion(failures, passes, probability, is_named):
    commits = CommitEvidence("a", "Good", passes=100), CommitEvidence("b", "Guess", failures=failures, passes=passes)
    suspects = (Suspect("b", "Guess", probability),)
    bisection = Bisection(BisectionState.UNFINISHED, "sim", LOST, suspects=suspects, commits=commits)
    assert ("Guess" in bisection.summarize()) == is_named


def test_headline_names_no_suspect_inside_a_merge():
    merge = Conclusion(BisectionState.FOUND, (Suspect("m", "Merge", 0.99),))
    bisection = Bisection(
        merge.state, "sim", LOST, reason="Guess", suspects=merge.suspects, search=SearchState(merge=merge)
    )
    assert ("Guess" in bisection.summarize(), "Guess" in bisection.describe()) == (False, True)


def test_progress_says_how_many_passes_the_parent_needs():
    progress = Mock()
    search = bisect(fail_from(12), progress=progress)
    lines = [call.args[0] for call in progress.print_message.call_args_list]
    assert any("its parent in 0 of 5 (22 runs needed)" in line for line in lines)
    assert search.conclude().answer.confirmation.parent_runs == 22


def test_search_goes_on_if_the_parent_fails_after_all():
    search = make_search(script(fail_from(12)))
    record(search, 0, make_run())
    for index in (30, 20):
        record(search, index, *[make_run(LOST)] * 5)
    record(search, 19, *[make_run()] * 30)
    assert (search.compute_probabilities()[20] > 0.99, search.is_finished) == (True, False)
    assert list_suspects(finish(search)) == [12]


def test_commit_that_makes_a_rare_bug_ten_times_as_frequent_is_not_named_for_it():
    assert list_suspects(bisect(fail_every_nth(lambda index: 1 if index >= 20 else 10 * (index >= 10)))) == [10]


def fail_every_nth(period_of):
    def run_commit(index):
        runs[index] += 1
        return make_run(LOST) if period_of(index) and not runs[index] % period_of(index) else make_run()

    runs = Counter()
    return run_commit


@pytest.mark.parametrize("origin, culprit", [(0, 20), (10, 10)], ids=["older than the range", "within the range"])
def test_rise_is_confirmed_before_its_origin_is_sought(origin, culprit):
    search = make_search(script(fail_every_nth(lambda index: 1 if index >= 20 else 15 * (index >= origin))))
    record(search, 30, *[make_run(LOST)] * 4)
    record(search, 15, *[make_run()] * 14, make_run(LOST))
    FailureRunner(search, QueuePool(search.reproducers), SilentProgress()).run_search(lambda _: search.run_count < 50)
    assert (search.is_finished, search.state.rise.commit) == (False, "20")
    assert "far more frequent since 20 (Change 20)" in store(search).summarize()
    assert list_suspects(finish(search)) == [culprit]
    assert search.conclude().answer.is_rise == (culprit == 20)


def test_confirmed_rise_stays_if_the_good_end_has_the_vaguer_form_too():
    def run_commit(index):
        runs[index] += 1
        if index >= 20:
            return make_run("stale-or-lost" if runs[index] % 8 else LOST)
        return make_run() if runs[index] % 30 else make_run("stale-or-lost")

    runs = Counter()
    search = make_search(script(run_commit))
    record(search, 30, *[make_run("stale-or-lost")] * 4)
    record(search, 15, *[make_run()] * 14, make_run("stale-or-lost"))
    FailureRunner(search, QueuePool(search.reproducers), SilentProgress()).run_search(lambda _: not search.state.rise)
    record(search, 0, make_run("stale-or-lost"))
    assert summarize_search(finish(search)).message.startswith("20 (Change 20) made the failure more frequent")


@pytest.mark.parametrize("period, state", [(1, BisectionState.FOUND), (6, BisectionState.OLDER)])
def test_early_failure_of_the_good_end_does_not_hide_a_rise(period, state):
    search = make_search(script(fail_every_nth(lambda index: period if index >= 20 else 6)))
    record(search, 30, make_run(LOST), make_run(LOST))
    record(search, 0, *[make_run()] * 5, make_run(LOST))
    assert finish(search).conclude().state == state


@pytest.mark.parametrize(
    "good_period, bad_period, state, most_runs",
    [(20, 2, BisectionState.FOUND, 300), (1, 1, BisectionState.OLDER, 3), (20, 20, BisectionState.OLDER, 24)],
)
def test_ends_are_compared_if_the_first_run_of_the_good_end_fails(good_period, bad_period, state, most_runs):
    search = make_search(script(fail_every_nth(lambda index: bad_period if index >= 20 else good_period)))
    record(search, 30, make_run(LOST))
    record(search, 0, make_run(LOST))
    assert search.conclude().state == BisectionState.OLDER
    assert finish(search).conclude().state == state
    assert search.run_count <= most_runs


@pytest.mark.parametrize("error, passes", [(0.01, 22), (0.001, 44)])
def test_parent_of_a_commit_that_always_fails_gets_no_more_runs_than_a_tenth_of_that_rate_needs(error, passes):
    assert bisect(fail_from(12), error=error).conclude().answer.confirmation.parent_runs == passes


def test_replay_that_fails_only_since_a_harmless_commit_is_overruled_by_fresh_seeds():
    fresh = script(fail_from(12), name="fresh seeds", earlier_counts=(4, 5))
    assert list_suspects(finish(make_search(script(fail_from(20)), fresh))) == [12]


def test_commit_that_makes_an_old_failure_frequent_is_called_so():
    search = make_search(script(fail_at_random(Random(1), lambda index: 0.9 if index >= 12 else 0.05)))
    record(search, 30, *[make_run(LOST)] * 10)
    record(search, 0, *[make_run()] * 15, make_run(LOST))
    assert summarize_search(finish(search)).message.startswith(
        "12 (Change 12) made the failure more frequent: it fails"
    )


def test_merge_only_made_the_failure_more_frequent_if_the_good_end_fails_during_the_search_inside_it():
    search = bisect(fail_from(30))
    search._enter_merge(search.conclude(), [search.commits[0], CommitEvidence("20", ""), search.commits[30]])
    record(search, 0, make_run(LOST))
    assert "30 (Change 30) made the failure more frequent" in summarize_search(search).message


def test_failure_of_the_good_end_without_a_rise_is_older():
    search = make_search()
    record(search, 30, *[make_run(LOST)] * 10)
    record(search, 0, make_run(), make_run(LOST))
    assert search.conclude().state == BisectionState.OLDER


def test_commit_that_only_makes_the_failure_come_earlier_is_not_blamed():
    class TimedReplays(RealReplays):
        def build_commit(self, *_, **__):
            return CodeUnderTest("")

        def _run(self, plan, _first_number):
            index, run = int(plan.build.removeprefix("git:")), make_run(LOST)
            seconds = 2 if index >= 20 else 25 if index >= 12 else 99
            failed = replace(run, findings=[replace(run.findings[0], at_ns=seconds * SECOND)])
            return [failed if seconds < plan.seconds else make_run()]

    replays = TimedReplays("replay", replace(generate_scenario(Plan(seconds=30)), operations=()), keeps_passes=True)
    for _ in range(3):
        replays.learn(2 * SECOND, is_complete=True)
    assert list_suspects(finish(make_search(replays))) == [12]


class ReusedBuilds(ScriptedReproducer):
    """Clean builds are bad from commit 12 on, and reused ones from `stale_from` on."""

    def __init__(self, stale_from):
        super().__init__(lambda commit: fail_from(12 if commit in self.clean else stale_from)(int(commit)))
        self.clean = set()

    def build_commit(self, commit, _progress, *, clean):
        self.clean |= {commit} if clean else set()
        return CodeUnderTest(commit, is_reused=commit not in self.clean)


@pytest.mark.parametrize("parallel", [1, 3])
@pytest.mark.parametrize("stale_from", [0, 5, 20, 99], ids=["all bad", "too early", "too late", "all good"])
def test_reused_builds_with_another_revisions_program_do_not_mislead(stale_from, parallel):
    search = finish(make_search(ReusedBuilds(stale_from)), parallel)
    assert list_suspects(search) == [12]
    assert summarize_search(search).message.endswith("`make` may miss changes")


def test_clean_build_without_a_verdict_refutes_a_reused_one():
    builds = ReusedBuilds(5)
    run_commit = builds._run_commit
    builds._run_commit = lambda commit: UNSTARTED if commit == "5" and commit in builds.clean else run_commit(commit)
    assert list_suspects(finish(make_search(builds))) == [12]


def test_sound_reuse_costs_two_clean_builds():
    builds = ReusedBuilds(12)
    assert (list_suspects(finish(make_search(builds))), builds.clean) == ([12], {"11", "12"})

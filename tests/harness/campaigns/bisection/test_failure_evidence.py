"""Tests which runs can clear a commit, and which signatures count as the failure."""

from random import Random

import pytest
from msgspec.structs import replace

from splitbrain.harness.analysis.pass_criteria import CRASH_POINT_CRITERION
from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState
from splitbrain.harness.campaigns.bisection.failure_search import Step
from splitbrain.harness.campaigns.bisection.reproducers import ObservedRun
from splitbrain.harness.campaigns.bisection.result import summarize_search
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.outcome import Check, Outcome
from tests.support.harness.fake_campaign import make_result_with_findings
from tests.support.harness.scripted_bisection import LOST, ScriptedReproducer, make_crash, make_run
from tests.support.harness.scripted_search import bisect, fail_from, finish, list_suspects, make_search, record, script
from tests.support.sampling import seeds

NO_CRASH_POINT = make_result_with_findings(
    Plan(), Finding(Outcome.INCONCLUSIVE, Check.PASS_CRITERION, subject=CRASH_POINT_CRITERION, is_about_depth=True)
)
FAILS_AT_5 = make_result_with_findings(Plan(), Finding(Outcome.VIOLATION, Check.HISTORY, LOST, at_ns=5))


def record_effects(search, index, run, **effects):
    search.record_runs(Step(index, search.reproducers[0]), [ObservedRun(run, effects, 1.0)])
    return search.commits[index].passes


def test_pass_needs_the_faults_before_the_failure_but_not_those_after_it():
    search = make_search()
    record_effects(search, 30, FAILS_AT_5, kill=1, pause=2, clock=9)
    assert record_effects(search, 10, make_run(), kill=1, pause=2) == 1
    assert record_effects(search, 11, make_run(), kill=1, clock=9) == 0


def test_earlier_runs_count_once_the_failure_has_come_without_a_fault():
    search = make_search()
    record_effects(search, 30, FAILS_AT_5, kill=1, pause=2)
    record_effects(search, 10, make_run(), kill=1)
    record_effects(search, 30, FAILS_AT_5, kill=1)
    assert (search.commits[10].passes, search.commits[10].unjudged) == (1, 0)


def test_one_failure_by_another_way_does_not_make_a_fault_needless():
    search = make_search()
    for effects in [{"crash": 1}] * 3 + [{"kill": 1}]:
        record_effects(search, 30, FAILS_AT_5, **effects)
    assert record_effects(search, 10, make_run(), kill=1) == 0


def replay_since_rename(index):
    return make_run(LOST) if index >= 20 else NO_CRASH_POINT


def test_commits_that_the_only_reproducer_does_not_fit_stay_untested():
    search = bisect(replay_since_rename)
    conclusion = search.conclude()
    assert "\n20 commits are left: " in summarize_search(search).message
    assert conclusion.state == BisectionState.IMPOSSIBLE
    assert CRASH_POINT_CRITERION in conclusion.reason
    assert sorted(int(each.commit) for each in conclusion.suspects) == list(range(1, 21))


def test_another_reproducer_tests_the_commits_that_a_scenario_does_not_fit():
    search = finish(make_search(script(replay_since_rename), script(fail_from(12), name="fresh seeds")))
    assert (list_suspects(search), search.conclude().answer.confirmation.reproducer) == ([12], "fresh seeds")


def test_passes_of_a_reproducer_that_has_never_failed_clear_nothing():
    search = make_search(script(fail_from(12)), script(fail_from(99), name="fresh seeds"))
    record_effects(search, 30, make_run(LOST))
    before = search.compute_probabilities().tolist()
    search.record_runs(Step(15, search.reproducers[1]), [ObservedRun(make_run(), {}, 1.0)] * 20)
    assert search.compute_probabilities().tolist() == before


OLD, NEW = "the log has a gap/in apply", "the log has a gap/in commit_entry"


def bisect_crash(first_bad, old=OLD, rate=1.0, *, is_renamed):
    """Commit 20 turns the crash `old` into `NEW`."""
    rng = Random(1)
    return bisect(
        lambda index: (
            make_crash(NEW if index >= 20 else old) if index >= first_bad and rng.random() < rate else make_run()
        ),
        target=BisectedFailure(Failure(f"exit/{NEW}")),
        is_renamed=lambda earlier, later, *_: is_renamed and int(earlier) < 20 <= int(later),
    )


@pytest.mark.parametrize("rate", [1.0, 0.5])
def test_renamed_failure_is_followed_under_both_signatures(rate):
    search = bisect_crash(12, rate=rate, is_renamed=True)
    assert (list_suspects(search), search.other_failures) == ([12], set())
    assert summarize_search(search).message.endswith(f"before a commit renamed it, it was exit/{OLD}")


def test_renamed_failure_can_be_older():
    assert bisect_crash(0, is_renamed=True).conclude().state == BisectionState.OLDER


def test_commit_may_only_have_renamed_a_similar_failure_that_ends_at_it():
    search = bisect_crash(12, rate=0.5, is_renamed=False)
    assert search.conclude().culprit is None
    assert summarize_search(search).message.startswith("20 (Change 20) may only have renamed the failure")


def test_commit_may_have_reworded_and_moved_an_assertion():
    search = bisect_crash(12, old="an entry is missing/in check", rate=0.5, is_renamed=False)
    assert search.conclude().answer.renamed_from == "exit/an entry is missing/in check"


def test_crash_that_ends_at_the_commit_of_an_anomaly_does_not_excuse_it():
    rng = Random(1)
    search = bisect(lambda index: rng.choice([make_run(), make_run(LOST) if index >= 20 else make_crash(OLD)]))
    assert search.conclude().culprit.commit == "20"


def test_run_that_went_on_after_another_exit_is_a_pass_only_if_the_failure_can_come_with_that():
    restarted = replace(make_crash(OLD), observation=Observation("run", ConditionSet()))
    search = make_search()
    record(search, 30, make_run(LOST))
    record(search, 10, restarted)
    assert (search.commits[10].passes, search.commits[10].unjudged) == (0, 1)
    record(search, 30, replace(restarted, findings=[*restarted.findings, *make_run(LOST).findings]))
    assert search.commits[10].passes == 1


def test_failure_is_followed_in_its_other_form():
    rng = Random(1)
    search = bisect(lambda index: make_run(rng.choice([LOST, *["stale-or-lost"] * 4])) if index >= 12 else make_run())
    assert (list_suspects(search), search.conclude().answer.other_forms) == ([12], ("stale-or-lost",))
    assert search.run_count < 60


@pytest.mark.parametrize("followed, other", [(LOST, "stale-or-lost"), ("stale-or-lost", "stale-read")])
def test_other_form_that_is_another_bug_does_not_get_the_blame(followed, other):
    rng = Random(1)
    search = bisect(
        lambda index: rng.choice(
            [make_run(), *[make_run(followed)] * (index >= 20), *[make_run(other)] * (index >= 5)]
        ),
        target=BisectedFailure(Failure(followed)),
    )
    assert 20 in list_suspects(search)


@pytest.mark.parametrize("share", [0.05, 0.3])
def test_earlier_bug_in_the_other_form_is_not_accused_although_it_is_the_commoner_one(share):
    def run_commit(index):
        if index >= 20 and rng.random() < share:
            return make_run(LOST)
        return make_run("stale-or-lost") if index >= 5 and rng.random() < 0.8 else make_run()

    for seed in seeds(30):
        rng = Random(seed)
        culprit = bisect(run_commit).conclude().culprit
        assert culprit is None or culprit.commit == "20"


def test_commit_that_has_shown_only_the_other_form_is_no_culprit():
    search = bisect(lambda index: make_run("stale-or-lost") if index >= 12 else make_run())
    message = summarize_search(search).message
    assert message.startswith("12 (Change 12) may be to blame: it fails in")
    assert message.endswith("there it has shown only as stale-or-lost, which may be another bug")
    assert (list_suspects(search), search.conclude().culprit) == ([12], None)


class VariedFaults(ScriptedReproducer):
    """Each of four faults is in 70 % of the runs, and the failure needs only the first."""

    def __init__(self, rng):
        super().__init__(None)
        self._rng = rng

    def run_batch(self, plan, _first_number):
        effects = {name: 0 for name in "abcd" if self._rng.random() < 0.7}
        has_failure = int(plan.build.removeprefix("git:")) >= 12 and "a" in effects and self._rng.random() < 0.7
        return [ObservedRun(FAILS_AT_5 if has_failure else make_run(), effects, 1.0)]


def test_faults_that_vary_from_run_to_run_seldom_make_a_commit_untestable():
    answers = [list_suspects(finish(make_search(VariedFaults(Random(seed))))) for seed in seeds(100)]
    assert all(12 in suspects for suspects in answers)
    assert answers.count([12]) >= 0.97 * len(answers)


def test_similar_failure_that_goes_on_is_another_bug():
    search = make_search(target=BisectedFailure(Failure(f"exit/{NEW}")), is_renamed=lambda *_: True)
    record(search, 30, make_crash(NEW))
    record(search, 12, make_crash(OLD))
    assert search.commits[12].failures == 1
    record(search, 30, make_crash(OLD))
    assert (search.commits[12].failures, search.other_failures) == (0, {f"exit/{OLD}"})

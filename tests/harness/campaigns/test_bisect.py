"""Tests that bisection finds the commit of an intermittent failure as reliably as it claims."""

from __future__ import annotations

import itertools
from collections.abc import Container
from random import Random

import pytest

from splitbrain.harness.campaigns.bisect import BisectResult, bisect_commits
from splitbrain.harness.campaigns.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.jobs import make_result_for_unstarted_run
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.fake_campaign import make_result_with_findings
from tests.support.sampling import scaled_count, seeds

COMMITS = [(f"{index:040}", f"Change {index}") for index in range(30)]
GOOD_COMMIT_INDEX = -1
LOST = "lost-update"


def make_run(*signatures: str) -> RunResult:
    findings = (Finding(Outcome.VIOLATION, Check.HISTORY, *signature.split("/")) for signature in signatures)
    return make_result_with_findings(Plan(), *findings)


def bisect_with_random_failures(
    first_bad: int, rng: Random, rate: float = 0.3, untestable: Container[int] = (), late_rate_factor: float = 1.0
) -> BisectResult:
    """Bisects commits that fail at `rate` from `first_bad` on. From commit 25 on, `late_rate_factor` applies too."""

    def replay_commit(commit: str, _first_salt: int, times: int) -> list[RunResult]:
        index = GOOD_COMMIT_INDEX if commit == "good" else int(commit)
        if index in untestable:
            raise ClusterError("it does not start")
        commit_rate = rate * late_rate_factor if index >= 25 else rate
        failures = sum(rng.random() < commit_rate for _ in range(times)) if index >= first_bad else 0
        return [make_run(LOST)] * failures + [make_run()] * (times - failures)

    return bisect_commits("good", COMMITS, "sim", replay_commit, BisectedFailure(Failure(LOST)), 0.01, SilentProgress())


@pytest.mark.thorough
def test_bisection_finds_the_right_commit_in_at_least_39_of_40_searches() -> None:
    correct = 0
    for seed in seeds(40):
        first_bad = Random(seed).randrange(30)
        result = bisect_with_random_failures(first_bad, Random(seed + 1000))
        correct += result.suspects[0].commit == COMMITS[first_bad][0]
        assert result.certainty > 0.99
    assert correct >= scaled_count(39)


def test_bisection_tolerates_a_later_commit_that_changes_the_failure_rate() -> None:
    correct = 0
    for seed in seeds(10):
        first_bad = Random(seed).randrange(25)
        result = bisect_with_random_failures(first_bad, Random(seed + 1000), rate=0.05, late_rate_factor=10)
        correct += result.suspects[0].commit == COMMITS[first_bad][0]
    assert correct >= scaled_count(9)


def test_untestable_commits_are_skipped_and_remain_suspects_if_they_precede_the_first_failure() -> None:
    result = bisect_with_random_failures(12, Random(5), untestable={10, 11, 20})
    assert result.suspects[0].commit == COMMITS[12][0]
    assert {suspect.title for suspect in result.suspects} == {"Change 10", "Change 11", "Change 12"}
    assert "which no run can rule out" in result.message
    assert result.runs < 500, "the search stops, because no number of runs could distinguish these commits"
    assert {commit.title for commit in result.commits if commit.skip_reason} <= {"Change 10", "Change 11", "Change 20"}


def test_bad_revision_that_never_fails_is_a_usage_error() -> None:
    with pytest.raises(UsageError, match="did not occur in 600 runs of 000"):
        bisect_with_random_failures(0, Random(1), rate=0.0)


@pytest.mark.parametrize("rate", [0.05, 1.0])
def test_good_revision_that_fails_too_is_a_usage_error(rate: float) -> None:
    with pytest.raises(UsageError, match="good fails in the same way"):
        bisect_with_random_failures(GOOD_COMMIT_INDEX, Random(1), rate=rate)


def test_interrupt_after_the_good_revision_has_failed_is_the_same_usage_error() -> None:
    def fail_until_interrupted(commit: str, _first_salt: int, times: int) -> list[RunResult]:
        if commit != "good":
            raise KeyboardInterrupt
        return [make_run(LOST)] * times

    with pytest.raises(UsageError, match="good fails in the same way"):
        bisect_commits(
            "good", COMMITS, "sim", fail_until_interrupted, BisectedFailure(Failure(LOST)), 0.01, SilentProgress()
        )


def test_untestable_good_revision_is_a_usage_error() -> None:
    with pytest.raises(UsageError, match="the good revision good cannot be tested: it does not start"):
        bisect_with_random_failures(3, Random(1), untestable={GOOD_COMMIT_INDEX})


def test_single_run_without_a_result_does_not_make_a_commit_untestable() -> None:
    """A run on real nodes can end without a result just because the machine is busy."""
    run_numbers = itertools.count(1)

    def replay_with_every_third_run_lost(commit: str, _first_salt: int, times: int) -> list[RunResult]:
        if next(run_numbers) % 3 == 0:
            return [make_result_for_unstarted_run(Plan(), "too busy")] * times
        return [make_run(LOST) if commit != "good" and int(commit) >= 12 else make_run()] * times

    result = bisect_commits(
        "good",
        COMMITS,
        "local",
        replay_with_every_third_run_lost,
        BisectedFailure(Failure(LOST)),
        0.01,
        SilentProgress(),
    )
    assert [suspect.commit for suspect in result.suspects] == [COMMITS[12][0]]
    assert not any(commit.skip_reason for commit in result.commits)


def bisect_beside_old_bug(target: BisectedFailure, old_bug: str) -> BisectResult:
    def replay_commit(commit: str, _first_salt: int, times: int) -> list[RunResult]:
        return [make_run(old_bug, LOST) if commit != "good" and int(commit) >= 12 else make_run(old_bug)] * times

    return bisect_commits("good", COMMITS, "local", replay_commit, target, 0.01, SilentProgress())


@pytest.mark.parametrize("old_bug", ["stale-read/follower", "stale-or-lost", "lost-update/after-crash"])
def test_another_bug_in_every_revision_does_not_mislead(old_bug: str) -> None:
    result = bisect_beside_old_bug(BisectedFailure(Failure(LOST)), old_bug)
    assert [suspect.title for suspect in result.suspects] == ["Change 12"]


@pytest.mark.parametrize(
    "original, is_exact", [("history", False), ("stale-or-lost", False), ("updates-diverged", True)]
)
def test_related_form_is_followed_if_the_original_does_not_come_back(original: str, *, is_exact: bool) -> None:
    result = bisect_beside_old_bug(BisectedFailure(Failure(original), is_exact=is_exact), "stale-read/follower")
    assert (result.signature, result.suspects[0].title) == (LOST, "Change 12")


def test_run_that_another_failure_has_ended_is_no_pass() -> None:
    run = make_result_with_findings(Plan(), Finding(Outcome.VIOLATION, Check.INVARIANT, "election-safety"))
    assert BisectedFailure(Failure(LOST)).count_runs([run]) == (0, 0)

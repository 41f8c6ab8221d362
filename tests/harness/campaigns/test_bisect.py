"""Which commit brought a failure that shows in some runs only: found as surely as it is said."""

from __future__ import annotations

from random import Random

import pytest

from splitbrain.harness.campaigns.bisect import BisectResult, bisect_commits
from splitbrain.harness.campaigns.jobs import make_empty_result
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.failures.replay import ReplayStatistics
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.stats import wilson_interval

COMMITS = [(f"{number:040}", f"Change {number}") for number in range(30)]


def searched(
    first: int, draw: Random, rate: float = 0.3, dead: frozenset[int] = frozenset(), later: float = 1.0
) -> BisectResult:
    """A search where the failure shows in so many runs of each commit from `first` on, and from the 25th on in `later` times as many."""

    def replays(commit: str, _world: int, times: int) -> ReplayStatistics:
        number = -1 if commit == "good" else int(commit)
        if number in dead:
            raise ClusterError("it does not start")
        share = rate * (later if number >= 25 else 1.0)
        same = sum(draw.random() < share for _ in range(times)) if number >= first else 0
        runs = [make_empty_result(Plan(), "fine", "pass")]
        return ReplayStatistics(
            "sim", None, times, same, 0, times - same, 0, wilson_interval(same, times), {}, (), (), runs
        )

    return bisect_commits("good", COMMITS, "sim", replays, 0.01, SilentProgress())


def test_it_names_the_right_commit_in_more_than_nineteen_of_twenty_searches() -> None:
    right = 0
    for seed in range(40):
        first = Random(seed).randrange(30)
        found = searched(first, Random(seed + 1000))
        right += found.suspects[0].commit == COMMITS[first][0]
        assert found.certainty > 0.99
    assert right >= 39


def test_a_later_commit_may_change_how_often_it_shows() -> None:
    right = 0
    for seed in range(10):
        first = Random(seed).randrange(25)
        found = searched(first, Random(seed + 1000), rate=0.05, later=10)
        right += found.suspects[0].commit == COMMITS[first][0]
    assert right >= 9


def test_commits_that_do_not_start_are_passed_over_and_named_where_they_may_be_it() -> None:
    found = searched(12, Random(5), dead=frozenset({10, 11, 20}))
    assert found.suspects[0].commit == COMMITS[12][0]
    assert {each.title for each in found.suspects} == {"Change 10", "Change 11", "Change 12"}
    assert "which no run can rule out" in found.message
    assert found.runs < 500, "no run tells them apart, however many there are"
    assert {each.title for each in found.commits if each.skipped} <= {"Change 10", "Change 11", "Change 20"}


def test_what_is_not_there_cannot_be_looked_for() -> None:
    with pytest.raises(UsageError, match="did not occur in 600 runs of 000"):
        searched(0, Random(1), rate=0.0)
    for rate in (0.05, 1.0):
        with pytest.raises(UsageError, match="good fails in the same way"):
            searched(-1, Random(1), rate=rate)
    with pytest.raises(UsageError, match="the good revision good cannot be tested: it does not start"):
        searched(3, Random(1), dead=frozenset({-1}))


def test_one_run_that_tells_nothing_rules_out_no_revision() -> None:
    """As one on real nodes does while the machine is busy."""
    runs = 0

    def replays(commit: str, _world: int, times: int) -> ReplayStatistics:
        nonlocal runs
        runs += 1
        told = runs % 3 > 0
        same = int(told and commit != "good" and int(commit) >= 12)
        record = make_empty_result(Plan(), "too busy", "infrastructure")
        return ReplayStatistics(
            "local", None, times, same, 0, told - same, 1 - told, wilson_interval(same, times), {}, (), (), [record]
        )

    found = bisect_commits("good", COMMITS, "local", replays, 0.01, SilentProgress())
    assert [each.commit for each in found.suspects] == [COMMITS[12][0]]
    assert not [each for each in found.commits if each.skipped]

"""Tests that a search uses the reproducer that works."""

from random import Random

import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.bisection.conclusion import BisectionState
from tests.support.harness.scripted_bisection import LOST, make_run
from tests.support.harness.scripted_search import (
    fail_at_random,
    fail_from,
    finish,
    list_suspects,
    make_search,
    record,
    script,
)

FRESH = "fresh seeds"


@pytest.mark.parametrize("seed", range(5))
def test_replay_that_has_failed_by_luck_is_left_for_fresh_seeds(seed):
    rng = Random(seed)
    replay = script(fail_at_random(rng, lambda index: (index >= 12) / 28))
    fresh = script(fail_at_random(rng, lambda index: (index >= 12) * 14 / 18), name=FRESH, earlier_counts=(14, 18))
    search = make_search(replay, fresh, usual_rate=0.55)
    record(search, 30, make_run(LOST))
    assert list_suspects(finish(search)) == [12]
    assert search.conclude().answer.confirmation.reproducer == FRESH
    assert search.run_count < 90


def test_replay_that_works_stays_in_use():
    fresh = script(fail_from(99), name=FRESH, earlier_counts=(1, 50))
    assert (list_suspects(finish(make_search(script(fail_from(12)), fresh))), fresh.commits) == ([12], [])


def test_short_scenario_wins_although_it_fails_less_often():
    rng = Random(1)
    run_short = fail_at_random(rng, lambda index: (index >= 12) / 2)
    short = script(lambda index: replace(run_short(index), wall_seconds=3), name="scenario", earlier_counts=(2, 4))
    short.run_seconds = 3
    search = finish(make_search(script(fail_from(12)), short))
    assert (list_suspects(search), search.conclude().answer.confirmation.reproducer) == ([12], "scenario")


def test_replay_that_can_be_cut_stays_in_use_beside_seeds_that_fail_as_often():
    replay, fresh = script(fail_from(12)), script(fail_from(12), name=FRESH)
    replay.cut_seconds = 5
    assert (list_suspects(finish(make_search(replay, fresh), 4)), fresh.commits) == ([12], [])


def test_replay_that_gives_no_verdict_on_good_commits_is_replaced():
    replay = script(lambda index: make_run(LOST) if index >= 12 else replace(make_run(), operations={"ok": 0}))
    assert list_suspects(finish(make_search(replay, script(fail_from(12), name=FRESH)))) == [12]


def test_search_gives_up_only_after_every_reproducer():
    reproducers = [script(fail_from(99), name=name) for name in ("replay", "scenario", FRESH)]
    assert finish(make_search(*reproducers)).conclude().state == BisectionState.IMPOSSIBLE
    assert [each.commits.count("30") for each in reproducers] == [60] * 3

"""Tests the queries on a night's table, and the key of a combination."""

import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.jobs import JobResult, SeedResult
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.campaigns.night_table import MAX_NO_RESULT_REASONS, CellTally, RunRow
from splitbrain.harness.campaigns.sightings import Target
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.classification import Classification
from splitbrain.harness.runner.run_result import make_run_result
from tests.support.harness.fake_campaign import STALE_FOLLOWER_READ, FakeRunner, run_fake_campaign
from tests.support.harness.scripted_nights import list_night_failures

A, B = (Target("current").make_sighting(name, None) for name in "ab")
FAILED = RunRow(Classification.of(Outcome.VIOLATION))


def test_a_run_with_two_failures_counts_for_each_and_once_for_both():
    tally = CellTally()
    tally.add_runs(FAILED._replace(failures=(A, B)), [1, 2])
    assert (tally.run_count, tally.failures) == (2, {"a": 2, "b": 2})
    tally.add_runs(FAILED._replace(failures=(A,)), [3])
    assert (tally.run_count, tally.failures, tally.count_failed({"a", "b"})) == (3, {"a": 3, "b": 2}, 3)
    assert (tally.find_failed("a"), tally.find_failed("b")) == ({1, 2, 3}, {1, 2})


def test_a_symptom_counts_as_a_failure_only_on_request():
    tally = CellTally()
    tally.add_runs(FAILED._replace(failures=(A,), symptoms=(B,)), [1])
    assert (tally.failures, tally.count_symptom(B)) == ({"a": 1}, 1)
    tally.count_as_failure(B)
    assert (tally.failures, tally.count_failed({"a", "b"})) == ({"a": 1, "b": 1}, 1)


def test_the_run_of_an_experiment_counts_only_for_its_failure():
    tally = CellTally()
    tally.add_runs(FAILED._replace(failures=(A,), is_from_experiment=True), ["run"])
    assert (tally.failures, tally.run_count, tally.count_sightings()) == ({"a": 1}, 0, {})


def test_many_simulated_seeds_take_few_rows(tmp_path):
    plan = Plan(cluster="sim")
    seeds = [SeedResult(seed, Outcome.PASS, (seed, 0, 0), 0.1) for seed in range(1000)]
    seeds += [SeedResult(seed, Outcome.INFRASTRUCTURE, (0, 0, 0), 0.1, reasons=(str(seed),)) for seed in range(100)]
    results = CampaignResults([Cell(plan, len(seeds))], tmp_path)
    results.add_job_result(JobResult(0, 0, make_run_result(plan, Outcome.PASS, []), seeds))
    (tally,) = results.tallies
    assert tally.outcomes == {Outcome.PASS: 1000, Outcome.INFRASTRUCTURE: 100}
    assert len(list(tally.list_runs())) == len(tally.no_result_reasons) + 2 == MAX_NO_RESULT_REASONS + 2


@pytest.mark.parametrize("is_regression", [False, True])
def test_the_scope_of_a_failure_comes_from_the_key_and_not_from_the_label(tmp_path, is_regression):
    campaign = Campaign("x", (Matrix(seeds="1", faults=("kill", "pause")),))
    if is_regression:
        (tmp_path / "kept.toml").write_text('name = "kept"\n[[matrix]]\nseeds = "1"\nfaults = ["kill"]')
        campaign = replace(campaign, matrix=(Matrix(seeds="1", faults=("pause",)),), regressions="kept.toml")
    runner = FakeRunner(lambda plan: STALE_FOLLOWER_READ if "kill" in plan.faults else None)
    (failure,) = list_night_failures(run_fake_campaign(tmp_path, runner, campaign))
    assert failure.count_tonight() == "1 of 1 run (kill)"
